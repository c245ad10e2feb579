//! `quorate member remove`: says what the member has, and refuses to remove a working voter while another one is down.
//!
//! Invariants:
//! - A voter is down only if both the cluster and this command fail to see it work. A caller may reach only a balancer.
//! - The leader has the last word on the quorum. It also waits until that quorum has its log, so no write is lost.

use futures::future::join_all;
use quorate::{Client, Member, MemberId, Members, Reason, Status};
use serde_json::json;
use tokio::time::timeout;

use super::{OneMember, find, print};
use crate::commands::operators::status::PATIENCE;
use crate::failure::Failure;
use crate::output::{Output, note};
use crate::provenance::Provenance;
use crate::render::id_text;

pub const EXAMPLES: &str = "\
First says what the member has. Exit code 4 if it is a working voter while another voter is down. No flag removes a voter \
that the quorum needs (exit code 1).

Examples:
  quorate member remove n1 --dry-run
  quorate member remove n1";

#[derive(Debug, clap::Args)]
pub struct RemoveArgs {
    #[command(flatten)]
    which: OneMember,
    /// Say what the member has and make the checks, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// Remove a working voter although another voter is down
    #[arg(long)]
    accept_loss: bool,
}

struct SeenMember<'a> {
    member: &'a Member,
    status: Option<Status>,
    works: bool,
}

pub async fn run(args: &RemoveArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let members = client.members().await?;
    let id = find(&args.which.member, &members.members)?;
    let (seen, auth) = tokio::join!(look_at(&members, id, client), answer(async { client.auth().status().await }));
    let status = seen.iter().find(|it| it.member.id == Some(id)).and_then(|it| it.status.as_ref());
    let provenance = Provenance {
        source: seen.iter().find(|it| it.member.id == Some(id)).map(SeenMember::description).unwrap_or_default(),
        cluster: Some(format!("{:016x}", members.header.cluster_id)),
        revision: status.map(|status| status.header.revision.get()),
        last_write_ms: status.and_then(|status| status.last_write_unix_ms),
        has_access_control: auth.map(|auth| auth.enabled),
    };
    provenance.announce();
    let verdict = judge(&seen, id, args.accept_loss);
    if args.dry_run || (verdict.is_err() && !args.accept_loss) {
        check_right(client).await?;
        verdict?;
        return output.either(
            || format!("dry run: {} can be removed; nothing was changed", args.which.member),
            || json!({"dry_run": true, "id": id.to_string(), "provenance": provenance.json()}),
        );
    }
    match (client.member_remove(id).await, verdict) {
        (Err(error), Err(foreseen)) if error.reason() == Some(Reason::Membership) => Err(foreseen),
        (left, _) => print(&left?, client, output).await,
    }
}

async fn answer<T>(call: impl Future<Output = quorate::Result<T>>) -> Option<T> {
    timeout(PATIENCE, call).await.ok()?.ok()
}

/// The voters, and the member that leaves.
async fn look_at<'a>(members: &'a Members, leaving: MemberId, client: &Client) -> Vec<SeenMember<'a>> {
    let wanted = || members.members.iter().filter(|member| !member.learner || member.id == Some(leaving));
    let statuses = join_all(wanted().map(|member| answer(client.status_of(&member.client_address))));
    let (statuses, in_contact) = tokio::join!(statuses, answer(client.members_in_contact()));
    let seen = wanted().zip(statuses).map(|(member, status)| {
        // An empty member may have taken the address of a lost one.
        let status = status.filter(|status| status.header.member == member.id);
        let works = status.as_ref().is_some_and(|status| status.leader.is_some())
            || in_contact.iter().flatten().any(|id| member.id == Some(*id));
        SeenMember { member, status, works }
    });
    seen.collect()
}

fn judge(seen: &[SeenMember<'_>], id: MemberId, accept_loss: bool) -> Result<(), Failure> {
    let voters = seen.iter().filter(|it| !it.member.learner);
    let Some(leaving) = voters.clone().find(|it| it.member.id == Some(id)) else { return Ok(()) };
    let (name, count) = (&leaving.member.name, voters.clone().count());
    if count == 1 {
        return Err(Failure::Failed(format!("{name} is the only voter; let another member join first")));
    }
    let down: Vec<&str> = voters.filter(|it| !it.works).map(|it| it.member.name.as_str()).collect();
    let working = count - down.len();
    // A quorum has just confirmed the list of members, so this view is wrong.
    if working <= count / 2 {
        note("most voters cannot be seen from here, so only the leader checks the removal");
        return Ok(());
    }
    let keeps_quorum = working - 1 > (count - 1) / 2;
    if !leaving.works || down.is_empty() || (accept_loss && keeps_quorum) {
        return Ok(());
    }
    let rest = if keeps_quorum {
        format!("--accept-loss removes {name} anyway, and leaves {} working voters of {}", working - 1, count - 1)
    } else {
        format!("Without {name} there is no quorum")
    };
    let down = down.join(", ");
    // The refusal of the leader has exit code 1, on which scripts rely.
    let refusal = if keeps_quorum { Failure::Precondition } else { Failure::Failed };
    Err(refusal(format!(
        "{name} is a working voter, while another voter does not answer or has no leader; nothing was changed. First \
         repair or remove {down}. {rest}"
    )))
}

/// A digest needs the same right as a removal.
async fn check_right(client: &Client) -> Result<(), Failure> {
    for endpoint in client.endpoints() {
        match timeout(PATIENCE, client.digest_of(endpoint, None)).await.map(|digest| digest.map_err(Failure::from)) {
            Ok(Ok(_)) => break,
            Ok(Err(denied @ Failure::Denied(_))) => return Err(denied),
            _ => {}
        }
    }
    Ok(())
}

impl SeenMember<'_> {
    fn description(&self) -> String {
        let Member { id, name, peer_address, learner, .. } = self.member;
        let name = if name.is_empty() { peer_address } else { name };
        let vote = if *learner { "has no vote" } else { "has a vote" };
        let state = match (self.works, &self.status) {
            (true, _) => "works",
            (false, Some(_)) => "knows no leader",
            (false, None) => "does not answer",
        };
        format!("the member {name} ({}), which {vote} and {state}", id_text(*id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The exit codes without and with `--accept-loss` for the first member. `+` works, `-` is down, `o` is an observer.
    fn codes(signs: &str) -> [u8; 2] {
        let member = |(id, sign): (u64, char)| {
            let (name, peer_address, client_address) = Default::default();
            (Member { id: MemberId::new(id), name, peer_address, client_address, learner: sign == 'o' }, sign != '-')
        };
        let members: Vec<_> = (1..).zip(signs.chars()).map(member).collect();
        let seen: Vec<_> = members.iter().map(|it| SeenMember { member: &it.0, status: None, works: it.1 }).collect();
        [false, true].map(|accept| judge(&seen, MemberId::new(1).unwrap(), accept).err().map_or(0, |it| it.exit_code()))
    }

    #[test]
    fn a_working_voter_stays_while_another_is_down() {
        for allowed in ["++", "+++", "-++", "--+++", "o++-", "+--"] {
            assert_eq!(codes(allowed), [0, 0], "{allowed}");
        }
        assert_eq!(["++++-", "+++-", "++-", "+++--", "+"].map(codes), [[4, 0], [4, 0], [1, 1], [1, 1], [1, 1]]);
    }
}
