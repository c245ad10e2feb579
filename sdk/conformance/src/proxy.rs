//! A gRPC proxy that records requests and injects faults. It has one port for each endpoint of an adapter.
//!
//! Invariants:
//! - Each connection of a client has its own connection to the member. So the member can tell a broken connection from a
//!   cancelled call, as it can without a proxy.
//! - Dropping the proxy closes its ports and connections.

mod message;
mod relay;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_proto::v1::ErrorDetail;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::check::{Outcome, ensure, eventually};
use crate::driver::Transcript;
pub use message::{Message, refusal};

pub const ALL_PORTS: [usize; 3] = [0, 1, 2];

/// What the proxy does with a message.
pub enum Verdict {
    Pass,
    /// The message is lost, and its stream stays open.
    Lose,
    /// The connection breaks before the message arrives.
    Break,
    /// The call ends with this error instead.
    Refuse(ErrorDetail),
    Replace(Bytes),
    /// The message, and the rest of its stream, waits for this future.
    After(BoxFuture<'static, ()>),
}

type Fault = Box<dyn FnMut(&Message) -> Verdict + Send>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum PortState {
    Up,
    /// Like a paused member: connections stay open, but not even a ping is answered.
    Silent,
    /// Like a killed member: clients lose their connections, and the member does not clean up after them.
    Down,
}

struct Port {
    member: String,
    state: watch::Sender<PortState>,
    /// Has one more reference for each open connection.
    connections: Arc<()>,
}

/// The state that the proxy shares with its connections.
struct Switchboard {
    ports: Vec<Port>,
    fault: Mutex<Option<Fault>>,
    injected: AtomicUsize,
    requests: Mutex<Vec<Message>>,
    last_stream: AtomicU64,
    transcript: Arc<Transcript>,
}

impl Switchboard {
    fn judge(&self, message: &Message) -> Verdict {
        if message.is_request {
            self.requests.lock().push(message.clone());
        }
        let verdict = self.fault.lock().as_mut().map_or(Verdict::Pass, |fault| fault(message));
        let action = match &verdict {
            Verdict::Pass => return verdict,
            Verdict::Lose => "loses",
            Verdict::Break => "breaks the connection at",
            Verdict::Refuse(detail) => &format!("sends {} for", detail.kind().as_str_name()),
            Verdict::Replace(_) => "changes",
            Verdict::After(_) => "delays",
        };
        // A fault may hit hundreds of retries, which would fill the report.
        if self.injected.fetch_add(1, Ordering::Relaxed) < 5 {
            let side = if message.is_request { "a request" } else { "an answer" };
            self.transcript.note("proxy", &format!("{action} {side} of {} on port {}", message.method, message.port));
        }
        verdict
    }
}

pub struct Proxy {
    pub addresses: Vec<String>,
    board: Arc<Switchboard>,
    _listeners: JoinSet<()>,
}

impl Proxy {
    /// Opens three ports. With a single member, all of them lead to it.
    pub async fn start(members: &[String], transcript: &Arc<Transcript>) -> Outcome<Self> {
        let port = |member: &String| Port {
            member: member.clone(),
            state: watch::Sender::new(PortState::Up),
            connections: Arc::default(),
        };
        let board = Arc::new(Switchboard {
            ports: members.iter().cycle().take(ALL_PORTS.len()).map(port).collect(),
            fault: Mutex::default(),
            injected: AtomicUsize::default(),
            requests: Mutex::default(),
            last_stream: AtomicU64::default(),
            transcript: transcript.clone(),
        });
        let (mut addresses, mut listeners) = (Vec::new(), JoinSet::new());
        for port in ALL_PORTS {
            let listener = TcpListener::bind(quorate_tests::address::free()).await?;
            addresses.push(listener.local_addr()?.to_string());
            listeners.spawn(listen(listener, board.clone(), port));
        }
        Ok(Self { addresses, board, _listeners: listeners })
    }

