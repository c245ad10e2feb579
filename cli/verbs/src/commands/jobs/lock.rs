//! `quorate lock`: holds a lock while a command runs, shows its holders and waiters, releases it by force, and lists locks.
//!
//! Invariants:
//! - The lock is released after the command has ended, in whatever way.
//! - A forced release may harm the holder's work, so it needs the consent of the operator.

mod list;

use std::ffi::OsString;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use quorate::{Client, Contender, Key, LeaseId, Lock, LockGuard, LockInfo, LockMode, Token};
use serde_json::{Value as Json, json};

use crate::connection::Connection;
use crate::failure::Failure;
use crate::input;
use crate::output::{Output, note, printable};
use crate::shared::fence::LOCK_VARIABLES;
use crate::shared::hold::{self, HeldCommand, environment_value};
use crate::signals::{self, Signals};
use crate::{prompt, render};

pub const EXAMPLES: &str = "\
The command gets the variables QUORATE_ENDPOINTS, QUORATE_LOCK_NAME, QUORATE_LOCK_KEY and
QUORATE_LOCK_TOKEN. The token is a fencing token, which is larger for every new holder. A system
that the command writes to should refuse tokens that are smaller than the largest it has seen.
Within the command, quorate writes keys only while the lock is held, unless it gets --no-fence.
Without a command, quorate prints the token and holds the lock until Ctrl-C.

quorate forwards signals to the command and all processes that it started. It releases the lock when the
last of them has ended. If the lock is lost, the terminal is closed or quorate is killed, they get
SIGTERM, and SIGKILL after --grace.

Exit code: that of the command (128 + N if signal N ended it, 126 or 127 if it cannot be started),
7 if the lock is busy (--try, --wait), 8 if it was lost.

Examples:
  quorate lock backup -- ./backup.sh
  quorate lock backup --try -- ./backup.sh            only if the lock is free
  quorate lock reports --permits 3 --wait 1m -- make report
  quorate lock config --shared -- cat app.toml
  quorate lock backup --who                           show holders and waiters
  quorate lock --list                                 show all locks and elections
  quorate lock --list jobs/                           only those whose names begin with jobs/
  quorate lock backup --force-release                 take the lock from its holder; asks first";

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub struct LockArgs {
    /// Name of the lock; with --list, a prefix of names
    #[arg(value_parser = input::prefix_parser(), required_unless_present = "list")]
    pub name: Option<Bytes>,
    /// Share the lock with other holders that also use --shared
    #[arg(long, group = "mode")]
    pub shared: bool,
    /// Take one of this many permits; all holders must give the same number
    #[arg(long, group = "mode", value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub permits: Option<u32>,
    /// Wait at most this long for the lock
    #[arg(long, value_name = "DURATION", value_parser = input::duration, conflicts_with = "try")]
    pub wait: Option<Duration>,
    /// Fail at once if the lock is not free
    #[arg(long)]
    pub r#try: bool,
    /// If this machine fails or loses its network, others get the lock after this time, plus --grace with a COMMAND
    /// (500ms to 10 years)
    #[arg(long, value_name = "DURATION", value_parser = input::duration, default_value = "10s")]
    pub ttl: Duration,
    /// Name of this holder in the output of --who [default: host:pid]
    #[arg(long, value_name = "TEXT")]
    pub owner: Option<String>,
    /// Show the holders of the lock, and the clients that wait for it
    #[arg(long, conflicts_with_all = ["mode", "wait", "try", "owner", "command", "force_release"])]
    pub who: bool,
    /// Show all locks and elections that are held, with holder, token, age and queue
    #[arg(long, conflicts_with_all = ["mode", "wait", "try", "owner", "command", "force_release", "who"])]
    pub list: bool,
    /// Take the lock from the holder with this token; without a token, from the only holder
    #[arg(long, value_name = "TOKEN", num_args = 0..=1, conflicts_with_all = ["mode", "wait", "try", "owner", "command"])]
    #[arg(value_parser = token)]
    #[expect(clippy::option_option, reason = "a flag with an optional value")]
    pub force_release: Option<Option<i64>>,
    /// Do not ask before --force-release
    #[arg(long, short = 'y', requires = "force_release")]
    pub yes: bool,
    #[command(flatten)]
    pub command: HeldCommand,
}

