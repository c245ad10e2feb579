//! One variant for each verb of this crate.
//!
//! Invariants:
//! - The help of every verb shows an example.

use clap::{Args as _, Subcommand};

use crate::commands::history::{diff, export, import, log, revert, versions};
use crate::commands::jobs::{lock, service, watch};
use crate::commands::keys::{edit, kv, tree, txn};
use crate::commands::operators::{compact, doctor, member, reload, status, top, upgrade};
use crate::commands::programs::{elect, exec, host, lease, once, render, wait};
use crate::commands::safe_changes::{readers, rollout, rule, seal};
use crate::commands::security::{auth, cert, issuer, role, token, user};
use crate::commands::shell::at;
use crate::commands::start::{demo, prepare};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Write the certificates, settings and password of a new, secured cluster
    #[command(after_help = prepare::EXAMPLES)]
    Prepare(prepare::PrepareArgs),
    /// Start a three-member cluster on this machine, show what it does, and check it
    #[command(after_help = demo::EXAMPLES)]
    Demo(demo::DemoArgs),
    /// Print the value of a key
    #[command(after_help = kv::GET_EXAMPLES)]
    Get(kv::GetArgs),
    /// Write a key
    #[command(after_help = kv::PUT_EXAMPLES)]
    Put(kv::PutArgs),
    /// Delete a key, or a path and everything below it
    #[command(after_help = kv::DELETE_EXAMPLES, visible_alias = "rm")]
    Delete(kv::DeleteArgs),
    /// List the direct children of a directory
    #[command(after_help = tree::LS_EXAMPLES)]
    Ls(tree::LsArgs),
    /// Show everything below a directory as a tree
    #[command(after_help = tree::TREE_EXAMPLES)]
    Tree(tree::TreeArgs),
    /// Show what exists at a path: a key, a directory, or both
    #[command(after_help = tree::STAT_EXAMPLES)]
    Stat(tree::StatArgs),
    /// Copy a path and everything below it
    #[command(after_help = tree::CP_EXAMPLES)]
    Cp(tree::CopyArgs),
    /// Move a path and everything below it
    #[command(after_help = tree::MV_EXAMPLES)]
    Mv(tree::MoveArgs),
    /// Write a subtree as JSON, YAML, TOML or a folder of files, or into ZooKeeper
    #[command(after_help = export::EXAMPLES)]
    Export(export::ExportArgs),
    /// Change the value of a key in your editor
    #[command(after_help = edit::EXAMPLES)]
    Edit(edit::EditArgs),
    /// Show who has changed a subtree, when and why
    #[command(after_help = log::EXAMPLES)]
    Log(log::LogArgs),
    /// Show the earlier values of a key
    #[command(after_help = versions::EXAMPLES)]
    History(versions::HistoryArgs),
    /// Compare a subtree with an earlier revision, or with another subtree
    #[command(after_help = diff::EXAMPLES)]
    Diff(diff::DiffArgs),
    /// Restore a key or a subtree as it was at a revision
    #[command(after_help = revert::EXAMPLES)]
    Revert(revert::RevertArgs),
    /// Give a subtree quotas, a budget of deletions, a schema or a freeze, or close it
    #[command(subcommand, after_help = rule::EXAMPLES)]
    Rule(rule::RuleCommand),
    /// Show which program has which version of a subtree, and why it has refused one
    #[command(after_help = readers::EXAMPLES)]
    Readers(readers::ReadersArgs),
    /// Give a file to more and more readers, and write it or go back
    #[command(after_help = rollout::EXAMPLES)]
    Rollout(Box<rollout::RolloutArgs>),
    /// Encrypt a value, so that only chosen programs can read it
    #[command(after_help = seal::EXAMPLES)]
    Seal(seal::SealArgs),
    /// Watch configuration: print changes of keys, or run a command for each revision
    #[command(after_help = watch::EXAMPLES)]
    Watch(watch::WatchArgs),
    /// Run a program with its environment taken from keys, and restart it when they change
    #[command(after_help = exec::EXAMPLES)]
    Exec(exec::ExecArgs),
    /// Write a file from keys and services, whenever they change
    #[command(after_help = render::EXAMPLES)]
    Render(render::RenderArgs),
    /// Wait for a key, a value, healthy instances or a leader
    #[command(after_help = wait::EXAMPLES)]
    Wait(wait::WaitArgs),
    /// Run a transaction, written in a small language
    #[command(after_help = txn::EXAMPLES)]
    Txn(txn::TxnArgs),
    /// Manage leases: when a lease ends, the cluster deletes its keys
    #[command(subcommand, after_help = lease::EXAMPLES)]
    Lease(lease::LeaseCommand),
    /// Take a distributed lock while a command runs, show its holders, or release it
    #[command(after_help = lock::EXAMPLES)]
    Lock(Box<lock::LockArgs>),
    /// Lead an election while a command runs, or show the leader
    #[command(after_help = elect::EXAMPLES)]
    Elect(Box<elect::ElectArgs>),
    /// Run a scheduled command on only one host, or show the last run of each job
    #[command(after_help = once::EXAMPLES)]
    Once(Box<once::OnceArgs>),
    /// Register and discover services, or take their instances out of service
    #[command(subcommand, after_help = service::EXAMPLES)]
    Service(service::ServiceCommand),
    /// List the hosts on which instances run, take one out of service, or remove it
    #[command(subcommand, after_help = host::EXAMPLES)]
    Host(host::HostCommand),
    /// List, promote or remove members, or choose the leader
    #[command(subcommand, after_help = member::EXAMPLES)]
    Member(member::MemberCommand),
    /// Show each member: leader, term, revision, applied index, digest, store size
    #[command(after_help = status::EXAMPLES)]
    Status(status::StatusArgs),
    /// Examine all members, and say what is wrong and what to do
    #[command(after_help = doctor::EXAMPLES)]
    Doctor(doctor::DoctorArgs),
    /// Show which callers and subtrees cause load, and which subtrees are large
    #[command(after_help = top::EXAMPLES)]
    Top(top::TopArgs),
    /// Finish an upgrade, after all members run the new program
    #[command(subcommand, after_help = upgrade::EXAMPLES)]
    Upgrade(upgrade::UpgradeCommand),
    /// Make the members read their settings again
    #[command(after_help = reload::EXAMPLES)]
    Reload(reload::ReloadArgs),
    /// Copy a file, or the data of another system, into this cluster
    #[command(subcommand, after_help = import::EXAMPLES)]
    Import(import::ImportCommand),
    /// List the clusters that have a name, for --at
    #[command(after_help = at::EXAMPLES)]
    At(at::AtArgs),
    /// Make certificates for TLS: a CA, and those of members and clients
    #[command(subcommand, after_help = cert::EXAMPLES)]
    Cert(cert::CertCommand),
    /// Enable access control, or ask who may do what
    #[command(subcommand, after_help = auth::EXAMPLES)]
    Auth(auth::AuthCommand),
    /// Manage users, their passwords and their roles
    #[command(subcommand, after_help = user::EXAMPLES)]
    User(user::UserCommand),
    /// Manage roles, and what they allow
    #[command(subcommand, after_help = role::EXAMPLES)]
    Role(role::RoleCommand),
    /// Manage API tokens, with which programs use the cluster
    #[command(subcommand, after_help = token::EXAMPLES)]
    Token(token::TokenCommand),
    /// Let pods and CI jobs log in with the JWTs that they already have
    #[command(subcommand, after_help = issuer::EXAMPLES)]
    Issuer(issuer::IssuerCommand),
    /// Delete the history before a revision, to free disk space
    #[command(after_help = compact::EXAMPLES)]
    Compact(compact::CompactArgs),
}

/// The verbs that scripts call in loops, with the same arguments as in [`Command`].
pub fn frequent_verbs() -> [clap::Command; 5] {
    [
        kv::GetArgs::augment_args(clap::Command::new("get")),
        kv::PutArgs::augment_args(clap::Command::new("put")),
        kv::DeleteArgs::augment_args(clap::Command::new("delete")),
        tree::LsArgs::augment_args(clap::Command::new("ls")),
        lock::LockArgs::augment_args(clap::Command::new("lock")),
    ]
}

/// The command line without the verbs that need the server.
#[cfg(test)]
#[derive(Debug, clap::Parser)]
pub struct Cli {
    #[command(flatten)]
    pub global: crate::Global,
    #[command(subcommand)]
    pub command: Command,
}
