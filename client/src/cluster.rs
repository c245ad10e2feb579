//! Calls that read and change the membership of the cluster.
//!
//! Invariants:
//! - A change of membership is repeated only if the cluster said that nothing happened.

use std::time::Duration;

use quorate_proto::{MemberId, v1};

use crate::call::CallOptions;
use crate::client::Client;
use crate::error::Result;
use crate::types::Header;

/// The deadline for a change of membership: a member may first have to catch up or to take over.
const CHANGE_DEADLINE: Duration = Duration::from_mins(1);

fn patient() -> CallOptions {
    CallOptions { deadline: Some(CHANGE_DEADLINE), write_id: None }
}

/// One member of a cluster.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// for member in client.members().await?.members {
///     println!("{} at {}", member.name, member.client_address);
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The id; `None` only in an answer that breaks the protocol.
    pub id: Option<MemberId>,
    /// The name that the operator chose.
    pub name: String,
    /// The `host:port` for other members.
    pub peer_address: String,
    /// The `host:port` for clients.
    pub client_address: String,
    /// The member has no vote, or not yet.
    pub learner: bool,
}

impl From<v1::Member> for Member {
    fn from(member: v1::Member) -> Self {
        Self {
            id: MemberId::new(member.id),
            name: member.name,
            peer_address: member.peer_address,
            client_address: member.client_address,
            learner: member.learner,
        }
    }
}

/// The members of a cluster.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let all = client.members().await?;
/// println!("{} members, led by {:?}", all.members.len(), all.leader);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    /// The answering member, and the current revision.
    pub header: Header,
    /// All voters and learners.
    pub members: Vec<Member>,
    /// The leader, if the answer names it.
    pub leader: Option<MemberId>,
}

/// The result of [`Client::finish_upgrade`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Upgraded {
    /// The state version before the call.
    pub previous_state_version: u32,
    /// The state version in force.
    pub state_version: u32,
    /// The members that prevent the rise, each with the reason. If there are any, nothing has changed.
    pub held_back_by: Vec<(Member, String)>,
}

impl Members {
    fn of(header: Option<v1::Header>, members: Vec<v1::Member>, leader_id: u64) -> Self {
        let members = members.into_iter().map(Into::into).collect();
        Self { header: header.into(), members, leader: MemberId::new(leader_id) }
    }
}

impl Client {
    /// Lists the members and the leader.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let members = client.members().await?;
    /// # Ok(()) }
    /// ```
    pub async fn members(&self) -> Result<Members> {
        let answer = self.run(v1::MemberListRequest { read: None }, CallOptions::default()).await?;
        Ok(Members::of(answer.header, answer.members, answer.leader_id))
    }

    /// Lists the members as one member knows them, without asking the others. This works without a quorum.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let members = client.members_serializable().await?;
    /// # Ok(()) }
    /// ```
    pub async fn members_serializable(&self) -> Result<Members> {
        let read = v1::ReadOptions { serializable: true, min_revision: 0 };
        let answer = self.run(v1::MemberListRequest { read: Some(read) }, CallOptions::default()).await?;
        Ok(Members::of(answer.header, answer.members, answer.leader_id))
    }

    /// The ids of the observers, as one member knows them. An observer is a learner that gets a vote only from
    /// [`Client::member_promote`].
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let has_standby = !client.observers().await?.is_empty();
    /// # Ok(()) }
    /// ```
    pub async fn observers(&self) -> Result<Vec<MemberId>> {
        let read = v1::ReadOptions { serializable: true, min_revision: 0 };
        let answer = self.run(v1::MemberListRequest { read: Some(read) }, CallOptions::default()).await?;
        Ok(answer.members.iter().filter(|it| it.observer).filter_map(|it| MemberId::new(it.id)).collect())
    }

    /// Adds a member as a learner. `state_version_max` is the newest state version that its program supports; the
    /// cluster refuses a member that is too old. A new member that starts with `--join` makes this call itself.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client, member: quorate::Member) -> quorate::Result<()> {
    /// let members = client.member_add(member, 2).await?;
    /// # Ok(()) }
    /// ```
    pub async fn member_add(&self, member: Member, state_version_max: u32) -> Result<Members> {
        let member = v1::Member {
            id: member.id.map_or(0, MemberId::get),
            name: member.name,
            peer_address: member.peer_address,
            client_address: member.client_address,
            learner: true,
            observer: false,
        };
        let request = v1::MemberAddRequest { member: Some(member), state_version_max };
        let answer = self.run(request, patient()).await?;
        Ok(Members::of(answer.header, answer.members, 0))
    }

    /// Turns a learner that has caught up into a voter.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client, id: quorate::MemberId) -> quorate::Result<()> {
    /// client.member_promote(id).await?;
    /// # Ok(()) }
    /// ```
    pub async fn member_promote(&self, id: MemberId) -> Result<Members> {
        let answer = self.run(v1::MemberPromoteRequest { id: id.get() }, patient()).await?;
        Ok(Members::of(answer.header, answer.members, 0))
    }

    /// Removes a member. Its id is never used again.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client, id: quorate::MemberId) -> quorate::Result<()> {
    /// client.member_remove(id).await?;
    /// # Ok(()) }
    /// ```
    pub async fn member_remove(&self, id: MemberId) -> Result<Members> {
        let answer = self.run(v1::MemberRemoveRequest { id: id.get() }, patient()).await?;
        Ok(Members::of(answer.header, answer.members, 0))
    }

    /// Transfers the leadership to this voter, or with `None` to the one that is most caught up. Returns the new
    /// leader.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let leader = client.transfer_leader(None).await?;
    /// # Ok(()) }
    /// ```
    pub async fn transfer_leader(&self, to: impl Into<Option<MemberId>>) -> Result<Option<MemberId>> {
        let request = v1::TransferLeaderRequest { to: to.into().map_or(0, MemberId::get) };
        let answer = self.run(request, patient()).await?;
        Ok(MemberId::new(answer.leader_id))
    }

    /// Raises the state version to the newest one, if all members allow it. Programs that do not know that version
    /// cannot come back afterwards.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// for (member, reason) in client.finish_upgrade().await?.held_back_by {
    ///     println!("{} {reason}", member.name);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn finish_upgrade(&self) -> Result<Upgraded> {
        let answer = self.run(v1::FinishUpgradeRequest {}, patient()).await?;
        let obstacles = answer.held_back_by.into_iter();
        Ok(Upgraded {
            previous_state_version: answer.previous_state_version,
            state_version: answer.state_version,
            held_back_by: obstacles.map(|by| (by.member.unwrap_or_default().into(), by.reason)).collect(),
        })
    }
}
