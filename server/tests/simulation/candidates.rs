//! Candidates of one election, through both APIs: each has a session, campaigns, proclaims values while it leads, and
//! resigns.
//!
//! Invariants:
//! - A client relies on its leadership only until a moment at which its session was known to be alive.
//! - No value is proclaimed twice.

use std::time::Duration;

use quorate_proto::etcd::v3electionpb as pb;
use quorate_proto::v1;
use quorate_tests::checkers::history::{ElectionEvent, LeaderOutcome};
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::channel::{Channel, ask};
use crate::clients::Client;
use crate::lockers::{Api, Grant, hold_of};
use crate::recorder::{detail, is_refusal};
use crate::sessions::{Session, Timed};

pub const DIRECTORY: &str = "/elections";
/// The deadline of a request that does not wait for its turn.
const PATIENCE: Duration = Duration::from_secs(1);

pub fn election() -> String {
    format!("{DIRECTORY}/0")
}

/// Campaigns again and again until the run is over.
pub struct Candidate {
    client: Client,
    api: Api,
    count: u64,
    values: u64,
}

struct Leadership {
    session: Session,
    campaign_id: u64,
    grant: Grant,
}

impl Candidate {
    pub fn new(client: Client, api: Api) -> Self {
        Self { client, api, count: 0, values: 0 }
    }

    pub async fn run(mut self) {
        while !self.client.context.is_over() {
            self.client.think().await;
            self.count += 1;
            if let Some(session) = Session::begin(&mut self.client, self.count).await {
                self.campaign(session).await;
            }
        }
    }

    fn value(&mut self) -> String {
        self.values += 1;
        format!("{}.{}", self.client.id, self.values)
    }

    async fn campaign(&mut self, session: Session) {
        let recorder = self.client.context.recorder.clone();
        let (name, value, campaign_id) = (election(), self.value(), self.client.id * 1_000 + self.count);
        let (api, lease) = (self.api, session.lease);
        let invoked = recorder.trace.moment();
        let attempt = |channel, timed| ask_for(api, channel, timed, lease, campaign_id, value.clone());
        let won = session.attempts(&mut self.client, &name, attempt).await;
        session.cancel_early_end();
        let campaigned = |won| ElectionEvent::Campaigned { value: value.as_str().into(), won };
        if won.as_ref().is_none_or(|(_, attempt)| *attempt > 0) {
            // An attempt without a response may have led in a term of its own.
            recorder.election(self.client.id, invoked, campaigned(None));
        }
        if let Some((grant, _)) = &won {
            let won = Some((grant.key.clone().into(), grant.token));
            recorder.election(self.client.id, invoked, campaigned(won));
        }
        let completed = recorder.trace.moment();
        let mut hold = hold_of(&name, self.client.id, won.as_ref().map(|(grant, _)| grant), invoked, completed);
        let Some((grant, attempt)) = won else { return recorder.hold(hold) };
        hold.ended = Some(invoked);
        // In etcd's API, a late campaign attempt restores its first value. No client can detect that, as with etcd
        // itself.
        let mut may_proclaim = api == Api::Native || attempt == 0;
        let leadership = Leadership { session, campaign_id, grant };
        let until = Instant::now() + self.client.rng.between_ms(20, 1_500);
        loop {
            let sure = recorder.trace.moment();
            if !leadership.session.is_alive() {
                break;
            }
            hold.ended = Some(sure);
            if Instant::now() >= until || self.client.context.is_over() {
                break;
            }
            sleep(self.client.rng.between_ms(1, 200)).await;
            if may_proclaim && self.client.rng.happens(300) {
                // An unknown proclamation may arrive after the next one. The library prevents this with its write ids.
                may_proclaim = self.proclaim(&leadership).await != LeaderOutcome::Unknown;
            }
        }
        recorder.hold(hold);
        self.client.context.released.notify_waiters();
        self.resign(&leadership).await;
        if may_proclaim && self.client.rng.happens(200) {
            // A deposed leader may not know yet that it is deposed.
            self.proclaim(&leadership).await;
        }
    }

