//! The three passes of a move over the pages of its subtree: the wait, the copy, and the comparison.
//!
//! Invariants:
//! - At most two pages are in memory.
//! - No key of a closed subtree gets a new user, so a page without a key in use stays so. But a job may change an earlier page
//!   until its lock is free. So the copy begins after the wait has seen all pages.
//! - Pages are written in order. So the number of keys here says which pages an earlier run has written.

use std::time::Duration;

use quorate_proto::v1::move_subtree_request::Step;
use quorate_proto::v1::{KeyInUse, MoveSubtreeRequest, ReadSubtreeRequest, ReadSubtreeResponse};
use tokio::time::{Instant, sleep};

use super::{MoveSide, SubtreeMove};
use crate::commands::history::import::digest::Content;
use crate::failure::Failure;
use crate::output::{note, printable};
use crate::progress::Progress;
use crate::shared::writer::subtree::counted;

/// The pause between two looks at a page with a key in use. It adds to the outage.
const POLL_PAUSE: Duration = Duration::from_millis(100);
const IN_USE_SHOWN: usize = 20;

#[derive(Default)]
pub struct Counts {
    pub keys: usize,
    pub leased: usize,
    pub instances: usize,
    /// The first ones.
    pub in_use: Vec<KeyInUse>,
    pub in_use_count: usize,
}

/// The pages of a subtree in one cluster.
struct SubtreePages<'a> {
    side: &'a MoveSide,
    /// `None` after the last page.
    next: Option<ReadSubtreeRequest>,
}

impl Counts {
    fn add(&mut self, page: ReadSubtreeResponse) {
        self.keys += count(page.keys);
        self.leased += count(page.leased);
        self.instances += count(page.instances);
        self.in_use_count += page.in_use.len();
        self.in_use.extend(page.in_use);
        self.in_use.truncate(IN_USE_SHOWN);
    }

    /// The number of keys in use, and a line for each of the first ones.
    pub fn users(&self) -> String {
        let line = |KeyInUse { key, user }: &KeyInUse| format!("\n  {} by {user}", printable(key));
        let has_leases = self.in_use.iter().any(|it| it.user.starts_with("the lease "));
        let hint = if has_leases { "\n--skip-leased leaves out the keys with a plain lease" } else { "" };
        let lines: String = self.in_use.iter().map(line).collect();
        format!("{} in use:{lines}{hint}", counted(self.in_use_count, "key"))
    }
}

impl<'a> SubtreePages<'a> {
    fn new(side: &'a MoveSide, first: ReadSubtreeRequest) -> Self {
        Self { side, next: Some(first) }
    }

    /// Reads the next page, and stays at it.
    async fn peek(&self) -> Result<Option<ReadSubtreeResponse>, Failure> {
        let Some(request) = self.next.clone() else { return Ok(None) };
        self.side.client.read_subtree(request).await.map(Some).map_err(|error| self.side.failure(error))
    }

    fn pass(&mut self, page: &ReadSubtreeResponse) {
        let next = self.next.take().filter(|_| !page.next_cursor.is_empty());
        self.next = next.map(|request| ReadSubtreeRequest { cursor: page.next_cursor.clone(), ..request });
    }

    async fn take(&mut self) -> Result<Option<ReadSubtreeResponse>, Failure> {
        Ok(self.peek().await?.inspect(|page| self.pass(page)))
    }
}

impl SubtreeMove {
    pub(super) async fn survey(&self) -> Result<Counts, Failure> {
        self.count_keys(Duration::ZERO).await
    }

    pub(super) async fn wait_until_unused(&self) -> Result<Counts, Failure> {
        let counts = self.count_keys(self.args.wait).await?;
        if counts.in_use_count == 0 {
            return Ok(counts);
        }
        Err(Failure::Busy(format!(
            "nothing was copied, and the subtree stays closed in both clusters. Stop the users of its keys, and repeat the \
             command. After --wait, {} has {}",
            self.source.cluster.name,
            counts.users()
        )))
    }

    /// Stays at a page until no key of it is in use, or until `patience` is over.
    async fn count_keys(&self, patience: Duration) -> Result<Counts, Failure> {
        let mut pages = SubtreePages::new(&self.source, ReadSubtreeRequest { only_counts: true, ..self.first_page() });
        let (began, mut counts, mut progress, mut has_told) =
            (Instant::now(), Counts::default(), Progress::new(), false);
        while let Some(page) = pages.peek().await? {
            if page.in_use.is_empty() || began.elapsed() >= patience {
                pages.pass(&page);
                counts.add(page);
                progress.show(|| format!("{} keys counted", counts.keys));
                continue;
            }
            if !std::mem::replace(&mut has_told, true) {
                let mut first = Counts::default();
                first.add(page);
                progress = Progress::new();
                note(&format!("waiting for {}", first.users()));
            }
            sleep(POLL_PAUSE).await;
        }
        Ok(counts)
    }

    /// Returns the digest of both subtrees.
    pub(super) async fn copy_and_compare(&self, all_keys: usize) -> Result<u64, Failure> {
        let theirs = self.copy(all_keys).await?;
        let (mut ours, mut keys, mut progress) = (Content::default(), 0, Progress::new());
        let mut pages = SubtreePages::new(&self.here, ReadSubtreeRequest { close_id: 0, ..self.first_page() });
        while let Some(page) = pages.take().await? {
            keys += add(&mut ours, &page);
            progress.show(|| format!("{keys} of {all_keys} keys compared"));
        }
        if (keys, ours.digest()) == (all_keys, theirs.digest()) {
            return Ok(ours.digest());
        }
        Err(Failure::Precondition(format!(
            "the copy differs, so it stays closed: {} has {all_keys} keys with the digest {:016x}, and this cluster {keys} with \
             {:016x}. Run `quorate rule open --accept-loss` here, delete the keys, and repeat the import",
            self.source.cluster.name,
            theirs.digest(),
            ours.digest()
        )))
    }

    /// Reads each page while the previous one is written.
    async fn copy(&self, all_keys: usize) -> Result<Content, Failure> {
        let rules = self.here.client.rules().await.map_err(|error| self.here.failure(error))?;
        let present = rules.iter().find(|it| it.path == self.args.path && !it.team).map_or(0, |rule| count(rule.keys));
        let (mut content, mut keys, mut progress) = (Content::default(), 0, Progress::new());
        let mut pages = SubtreePages::new(&self.source, self.first_page());
        let mut next = pages.take().await?;
        while let Some(page) = next {
            if let Some(KeyInUse { key, user }) = page.in_use.first() {
                return Err(Failure::Failed(format!("{} is in use again, by {user}", printable(key))));
            }
            keys += add(&mut content, &page);
            let has_counters = page.records.len() > count(page.keys);
            let is_needed = has_counters || keys > present && page.keys > 0;
            let fill = MoveSubtreeRequest { step: Step::Fill.into(), records: page.records, ..Default::default() };
            (next, ()) =
                tokio::try_join!(pages.take(), async { if is_needed { self.send(fill).await } else { Ok(()) } })?;
            progress.show(|| format!("{keys} of {all_keys} keys copied"));
        }
        Ok(content)
    }
}

/// Returns the number of keys in the page.
fn add(content: &mut Content, page: &ReadSubtreeResponse) -> usize {
    page.records.iter().for_each(|record| content.add(b"", record, 0));
    count(page.keys)
}

fn count(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}
