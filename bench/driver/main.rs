//! The driver for Rust: it runs the commands of `bench/drivers.md` with Quorate's crate, or with the crate `etcd-client`.
//!
//! Invariants:
//! - It is built like an application: it has the default runtime and the system's allocator.

mod etcd;
mod quorate;

use std::time::{Duration, Instant};

use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::task::{JoinHandle, JoinSet};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;
/// The number of keys or instances, and the task that prints their changes.
type Following = (usize, JoinHandle<Result<()>>);

const KEYS: u32 = 10_000;
const VALUE: &[u8] = &[b'x'; 256];

/// What the commands need from a client.
trait Client: Clone + Send + Sized + 'static {
    /// What a caller keeps from one lock to the next.
    type Session: Send;
    type Registration;

    async fn connect(endpoints: &[&str]) -> Result<Self>;
    fn put(&mut self, key: String, value: Vec<u8>) -> impl Future<Output = Result<()>> + Send;
    /// Returns the length of the value.
    fn get(&mut self, key: String) -> impl Future<Output = Result<Option<usize>>> + Send;
    async fn session(&mut self) -> Result<Self::Session>;
    fn lock_and_release(&mut self, name: &str, session: &Self::Session) -> impl Future<Output = Result<()>> + Send;
    async fn follow(&mut self, path: &str) -> Result<Following>;
    async fn resolve(&mut self, service: &str) -> Result<Following>;
    async fn register(&mut self, service: &str, id: &str) -> Result<Self::Registration>;
    async fn deregister(&mut self, registration: Self::Registration) -> Result<()>;
    async fn close(self);
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [client, endpoints] if client == "quorate" => serve::<::quorate::Client>(endpoints).await,
        [client, endpoints] if client == "etcd-client" => serve::<etcd_client::Client>(endpoints).await,
        _ => Err("the arguments are quorate or etcd-client, and the endpoints".into()),
    }
}

async fn serve<C: Client>(endpoints: &str) -> Result<()> {
    let mut client = C::connect(&endpoints.split(',').collect::<Vec<_>>()).await?;
    client.put("/bench/started".to_owned(), VALUE.to_vec()).await?;
    println!("done 0");
    let (mut following, mut registrations) = (None, Vec::new());
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let mut count = 0;
        match line.split(' ').collect::<Vec<_>>()[..] {
            [command @ ("put" | "get" | "lock" | "handover"), callers, ms] => {
                count = repeat(&mut client, command, callers.parse()?, Duration::from_millis(ms.parse()?)).await?;
            }
            ["set", key, value] => client.put(key.to_owned(), value.into()).await?,
            ["follow", path] => count = following.insert(client.follow(path).await?).0,
            ["resolve", service] => count = following.insert(client.resolve(service).await?).0,
            ["unfollow"] => {
                let (_, task) = following.take().ok_or("nothing is followed")?;
                task.abort();
                // A task that has ended by itself has an error.
                task.await.unwrap_or(Ok(()))?;
            }
            ["register", service, id] => registrations.push(client.register(service, id).await?),
            ["deregister"] => client.deregister(registrations.pop().ok_or("nothing is registered")?).await?,
            _ => return Err(format!("{line:?} is no command").into()),
        }
        println!("done {count}");
    }
    client.close().await;
    Ok(())
}

/// Returns the number of operations that have ended in time.
async fn repeat<C: Client>(client: &mut C, command: &str, callers: usize, time: Duration) -> Result<usize> {
    let mut locks = Vec::new();
    for caller in 0..callers {
        locks.push(match command {
            "lock" => Some((format!("/bench/locks/{caller}"), client.session().await?)),
            "handover" => Some(("/bench/locks/shared".to_owned(), client.session().await?)),
            _ => None,
        });
    }
    let (is_put, end, mut running) = (command == "put", Instant::now() + time, JoinSet::<Result<usize>>::new());
    for mut lock in locks {
        let mut client = client.clone();
        running.spawn(async move {
            let mut count = 0;
            loop {
                let key = || format!("/bench/keys/{}", rand::random_range(0..KEYS));
                match &mut lock {
                    Some((name, session)) => client.lock_and_release(name, session).await?,
                    None if is_put => client.put(key(), VALUE.to_vec()).await?,
                    None if client.get(key()).await? == Some(VALUE.len()) => {}
                    None => return Err("a get has found no value of the right length".into()),
                }
                if Instant::now() >= end {
                    return Ok(count);
                }
                count += 1;
            }
        });
    }
    running.join_all().await.into_iter().sum()
}
