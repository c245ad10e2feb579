//! One server with the sessions of one sequence. It executes steps, and records what each session sees.
//!
//! Invariants:
//! - After a write, each connected session passes a `sync`. So it has all events of the step, and its member has the write.
//! - An outcome has the number of a session in place of its id.

use std::time::Duration;

use bytes::BytesMut;
use quorate_tests::wait::PATIENCE;
use quorate_tests::zookeeper::{Connection, TIMEOUT_MS, connect};
use quorate_zookeeper_wire::{ConnectRequest, ErrorCode, Incoming, ItemResult, Op, Reply, Request, Response, Stat};

use super::step::{Action, BASE, LAST_SEEN, Outcome, SESSIONS, Seen, Step, sort_names};

/// A missing frame is reported after this time.
const FRAME_PATIENCE: Duration = Duration::from_secs(PATIENCE.as_secs() / 2);
/// The length, the xid and the operation precede the record of a request.
const HEADER_BYTES: usize = 12;

pub struct Target {
    sessions: [Session; SESSIONS],
    /// The ids of all sessions so far.
    ids: Vec<i64>,
}

struct Session {
    /// The next connection goes to the first one.
    members: Vec<String>,
    base: String,
    client: Option<Connection>,
    /// `None`: the session has ended, or has not begun.
    resume: Option<ConnectRequest>,
    /// The zxids of the last reply and of the last event.
    replied_zxid: i64,
    event_zxid: i64,
    seen: Vec<Seen>,
}

/// The `Stat` records of a reply.
pub fn stats(response: &mut Response) -> Vec<&mut Stat> {
    match response {
        Response::Created { stat, .. }
        | Response::Stat(stat)
        | Response::Data { stat, .. }
        | Response::Acl { stat, .. }
        | Response::Children2 { stat, .. } => vec![stat],
        Response::Multi(results) => results
            .iter_mut()
            .filter_map(|result| match result {
                ItemResult::Created { stat, .. } | ItemResult::DataSet(stat) | ItemResult::Data { stat, .. } => {
                    Some(stat)
                }
                _ => None,
            })
            .collect(),
        _ => Vec::new(),
    }
}

impl Target {
    /// Each session begins at another member.
    pub fn new(members: &[String], base: &str) -> Self {
        assert_eq!(base.len(), BASE.len());
        let session = |i: usize| {
            let (mut members, base) = (members.to_vec(), base.to_owned());
            let first = i % members.len();
            members.rotate_left(first);
            Session { members, base, client: None, resume: None, replied_zxid: 0, event_zxid: 0, seen: Vec::new() }
        };
        Self { sessions: std::array::from_fn(session), ids: Vec::new() }
    }

    pub async fn take(&mut self, step: &Step) -> Outcome {
        let session = &mut self.sessions[step.session];
        session.act(&step.action).await;
        self.ids.extend(session.resume.as_ref().map(|resume| resume.session_id).filter(|id| !self.ids.contains(id)));
        if step.may_write() {
            futures::future::join_all(self.sessions.iter_mut().map(Session::sync)).await;
        }
        let mut outcome = self.sessions.each_mut().map(|session| std::mem::take(&mut session.seen));
        for seen in outcome.iter_mut().flatten() {
            if let Seen::Reply(Reply { result: Ok(response), .. }) = seen {
                sort_names(response);
                for stat in stats(response) {
                    let number = self.ids.iter().zip(1..).find(|(id, _)| **id == stat.ephemeral_owner);
                    stat.ephemeral_owner = number.map_or(stat.ephemeral_owner, |(_, number)| number);
                }
            }
        }
        outcome
    }
}

impl Session {
    async fn act(&mut self, action: &Action) {
        if self.client.is_none() && !matches!(action, Action::Disconnect) {
            self.connect().await;
        }
        match action {
            Action::Send(requests) => {
                self.exchange(requests.iter().map(|request| (request.op_number(), self.record(request))).collect())
                    .await;
            }
            Action::Cut(request, bytes) => {
                let mut record = self.record(request);
                record.truncate(record.len().saturating_sub(*bytes));
                self.exchange(vec![(request.op_number(), record)]).await;
            }
            Action::Padded(request) => {
                self.exchange(vec![(request.op_number(), [self.record(request), vec![7; 5]].concat())]).await;
            }
            Action::SentAs(request, op) => self.exchange(vec![(op.number(), self.record(request))]).await,
            Action::Disconnect => drop(self.leave()),
            Action::Move => {
                let older = self.leave();
                self.connect().await;
                let newer = std::mem::replace(&mut self.client, older);
                self.wait_for_close().await;
                self.client = newer;
            }
        }
    }

