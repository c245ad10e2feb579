//! Watches of all shared keys, through both APIs. The watcher resumes a broken stream at another member.
//!
//! Invariants:
//! - A new stream starts after the last revision that the watch has received completely.
//! - A watch ends only after it has received every change of the run.

use std::time::Duration;

use quorate_base::runtime::latest;
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::v1;
use quorate_tests::checkers::history::{Change, Event, Span, Watch, WatchMessage};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::clients::{Client, DIRECTORY};
use crate::net::ProcessId;
use crate::recorder::{etcd_kv, kv};
use crate::world::Bug;

/// A stream that is silent for this long is replaced, because progress comes more often.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

pub struct Watcher {
    client: Client,
    watch: Watch,
    /// The first revision that the watch has not received completely.
    next: i64,
    /// The last revision of the run, once it is known.
    last_revision: latest::Receiver<Option<i64>>,
}

enum End {
    Done,
    Broken,
}

impl Watcher {
    pub fn new(client: Client, last_revision: latest::Receiver<Option<i64>>) -> Self {
        let previous = client.rng.happens(500);
        let span = Span::Range(format!("{DIRECTORY}/").into(), Some(format!("{DIRECTORY}0").into()));
        let watch = Watch { previous, ..Watch::new(format!("of client {}", client.id), span, 1) };
        Self { client, watch, next: 1, last_revision }
    }

    fn is_done(&self) -> bool {
        self.last_revision.borrow().is_some_and(|last_revision| self.next > last_revision)
    }

    /// Watches until every change has arrived.
    pub async fn run(mut self, etcd: bool) {
        loop {
            let end = if etcd { self.follow_etcd().await } else { self.follow().await };
            match end {
                Ok(End::Done) => break,
                Ok(End::Broken) | Err(_) => {
                    if let Err(status) = &end {
                        self.client.context.recorder.inspect(status);
                    }
                    self.client.move_on();
                    self.watch.messages.push(WatchMessage::Resumed);
                    // Some watchers are away for long, so that they fall behind.
                    let (low, high) = if self.client.rng.happens(200) { (1_000, 6_000) } else { (10, 200) };
                    sleep(self.client.rng.between_ms(low, high)).await;
                }
            }
        }
        self.client.context.recorder.watch(self.watch);
    }

    /// The next message of a stream. `None`: the stream is silent for too long, or its process has ended.
    async fn message<T>(&self, from: Option<ProcessId>, stream: &mut Streaming<T>) -> Result<Option<T>, Status> {
        if self.client.rng.happens(10) {
            return Ok(None);
        }
        let Ok(next) = timeout(SILENCE_MAX, stream.message()).await else { return Ok(None) };
        let next = next?;
        let context = &self.client.context;
        let arrives = from.is_some_and(|process_id| context.net.runs(process_id))
            && context.net.carry(self.client.channel().member, self.client.id).await;
        Ok(next.filter(|_| arrives))
    }

    fn process_id(&self) -> Option<ProcessId> {
        let id = self.client.channel().member;
        self.client.context.net.endpoint(id).map(|endpoint| ProcessId { member: id, number: endpoint.process })
    }

    async fn follow(&mut self) -> Result<End, Status> {
        let (sender, requests) = mpsc::channel(4);
        let create = v1::WatchCreate {
            watch_id: 1,
            scope: v1::watch_create::Scope::Range.into(),
            key: format!("{DIRECTORY}/").into(),
            end: format!("{DIRECTORY}0").into(),
            start_revision: self.next,
            previous_values: self.watch.previous,
            progress_interval_ms: u64::try_from(PROGRESS_INTERVAL.as_millis()).unwrap(),
            ..Default::default()
        };
        let create = v1::WatchRequest { request: Some(v1::watch_request::Request::Create(create)) };
        sender.send(create).await.expect("the channel is empty");
        let process_id = self.process_id();
        let mut client = v1::watch_client::WatchClient::new(self.client.channel());
        let opened = timeout(SILENCE_MAX, client.watch(ReceiverStream::new(requests))).await;
        let Ok(opened) = opened else { return Ok(End::Broken) };
        let mut stream = opened?.into_inner();
        let mut torn = false;
        while let Some(message) = self.message(process_id, &mut stream).await? {
            let revision = message.header.map_or(0, |header| header.revision);
            if message.created {
                self.watch.messages.push(WatchMessage::Created(revision));
            }
            if !message.events.is_empty() {
                let last = message.events.last().and_then(|event| event.kv.as_ref()).map_or(0, |kv| kv.mod_revision);
                let loses = self.client.has(Bug::LostEvent) && self.client.rng.happens(20);
                let events = message.events.into_iter().skip(usize::from(loses)).map(event).collect();
                self.watch.messages.push(WatchMessage::Events { revision, events, fragment: message.fragment });
                torn = message.fragment;
                if !torn {
                    self.next = self.next.max(last + 1);
                }
            }
            if message.progress_revision > 0 {
                self.watch.messages.push(WatchMessage::Progress(message.progress_revision));
                self.next = self.next.max(message.progress_revision + 1);
            }
            if let Some(end) = message.end {
                return Ok(self.ended(end.compact_revision));
            }
            if self.is_done() && !torn {
                return Ok(End::Done);
            }
        }
        Ok(End::Broken)
    }

