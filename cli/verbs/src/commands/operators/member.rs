//! `quorate member`: lists, announces, promotes and removes members, and transfers leadership.
//!
//! Invariants:
//! - The user names a member by its name or its id. A name that two members share is refused.

mod remove;

use clap::{Args, Subcommand};
use quorate::{Client, Member, MemberId, Members};
use serde_json::{Value as Json, json};

use crate::candidates;
use crate::failure::Failure;
use crate::output::{Output, note_if_unspecified};
use crate::render::id_text;

pub const EXAMPLES: &str = "\
To add a member, start it with --join: quorate serve --name n4 --data-dir d4 … --join 127.0.0.1:2379
With access control, it needs a member's certificate, or `quorate member add` first.

Examples:
  quorate member list
  quorate member add 10.0.0.4:2380 let a new member join from this peer address
  quorate member promote n4        give a vote to an observer
  quorate member remove n1
  quorate member transfer n2       make n2 the leader
  quorate member transfer          make any other member the leader";

#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// List the members
    #[command(after_help = "Examples:\n  quorate member list --output json")]
    List,
    /// Let a new member join from a peer address; with access control, a member without a certificate needs this
    #[command(after_help = "Examples:\n  quorate member add 10.0.0.4:2380")]
    Add(AddArgs),
    /// Give a vote to an observer or a learner that has caught up
    #[command(after_help = "Examples:\n  quorate member promote n4")]
    Promote(OneMember),
    /// Remove a member; refused for a working voter while another voter is down
    #[command(after_help = remove::EXAMPLES)]
    Remove(remove::RemoveArgs),
    /// Transfer leadership to another member
    #[command(after_help = "Examples:\n  quorate member transfer n2\n  quorate member transfer")]
    Transfer(TransferArgs),
}

#[derive(Debug, Args)]
pub struct AddArgs {
    /// Address at which the new member will serve other members
    #[arg(value_name = "HOST:PORT", value_parser = without_login)]
    pub peer_address: String,
}

/// The list of members would show a password to each reader.
fn without_login(address: &str) -> Result<String, &'static str> {
    if address.contains('@') { Err("a peer address has no login; write host:port") } else { Ok(address.to_owned()) }
}

#[derive(Debug, Args)]
pub struct OneMember {
    /// Name of the member, or its id in hexadecimal
    #[arg(add = candidates::members())]
    pub member: String,
}

#[derive(Debug, Args)]
pub struct TransferArgs {
    /// Name or id of the new leader; without it the member whose log is most complete
    #[arg(add = candidates::members())]
    pub to: Option<String>,
}

pub async fn run(command: MemberCommand, client: &Client, output: Output) -> Result<(), Failure> {
    match command {
        MemberCommand::List => print(&client.members().await?, client, output).await,
        MemberCommand::Add(AddArgs { peer_address }) => {
            note_if_unspecified(peer_address.rsplit_once(':').map_or(&peer_address, |(host, _)| host));
            let (name, client_address) = (String::new(), String::new());
            let announced = Member { id: None, name, peer_address, client_address, learner: true };
            print(&client.member_add(announced, 0).await?, client, output).await
        }
        MemberCommand::Promote(args) => {
            let id = resolve(&args.member, client).await?;
            print(&client.member_promote(id).await?, client, output).await
        }
        MemberCommand::Remove(args) => remove::run(&args, client, output).await,
        MemberCommand::Transfer(args) => transfer(args, client, output).await,
    }
}

async fn transfer(args: TransferArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let to = match args.to {
        Some(name) => Some(resolve(&name, client).await?),
        None => None,
    };
    let leader = client.transfer_leader(to).await?;
    let members = client.members().await?.members;
    let name = members.iter().find(|member| member.id == leader).map_or("nobody", |member| member.name.as_str());
    output.either(
        || format!("{name} ({}) leads", id_text(leader)),
        || json!({"leader": leader.map(|id| id.to_string()), "name": name}),
    )
}

async fn resolve(text: &str, client: &Client) -> Result<MemberId, Failure> {
    find(text, &client.members().await?.members)
}

fn find(text: &str, members: &[Member]) -> Result<MemberId, Failure> {
    let with_name: Vec<&Member> = members.iter().filter(|member| member.name == text).collect();
    if with_name.len() > 1 {
        return Err(Failure::Usage(format!("several members are named {text}; use the id instead")));
    }
    let id = u64::from_str_radix(text, 16).ok().and_then(MemberId::new);
    let by_id = members.iter().find(|member| member.id.is_some() && member.id == id);
    with_name.first().copied().or(by_id).and_then(|member| member.id).ok_or_else(|| {
        let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
        Failure::NotFound(format!("there is no member {text}; the members are {}", names.join(", ")))
    })
}

async fn print(found: &Members, client: &Client, output: Output) -> Result<(), Failure> {
    let has_learner = found.members.iter().any(|member| member.learner && !member.client_address.is_empty());
    // A change has happened by now. So a failure of this call must not fail the command.
    let observers = if has_learner { client.observers().await.unwrap_or_default() } else { Vec::new() };
    let mut members: Vec<&Member> = found.members.iter().collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    // The answer to a change has no leader.
    let leads = |member: &Member| member.id.is_some() && member.id == found.leader;
    let role = |member: &Member| match (member.learner, leads(member)) {
        // The member has not been started yet.
        (true, _) if member.client_address.is_empty() => "awaited",
        (true, _) if member.id.is_some_and(|id| observers.contains(&id)) => "observer",
        (true, _) => "learner",
        (false, true) => "leader",
        (false, false) => "voter",
    };
    if output.is_json() {
        let members: Vec<Json> = members
            .iter()
            .map(|member| {
                json!({
                    "id": id_text(member.id), "name": member.name, "role": role(member),
                    "client_address": member.client_address, "peer_address": member.peer_address,
                })
            })
            .collect();
        return output.json(&json!({"members": members, "leader": found.leader.map(|id| id.to_string())}));
    }
    let row = |member: &&Member| {
        let (id, role) = (id_text(member.id), role(member).to_owned());
        vec![member.name.clone(), id, role, member.client_address.clone(), member.peer_address.clone()]
    };
    let rows: Vec<Vec<String>> = members.iter().map(row).collect();
    output.table(&["NAME", "ID", "ROLE", "CLIENT ADDRESS", "PEER ADDRESS"], &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, name: &str) -> Member {
        let (peer_address, client_address) = (String::new(), String::new());
        Member { id: MemberId::new(id), name: name.to_owned(), peer_address, client_address, learner: false }
    }

    #[test]
    fn a_member_is_named_by_name_or_id() {
        let members = [member(0xa1, "n1"), member(0xa2, "n2"), member(0xa3, "twin"), member(0xa4, "twin")];
        assert_eq!(find("n2", &members).unwrap(), MemberId::new(0xa2).unwrap());
        assert_eq!(find("00000000000000a1", &members).unwrap(), MemberId::new(0xa1).unwrap());
        assert_eq!(find("twin", &members).unwrap_err().exit_code(), 2);
        let unknown = find("n9", &members).unwrap_err();
        assert_eq!(unknown.exit_code(), 3);
        assert!(unknown.to_string().contains("n1, n2"));
        assert_eq!(find("0", &members).unwrap_err().exit_code(), 3);
    }
}
