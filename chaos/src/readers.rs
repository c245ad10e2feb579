//! A client that lists directories and reads their records.

use quorate_checkers::history::{Child, Directory, DirectoryStat};

use crate::native::NativeClient;
use crate::world::World;

/// Reads directories until the run is over.
pub(crate) async fn run(client: NativeClient) {
    while client.think(10).await {
        let path = client.world.path(client.rng.choose::<&str>(&[World::KEYS, World::LEASED, World::SEQUENTIAL]));
        let found = if client.rng.happens(500) { list(&client, path).await } else { stat(&client, path).await };
        match found {
            Ok(directory) => client.world.recorder.with(|history| history.directories.push(directory)),
            Err(error) => client.world.recorder.inspect(&error),
        }
    }
}

async fn list(client: &NativeClient, path: String) -> quorate::Result<Directory> {
    let answer = client.api.list(path.clone()).page_size(10_000).await?;
    let children = answer.children.into_iter().map(|child| Child {
        name: child.name.as_str().into(),
        is_key: child.is_key,
        is_directory: child.is_directory,
    });
    let (revision, children) = (answer.header.revision.get(), Some(children.collect()));
    Ok(Directory { path: path.into(), revision, children, stat: None })
}

async fn stat(client: &NativeClient, path: String) -> quorate::Result<Directory> {
    let answer = client.api.stat(path.clone()).await?;
    let stat = answer.directory.map_or(DirectoryStat::default(), |directory| DirectoryStat {
        children: directory.children,
        children_revision: directory.children_revision.get(),
        next_sequence: u64::try_from(directory.next_sequence).unwrap_or(u64::MAX),
    });
    Ok(Directory { path: path.into(), revision: answer.header.revision.get(), children: None, stat: Some(stat) })
}
