//! `quorate render`: writes a file from keys and services whenever they change, and runs a command that reloads it.
//!
//! Invariants:
//! - The file is replaced only by a complete result that has passed the check.
//! - The reload runs only after a replacement, and again until it has succeeded.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use clap::Args;
use rustix::process::Signal;
use serde_json::json;

use self::destination::Destination;
use self::readers::Readers;
use self::template::{Rendered, Template};
use crate::connection::Connection;
use crate::failure::Failure;
use crate::input;
use crate::output::{Output, byte_count};
use crate::sealing::{IDENTITY_VARIABLE, IdentityArgs, Opener};
use crate::shared::follow::{Pace, Reading, Trouble};
use crate::shared::hold::{self, Hooks};
use crate::signals::{self, Signals};

mod destination;
mod functions;
mod readers;
mod reads;
mod template;

pub const EXAMPLES: &str = "\
The template has the syntax of Jinja. quorate follows all that it reads with these functions:
  key(KEY), key(KEY, default=…), exists(KEY), ls(PATH), tree(PATH), leader(ELECTION),
  service(NAME, tag=…, zone=…, all=true), services(), env(NAME), fail(MESSAGE)

  {% for each in service('orders') %}server {{ each.endpoint }};{% endfor %}

The file is replaced in one step, and only if its content changes. Then RELOAD runs, and is repeated
until it succeeds. The old file stays if the template, the check or the cluster fails. SIGHUP reads
the template again. With --output json, each event is a JSON object on its own line.
key and tree open sealed values with --identity. The output of the check is then hidden.
With an identity, quorate tries each candidate of `quorate rollout` in memory.

Exit code: 2 if the template has a syntax error, 5 if the cluster is away at the start. With --once
also 3 if a key is missing, 1 if the template or the check fails, and the code of a failed RELOAD.

Examples:
  quorate render nginx.conf.j2                      print the result once
  quorate render app.toml.j2 --to app.toml --once --mode 640
  quorate render nginx.conf.j2 --to /etc/nginx/nginx.conf --check 'nginx -t -c \"$1\"' -- nginx -s reload";

#[derive(Debug, Args)]
pub struct RenderArgs {
    /// File with the template
    pub template: PathBuf,
    /// File to write; without it, print the result once
    #[arg(long, value_name = "FILE")]
    pub to: Option<PathBuf>,
    /// Write the file once, and do not follow changes
    #[arg(long)]
    pub once: bool,
    /// Shell command that must accept the new file before it replaces the old one; "$1" is its name
    #[arg(long, value_name = "COMMAND", requires = "to", value_parser = check)]
    pub check: Option<String>,
    /// Mode of the file in octal; by default 600 for a new file. An existing one keeps its mode, unless it gets opened values
    #[arg(long, requires = "to", value_parser = mode)]
    pub mode: Option<u32>,
    #[command(flatten)]
    pub identity: IdentityArgs,
    /// End the check or RELOAD after this time, and count it as failed
    #[arg(long, value_name = "DURATION", value_parser = input::duration, default_value = "1m")]
    pub command_timeout: Duration,
    #[command(flatten)]
    pub pace: Pace,
    /// Command to run after the file has changed
    #[arg(last = true, value_name = "RELOAD", requires = "to")]
    pub reload: Vec<OsString>,
}

impl RenderArgs {
    pub fn has_command(&self) -> bool {
        self.check.is_some() || !self.reload.is_empty()
    }
}

pub async fn run(args: RenderArgs, connection: &Connection, output: Output) -> Result<(), Failure> {
    let template = Template::read(&args.template)?;
    let (client, opener) = (connection.client()?, &args.identity.read()?);
    let Some(name) = args.to.as_deref().filter(|name| *name != "-" || args.has_command()) else {
        let mut reading = Reading::new(&client, connection.timeout, false);
        let text = template.render(&mut reading, opener).await?.text;
        let document = || json!({"text": text, "revision": reading.revision()});
        return if output.is_json() { output.json(&document()) } else { output.raw(text.as_bytes()) };
    };
    let destination = Destination::new(name, &args.template, args.mode)?;
    let (hang_up, ending): (Vec<_>, Vec<_>) = signals::ending().into_iter().partition(|each| *each == Signal::HUP);
    let hooks = Hooks::new(&ending, Some(args.command_timeout))?;
    let mut renderer = Renderer { args: &args, connection, opener, output, destination, hooks, is_first: true };
    renderer.follow(template, &client, Signals::listen(&hang_up)?).await
}

/// A round that has failed. A later round may succeed.
struct Setback {
    failure: Failure,
    consequence: &'static str,
    /// The exit code of the reload, if that has failed.
    code: Option<u8>,
}

impl From<Failure> for Setback {
    fn from(failure: Failure) -> Self {
        Self { failure, consequence: "the file stays as it is", code: None }
    }
}

/// The outer error ends the verb.
type Attempt = Result<Result<(), Setback>, Failure>;

struct Renderer<'a> {
    args: &'a RenderArgs,
    connection: &'a Connection,
    opener: &'a Opener,
    output: Output,
    destination: Destination,
    hooks: Hooks,
    is_first: bool,
}

