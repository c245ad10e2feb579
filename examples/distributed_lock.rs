//! A lock, a paused worker, and why fencing is necessary.
//!
//! Four worker processes increment one number: they lock, read, write the next number and unlock. The example stops one
//! of them (SIGSTOP) between its read and its write, for longer than its lease lives. A long garbage collection or a
//! suspended machine has the same effect. The other workers continue. Then the stopped worker wakes up and writes an
//! old number. The example runs three times:
//!
//! 1. The number is outside the cluster and accepts every write: increments are lost.
//! 2. A `FenceGate` protects the number and refuses old tokens: nothing is lost.
//! 3. The number is a key of the cluster, written with `LockGuard::txn`: nothing is lost, and no gate is needed.
//!
//! The example needs a cluster on 127.0.0.1:2379 (`quorate serve`), or the endpoints in `QUORATE_ENDPOINTS`. It ends by
//! itself, with an error if a number is not as expected.

use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate::{Client, FenceGate, Op, Token};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};

type Error = Box<dyn std::error::Error + Send + Sync>;

const WORKERS: u64 = 4;
/// The number of increments of each worker.
const ROUNDS: u64 = 8;
const TTL: Duration = Duration::from_secs(1);
/// In this round the first worker is stopped, …
const PAUSED_ROUND: u64 = 3;
/// … until the others have written this often.
const WRITES_MEANWHILE: u64 = 5;

#[tokio::main]
async fn main() -> Result<(), Error> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let [role, lock, resource, number, kind] = arguments.as_slice()
        && role == "worker"
    {
        return worker(lock, resource, number.parse()?, kind).await;
    }
    println!("{WORKERS} workers each increment a number {ROUNDS} times under one lock; the first is stopped once.\n");
    println!("{:<32}{:>14}{:>10}{:>10}{:>8}", "", "acknowledged", "number", "refused", "lost");
    let plain = run("plain", "no fencing").await?;
    let gate = run("gate", "fenced by a FenceGate").await?;
    let txn = run("txn", "fenced by LockGuard::txn").await?;
    let all = WORKERS * ROUNDS;
    check(plain.acknowledged == all && plain.number < all, "without fencing, acknowledged increments are lost")?;
    for fenced in [&gate, &txn] {
        check(fenced.acknowledged == all && fenced.number == all, "with fencing nothing is lost")?;
        check(fenced.refused >= 1, "the late write is refused")?;
    }
    println!(
        "\nThe cluster never granted the lock twice. Only the token keeps out a worker that does not know it is late."
    );
    Ok(())
}

/// The result of one run.
struct Outcome {
    acknowledged: u64,
    number: u64,
    refused: u64,
}

/// The number outside the cluster, with its protection and statistics.
struct Resource {
    number: AtomicU64,
    gate: Option<FenceGate>,
    acknowledged: AtomicU64,
    refused: AtomicU64,
    /// The worker was stopped. This happens only once.
    stopped: AtomicBool,
    /// All workers start together.
    start: tokio::sync::Barrier,
    /// The process of the worker that will be stopped.
    victim: Pid,
}

async fn run(kind: &str, title: &str) -> Result<Outcome, Error> {
    let lock = format!("examples/number-{:08x}", rand::random::<u32>());
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    let mut workers: Vec<Child> = Vec::new();
    for number in 0..WORKERS {
        let arguments = ["worker", &lock, &address, &number.to_string(), kind];
        let worker =
            Command::new(std::env::current_exe()?).args(arguments).stdin(Stdio::null()).kill_on_drop(true).spawn()?;
        workers.push(worker);
    }
    let victim = workers[0].id().and_then(|id| Pid::from_raw(id.cast_signed())).ok_or("the worker has ended")?;
    let resource = Arc::new(Resource {
        number: AtomicU64::new(0),
        gate: (kind == "gate").then(|| FenceGate::new().named("the number")),
        acknowledged: AtomicU64::new(0),
        refused: AtomicU64::new(0),
        stopped: AtomicBool::new(false),
        start: tokio::sync::Barrier::new(usize::try_from(WORKERS)?),
        victim,
    });
    let served = resource.clone();
    let serving = tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let resource = served.clone();
            tokio::spawn(async move { resource.serve(stream).await });
        }
    });
    for worker in &mut workers {
        check(worker.wait().await?.success(), "the workers end well")?;
    }
    serving.abort();
    let number = if kind == "txn" { number_in_cluster(&lock).await? } else { resource.number.load(Ordering::SeqCst) };
    let acknowledged = resource.acknowledged.load(Ordering::SeqCst);
    let refused = resource.refused.load(Ordering::SeqCst);
    println!("{title:<32}{acknowledged:>14}{number:>10}{refused:>10}{:>8}", acknowledged.saturating_sub(number));
    Ok(Outcome { acknowledged, number, refused })
}