pub async fn run(args: LockArgs, connection: &Connection, output: Output) -> Result<(), Failure> {
    let name = args.name.clone().unwrap_or_default();
    if args.list {
        return list::run(&name, &connection.client()?, output).await;
    }
    let (name, client) = (&input::key(&name)?, connection.client()?);
    if args.who {
        return print_info(&contenders(name, &client).await?, output);
    }
    if let Some(token) = args.force_release {
        return force_release(name, &args, token.map(Token), &client, output).await;
    }
    hold_lock(name, &args, &client, connection, output).await
}

async fn hold_lock(
    name: &Key,
    args: &LockArgs,
    client: &Client,
    connection: &Connection,
    output: Output,
) -> Result<(), Failure> {
    let mut signals = Signals::listen(&signals::ending())?;
    let acquire = async |session: &_, wait| lock(name, args, wait, client).session(session).acquire().await;
    let rival = async |own| if output.is_json() { None } else { waiting_text(name, args, own, client).await };
    let lease = client.lease(args.ttl);
    let (guard, session) = hold::acquire(client, (lease, args.wait), acquire, &mut signals, rival).await?;
    if args.command.is_empty()
        && let Err(failure) = print_held(&guard, output)
    {
        hold::end(session).await;
        return Err(failure);
    }
    let ended =
        args.command.run(environment(&guard, client, connection), guard.lost(), &mut signals, async || {}).await;
    let checked = guard.check();
    let released = guard.release().await;
    hold::end(session).await;
    args.command.result(ended?, checked, released)
}

/// The variables of a command that runs under a lock.
pub fn environment(guard: &LockGuard, client: &Client, connection: &Connection) -> Vec<(&'static str, OsString)> {
    let [key, token] = LOCK_VARIABLES;
    let mut environment = vec![
        ("QUORATE_LOCK_NAME", environment_value(guard.name())),
        (key, environment_value(guard.key())),
        (token, guard.token().to_string().into()),
        connection.fencing.variable(guard.key(), guard.token(), client),
    ];
    environment.extend(connection.environment());
    environment
}

async fn waiting_text(name: &Key, args: &LockArgs, own: LeaseId, client: &Client) -> Option<String> {
    let info = client.lock_info(name).await.ok()?;
    let holds = info.holders.iter().any(|holder| holder.lease == Some(own));
    // A slow member may not have queued the request yet, and then the holders of a shared lock need not be rivals.
    let may_join = (args.shared || args.permits.is_some()) && info.waiting == 0;
    if holds || may_join {
        return None;
    }
    let holder = info.holders.first()?;
    let since = render::time(holder.since_unix_ms);
    Some(format!("waiting for the lock {name}: held by {} since {since}", describe(holder)))
}

fn lock(name: &Key, args: &LockArgs, wait: Option<Duration>, client: &Client) -> Lock {
    let owner = args.owner.clone().unwrap_or_else(hold::default_owner);
    let mut lock = client.lock(name).owner(owner);
    if !args.command.is_empty() {
        // The next holder must wait until the command has been killed.
        lock = lock.lock_delay(args.command.grace);
    }
    if args.shared {
        lock = lock.shared();
    }
    if let Some(permits) = args.permits {
        lock = lock.permits(permits);
    }
    if args.r#try {
        lock = lock.wait(Duration::ZERO);
    }
    if let Some(limit) = wait {
        lock = lock.wait(limit);
    }
    lock
}

fn print_held(guard: &LockGuard, output: Output) -> Result<(), Failure> {
    if output.is_json() {
        let rest = json!({"token": guard.token().0, "lease": guard.lease().to_string()});
        return output.json_line(&render::with_bytes([("name", guard.name()), ("key", guard.key())], rest));
    }
    note(&format!("lock {} is held until Ctrl-C; its token:", printable(guard.name())));
    output.line(&guard.token().to_string())
}

async fn contenders(name: &Key, client: &Client) -> quorate::Result<LockInfo> {
    let info = client.lock_info(name).await?;
    // The locks of the other APIs are paths.
    if info.holders.is_empty() && name.as_bytes().starts_with(b"/") {
        list::note_other_api(name.as_bytes(), client).await;
    }
    Ok(info)
}

