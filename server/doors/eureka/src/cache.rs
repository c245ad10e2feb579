//! The last answer to each question for a list. A fleet asks the same few questions all the time.
//!
//! Invariants:
//! - An answer is never older than the journal of its request. With access control it is not newer either, because the
//!   rights were checked for that journal.
//! - One list is encoded at a time, on a blocking thread. So lists do not delay heartbeats.
//! - The answers besides the newest one have at most [`BYTES_MAX`].

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::runtime::tasks::Work;
use quorate_discovery::JournalView;
use quorate_member::Member;
use tokio::time::Instant;

use crate::error::EurekaError;
use crate::lists::{EncodedList, KnownPieces, ListQuestion, ListSelection};

/// Several lists of 10 000 instances without gzip. A piece counts for each list that has it.
const BYTES_MAX: usize = 64 << 20;
/// Each answer counts with at least this, which bounds their number.
const BYTES_MIN: usize = 16 << 10;
/// Clients ask every 30 s.
const UNUSED_MAX: Duration = Duration::from_secs(90);

/// A question, and the services that its caller may read.
type ListKey = (ListQuestion, Option<Vec<bool>>);

#[derive(Default)]
pub(crate) struct ListCache {
    answers: Arc<Mutex<CachedLists>>,
    pieces: Arc<tokio::sync::Mutex<KnownPieces>>,
}

#[derive(Default)]
struct CachedLists(HashMap<ListKey, CachedList>);

struct CachedList {
    list: EncodedList,
    /// Of its journal.
    serial: u64,
    counted_bytes: usize,
    used: Instant,
}

impl ListCache {
    pub async fn answer(
        &self,
        member: &Member,
        question: &ListQuestion,
        view: JournalView,
    ) -> Result<EncodedList, EurekaError> {
        let (key, serial) = ((question.clone(), view.readable.clone()), view.journal.serial);
        let known = || self.answers.lock().get(&key, serial);
        if let Some(list) = known() {
            return Ok(list);
        }
        let mut pieces = Arc::clone(&self.pieces).lock_owned().await;
        if let Some(list) = known() {
            return Ok(list);
        }
        let answers = Arc::clone(&self.answers);
        let encode = move || pieces.encode(&key.0, &view).inspect(|list| answers.lock().insert(key, serial, list));
        match member.tasks().blocking(Work::Read, encode).await {
            Ok(list) => list.map_err(|error| EurekaError::unavailable(format!("the list was not compressed: {error}"))),
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => Err(EurekaError::unavailable("this member stops; ask another one")),
        }
    }
}

impl CachedLists {
    fn get(&mut self, key: &ListKey, serial: u64) -> Option<EncodedList> {
        let known = self.0.get_mut(key)?;
        known.used = Instant::now();
        (known.serial == serial || known.serial > serial && key.1.is_none()).then(|| known.list.clone())
    }

    fn insert(&mut self, key: ListKey, serial: u64, list: &EncodedList) {
        let used = Instant::now();
        self.0.remove(&key);
        self.0.retain(|_, known| used - known.used < UNUSED_MAX);
        while self.0.values().map(|known| known.counted_bytes).sum::<usize>() > BYTES_MAX {
            let mut times: Vec<_> = self.0.values().map(|known| known.used).collect();
            // A quarter at once, so that few inserts get here.
            let limit = *times.select_nth_unstable(self.0.len() / 4).1;
            self.0.retain(|_, known| known.used > limit);
        }
        let name_bytes = if let ListSelection::Vip { name, .. } = &key.0.selection { name.len() } else { 0 };
        let counted_bytes = BYTES_MIN.max(list.bytes + name_bytes + key.1.as_ref().map_or(0, Vec::len));
        self.0.insert(key, CachedList { list: list.clone(), serial, counted_bytes, used });
    }
}