    async fn connect(&mut self) {
        let request = self.resume.clone().unwrap_or_else(|| ConnectRequest::new_session(TIMEOUT_MS));
        match connect(&self.members[0], &request).await {
            Ok(client) => {
                let (timeout_ms, is_resumed) =
                    (client.session().timeout_ms, client.session().session_id == request.session_id);
                self.seen.push(Seen::Connected { timeout_ms, is_resumed });
                self.resume = Some(client.resume_request());
                self.client = Some(client);
            }
            Err(error) => self.seen.push(Seen::Fault(format!("the handshake failed: {error}"))),
        }
        self.members.rotate_left(1);
    }

    /// Takes the connection, and remembers the zxid that it has seen.
    fn leave(&mut self) -> Option<Connection> {
        let client = self.client.take()?;
        if let Some(resume) = &mut self.resume {
            resume.last_zxid_seen = client.last_zxid();
        }
        Some(client)
    }

    /// The record of a request, with this run's base and this server's zxid.
    fn record(&self, request: &Request) -> Vec<u8> {
        let mut request = request.clone();
        if let Request::SetWatches(watches) | Request::SetWatches2(watches) = &mut request
            && watches.zxid == LAST_SEEN
        {
            watches.zxid = self.resume.as_ref().map_or(0, |resume| resume.last_zxid_seen);
        }
        let mut frame = BytesMut::new();
        request.encode(0, &mut frame);
        let mut record = frame[HEADER_BYTES..].to_vec();
        for at in 0..record.len() {
            if record[at..].starts_with(BASE.as_bytes()) {
                record[at..at + BASE.len()].copy_from_slice(self.base.as_bytes());
            }
        }
        record
    }

    async fn exchange(&mut self, records: Vec<(i32, Vec<u8>)>) {
        let Some(client) = &mut self.client else { return };
        for (op, record) in &records {
            client.send_record(*op, record);
        }
        for (op, _) in records {
            let Some(reply) = self.reply().await else { return };
            let is_refused = matches!(reply.result, Err(ErrorCode::AuthFailed | ErrorCode::Unimplemented));
            self.seen.push(Seen::Reply(reply));
            if op == Op::CloseSession.number() {
                self.resume = None;
            }
            if is_refused || self.resume.is_none() {
                return self.wait_for_close().await;
            }
        }
    }

    async fn sync(&mut self) {
        let Some(client) = &mut self.client else { return };
        client.send(&Request::Sync { path: "/".to_owned() });
        match self.reply().await {
            Some(Reply { result: Ok(_), .. }) => self.seen.push(Seen::Synced),
            Some(reply) => self.seen.push(Seen::Fault(format!("sync failed: {reply:?}"))),
            None => {}
        }
    }

    async fn wait_for_close(&mut self) {
        if let Some(reply) = self.reply().await {
            self.seen.push(Seen::Fault(format!("a reply came in place of the close: {reply:?}")));
        }
    }

    /// Records events until the next reply. `None`: the connection has ended.
    async fn reply(&mut self) -> Option<Reply> {
        let end = loop {
            match tokio::time::timeout(FRAME_PATIENCE, self.client.as_mut()?.next()).await {
                Ok(Ok(Incoming::Reply(mut reply))) => {
                    self.check_reply(&mut reply);
                    return Some(reply);
                }
                Ok(Ok(Incoming::Event(event))) => {
                    // After a resume, `setWatches` would not repeat an event that a reply's zxid has passed.
                    if (0..self.replied_zxid).contains(&event.zxid) {
                        self.seen
                            .push(Seen::Fault(format!("an event follows a reply with zxid {}", self.replied_zxid)));
                    }
                    self.event_zxid = self.event_zxid.max(event.zxid);
                    self.seen.push(Seen::Event(event));
                }
                Ok(Err(error)) if error.is_connection_loss() => break Seen::Closed,
                Ok(Err(error)) => break Seen::Fault(error.to_string()),
                Err(_) => break Seen::Fault("the server sends nothing and keeps the connection".to_owned()),
            }
        };
        self.seen.push(end);
        self.leave();
        None
    }

    /// The zxid of a reply never goes back. If the reply has a `Stat`, its zxid covers that and all earlier events.
    fn check_reply(&mut self, reply: &mut Reply) {
        // A node that its multi deletes again may have a zxid that no change has taken yet.
        let has_deleted =
            matches!(&reply.result, Ok(Response::Multi(results)) if results.contains(&ItemResult::Deleted));
        let stats = reply.result.iter_mut().flat_map(stats);
        let shown = stats.map(|stat| (stat.mzxid.max(stat.pzxid) - i64::from(has_deleted)).max(self.event_zxid)).max();
        if shown.is_none() && reply.zxid <= 0 {
            return;
        }
        let lowest = shown.unwrap_or(0).max(self.replied_zxid);
        if reply.zxid < lowest {
            self.seen.push(Seen::Fault(format!("a reply has zxid {}, but the session saw {lowest}", reply.zxid)));
        }
        self.replied_zxid = reply.zxid;
    }
}