fn print_info(info: &LockInfo, output: Output) -> Result<(), Failure> {
    if output.is_json() {
        let all = |contenders: &[Contender]| contenders.iter().map(json_of).collect::<Vec<_>>();
        return output.json(&json!({
            "holders": all(&info.holders), "waiters": all(&info.waiters), "waiting": info.waiting,
        }));
    }
    let holders = info.holders.iter().map(|each| row(if each.delaying { "delays" } else { "holds" }, each));
    let rows: Vec<_> = holders.chain(info.waiters.iter().map(|each| row("waits", each))).collect();
    output.table(&["STATE", "TOKEN", "MODE", "OWNER", "SINCE", "LEASE", "KEY"], &rows)?;
    let not_listed = info.waiting.saturating_sub(info.waiters.len() as u64);
    if not_listed > 0 { output.line(&format!("and {not_listed} more wait")) } else { Ok(()) }
}

fn row(state: &str, contender: &Contender) -> Vec<String> {
    vec![
        state.to_owned(),
        render::id_text(contender.token),
        if contender.foreign { "foreign".to_owned() } else { mode_text(contender.mode) },
        printable(contender.owner.as_bytes()),
        render::time(contender.since_unix_ms),
        render::id_text(contender.lease),
        printable(&contender.key),
    ]
}

fn mode_text(mode: LockMode) -> String {
    match mode {
        LockMode::Exclusive => "exclusive".to_owned(),
        LockMode::Shared => "shared".to_owned(),
        LockMode::Permit(permits) => format!("1 of {permits}"),
    }
}

fn json_of(contender: &Contender) -> Json {
    let (mode, permits) = match contender.mode {
        LockMode::Exclusive => ("exclusive", None),
        LockMode::Shared => ("shared", None),
        LockMode::Permit(permits) => ("permit", Some(permits)),
    };
    render::with_bytes(
        [("key", &contender.key[..])],
        json!({
            "token": contender.token.map(|token| token.0), "mode": mode, "permits": permits,
            "owner": contender.owner, "metadata": contender.metadata, "lease": render::lease(contender.lease),
            "since_unix_ms": contender.since_unix_ms, "delaying": contender.delaying, "foreign": contender.foreign,
        }),
    )
}

fn token(text: &str) -> Result<i64, String> {
    text.parse().map_err(|_| "a token is a number; write the name of the lock before the flag".to_owned())
}

async fn force_release(
    name: &Key,
    args: &LockArgs,
    token: Option<Token>,
    client: &Client,
    output: Output,
) -> Result<(), Failure> {
    let info = contenders(name, client).await?;
    let holder = match token {
        Some(token) => info.holders.iter().find(|holder| holder.token == Some(token)),
        None if info.holders.len() > 1 => {
            return Err(Failure::Usage(
                "the lock has several holders; choose one with --force-release TOKEN".to_owned(),
            ));
        }
        None => info.holders.first(),
    };
    let not_held = || {
        let token = token.map(|token| format!(" with token {token}")).unwrap_or_default();
        Failure::NotFound(format!("nobody holds the lock {name}{token}"))
    };
    let holder = holder.ok_or_else(not_held)?;
    if !args.yes {
        confirm(name, holder)?;
    }
    let former = client.lock_force_release(name).key(&holder.key).await?.ok_or_else(not_held)?;
    output.either(|| format!("taken from {}", describe(&former)), || json!({"released": json_of(&former)}))
}

fn describe(holder: &Contender) -> String {
    let token = holder.token.map_or_else(String::new, |token| format!(", token {token}"));
    if holder.owner.is_empty() {
        return format!("a holder without a name, key {}{token}", printable(&holder.key));
    }
    format!("{}{token}", printable(holder.owner.as_bytes()))
}

fn confirm(name: &Key, holder: &Contender) -> Result<(), Failure> {
    let question = format!(
        "The lock {name} is held by {}.\nThe release deletes the key {}.\nThe holder may still be working, and the next one starts at once. Release the lock? [y/N] ",
        describe(holder),
        printable(&holder.key)
    );
    let no_terminal = "a forced release asks for confirmation; without a terminal, add --yes";
    prompt::confirm(&question, no_terminal, |answer| matches!(answer, "y" | "Y" | "yes"))
}
