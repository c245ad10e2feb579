//! The verbs, with one folder for each group of `quorate --help`, and how each one runs.
//!
//! Invariants:
//! - Ctrl-C ends a client verb with exit code 130. `demo`, `lock`, `elect`, `rollout`, `service register`
//!   and all verbs that run a command handle signals themselves, because they must clean up.

pub mod history;
pub mod jobs;
pub mod keys;
pub mod operators;
pub mod programs;
pub mod safe_changes;
pub mod security;
pub mod shell;
pub mod start;

use self::history::{diff, export, import, log, revert};
use self::jobs::{lock, service, watch};
use self::keys::{edit, kv, tree, txn};
use self::operators::{compact, doctor, member, reload, status, top, upgrade};
use self::programs::{elect, exec, host, lease, once, render, wait};
use self::safe_changes::{readers, rollout, rule, seal};
use self::security::{auth, cert, issuer, role, token, user};
use self::shell::at;
use self::start::{demo, prepare};
use crate::args::Command;
use crate::commands::jobs::service::ServiceCommand;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::Output;
use crate::shared::running::{block_on, holding, naming_silent_members, request, request_on, until_interrupted};

pub fn run(command: Command, global: &Global) -> Result<(), Failure> {
    let output = Output::new(global.output);
    match command {
        Command::Cert(verb) => cert::run(verb, output),
        Command::Prepare(args) => prepare::run(&args, global, output),
        Command::Demo(args) => block_on(demo::run(args, output)),
        Command::At(args) => at::run(&args, global, output),
        // These report silent members themselves.
        Command::Status(args) => block_on(until_interrupted(status::run(args, &global.connection()?, output))),
        Command::Doctor(args) => block_on(until_interrupted(doctor::run(args, &global.connection()?, output))),
        Command::Reload(args) => block_on(until_interrupted(reload::run(args, &global.connection()?, output))),
        Command::Import(verb) => block_on(until_interrupted(import::run(verb, &global.connection()?, output))),
        Command::Lock(args) => holding(!args.command.is_empty(), global, output, async |connection| {
            lock::run(*args, connection, output).await
        }),
        Command::Elect(args) => holding(!args.command.is_empty(), global, output, async |connection| {
            elect::run(*args, connection, output).await
        }),
        Command::Service(ServiceCommand::Register(args)) => run_register(*args, global, output),
        Command::Get(args) => request(global, output, async |client| kv::get(args, client, output).await),
        Command::Put(args) => run_put(args, global, output),
        Command::Delete(args) => run_delete(args, global, output),
        Command::Ls(args) => request(global, output, async |client| tree::ls(args, client, output).await),
        Command::Tree(args) => request(global, output, async |client| tree::tree(args, client, output).await),
        Command::Stat(args) => request(global, output, async |client| tree::stat(args, client, output).await),
        Command::Cp(args) => request(global, output, async |client| tree::copy(args, client, output).await),
        Command::Mv(args) => request(global, output, async |client| tree::rename(args, client, output).await),
        Command::Watch(args) if args.has_command() => run_watch_command(args, global, output),
        Command::Watch(args) => request(global, output, async |client| watch::run(args, client, output).await),
        Command::Export(args) => export::run(args, global, output),
        Command::Edit(args) => edit::run(args, global, output),
        Command::History(args) => history::versions::run(args, global, output),
        Command::Log(args) => log::run(args, global, output),
        Command::Diff(args) => diff::run(args, global, output),
        Command::Revert(args) => revert::run(args, global, output),
        Command::Rule(verb) => run_rule(verb, global, output),
        Command::Readers(args) => request(global, output, async |client| readers::run(args, client, output).await),
        Command::Rollout(args) => run_rollout(*args, global, output),
        Command::Seal(args) => seal::run(args, global, output),
        Command::Once(args) => run_once(*args, global, output),
        Command::Exec(args) => run_exec(args, global, output),
        Command::Render(args) => run_render(args, global, output),
        Command::Wait(args) => block_on(until_interrupted(wait::run(args, global, output))),
        Command::Txn(args) => request(global, output, async |client| txn::run(args, client, output).await),
        Command::Lease(verb) => request(global, output, async |client| lease::run(verb, client, output).await),
        Command::Service(verb) => request(global, output, async |client| service::run(verb, client, output).await),
        Command::Host(verb) => request(global, output, async |client| host::run(verb, client, output).await),
        Command::Member(verb) => request(global, output, async |client| member::run(verb, client, output).await),
        Command::Upgrade(verb) => request(global, output, async |client| upgrade::run(verb, client, output).await),
        Command::Compact(args) => request(global, output, async |client| compact::run(args, client, output).await),
        Command::Top(args) => request(global, output, async |client| top::run(args, client, output).await),
        Command::Auth(verb) => run_auth(verb, global, output),
        Command::User(verb) => run_user(verb, global, output),
        Command::Role(verb) => request(global, output, async |client| role::run(verb, client, output).await),
        Command::Issuer(verb) => request(global, output, async |client| issuer::run(verb, client, output).await),
        Command::Token(verb) => request(global, output, async |client| token::run(verb, client, output).await),
    }
}

