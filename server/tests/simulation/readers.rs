//! A client that lists directories and reads their records.

use std::time::Duration;

use quorate_proto::v1;
use quorate_tests::checkers::history::{Child, Directory, DirectoryStat};
use tonic::Status;

use crate::channel::ask;
use crate::clients::{Client, DIRECTORY};

const PATIENCE: Duration = Duration::from_secs(2);

/// Reads directories until the run is over.
pub async fn run(mut client: Client) {
    while !client.context.is_over() {
        client.think().await;
        let path = *client.rng.choose(&["/", DIRECTORY]);
        let found = if client.rng.happens(500) { list(&client, path).await } else { stat(&client, path).await };
        match found {
            Ok(directory) => client.context.recorder.directory(directory),
            Err(status) => {
                client.context.recorder.inspect(&status);
                client.move_on();
            }
        }
    }
}

async fn list(client: &Client, path: &str) -> Result<Directory, Status> {
    let mut kvs = v1::kv_client::KvClient::new(client.channel());
    let request = v1::ListRequest { path: path.to_owned(), ..Default::default() };
    let answer = ask(PATIENCE, request, |request| async move { kvs.list(request).await }).await?;
    let children = answer.children.into_iter().map(|child| Child {
        name: child.name.as_str().into(),
        is_key: child.is_key,
        is_directory: child.is_directory,
    });
    let revision = answer.header.unwrap().revision;
    Ok(Directory { path: path.into(), revision, children: Some(children.collect()), stat: None })
}

async fn stat(client: &Client, path: &str) -> Result<Directory, Status> {
    let mut kvs = v1::kv_client::KvClient::new(client.channel());
    let request = v1::StatRequest { path: path.to_owned(), ..Default::default() };
    let answer = ask(PATIENCE, request, |request| async move { kvs.stat(request).await }).await?;
    let number = |number: i64| u64::try_from(number).unwrap();
    let stat =
        answer.directory.map_or(DirectoryStat { children: 0, children_revision: 0, next_sequence: 0 }, |directory| {
            DirectoryStat {
                children: number(directory.children),
                children_revision: directory.children_revision,
                next_sequence: number(directory.next_sequence),
            }
        });
    Ok(Directory { path: path.into(), revision: answer.header.unwrap().revision, children: None, stat: Some(stat) })
}
