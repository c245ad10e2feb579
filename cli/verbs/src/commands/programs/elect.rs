//! `quorate elect`: leads an election while a command runs, and shows the leader.
//!
//! Invariants:
//! - The leader resigns after the command has ended, in whatever way.
//! - The session of a leader that is cut off outlasts its loss by `--grace`, because an election has no lock delay.

use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures::StreamExt;
use quorate::{Client, Key, Leader, Leadership, LeaseId};
use serde_json::{Value as Json, json};

use crate::connection::Connection;
use crate::failure::Failure;
use crate::input::{self, Value};
use crate::output::{Output, note, printable};
use crate::render::{self, short_value};
use crate::shared::fence::ELECTION_VARIABLES;
use crate::shared::hold::{self, HeldCommand, environment_value};
use crate::signals::{self, Signals};

pub const EXAMPLES: &str = "\
The command gets the variables QUORATE_ENDPOINTS, QUORATE_ELECTION_NAME, QUORATE_ELECTION_KEY and
QUORATE_ELECTION_TERM. The term is a fencing token, which is larger for every new leader. Without a
command, quorate prints the term and leads until Ctrl-C. Within the command, quorate writes keys only
while this candidate leads, unless it gets --no-fence.

quorate forwards signals to the command and all processes that it started. When the last of them has
ended, the next candidate leads. If the leadership is lost, the terminal is closed or quorate is killed,
they get SIGTERM, and SIGKILL after --grace.

Exit code: that of the command (128 + N if signal N ended it, 126 or 127 if it cannot be started),
7 if another candidate led until --wait ran out, 8 if the leadership was lost.

Examples:
  quorate elect billing host-7:8080 -- ./billing --active
  quorate elect billing host-7:8080 --ttl 3s        lead until Ctrl-C
  quorate elect billing --who
  quorate elect billing --observe                   print each new leader until Ctrl-C";

#[derive(Debug, Args)]
pub struct ElectArgs {
    /// Name of the election
    #[arg(value_parser = input::key_parser())]
    pub name: Key,
    /// What others read about this candidate: text, @FILE, or - for stdin
    #[arg(value_parser = Value::parser(), required_unless_present_any = ["observe", "who"])]
    pub value: Option<Value>,
    /// Print the leader, and then each new one
    #[arg(long, conflicts_with_all = ["value", "wait", "command", "who"])]
    pub observe: bool,
    /// Print the leader
    #[arg(long, conflicts_with_all = ["value", "wait", "command"])]
    pub who: bool,
    /// Wait at most this long for the leadership
    #[arg(long, value_name = "DURATION", value_parser = input::duration)]
    pub wait: Option<Duration>,
    /// If this process fails or loses its network, another candidate leads after this time, plus --grace with a
    /// COMMAND (500ms to 10 years)
    #[arg(long, value_name = "DURATION", value_parser = input::duration, default_value = "10s")]
    pub ttl: Duration,
    #[command(flatten)]
    pub command: HeldCommand,
}

pub async fn run(args: ElectArgs, connection: &Connection, output: Output) -> Result<(), Failure> {
    let client = connection.client()?;
    // A signal must end this process while it waits for stdin.
    let value = match args.value.clone() {
        Some(value) => value.read()?,
        None => Bytes::new(),
    };
    let mut signals = Signals::listen(&signals::ending())?;
    if args.who {
        let leader = hold::until_signal(&mut signals, client.election(&args.name).leader()).await?;
        let leader = leader.ok_or_else(|| Failure::NotFound(format!("nobody leads {}", args.name)))?;
        return print(Some(&leader), output);
    }
    if args.observe {
        return hold::until_signal(&mut signals, observe(&args, &client, output)).await;
    }
    lead(&args, value, &client, connection, output, &mut signals).await
}

async fn observe(args: &ElectArgs, client: &Client, output: Output) -> Result<(), Failure> {
    // The stream would wait for a member without end. This request fails if no member answers.
    client.election(&args.name).leader().await?;
    let mut leaders = client.election(&args.name).observe();
    while let Some(leader) = leaders.next().await {
        print(leader?.as_ref(), output)?;
    }
    Err(Failure::Failed("the stream of leaders ended by itself".to_owned()))
}

async fn lead(
    args: &ElectArgs,
    value: Bytes,
    client: &Client,
    connection: &Connection,
    output: Output,
    signals: &mut Signals,
) -> Result<(), Failure> {
    let campaign = async |session: &_, wait| {
        let mut election = client.election(&args.name).session(session);
        if let Some(limit) = wait {
            election = election.wait(limit);
        }
        election.campaign(value.clone()).await
    };
    let rival = async |own| if output.is_json() { None } else { waiting_text(args, own, client).await };
    // The next leader must wait until the command has been killed.
    let grace = if args.command.is_empty() { Duration::ZERO } else { args.command.grace };
    let lease = client.lease(args.ttl).grace(grace);
    let (leadership, session) = hold::acquire(client, (lease, args.wait), campaign, signals, rival).await?;
    if args.command.is_empty()
        && let Err(failure) = print_leading(&leadership, args, output)
    {
        hold::end(session).await;
        return Err(failure);
    }
    let [key, term] = ELECTION_VARIABLES;
    let mut environment = vec![
        ("QUORATE_ELECTION_NAME", environment_value(args.name.as_bytes())),
        (key, environment_value(leadership.key())),
        (term, leadership.term().to_string().into()),
        connection.fencing.variable(leadership.key(), leadership.term(), client),
    ];
    environment.extend(connection.environment());
    let ended = args.command.run(environment, leadership.lost(), signals, async || {}).await;
    let checked = leadership.check();
    let resigned = leadership.resign().await;
    hold::end(session).await;
    args.command.result(ended?, checked, resigned)
}

async fn waiting_text(args: &ElectArgs, own: LeaseId, client: &Client) -> Option<String> {
    let leader = client.election(&args.name).leader().await.ok()?.filter(|leader| leader.lease != Some(own))?;
    Some(format!("waiting to lead {}: {} leads in term {}", args.name, short_value(&leader.value), leader.term))
}

fn print_leading(leadership: &Leadership, args: &ElectArgs, output: Output) -> Result<(), Failure> {
    if output.is_json() {
        let rest = json!({"term": leadership.term().0, "lease": leadership.lease().to_string()});
        let bytes = [("name", args.name.as_bytes()), ("key", leadership.key())];
        return output.json_line(&render::with_bytes(bytes, rest));
    }
    note(&format!("leading {} until Ctrl-C; the term:", args.name));
    output.line(&leadership.term().to_string())
}

fn print(leader: Option<&Leader>, output: Output) -> Result<(), Failure> {
    if output.is_json() {
        return output.json_line(&leader.map_or(Json::Null, json_of));
    }
    output.line(&match leader {
        Some(leader) => format!("term {}  {}", leader.term, printable(&leader.value)),
        None => "nobody leads".to_owned(),
    })
}

fn json_of(leader: &Leader) -> Json {
    let rest = json!({"term": leader.term.0, "lease": render::lease(leader.lease)});
    render::with_bytes([("value", &leader.value[..]), ("key", &leader.key[..])], rest)
}
