//! Runs a verb: gives it a runtime and a client, ends it at Ctrl-C, and says which members keep it waiting.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use quorate::Client;
use rustix::process::{Signal, getpid};

use crate::connection::Connection;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{Output, note};
use crate::shared::hold;
use crate::signals::Signals;

/// A verb that takes this long asks the members for their status, with the same time limit. So the user learns after a
/// second why nothing happens.
pub const SOON: Duration = Duration::from_millis(500);

/// Runs a verb that needs a client, until it ends or the user presses Ctrl-C.
pub fn request(
    global: &Global,
    output: Output,
    verb: impl AsyncFnOnce(&Client) -> Result<(), Failure>,
) -> Result<(), Failure> {
    request_on(&global.connection()?, output, verb)
}

pub fn request_on(
    connection: &Connection,
    output: Output,
    verb: impl AsyncFnOnce(&Client) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let verb = async { verb(&connection.client()?).await };
    block_on(until_interrupted(naming_silent_members(verb, connection, output)))
}

/// Runs a verb that may start a command of the user, or hold a lock, a leadership or a registration.
pub fn holding(
    has_command: bool,
    global: &Global,
    output: Output,
    verb: impl AsyncFnOnce(&Connection) -> Result<(), Failure>,
) -> Result<(), Failure> {
    hold::in_two_processes(has_command, || {
        let connection = global.connection()?;
        let fencing = connection.fencing.of_holder();
        let connection = &connection.with_fencing(fencing);
        let verb = naming_silent_members(verb(connection), connection, output);
        if has_command { run_to_end(hold::holder_runtime()?, verb) } else { block_on(verb) }
    })
}

/// Runs a future on a new runtime of this thread.
pub fn block_on<T>(future: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    run_to_end(runtime.map_err(|error| Failure::io("cannot start", &error))?, future)
}

/// Runs `future`, and ends the runtime. A plain drop would wait for each lookup of a name, however silent the name server is.
pub fn run_to_end<T>(runtime: tokio::runtime::Runtime, future: impl Future<Output = T>) -> T {
    let result = runtime.block_on(future);
    runtime.shutdown_timeout(Duration::from_secs(2));
    result
}

/// Runs `verb`. If it takes long, prints which members do not answer.
pub async fn naming_silent_members<T>(verb: impl Future<Output = T>, connection: &Connection, output: Output) -> T {
    let silent_members = async {
        tokio::time::sleep(SOON).await;
        if !output.is_json() {
            silent_members(connection).await.iter().for_each(|text| note(text));
        }
    };
    tokio::pin!(verb);
    tokio::select! {
        biased;
        done = &mut verb => return done,
        () = silent_members => {}
    }
    verb.await
}

pub async fn until_interrupted(verb: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    // The first process of a container gets only the signals that it handles.
    let ending: &[Signal] = if getpid().is_init() { &[Signal::INT, Signal::TERM] } else { &[Signal::INT] };
    hold::until_signal(&mut Signals::listen(ending)?, verb).await
}

/// Explains why the cluster does not answer: one sentence for the silent endpoints, and one for a missing leader.
async fn silent_members(connection: &Connection) -> Vec<String> {
    let connection = connection.within(SOON);
    let Ok(client) = connection.client() else { return Vec::new() };
    let statuses = join_all(connection.endpoints.iter().map(|endpoint| client.status_of(endpoint))).await;
    let asked = connection.endpoints.iter().zip(&statuses);
    let silent: Vec<&str> =
        asked.filter(|(_, status)| status.is_err()).map(|(endpoint, _)| endpoint.as_str()).collect();
    let is_local = |endpoint: &&str| endpoint.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback());
    // The causes are left to the error with which the command ends.
    let advice = if silent.len() == statuses.len() && silent.iter().all(is_local) {
        "`quorate serve` starts a member, and --endpoints names others"
    } else {
        "`quorate status` shows the cause"
    };
    let mut sentences = Vec::new();
    if !silent.is_empty() {
        sentences.push(format!("no answer from {}; trying again ({advice})", silent.join(", ")));
    }
    let mut answers = statuses.iter().flatten().peekable();
    if answers.peek().is_some() && answers.all(|status| status.leader.is_none()) {
        sentences.push("no member knows a leader yet".to_owned());
    }
    sentences
}
