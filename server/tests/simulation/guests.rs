//! Guests, whose right on a directory an administrator grants and revokes all the time, while they use the directory.
//!
//! Invariants:
//! - After a change without a response, the administrator goes on in a new directory. The old change may still come
//!   into force, at an unknown time.
//! - Each value is the moment before its write was sent. So an event of a watch shows how old it is.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_consensus::Consensus;
use quorate_proto::etcd::authpb::Permission;
use quorate_proto::etcd::authpb::permission::Type;
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::v1;
use quorate_state::accounts::{AccountChange, ROOT};
use quorate_state::command::{Command, Envelope, Principal};
use quorate_state::versions::{FLOOR, STATE_VERSION};
use quorate_tests::checkers::history::RightEvent;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::channel::ask;
use crate::clients::Client;
use crate::recorder::is_refusal;

/// The path of all directories for guests.
pub const DIRECTORY: &str = "/guests";
/// The user, and its role.
const GUEST: &str = "guest";
/// The deadline of a request.
const PATIENCE: Duration = Duration::from_secs(2);
/// The longest watch of a guest.
const WATCH_MS_MAX: u64 = 3_000;

/// Enables access control, as a cluster has it before the run. No fault has happened yet.
pub async fn enable_access_control(consensus: &Consensus) {
    let (root, guest) = (|| ROOT.to_owned(), || GUEST.to_owned());
    let changes = [
        AccountChange::UserAdd { name: root(), password: None },
        AccountChange::UserGrantRole { name: root(), role: root() },
        AccountChange::UserAdd { name: guest(), password: None },
        AccountChange::RoleAdd { name: guest() },
        AccountChange::UserGrantRole { name: guest(), role: guest() },
        AccountChange::Enable,
    ];
    raise_state_version(consensus).await;
    for change in changes {
        submit(consensus, Command::Accounts(change)).await;
    }
}

/// No real member serves below this version. So the runs without a further rise test a cluster before `upgrade finish`.
pub async fn reach_floor(consensus: &Consensus) {
    submit(consensus, Command::SetStateVersion(FLOOR)).await;
}

/// Real members raise the version after they have compared theirs over streams, which the simulation leaves out.
pub async fn raise_state_version(consensus: &Consensus) {
    submit(consensus, Command::SetStateVersion(STATE_VERSION)).await;
}

async fn submit(consensus: &Consensus, command: Command) {
    let envelope = Envelope::new(None, Principal::Cluster, command);
    let committed = consensus.submit(envelope, Instant::now() + Duration::from_secs(10)).await.unwrap();
    committed.outcome.result.unwrap();
}

/// The number of the directory in use. Clones share it.
#[derive(Clone, Default)]
pub struct Current(Arc<AtomicU64>);

impl Current {
    fn directory(&self) -> String {
        format!("{DIRECTORY}/{}", self.0.load(Ordering::Relaxed))
    }
}

pub struct Administrator {
    client: Client,
    current: Current,
    is_granted: bool,
}

impl Administrator {
    pub fn new(client: Client, current: &Current) -> Self {
        Self { client, current: current.clone(), is_granted: false }
    }

    /// Changes the right until the run is over.
    pub async fn run(mut self) {
        while !self.client.context.is_over() {
            self.client.think().await;
            self.change(!self.is_granted).await;
            // Guests without the right must not receive the event of this write.
            let recorder = &self.client.context.recorder;
            if let Err(status) = put(&self.client, &self.current.directory(), recorder.trace.moment()).await {
                recorder.inspect(&status);
            }
        }
    }