impl Resource {
    /// Serves the connection of one worker: one line for each request and each answer.
    async fn serve(&self, stream: TcpStream) -> Result<(), Error> {
        let mut stream = BufReader::new(stream);
        let mut line = String::new();
        while stream.read_line(&mut line).await? > 0 {
            let words: Vec<&str> = line.split_whitespace().collect();
            let answer = match words.as_slice() {
                ["hello"] => {
                    self.start.wait().await;
                    "go".to_owned()
                }
                ["read", worker, round] => {
                    let number = self.number.load(Ordering::SeqCst);
                    let is_its_turn = *worker == "0" && *round == PAUSED_ROUND.to_string();
                    if is_its_turn && !self.stopped.swap(true, Ordering::SeqCst) {
                        self.stop_for_a_while().await?;
                    }
                    number.to_string()
                }
                ["write", token, number] => self.write(Token(token.parse()?), number.parse()?),
                // The worker has written to the cluster itself.
                ["wrote"] => self.count(true),
                ["refused"] => self.count(false),
                _ => "what?".to_owned(),
            };
            stream.get_mut().write_all(format!("{answer}\n").as_bytes()).await?;
            line.clear();
        }
        Ok(())
    }

    fn write(&self, token: Token, number: u64) -> String {
        let write = || self.number.store(number, Ordering::SeqCst);
        let admitted = if let Some(gate) = &self.gate {
            gate.admit_then(token, write)
        } else {
            write();
            Ok(())
        };
        if let Err(refused) = &admitted {
            eprintln!("    ({refused})");
        }
        self.count(admitted.is_ok())
    }

    fn count(&self, written: bool) -> String {
        let counter = if written { &self.acknowledged } else { &self.refused };
        counter.fetch_add(1, Ordering::SeqCst);
        if written { "ok" } else { "refused" }.to_owned()
    }

    /// Stops the worker after its read, until the others have acquired the lock and written.
    async fn stop_for_a_while(&self) -> Result<(), Error> {
        kill_process(self.victim, Signal::STOP)?;
        let enough = self.acknowledged.load(Ordering::SeqCst) + WRITES_MEANWHILE;
        while self.acknowledged.load(Ordering::SeqCst) < enough {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        kill_process(self.victim, Signal::CONT)?;
        Ok(())
    }
}

/// Runs one worker.
async fn worker(lock: &str, resource: &str, number: u64, kind: &str) -> Result<(), Error> {
    let client = connect().await?;
    let mut resource = BufReader::new(TcpStream::connect(resource).await?);
    ask(&mut resource, "hello").await?;
    for round in 0..ROUNDS {
        while !increment(&client, lock, &mut resource, number, round, kind).await? {}
    }
    Ok(())
}

/// Increments the number once under the lock. Returns `false` if the write was refused and must be repeated.
async fn increment(
    client: &Client,
    lock: &str,
    resource: &mut BufReader<TcpStream>,
    number: u64,
    round: u64,
    kind: &str,
) -> Result<bool, Error> {
    let guard = client.lock(lock).ttl(TTL).owner(format!("worker {number}")).acquire().await?;
    let key = number_key(lock);
    let in_cluster = if kind == "txn" { client.get(&key).await?.into_value() } else { None };
    // Without a token, this check just before the write is the best that a worker can do.
    guard.check()?;
    let answer = ask(resource, &format!("read {number} {round}")).await?;
    // The first worker is stopped here and does not notice it.
    let written = if kind == "txn" {
        let read: u64 = in_cluster.map_or(Ok(0), |value| String::from_utf8_lossy(&value).parse())?;
        let done = client.txn(guard.txn().then(Op::put(&key, (read + 1).to_string()))).await?.succeeded;
        ask(resource, if done { "wrote" } else { "refused" }).await?;
        done
    } else {
        let read: u64 = answer.parse()?;
        ask(resource, &format!("write {} {}", guard.token(), read + 1)).await? == "ok"
    };
    // If the lock was lost, the refused write has already shown it, or the run without fencing ignores it.
    let _ = guard.release().await;
    Ok(written)
}

async fn ask(resource: &mut BufReader<TcpStream>, what: &str) -> Result<String, Error> {
    resource.get_mut().write_all(format!("{what}\n").as_bytes()).await?;
    let mut answer = String::new();
    resource.read_line(&mut answer).await?;
    Ok(answer.trim().to_owned())
}

fn number_key(lock: &str) -> String {
    format!("/{lock}/value")
}

async fn number_in_cluster(lock: &str) -> Result<u64, Error> {
    let client = connect().await?;
    let value = client.get(number_key(lock)).await?.into_value().unwrap_or_default();
    client.delete(number_key(lock)).await?;
    Ok(String::from_utf8_lossy(&value).parse()?)
}

async fn connect() -> quorate::Result<Client> {
    let endpoints = std::env::var("QUORATE_ENDPOINTS").unwrap_or_else(|_| "127.0.0.1:2379".to_owned());
    Client::builder().endpoints(endpoints.split(',')).deadline(Duration::from_secs(30)).connect().await
}

fn check(holds: bool, claim: &str) -> Result<(), Error> {
    if holds { Ok(()) } else { Err(format!("this does not hold: {claim}").into()) }
}