impl Renderer<'_> {
    async fn follow(
        &mut self,
        mut template: Template,
        client: &quorate::Client,
        mut hang_up: Signals,
    ) -> Result<(), Failure> {
        let (mut trouble, mut readers) = (Trouble::new(self.output), Readers::new(client, self.opener));
        loop {
            let mut reading = Reading::new(client, self.connection.timeout, !self.args.once);
            let round = self.round(&template, &mut reading).await?;
            if !self.args.once {
                readers.report(&reading, round.as_ref().err().map(|setback| &setback.failure));
            }
            match round {
                Ok(()) if self.args.once => return Ok(()),
                Ok(()) => trouble.succeeded(),
                Err(Setback { failure, code: Some(code), .. }) if self.args.once => {
                    trouble.failed(&failure, "the next run repeats it");
                    return Err(Failure::Command(code));
                }
                Err(setback) if self.args.once => return Err(setback.failure),
                Err(setback) => trouble.failed(&setback.failure, setback.consequence),
            }
            self.is_first = false;
            let candidates = Box::pin(readers.try_candidates(&template, self.connection.timeout, self.output));
            let next = async {
                tokio::select! {
                    () = reading.settled(self.args.pace, &trouble) => false,
                    _ = hang_up.next() => true,
                    never = candidates => match never {},
                }
            };
            if self.hooks.between(next).await? {
                if hang_up.is_terminal_closed() {
                    return Err(hold::ended_by(Signal::HUP));
                }
                match Template::read_again(&self.args.template) {
                    Ok(new) => template = new,
                    Err(failure) => Trouble::new(self.output).failed(&failure, "the old template stays in use"),
                }
            }
        }
    }

    async fn round(&mut self, template: &Template, reading: &mut Reading) -> Attempt {
        let written = match self.hooks.between(template.render(reading, self.opener)).await? {
            Ok(result) => self.write(&result, reading.revision()).await?,
            // At the start, only a failure that a change in the cluster can repair is worth waiting for.
            Err(failure @ (Failure::Unavailable(_) | Failure::Denied(_))) if self.is_first => return Err(failure),
            Err(failure) if self.is_first && !reading.follows_anything() => return Err(failure),
            Err(failure) => Err(failure.into()),
        };
        // The file of an earlier round may still need its reload.
        let reloaded = self.reload().await?;
        Ok(written.and(reloaded))
    }

    async fn write(&mut self, result: &Rendered, revision: Option<i64>) -> Attempt {
        let text = &result.text;
        let is_changed = !self.destination.has(text);
        if is_changed && let Err(setback) = self.check(result).await? {
            return Ok(Err(setback));
        }
        let hint = if self.destination.will_be_private() { "; only its owner can read it, see --mode" } else { "" };
        let written = if is_changed {
            self.destination.replace(result, !self.args.reload.is_empty())
        } else {
            self.destination.set_mode(result)
        };
        match written {
            Err(failure) if self.is_first => return Err(failure),
            Err(failure) => return Ok(Err(failure.into())),
            Ok(()) if is_changed => {
                self.print("written", &format!("written ({}){hint}", byte_count(text.len() as u64)), revision);
            }
            Ok(()) if self.is_first => self.print("unchanged", "unchanged", revision),
            Ok(()) => {}
        }
        Ok(Ok(()))
    }

    async fn check(&mut self, result: &Rendered) -> Attempt {
        let Some(check) = &self.args.check else { return Ok(Ok(())) };
        let candidate = match self.destination.candidate(&result.text) {
            Ok(candidate) => candidate,
            Err(failure) => return Ok(Err(failure.into())),
        };
        let mut command = self.command("/bin/sh".as_ref());
        command.args(["-c", check, "check"]).arg(candidate.as_os_str());
        let mut advice = "";
        if result.is_secret {
            command.stdout(Stdio::null()).stderr(Stdio::null());
            advice = " (its output could quote a sealed value; redirect it to a file to see it)";
        }
        let checked = self.hooks.run(command).await?;
        Ok(checked.map_err(|failure| Failure::Failed(format!("the check {}{advice}", failure.text)).into()))
    }

    async fn reload(&mut self) -> Attempt {
        let due = self.args.reload.split_first().filter(|_| self.destination.needs_reload());
        let Some((program, arguments)) = due else { return Ok(Ok(())) };
        let mut command = self.command(program);
        command.args(arguments);
        if let Err(hook) = self.hooks.run(command).await? {
            let failure = Failure::Failed(format!("the reload {}", hook.text));
            return Ok(Err(Setback {
                failure,
                consequence: "it is repeated until it succeeds",
                code: Some(hook.code),
            }));
        }
        self.destination.reloaded()?;
        self.print("reloaded", "reloaded", None);
        Ok(Ok(()))
    }

    /// The output of the command goes to stderr, because stdout has the events.
    fn command(&self, program: &std::ffi::OsStr) -> Command {
        let mut command = Command::new(program);
        command.envs(self.connection.environment()).stdin(Stdio::null()).stdout(std::io::stderr());
        command.env_remove(IDENTITY_VARIABLE);
        command
    }

    /// The events only report. A closed or full stdout must not keep the file from its reload.
    fn print(&self, event: &str, text: &str, revision: Option<i64>) {
        let file = self.destination.name().display().to_string();
        let _ = if self.output.is_json() {
            self.output.json_line(&json!({"event": event, "file": file, "revision": revision}))
        } else {
            self.output.line(&format!("{file}: {text}"))
        };
    }
}

fn check(text: &str) -> Result<String, String> {
    if text.contains("$1") || text.contains("${1") {
        return Ok(text.to_owned());
    }
    Err("the command must read the new file \"$1\"; put it in single quotes, as in 'nginx -t -c \"$1\"'".to_owned())
}

fn mode(text: &str) -> Result<u32, String> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777);
    mode.ok_or_else(|| "a mode is an octal number up to 777, as in 640".to_owned())
}