/// A question for the value comes before Ctrl-C gets a handler, so that the shell restores the terminal.
fn run_put(args: kv::PutArgs, global: &Global, output: Output) -> Result<(), Failure> {
    let connection = &global.connection()?;
    let args = args.with_sealed_value()?;
    request_on(connection, output, async |client| kv::put(args, client, output).await)
}

fn run_watch_command(args: watch::WatchArgs, global: &Global, output: Output) -> Result<(), Failure> {
    holding(true, global, output, async |connection| watch::run_command(args, connection, output).await)
}

fn run_register(args: service::RegisterArgs, global: &Global, output: Output) -> Result<(), Failure> {
    holding(!args.command.is_empty(), global, output, async |connection| {
        service::register(args, &connection.client()?, connection.environment(), output).await
    })
}

fn run_rollout(args: rollout::RolloutArgs, global: &Global, output: Output) -> Result<(), Failure> {
    let connection = &global.connection()?;
    block_on(naming_silent_members(rollout::run(args, connection, output), connection, output))
}

fn run_once(args: once::OnceArgs, global: &Global, output: Output) -> Result<(), Failure> {
    holding(!args.list, global, output, async |connection| once::run(args, connection, output).await)
}

fn run_exec(args: exec::ExecArgs, global: &Global, output: Output) -> Result<(), Failure> {
    holding(!args.dry_run, global, output, async |connection| exec::run(args, connection, output).await)
}

fn run_render(args: render::RenderArgs, global: &Global, output: Output) -> Result<(), Failure> {
    holding(args.has_command(), global, output, async |connection| render::run(args, connection, output).await)
}

fn run_auth(verb: auth::AuthCommand, global: &Global, output: Output) -> Result<(), Failure> {
    let connection = &global.connection()?;
    let caller = connection.user().map(str::to_owned);
    request_on(connection, output, async |client| auth::run(verb, caller, client, output).await)
}

fn run_user(verb: user::UserCommand, global: &Global, output: Output) -> Result<(), Failure> {
    let connection = &global.connection()?;
    let password = verb.ask()?;
    request_on(connection, output, async |client| user::run(verb, password, client, output).await)
}

/// With `--override`, it frees the old copy of a subtree that has moved, and looks at those keys first.
fn run_delete(args: kv::DeleteArgs, global: &Global, output: Output) -> Result<(), Failure> {
    let connection = global.connection()?.with_old_copies(args.note.overrides);
    request_on(&connection, output, async |client| kv::delete(args, client, output).await)
}

/// A rule can lie in an old copy, and a freeze looks at the keys in use.
fn run_rule(verb: rule::RuleCommand, global: &Global, output: Output) -> Result<(), Failure> {
    request_on(&global.connection()?.with_old_copies(true), output, async |client| {
        rule::run(verb, client, output).await
    })
}
