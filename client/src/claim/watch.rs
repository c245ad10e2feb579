//! Watches the contender keys of all locks and leaderships that a client holds, with one task and one stream.
//!
//! Invariants:
//! - Every deletion after the revision at which the key was last known to exist is noticed, even if the stream breaks
//!   or the history is compacted.
//! - The stream is only open while a claim is held for longer than a moment.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::OptionFuture;
use quorate_proto::{Revision, Token, v1};
use tokio::sync::{SetOnce, mpsc};
use tokio::time::{Instant, sleep_until};

use crate::client::{Client, ClientState};
use crate::error::{Error, Lost, Result};
use crate::member_stream::MemberStream;
use crate::tasks::{self, Task, TaskGuard};
use crate::types::Header;

/// The number of requests that may wait to be written to the stream.
const QUEUE: usize = 64;
/// A claim that is released sooner is not watched, because the watch would cost as much as the lock. The watch starts
/// at the revision of the grant, so it also reports earlier deletions.
const UNWATCHED: Duration = Duration::from_millis(20);
/// The longest pause between attempts to open the stream.
const PAUSE_MAX: Duration = Duration::from_millis(250);

struct KeyWatch {
    key: Bytes,
    token: Token,
    /// The flag of the guard. When the guard is gone, the key need not be watched.
    lost: Weak<SetOnce<Lost>>,
    /// The first revision whose changes were not seen.
    next: Revision,
    /// The key may not have existed before that revision.
    uncertain: bool,
}

/// The client's handle of the task. The task starts with the first held claim.
#[derive(Default)]
pub(crate) struct HoldWatch(OnceLock<(mpsc::UnboundedSender<KeyWatch>, TaskGuard)>);

impl HoldWatch {
    /// Watches `key`, which was created at revision `token` and existed at the revision of `granted`. The returned flag
    /// is set when the key is deleted.
    pub(super) fn watch(
        &self,
        shared: &Arc<ClientState>,
        key: Bytes,
        token: Token,
        granted: &Header,
    ) -> Arc<SetOnce<Lost>> {
        let (keys, _) = self.0.get_or_init(|| {
            let (keys, queue) = mpsc::unbounded_channel();
            let task = WatchTask::new(Arc::downgrade(shared), queue, granted.cluster_id);
            (keys, tasks::spawn_until_closed(shared, Task::HoldWatch, task.run()))
        });
        let lost = Arc::new(SetOnce::new());
        let next = Revision(granted.revision.get().max(token.0)).next();
        // The task ends only with the client or its runtime.
        let _ = keys.send(KeyWatch { key, token, lost: Arc::downgrade(&lost), next, uncertain: false });
        lost
    }
}

struct WatchTask {
    shared: Weak<ClientState>,
    queue: mpsc::UnboundedReceiver<KeyWatch>,
    /// The keys that are not watched yet, with the start of their watch.
    not_yet_watched: VecDeque<(Instant, KeyWatch)>,
    /// The watched keys, by the id of their watch.
    entries: HashMap<u64, KeyWatch>,
    last_id: u64,
    stream: MemberStream<v1::WatchResponse>,
    requests: Option<mpsc::Sender<v1::WatchRequest>>,
}

impl WatchTask {
    fn new(shared: Weak<ClientState>, queue: mpsc::UnboundedReceiver<KeyWatch>, cluster_id: u64) -> Self {
        let mut stream = MemberStream::new("the watch of the contender keys", PAUSE_MAX);
        stream.cluster_id = cluster_id;
        let (not_yet_watched, entries) = (VecDeque::new(), HashMap::new());
        Self { shared, queue, not_yet_watched, entries, last_id: 0, stream, requests: None }
    }

    async fn run(mut self) {
        while self.step().await.is_some() {}
    }

    /// Returns `None` if the client was dropped.
    async fn step(&mut self) -> Option<()> {
        let done = if let Some(id) = self.uncertain() {
            self.read_key(id).await?
        } else if !self.entries.is_empty() && !self.stream.is_open() {
            self.open().await?
        } else {
            if self.entries.is_empty() {
                self.stream.close();
                self.requests = None;
            }
            let next = self.not_yet_watched.front().map(|(due, _)| sleep_until(*due));
            tokio::select! {
                key = self.queue.recv() => {
                    self.not_yet_watched.push_back((Instant::now() + UNWATCHED, key?));
                    Ok(())
                }
                Some(()) = OptionFuture::from(next) => {
                    self.watch_next().await;
                    Ok(())
                }
                response = self.stream.next() => match response {
                    Ok(response) => self.received(response).await,
                    Err(error) => Err(error),
                },
            }
        };
        if let Err(error) = done {
            self.requests = None;
            let pause = self.stream.failed(&self.shared.upgrade()?.endpoints, &error);
            if matches!(error, Error::Compacted { .. }) {
                self.read_all_again(0);
            }
            tokio::time::sleep(pause).await;
        }
        Some(())
    }

