//! Compares the log with what the machine has reported, for random histories, spans, pages and efforts.

use proptest::prelude::*;
use quorate_proto::Path;

use super::*;
use crate::apply::{Entry, LogPosition, Machine, Payload};
use crate::command::{Batch, Command, Envelope, Owner, Put, Txn, TxnOp};
use crate::compaction::purge_at_most;
use crate::outcome::{Change, ChangeKind};
use crate::store::{MemoryStore, Store as _};
use crate::testing::{History, histories, open_with_window};
use crate::versions::AUTHORS;

/// Gives most commands an author of their own, and raises the state version before the command `raised_at`.
fn with_authors(mut history: History, raised_at: usize) -> History {
    let mut number = 0_u8;
    for entry in &mut history.entries {
        let Payload::Batch(batch) = &mut entry.payload else { continue };
        for mut envelope in std::mem::take(&mut batch.commands) {
            if usize::from(number) == raised_at {
                batch.commands.push(Envelope::new(None, Principal::Cluster, Command::SetStateVersion(AUTHORS)));
            }
            number += 1;
            let address = [None, Some([number; 4].into()), Some([number; 16].into())][usize::from(number % 3)];
            let author =
                Author { who: envelope.principal.clone(), address, note: format!("note {number}"), overrides: false };
            envelope.author = (!number.is_multiple_of(4)).then_some(author);
            batch.commands.push(envelope);
        }
    }
    history
}

/// Applies a history. Returns each revision with all its changes, the oldest first.
fn run(history: &History, store: &MemoryStore) -> Vec<LoggedRevision> {
    let mut machine = open_with_window(store, 7, usize::MAX).unwrap();
    let (mut all, mut has_authors) = (Vec::new(), false);
    let change = |Change { kind, key, previous }: Change| match kind {
        ChangeKind::Put { .. } if previous == Revision::ZERO => (key, LoggedChange::Created),
        ChangeKind::Put { .. } => (key, LoggedChange::Changed),
        ChangeKind::Delete { lease_ended: false } => (key, LoggedChange::Deleted),
        ChangeKind::Delete { lease_ended: true } => (key, LoggedChange::LeaseEnded),
    };
    for entry in &history.entries {
        let applied = machine.apply(std::slice::from_ref(entry)).unwrap().remove(0);
        let Payload::Batch(batch) = &entry.payload else { continue };
        let mut made = applied.changes.revisions.into_iter().peekable();
        for (envelope, outcome) in batch.commands.iter().zip(applied.outcomes) {
            has_authors |= envelope.command == Command::SetStateVersion(AUTHORS);
            let Some(made) = made.next_if(|made| made.revision == outcome.revision) else { continue };
            let author = envelope.author.clone().unwrap_or_else(|| Author::of(envelope.principal.clone()));
            let authorship = has_authors.then_some(Authorship { author, stamp_ms: machine.stamp_ms() });
            let changes = made.changes.into_iter().map(change).collect();
            all.push(LoggedRevision { revision: made.revision, authorship, changes, change_count: 0 });
        }
    }
    all
}

fn pages(view: &View<impl Read>, mut query: LogQuery, effort: Effort) -> Vec<LogPage> {
    let mut pages: Vec<LogPage> = Vec::new();
    loop {
        let page = view.log_within(&query, effort).unwrap();
        assert!(page.revisions.len() <= query.limit);
        let next = page.next;
        pages.push(page);
        let Some(next) = next else { return pages };
        assert!(query.before.is_none_or(|before| next < before), "each page makes progress");
        query.before = Some(next);
    }
}

fn subtree(path: &'static str) -> Span {
    Span::Subtree(Path::new(path).unwrap())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_pages_have_each_revision_of_the_span_with_its_author(
        history in histories(24),
        raised_at in 0_usize..12,
        purged in 0_u64..20,
        (limit, bytes_max) in (1_usize..6, 1_usize..600),
        (before_search, search_steps, changes) in (0_usize..6, 0_usize..40, 1_usize..12),
    ) {
        let store = MemoryStore::new();
        let mut all = run(&with_authors(history, raised_at), &store);
        purge_at_most(&store, purged.max(1)).unwrap();
        let view = View::new(store.snapshot()).unwrap();
        all.retain(|it| it.revision > view.compact_revision());
        for it in &all {
            prop_assert_eq!(&view.authorship(it.revision).unwrap(), &it.authorship);
        }
        let everything = Span::Range { start: Bytes::new(), end: None };
        for span in [everything, Span::below(b"/"), subtree("/a"), subtree("/a/b"), Span::Key(Key::new("/b").unwrap())] {
            let inside = |it: &LoggedRevision| {
                let mut changes = it.changes.clone();
                changes.retain(|(key, _)| history::holds(&span, key.as_bytes()));
                (!changes.is_empty()).then(|| LoggedRevision { change_count: changes.len(), changes, ..it.clone() })
            };
            let wanted: Vec<_> = all.iter().rev().filter_map(inside).collect();
            let query = LogQuery { span: span.clone(), before: None, limit, bytes_max };
            let pages = pages(&view, query, Effort { before_search, search_steps, changes });
            prop_assert_eq!(pages.into_iter().flat_map(|page| page.revisions).collect::<Vec<_>>(), wanted);
        }
    }
}

#[test]
fn a_quiet_subtree_of_a_busy_store_needs_one_page_and_a_large_revision_is_cut() {
    let put = |key: String| Put::new(Key::new(key).unwrap(), Bytes::new(), Owner::None);
    let then = (0..150).map(|number| TxnOp::Put(put(format!("/config/{number}")))).collect();
    let first = [Command::SetStateVersion(AUTHORS), Command::Txn(Txn { then, ..Txn::default() })];
    let commands = first.into_iter().chain((0..500).map(|number| Command::Put(put(format!("/busy/{number}")))));
    let entry = |(command, index)| {
        let commands = vec![Envelope::new(None, Principal::Cluster, command)];
        Entry { position: LogPosition { term: 1, index }, payload: Payload::Batch(Batch { stamp_ms: 1, commands }) }
    };
    let mut machine = Machine::open(MemoryStore::new()).unwrap();
    machine.apply(&commands.zip(0..).map(entry).collect::<Vec<_>>()).unwrap();
    let view = View::new(machine.store().snapshot()).unwrap();
    let query = LogQuery { span: subtree("/config"), before: None, limit: 20, bytes_max: usize::MAX };
    let effort = Effort { before_search: 10, search_steps: 1_000, changes: 200 };

    let [page] = &pages(&view, query.clone(), effort)[..] else { panic!("more than one page") };
    assert_eq!((page.revisions[0].changes.len(), page.revisions[0].change_count), (LISTED_CHANGES_MAX, 150));
    assert!(pages(&view, query, Effort { search_steps: 0, ..effort }).len() >= 3, "without the search");
}