    /// Lets `fault` judge each message from now on.
    pub fn inject(&self, fault: impl FnMut(&Message) -> Verdict + Send + 'static) {
        let mut current = self.board.fault.lock();
        self.board.injected.store(0, Ordering::Relaxed);
        *current = Some(Box::new(fault));
    }

    /// Gives the verdicts to the next messages that match, one to each.
    pub fn inject_next(
        &self,
        matches: impl Fn(&Message) -> bool + Send + 'static,
        verdicts: impl IntoIterator<Item = Verdict>,
    ) {
        let mut verdicts = Vec::from_iter(verdicts).into_iter();
        self.inject(
            move |message| if matches(message) { verdicts.next().unwrap_or(Verdict::Pass) } else { Verdict::Pass },
        );
    }

    /// The number of messages that the present fault has hit.
    pub fn injected(&self) -> usize {
        self.board.injected.load(Ordering::Relaxed)
    }

    /// Fails if the present fault has hit no message, because the case has then shown nothing.
    pub fn ensure_injected(&self) -> Outcome {
        ensure!(self.injected() > 0, "expected a message for the proxy's fault, but none came");
        Ok(())
    }

    pub fn silence(&self, port: usize) {
        self.board.transcript.note("proxy", &format!("silences port {port}"));
        self.board.ports[port].state.send_replace(PortState::Silent);
    }

    /// Closes the connections of these ports, and each new one.
    pub async fn take_down(&self, ports: &[usize]) -> Outcome {
        self.board.transcript.note("proxy", &format!("takes down the ports {ports:?}"));
        for port in ports {
            self.board.ports[*port].state.send_replace(PortState::Down);
        }
        eventually("the proxy closes its connections", async || Ok(self.connections(ports) == 0)).await
    }

    /// Ends all faults.
    pub fn heal(&self) {
        self.board.transcript.note("proxy", "ends all faults");
        *self.board.fault.lock() = None;
        for port in &self.board.ports {
            port.state.send_replace(PortState::Up);
        }
    }

    pub fn connections(&self, ports: &[usize]) -> usize {
        ports.iter().map(|port| Arc::strong_count(&self.board.ports[*port].connections) - 1).sum()
    }

    /// The recorded requests that match, oldest first.
    pub fn requests(&self, matches: impl Fn(&Message) -> bool) -> Vec<Message> {
        self.board.requests.lock().iter().filter(|message| matches(message)).cloned().collect()
    }

    /// Returns the recorded requests, and starts the record anew.
    pub fn take_requests(&self) -> Vec<Message> {
        std::mem::take(&mut self.board.requests.lock())
    }

    /// Waits for a request of this method at a port that is not in `except`, and returns the newest one.
    pub async fn request_of(&self, method: &str, except: &[usize]) -> Outcome<Message> {
        let newest = || self.requests(|message| message.is(method) && !except.contains(&message.port)).pop();
        let what = format!("a request of {method} at a port other than {except:?}");
        eventually(&what, async || Ok(newest().is_some())).await?;
        Ok(newest().ok_or(what)?)
    }
}

async fn listen(listener: TcpListener, board: Arc<Switchboard>, port: usize) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        if *board.ports[port].state.borrow() != PortState::Down {
            connections.spawn(connect(client, board.clone(), port));
        }
    }
}

async fn connect(client: TcpStream, board: Arc<Switchboard>, port: usize) -> std::io::Result<()> {
    let counted = board.ports[port].connections.clone();
    let mut state = board.ports[port].state.subscribe();
    let mut member = TcpStream::connect(&board.ports[port].member).await?;
    client.set_nodelay(true)?;
    member.set_nodelay(true)?;
    let mut serving = Box::pin(relay::serve(client, &mut member, &board, port));
    loop {
        let now = *state.borrow_and_update();
        if now == PortState::Down {
            break;
        }
        // A connection that is not polled is silent.
        tokio::select! {
            biased;
            _ = state.changed() => {}
            _ = &mut serving, if now == PortState::Up => return Ok(()),
        }
    }
    drop((serving, counted));
    // The member's side stays open while the port is down.
    let _ = state.wait_for(|state| *state == PortState::Up).await;
    Ok(())
}