    /// Grants or revokes the right.
    pub async fn change(&mut self, granted: bool) {
        let (recorder, directory) = (self.client.context.recorder.clone(), self.current.directory());
        let (key, range_end) = (format!("{directory}/").into(), format!("{directory}0").into());
        let mut accounts = pb::auth_client::AuthClient::new(self.client.channel());
        let invoked = recorder.trace.moment();
        let answer = if granted {
            let permission = Permission { perm_type: Type::Readwrite.into(), key, range_end };
            let request = pb::AuthRoleGrantPermissionRequest { name: GUEST.to_owned(), perm: Some(permission) };
            ask(PATIENCE, request, |request| async move { accounts.role_grant_permission(request).await })
                .await
                .map(drop)
        } else {
            let request = pb::AuthRoleRevokePermissionRequest { role: GUEST.to_owned(), key, range_end };
            ask(PATIENCE, request, |request| async move { accounts.role_revoke_permission(request).await })
                .await
                .map(drop)
        };
        match answer {
            Ok(()) => {
                recorder.right(self.client.id, &directory, invoked, RightEvent::Changed { granted });
                self.is_granted = granted;
            }
            Err(status) => {
                recorder.inspect(&status);
                self.client.move_on();
                if !is_refusal(&status) {
                    recorder.right(self.client.id, &directory, invoked, RightEvent::MaybeChanged { granted });
                    self.current.0.fetch_add(1, Ordering::Relaxed);
                    self.is_granted = false;
                }
            }
        }
    }
}

pub struct Guest {
    client: Client,
    current: Current,
}

impl Guest {
    pub fn new(client: Client, current: &Current) -> Self {
        Self { client: client.of_user(GUEST), current: current.clone() }
    }

    /// Writes, reads and watches until the run is over.
    pub async fn run(mut self) {
        while !self.client.context.is_over() {
            self.client.think().await;
            match self.client.rng.below(5) {
                0 => self.watch().await,
                1 | 2 => self.get().await,
                _ => self.put().await,
            }
        }
    }

    pub async fn put(&mut self) {
        let (directory, invoked) = (self.current.directory(), self.client.context.recorder.trace.moment());
        let answer = put(&self.client, &directory, invoked).await;
        self.record(&directory, invoked, answer);
    }

    async fn get(&mut self) {
        let (directory, invoked) = (self.current.directory(), self.client.context.recorder.trace.moment());
        let request = pb::RangeRequest { key: key(&directory).into(), ..Default::default() };
        let mut kvs = pb::kv_client::KvClient::new(self.client.channel());
        let answer = ask(PATIENCE, request, |request| async move { kvs.range(request).await }).await;
        self.record(&directory, invoked, answer.map(drop));
    }

    fn record(&mut self, directory: &str, invoked: u64, answer: Result<(), Status>) {
        let recorder = &self.client.context.recorder;
        let what = match answer {
            Ok(()) => RightEvent::Allowed,
            Err(status) if status.code() == Code::PermissionDenied => RightEvent::Denied,
            Err(status) => {
                recorder.inspect(&status);
                return self.client.move_on();
            }
        };
        recorder.right(self.client.id, directory, invoked, what);
    }

    /// Watches for a while, or until the member ends the watch.
    async fn watch(&mut self) {
        let (recorder, directory) = (self.client.context.recorder.clone(), self.current.directory());
        let create = v1::WatchCreate { watch_id: 1, key: key(&directory).into(), ..Default::default() };
        let create = v1::WatchRequest { request: Some(v1::watch_request::Request::Create(create)) };
        // The watch ends when the sender is dropped.
        let (sender, requests) = mpsc::channel(1);
        sender.send(create).await.expect("the channel is empty");
        let mut watches = v1::watch_client::WatchClient::new(self.client.channel());
        let Ok(Ok(opened)) = timeout(PATIENCE, watches.watch(ReceiverStream::new(requests))).await else {
            return self.client.move_on();
        };
        let (mut stream, until) = (opened.into_inner(), Instant::now() + self.client.rng.between_ms(0, WATCH_MS_MAX));
        while let Ok(Ok(Some(message))) = timeout_at(until, stream.message()).await {
            for kv in message.events.into_iter().filter_map(|event| event.kv) {
                let written = std::str::from_utf8(&kv.value).unwrap().parse().unwrap();
                recorder.right(self.client.id, &directory, written, RightEvent::Allowed);
            }
            if message.end.is_some() {
                return;
            }
        }
    }
}

fn key(directory: &str) -> String {
    format!("{directory}/key")
}

/// Writes the moment into the key of a directory.
async fn put(client: &Client, directory: &str, moment: u64) -> Result<(), Status> {
    let (key, value) = (key(directory).into(), moment.to_string().into());
    let mut kvs = v1::kv_client::KvClient::new(client.channel());
    let request = v1::PutRequest { key, value, ..Default::default() };
    ask(PATIENCE, request, |request| async move { kvs.put(request).await }).await.map(drop)
}