    /// Starts the next watch, unless the claim was already released.
    async fn watch_next(&mut self) {
        self.cancel_released().await;
        let Some((_, entry)) = self.not_yet_watched.pop_front() else { return };
        if entry.lost.strong_count() == 0 {
            return;
        }
        self.last_id += 1;
        self.send(create(self.last_id, &entry)).await;
        self.entries.insert(self.last_id, entry);
    }

    /// Ends the watches of released claims whose keys stay: other acquires of a re-entrant lock still hold it.
    async fn cancel_released(&mut self) {
        let released = self.entries.iter().filter(|(_, entry)| entry.lost.strong_count() == 0);
        for id in released.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.entries.remove(&id);
            self.cancel(id).await;
        }
    }

    async fn cancel(&self, id: u64) {
        let cancel = v1::watch_request::Request::Cancel(v1::WatchCancel { watch_id: id });
        self.send(v1::WatchRequest { request: Some(cancel) }).await;
    }

    /// Without a stream, the request is not needed: a new stream starts with all watches.
    async fn send(&self, request: v1::WatchRequest) {
        if let Some(requests) = &self.requests {
            let _ = requests.send(request).await;
        }
    }

    /// Opens a stream with all watches, and takes the first answer. Returns `None` if the client was dropped.
    async fn open(&mut self) -> Option<Result<()>> {
        let shared = self.shared.upgrade()?;
        self.entries.retain(|_, entry| entry.lost.strong_count() > 0);
        if self.entries.is_empty() {
            return Some(Ok(()));
        }
        let (requests, queue) = mpsc::channel(self.entries.len() + QUEUE);
        for (id, entry) in &self.entries {
            // The new channel has room for all requests.
            let _ = requests.try_send(create(*id, entry));
        }
        self.requests = Some(requests);
        Some(match self.stream.open_watch(&shared.endpoints, queue).await {
            Ok(first) => self.received(first).await,
            Err(error) => Err(error),
        })
    }

    async fn received(&mut self, response: v1::WatchResponse) -> Result<()> {
        if let (None, Some(shared)) = (&response.end, self.shared.upgrade()) {
            // A member that only ends watches does not count as working.
            self.stream.succeeded(&shared.endpoints);
        }
        if !self.stream.continues(response.header.as_ref()) {
            self.read_all_again(response.header.map_or(0, |header| header.revision));
        }
        let id = response.watch_id;
        if let Some(deletion) = response.events.iter().find(|event| event.kind() == v1::event::Kind::Delete) {
            self.lost(id, if deletion.lease_ended { Lost::Gone } else { Lost::Taken });
            self.cancel(id).await;
        }
        let (Some(entry), Some(end)) = (self.entries.get_mut(&id), response.end) else { return Ok(()) };
        match end.reason() {
            // The missed changes are not readable any more, so the key itself must be read.
            v1::watch_end::Reason::Compacted
            | v1::watch_end::Reason::OtherCluster
            | v1::watch_end::Reason::Invalid
            | v1::watch_end::Reason::PermissionDenied => entry.uncertain = true,
            v1::watch_end::Reason::Cancelled => {}
            v1::watch_end::Reason::Unavailable | v1::watch_end::Reason::Unspecified => {
                return Err(self.stream.unserved());
            }
        }
        Ok(())
    }

    /// The key was deleted.
    fn lost(&mut self, id: u64, reason: Lost) {
        if let Some(lost) = self.entries.remove(&id).and_then(|entry| entry.lost.upgrade()) {
            let _ = lost.set(reason);
        }
    }

    /// The cluster was emptied or restored, and is now at `revision`, so the keys themselves must be read.
    fn read_all_again(&mut self, revision: i64) {
        for entry in self.entries.values_mut().filter(|entry| entry.next.get() > revision) {
            (entry.next, entry.uncertain) = (Revision(1), true);
        }
    }

    fn uncertain(&self) -> Option<u64> {
        self.entries.iter().find(|(_, entry)| entry.uncertain).map(|(id, _)| *id)
    }

    /// Reads the key, and continues the watch from there. Returns `None` if the client was dropped.
    async fn read_key(&mut self, id: u64) -> Option<Result<()>> {
        let client = Client(self.shared.upgrade()?);
        let Some(entry) = self.entries.get_mut(&id) else { return Some(Ok(())) };
        let read = client.get(entry.key.clone()).serializable().min_revision(Revision(entry.next.get() - 1));
        match read.await {
            Ok(now) if now.kv.as_ref().is_some_and(|kv| kv.create_revision.get() == entry.token.0) => {
                (entry.next, entry.uncertain) = (now.header.revision.next(), false);
                let create = create(id, entry);
                self.send(create).await;
            }
            Ok(_) => self.lost(id, Lost::Taken),
            Err(error) => {
                // The call has already reported its endpoint.
                self.stream.close();
                return Some(Err(error));
            }
        }
        Some(Ok(()))
    }
}