    async fn proclaim(&mut self, leadership: &Leadership) -> LeaderOutcome {
        let recorder = self.client.context.recorder.clone();
        let (value, term) = (self.value(), leadership.grant.token);
        let invoked = recorder.trace.moment();
        let answer = match self.api {
            Api::Native => {
                let request = v1::ProclaimRequest {
                    name: election().into(),
                    lease_id: leadership.session.lease,
                    campaign_id: leadership.campaign_id,
                    term,
                    value: value.clone().into(),
                };
                let mut elections = v1::election_client::ElectionClient::new(self.client.channel());
                ask(PATIENCE, request, |request| async move { elections.proclaim(request).await }).await.map(drop)
            }
            Api::Etcd => {
                let request = pb::ProclaimRequest { leader: Some(leadership.key()), value: value.clone().into() };
                let mut elections = pb::election_client::ElectionClient::new(self.client.channel());
                ask(PATIENCE, request, |request| async move { elections.proclaim(request).await }).await.map(drop)
            }
        };
        let outcome = self.outcome(answer, true);
        recorder.election(self.client.id, invoked, ElectionEvent::Proclaimed { term, value: value.into(), outcome });
        outcome
    }

    async fn resign(&mut self, leadership: &Leadership) {
        let recorder = self.client.context.recorder.clone();
        let term = leadership.grant.token;
        let invoked = recorder.trace.moment();
        let (answer, led) = match self.api {
            Api::Native => {
                let request = v1::ResignRequest {
                    name: election().into(),
                    lease_id: leadership.session.lease,
                    campaign_id: leadership.campaign_id,
                    term,
                };
                let mut elections = v1::election_client::ElectionClient::new(self.client.channel());
                let answer = ask(PATIENCE, request, |request| async move { elections.resign(request).await }).await;
                let led = answer.as_ref().is_ok_and(|answer| answer.resigned);
                (answer.map(drop), led)
            }
            Api::Etcd => {
                let request = pb::ResignRequest { leader: Some(leadership.key()) };
                let mut elections = pb::election_client::ElectionClient::new(self.client.channel());
                let answer = ask(PATIENCE, request, |request| async move { elections.resign(request).await }).await;
                // The response does not say whether the client led before.
                (answer.map(drop), true)
            }
        };
        let outcome = self.outcome(answer, led);
        recorder.election(self.client.id, invoked, ElectionEvent::Resigned { term, outcome });
    }

    /// The outcome of a leader's request. `led`: a successful response says that the client led.
    fn outcome(&mut self, answer: Result<(), Status>, led: bool) -> LeaderOutcome {
        let Err(status) = answer else { return if led { LeaderOutcome::Done } else { LeaderOutcome::Lost } };
        let recorder = &self.client.context.recorder;
        recorder.inspect(&status);
        if is_deposed(&status) || is_refusal(&status) {
            return LeaderOutcome::Lost;
        }
        self.client.move_on();
        LeaderOutcome::Unknown
    }
}

impl Leadership {
    /// The leadership in etcd's API.
    fn key(&self) -> pb::LeaderKey {
        let (key, rev) = (self.grant.key.clone().into(), self.grant.token);
        pb::LeaderKey { name: election().into(), key, rev, lease: self.session.lease }
    }
}

/// Whether the error says that the client does not lead any more.
fn is_deposed(status: &Status) -> bool {
    let kind = detail(status).map(|detail| detail.kind());
    kind == Some(v1::error_detail::Kind::LockLost) || status.message() == "election: not leader"
}

async fn ask_for(
    api: Api,
    channel: Channel,
    timed: Timed,
    lease: i64,
    campaign_id: u64,
    value: String,
) -> Result<Grant, Status> {
    let (name, value) = (election().into(), value.into());
    match api {
        Api::Native => {
            let message = v1::CampaignRequest { name, lease_id: lease, campaign_id, value, ..Default::default() };
            let mut elections = v1::election_client::ElectionClient::new(channel);
            let won = elections.campaign(timed.request(message)).await?.into_inner();
            let revision = won.header.map_or(0, |header| header.revision);
            Ok(Grant { key: won.key.into(), token: won.term, revision, delay_lease: 0 })
        }
        Api::Etcd => {
            let message = pb::CampaignRequest { name, lease, value };
            let mut elections = pb::election_client::ElectionClient::new(channel);
            let won = elections.campaign(timed.request(message)).await?.into_inner();
            let revision = won.header.map_or(0, |header| header.revision);
            let leader = won.leader.ok_or_else(|| Status::internal("a campaign was won without a leader"))?;
            Ok(Grant { key: leader.key.into(), token: leader.rev, revision, delay_lease: 0 })
        }
    }
}
