//! Finds the members of an older release that keep a cluster below the floor. It only reads, and needs no running Raft.

use futures::future::join_all;
use quorate_base::config::{Config, Start};
use quorate_proto::ClusterId;
use quorate_state::versions::{FIRST, FLOOR};

use crate::cluster::state_version::{AllowedVersions, reaches_floor};
use crate::data_dir::Survey;
use crate::peers::links::Links;

/// What a member of the cluster says about the floor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stance {
    /// It lets the cluster rise to the floor.
    Rises,
    /// It runs an older release, in a cluster below the floor.
    HoldsBack,
    /// It is silent, or its cluster has reached the floor.
    Neither,
}

/// A member of the cluster, as this one knows it before its start.
struct KnownMember {
    name: String,
    peer_address: String,
    votes: bool,
}

/// The name or the address of such a member. `None` also if a majority of the voters lets the cluster rise.
pub async fn older_member(config: &Config, links: &Links) -> Option<String> {
    let (cluster, members) = known_members(config);
    let stances = join_all(members.iter().map(async |member| {
        if member.name == config.name { Stance::Rises } else { stance_of(links, member, cluster).await }
    }))
    .await;
    match &config.start {
        Start::Join(address) if cluster.is_none() => serves_below_floor(links, address).await.then_some(address),
        _ => holder_of(&members, &stances),
    }
    .cloned()
}

/// The cluster of the directory with its members, or else the list of the settings.
fn known_members(config: &Config) -> (Option<ClusterId>, Vec<KnownMember>) {
    // The start itself reports a damaged directory.
    let Ok(Some(Survey { identity, membership, .. })) = Survey::of(&config.data_dir, &config.name) else {
        let listed = config.start.listed().iter().cloned();
        return (None, listed.map(|(name, peer_address)| KnownMember { name, peer_address, votes: true }).collect());
    };
    let members = membership.nodes().map(|(id, node)| KnownMember {
        name: node.name.clone(),
        peer_address: node.peer_address.clone(),
        votes: membership.voter_ids().any(|voter| voter == *id),
    });
    (identity.cluster, members.collect())
}

async fn stance_of(links: &Links, member: &KnownMember, cluster: Option<ClusterId>) -> Stance {
    let is_own = |answered: u64| cluster.is_none_or(|own| own.get() == answered);
    let Some(hello) = links.hello(&member.peer_address).await.ok().filter(|hello| is_own(hello.cluster_id)) else {
        return Stance::Neither;
    };
    let allowed = AllowedVersions::of(&hello);
    if allowed.unasked(FLOOR - 1) >= FLOOR {
        Stance::Rises
    } else if allowed.max < FLOOR || serves_below_floor(links, &hello.client_address).await {
        Stance::HoldsBack
    } else {
        Stance::Neither
    }
}

/// A cluster at the first version is new, and about to rise.
async fn serves_below_floor(links: &Links, client_address: &str) -> bool {
    links.status_at(client_address).await.is_ok_and(|status| (FIRST + 1..FLOOR).contains(&status.state_version))
}

/// The name of a member that holds the cluster back, unless a majority of the voters lets it rise.
fn holder_of<'a>(members: &'a [KnownMember], stances: &[Stance]) -> Option<&'a String> {
    let all = || members.iter().zip(stances);
    if reaches_floor(all().filter(|(member, _)| member.votes).map(|(_, stance)| *stance == Stance::Rises)) {
        return None;
    }
    all().find(|(_, stance)| **stance == Stance::HoldsBack).map(|(member, _)| &member.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A letter for each member: `r` rises, `h` holds back, and `n` does neither. Capitals vote.
    #[test]
    fn an_older_member_holds_a_start_back_unless_a_majority_of_the_voters_rises() {
        let goes_on = ["R", "RNN", "RRH", "RRRHH", "RRHh", "rNNN", ""];
        let is_refused = ["RH", "RHN", "RHH", "RRHH", "RRHNN", "RHHrr", "rH", "RNNh"];
        for case in goes_on.into_iter().chain(is_refused) {
            let member = |letter: char| KnownMember {
                name: letter.into(),
                peer_address: String::new(),
                votes: letter.is_uppercase(),
            };
            let stance = |letter: char| match letter.to_ascii_lowercase() {
                'r' => Stance::Rises,
                'h' => Stance::HoldsBack,
                _ => Stance::Neither,
            };
            let members: Vec<_> = case.chars().map(member).collect();
            let stances: Vec<_> = case.chars().map(stance).collect();
            assert_eq!(holder_of(&members, &stances).is_some(), is_refused.contains(&case), "{case}");
        }
    }
}
