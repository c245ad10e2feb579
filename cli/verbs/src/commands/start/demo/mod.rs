//! `quorate demo`: starts a real three-member cluster on this machine, shows what it does, and checks every claim.
//!
//! Invariants:
//! - In any case (success, a failed claim, Ctrl-C), the members are stopped and the directory is removed.
//! - Every claim is measured or compared. A claim that fails ends the demo with an error.

pub mod members;
pub mod narrator;
pub mod observer;
mod rollout;
mod scene;
mod story;
mod writer;

use clap::Args;
use rustix::process::Signal;

use self::members::Members;
use self::narrator::Narrator;
use self::scene::Scene;
use self::story::Story;
use crate::failure::Failure;
use crate::output::Output;
use crate::signals::Signals;

pub const EXAMPLES: &str = "\
Needs only this binary. The members are child processes on free ports of 127.0.0.1, with data in a temporary directory.
Exit code 0 only if every claim was checked and holds.

Examples:
  quorate demo
  quorate demo --writes 5000       more writes around the kill of the leader
  quorate demo --keep              keep the cluster running until Ctrl-C, and print the address of its console";

#[derive(Debug, Clone, Copy, Args)]
pub struct DemoArgs {
    /// Number of acknowledged writes before the leader is killed, and again after
    #[arg(long, value_name = "COUNT", default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..))]
    pub writes: u64,
    /// Keep the cluster running until Ctrl-C, with example services, locks and keys. Prints its endpoints and console
    #[arg(long)]
    pub keep: bool,
}

pub async fn run(args: DemoArgs, output: Output) -> Result<(), Failure> {
    let narrator = Narrator::new(output);
    let program = std::env::current_exe().map_err(|error| Failure::io("cannot find this binary", &error))?;
    let mut members = Members::prepare(program, "quorate-demo-", 3)?;
    let result = tokio::select! {
        biased;
        failure = interrupted() => Err(failure),
        result = Story::new(&mut members, narrator.losing_lines(), args).tell() => result,
    };
    if let Err(failure) = &result
        && !failure.is_silent()
    {
        members.print_log_ends();
    }
    let kept = match &result {
        Ok(()) if args.keep => keep(&mut members, narrator.losing_lines()).await,
        _ => Ok(()),
    };
    let stopped = members.stop().await;
    result.and(kept).and(stopped)?;
    narrator.say("stopped the members, removed their directory")?;
    if args.keep {
        return Ok(());
    }
    narrator.chapter("next: try it yourself")?;
    narrator.say("quorate demo --keep leaves a cluster running, with a console")?;
    name_next_page(narrator)
}

fn name_next_page(narrator: Narrator) -> Result<(), Failure> {
    narrator.say("read on in docs/start/concepts.md; the Debian package has the manual in /usr/share/doc/quorate")
}

async fn keep(members: &mut Members, narrator: Narrator) -> Result<(), Failure> {
    let ended = tokio::select! {
        biased;
        failure = interrupted() => match failure {
            Failure::Interrupted => Ok(()),
            failure => Err(failure),
        },
        result = play_scene(members, narrator) => result,
    };
    // The dropped scene now releases its locks and deregisters. After SIGTERM, the last member would wait 5 s for a
    // quorum for these writes, although the data is about to be removed.
    for index in 0..members.all.len() {
        members.kill(index).await?;
    }
    ended
}

/// Completes only if the scene cannot start.
async fn play_scene(members: &Members, narrator: Narrator) -> Result<(), Failure> {
    let endpoints = members.endpoints();
    let scene = Scene::prepare(&endpoints).await?;
    narrator.chapter("the cluster keeps running; Ctrl-C stops it and removes its data")?;
    narrator.say(&format!("in another terminal: export QUORATE_ENDPOINTS={}", endpoints.join(",")))?;
    narrator.say(&format!("data and logs: {}", members.dir().display()))?;
    name_next_page(narrator)?;
    narrator.chapter("a small shop now uses the cluster: services, locks, an election and keys below /config")?;
    // The console's own member is the first one, so the last one can end while the user watches.
    if let Some(member) = members.all.last()
        && let Some(process_id) = member.process_id()
    {
        narrator.say(&format!("to see the cluster lose {}: kill -9 {process_id}", member.name))?;
    }
    // The members have default settings, so their console is on.
    narrator.console(&format!("http://{}/ui/", endpoints[0]))?;
    scene.play().await;
    Ok(())
}

/// Completes at Ctrl-C, SIGTERM or SIGHUP.
pub async fn interrupted() -> Failure {
    match Signals::listen(&[Signal::INT, Signal::TERM, Signal::HUP]) {
        Ok(mut signals) => {
            signals.next().await;
            Failure::Interrupted
        }
        Err(failure) => failure,
    }
}
