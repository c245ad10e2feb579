//! The services of a small shop. Each instance listens on a loopback port, where the members really check it.
//!
//! Invariants:
//! - Checks go only to listeners of this process.
//! - Maintenance is set once, so a user's change of it stays.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use futures::{StreamExt as _, stream};
use quorate::{Client, Health, HealthCheck, Instance, Registration};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};

use super::RETRY_AFTER;
use crate::failure::Failure;

const CHECK_EVERY: Duration = Duration::from_secs(4);
/// Limits for each listener. A check needs one connection and about 100 bytes; a user's browser needs more.
const CONNECTIONS_MAX: usize = 8;
const REQUEST_BYTES_MAX: u64 = 16 << 10;
const REQUEST_WITHIN: Duration = Duration::from_secs(5);

/// An instance has its trouble in the first `lasts_s` seconds of each `every_s` seconds.
#[derive(Clone, Copy)]
struct Trouble {
    symptom: Symptom,
    lasts_s: u64,
    every_s: u64,
}

#[derive(Clone, Copy)]
enum Symptom {
    /// The HTTP check gets this status.
    Status(&'static str),
    /// The instance reports this health and note itself.
    Report(Health, &'static str),
}

/// The instances, and the trouble of each. The periods differ, so that the combinations vary.
fn instances() -> Vec<(Instance, Option<Trouble>)> {
    let instance = |service: &str, number: u32, zone: &str, tag: &str, version: &str| {
        Instance::new(service, format!("{service}-{number}")).zone(zone).tag(tag).metadata("version", version)
    };
    let trouble = |symptom, lasts_s, every_s| Some(Trouble { symptom, lasts_s, every_s });
    let slow = Symptom::Report(Health::Warning, "the payment provider answers slowly: 1.8 s");
    let lagging = Symptom::Report(Health::Warning, "replication is 42 s behind");
    vec![
        (instance("web", 1, "eu-1", "stable", "3.8.2").tag("public"), None),
        (instance("web", 2, "eu-2", "stable", "3.8.2").tag("public"), None),
        (
            instance("web", 3, "us-1", "canary", "3.9.0").tag("public").weight(10),
            trouble(Symptom::Status("429 Too Many Requests"), 20, 55),
        ),
        (instance("orders", 1, "eu-1", "v2", "2.4.1"), None),
        (instance("orders", 2, "eu-2", "v2", "2.4.1"), None),
        (instance("orders", 3, "us-1", "v2", "2.4.1"), trouble(Symptom::Status("503 Service Unavailable"), 35, 80)),
        (instance("payments", 1, "eu-1", "pci", "1.12.0"), None),
        (instance("payments", 2, "eu-2", "pci", "1.12.0"), trouble(slow, 45, 100)),
        (instance("postgres", 1, "eu-1", "primary", "17.2"), None),
        (instance("postgres", 2, "eu-2", "replica", "17.2"), trouble(lagging, 10, 130)),
        (instance("search", 1, "eu-1", "v1", "1.6.3"), None),
        (instance("search", 2, "us-1", "v1", "1.6.3"), None),
    ]
}

pub struct Services(Vec<Program>);

impl Services {
    pub async fn register(client: &Client) -> Result<Self, Failure> {
        let starts = instances().into_iter().map(|(instance, trouble)| Program::start(client, instance, trouble));
        let programs = try_join_all(starts).await?;
        client.set_maintenance("search", "search-2", true, "the index is being rebuilt").await?;
        Ok(Self(programs))
    }

    pub async fn run(self) {
        join_all(self.0.iter().map(|program| async { tokio::join!(program.answer_checks(), program.report()) })).await;
    }
}

/// Plays the program of one instance.
struct Program {
    listener: TcpListener,
    registration: Registration,
    trouble: Option<Trouble>,
    began: Instant,
}

impl Program {
    async fn start(client: &Client, instance: Instance, trouble: Option<Trouble>) -> Result<Self, Failure> {
        let cannot_listen = |error| Failure::io("cannot open a port for a service of the demo", &error);
        let listener = TcpListener::bind("127.0.0.1:0").await.map_err(cannot_listen)?;
        let address = listener.local_addr().map_err(cannot_listen)?;
        let check = match instance.service.as_str() {
            "postgres" => HealthCheck::tcp(address.to_string()),
            _ => HealthCheck::http(format!("http://{address}/health")),
        };
        let instance = instance.address(address.ip().to_string()).port(address.port()).health(Health::Passing);
        let registration = client.register(instance.check(check.interval(CHECK_EVERY).failures(1))).await?;
        Ok(Self { listener, registration, trouble, began: Instant::now() })
    }

    fn symptom(&self) -> Option<Symptom> {
        let now_s = self.began.elapsed().as_secs();
        self.trouble.filter(|trouble| now_s % trouble.every_s < trouble.lasts_s).map(|trouble| trouble.symptom)
    }

    async fn answer_checks(&self) {
        let connections = stream::repeat(()).then(|()| self.listener.accept());
        let answers = connections.for_each_concurrent(CONNECTIONS_MAX, |accepted| async {
            match accepted {
                // An error only means that the caller has left.
                Ok((connection, _)) => drop(timeout(REQUEST_WITHIN, self.answer(connection)).await),
                Err(_) => sleep(RETRY_AFTER).await,
            }
        });
        answers.await;
    }

    async fn answer(&self, mut connection: TcpStream) -> std::io::Result<()> {
        // Closing a connection with unread bytes would reset it, so the whole head is read.
        let mut head = BufReader::new((&mut connection).take(REQUEST_BYTES_MAX)).lines();
        while head.next_line().await?.is_some_and(|line| !line.is_empty()) {}
        let status = match self.symptom() {
            Some(Symptom::Status(status)) => status,
            _ => "200 OK",
        };
        let length = status.len() + 1;
        let answer = format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{status}\n");
        connection.write_all(answer.as_bytes()).await
    }

    /// Reports each change of the instance's own health.
    async fn report(&self) {
        let Some(Trouble { symptom: Symptom::Report(health, note), .. }) = self.trouble else { return };
        let mut reported = None;
        loop {
            let now = if self.symptom().is_some() { (health, note) } else { (Health::Passing, "") };
            if reported != Some(now) {
                reported = self.registration.report(now.0, now.1).await.ok().map(|_| now);
            }
            sleep(RETRY_AFTER).await;
        }
    }
}