fn create(id: u64, entry: &KeyWatch) -> v1::WatchRequest {
    let create = v1::WatchCreate {
        watch_id: id,
        key: entry.key.clone(),
        start_revision: entry.next.get(),
        no_puts: true,
        // A member that lags behind first catches up.
        min_revision: entry.next.get() - 1,
        ..v1::WatchCreate::default()
    };
    v1::WatchRequest { request: Some(v1::watch_request::Request::Create(create)) }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;
    use crate::fake::Script;

    const PATIENCE: Duration = Duration::from_secs(10);

    fn task(client: &Client, uncertain: bool) -> (WatchTask, Arc<SetOnce<Lost>>) {
        let (_, queue) = mpsc::unbounded_channel();
        let lost = Arc::new(SetOnce::new());
        let (key, next) = (Bytes::from_static(b"lock/key"), Revision(12));
        let entry = KeyWatch { key, token: Token(10), lost: Arc::downgrade(&lost), next, uncertain };
        let mut task = WatchTask::new(Arc::downgrade(client.state()), queue, 0);
        task.entries.insert(1, entry);
        (task, lost)
    }

    /// A member without a quorum opened the stream and then ended the watch. This counted as a working member, so the
    /// client asked it again without a pause.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_member_that_only_says_that_a_watch_ends_is_asked_again_with_longer_and_longer_pauses() {
        let script = Script::default().on_watch(|nth, _, pipe| async move {
            if nth < 3 {
                pipe.end(v1::watch_end::Reason::Unavailable, 0).await;
            } else {
                pipe.created(1).await;
            }
        });
        let fake = script.start();
        let client = fake.client();
        let (mut task, _lost) = task(&client, false);
        for ended in 1..=3 {
            assert!(task.step().await.is_some() && !task.stream.is_open());
            assert_eq!(task.stream.failures, ended);
        }
        assert!(task.step().await.is_some() && task.stream.is_open());
        assert_eq!(task.stream.failures, 0, "one that says anything else works");
    }

    #[tokio::test]
    async fn what_is_given_back_at_once_is_never_watched() {
        let fake = Script::default().start();
        let (mut task, lost) = task(&fake.client(), false);
        let entry = task.entries.remove(&1).unwrap();
        task.not_yet_watched.push_back((Instant::now(), entry));
        drop(lost);
        task.watch_next().await;
        assert!(task.entries.is_empty() && task.not_yet_watched.is_empty());
    }

    /// The key of a re-entrant lock stays while other acquires hold it.
    #[tokio::test]
    async fn the_watch_of_a_released_claim_ends_although_its_key_stays() {
        let fake = Script::default().start();
        let (mut task, lost) = task(&fake.client(), false);
        drop(lost);
        task.watch_next().await;
        assert!(task.entries.is_empty());
    }

    /// The client was dropped while its task opened the stream and a key had to be read. The key could not be read
    /// without a client, so the task kept one thread busy for ever.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_client_that_goes_while_a_key_is_in_doubt_leaves_no_task_behind() {
        let fake = Script::default().start();
        let client = fake.client();
        let (task, _lost) = task(&client, true);
        drop(client);
        let (ended, end) = channel();
        // The task needs a runtime of its own. This one would wait for its busy thread.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        std::thread::spawn(move || {
            runtime.block_on(task.run());
            ended.send(()).unwrap();
        });
        end.recv_timeout(PATIENCE).expect("the task ends with its client");
    }
}