    /// A watch whose next revision is compacted resumes after the compaction.
    fn ended(&mut self, compacted: i64) -> End {
        if compacted > self.next {
            self.watch.messages.push(WatchMessage::Compacted(compacted));
            // The history records that as a new watch with its own start.
            let messages = std::mem::take(&mut self.watch.messages);
            let next = Watch { start: compacted, messages: Vec::new(), ..self.watch.clone() };
            let before = std::mem::replace(&mut self.watch, next);
            self.client.context.recorder.watch(Watch { messages, ..before });
            self.next = compacted;
        }
        End::Broken
    }

    async fn follow_etcd(&mut self) -> Result<End, Status> {
        let (sender, requests) = mpsc::channel(4);
        let create = pb::WatchCreateRequest {
            key: format!("{DIRECTORY}/").into(),
            range_end: format!("{DIRECTORY}0").into(),
            start_revision: self.next,
            prev_kv: self.watch.previous,
            ..Default::default()
        };
        let create = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
        sender.send(create).await.expect("the channel is empty");
        let process_id = self.process_id();
        let mut client = pb::watch_client::WatchClient::new(self.client.channel());
        let opened = timeout(SILENCE_MAX, client.watch(ReceiverStream::new(requests))).await;
        let Ok(opened) = opened else { return Ok(End::Broken) };
        let mut stream = opened?.into_inner();
        tokio::spawn(request_progress(sender));
        while let Some(message) = self.message(process_id, &mut stream).await? {
            let revision = message.header.map_or(0, |header| header.revision);
            if message.created {
                self.watch.messages.push(WatchMessage::Created(revision));
            }
            if message.canceled {
                return Ok(self.ended(message.compact_revision));
            }
            if !message.events.is_empty() {
                let last = message.events.last().and_then(|event| event.kv.as_ref()).map_or(0, |kv| kv.mod_revision);
                let events = message.events.into_iter().map(etcd_event).collect();
                self.watch.messages.push(WatchMessage::Events { revision, events, fragment: false });
                self.next = self.next.max(last + 1);
            } else if !message.created {
                self.watch.messages.push(WatchMessage::Progress(revision));
                self.next = self.next.max(revision + 1);
            }
            if self.is_done() {
                return Ok(End::Done);
            }
        }
        Ok(End::Broken)
    }
}

/// Requests progress as long as the stream is open.
async fn request_progress(sender: mpsc::Sender<pb::WatchRequest>) {
    while !sender.is_closed() {
        sleep(PROGRESS_INTERVAL).await;
        let ask = pb::watch_request::RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
        // A full channel still has earlier requests.
        let _ = sender.try_send(pb::WatchRequest { request_union: Some(ask) });
    }
}

fn event(event: v1::Event) -> Event {
    let deleted = event.kind == i32::from(v1::event::Kind::Delete);
    let found = kv(event.kv.unwrap());
    let change =
        if deleted { Change::Delete { key: found.key, revision: found.mod_revision } } else { Change::Put(found) };
    Event { change, previous: event.previous.map(kv) }
}

fn etcd_event(event: quorate_proto::etcd::mvccpb::Event) -> Event {
    let deleted = event.r#type == i32::from(quorate_proto::etcd::mvccpb::event::EventType::Delete);
    let found = etcd_kv(event.kv.unwrap());
    let change =
        if deleted { Change::Delete { key: found.key, revision: found.mod_revision } } else { Change::Put(found) };
    Event { change, previous: event.prev_kv.map(etcd_kv) }
}
