//! Lists who reads and watches a subtree. Each member knows only its own clients, so all members are asked.
//!
//! Invariants:
//! - An answer names only paths that its caller may read.
//! - The watch through which a reader gets its keys is not listed as a watcher.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use prost::Message as _;
use quorate_base::error::{ConsensusError, Happened, RequestError};
use quorate_base::runtime::tasks::Work;
use quorate_proto::peer::{ReadersQuestion, ReadersReport};
use quorate_proto::v1;
use quorate_proto::v1::reader::Presence;
use quorate_state::command::Span;
use quorate_state::rules::{Rollout, covers, overlap, ranges_of, span_of};
use tokio::time::timeout;

use crate::readers::program::program_of;
use crate::{Call, Freshness, Member, MemberRecord, Needs, Weight};

/// A silent member delays the answer by this time.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
const WATCHERS_MAX: usize = 1_000;

impl Call {
    /// The answer lacks its header and its rollouts, which come beside it with their paths.
    pub async fn readers(
        &self,
        path: String,
    ) -> Result<(v1::ReadersResponse, Vec<(Bytes, Arc<Rollout>)>), RequestError> {
        let member = &self.member;
        let call = self.clone().with_old_copies();
        let steps = call.reading(Freshness::LINEARIZABLE, Needs::Keys(span_of(path.as_bytes()))).await?;
        steps.check().await?;
        let mut others = member.members();
        others.retain(|other| other.id != member.identity.member_id && !other.client_address.is_empty());
        let asked = join_all(others.iter().map(|other| member.readers_of(other, &path)));
        let (own, answers) = futures::join!(member.own_readers(path.clone()), asked);
        let mut all = own.ok_or(ConsensusError::ShuttingDown { happened: Happened::No })?;
        for (other, answer) in others.iter().zip(answers) {
            match answer {
                Ok(answer) => {
                    all.readers.extend(answer.readers);
                    all.watchers.extend(answer.watchers);
                    all.watcher_count += answer.watcher_count;
                }
                Err(reason) => all.missing.push(format!("{}: {reason}", other.name)),
            }
        }
        drop_returned(&mut all.readers);
        let known = self.known_rules().await?;
        let mut rollouts: Vec<_> =
            known.rollouts.clone().into_iter().filter(|(of, _)| overlap(of, path.as_bytes())).collect();
        let states = all.readers.iter().filter_map(|reader| reader.state.as_ref());
        let paths = states.map(|state| state.path.as_bytes()).chain(rollouts.iter().map(|(of, _)| &of[..]));
        let above: BTreeSet<_> = paths.filter(|of| !covers(path.as_bytes(), of)).map(<[u8]>::to_vec).collect();
        let sender = self.sender();
        let hidden = steps.read(Weight::Light, move |view| {
            let mut hidden = BTreeSet::new();
            for of in &above {
                hidden.extend((!sender.has(view, &Needs::Keys(span_of(of)))?).then(|| of.clone()));
            }
            Ok(hidden)
        });
        let hidden = hidden.await?;
        rollouts.retain(|(of, _)| !hidden.contains(&of[..]));
        all.readers.retain(|reader| reader.state.as_ref().is_some_and(|state| !hidden.contains(state.path.as_bytes())));
        all.readers.sort_by(|a, b| a.state.as_ref().map(|it| &it.name).cmp(&b.state.as_ref().map(|it| &it.name)));
        for reader in &mut all.readers {
            reader.program = reader.state.as_ref().map(program_of).unwrap_or_default().into();
        }
        Ok((all, rollouts))
    }
}

/// Drops the trace of a broken stream whose reader is present again.
fn drop_returned(readers: &mut Vec<v1::Reader>) {
    let session = |it: &v1::Reader, wanted| it.state.as_ref().filter(|_| it.presence() == wanted).map(|it| it.session);
    let present: HashSet<u64> = readers.iter().filter_map(|it| session(it, Presence::Present)).collect();
    readers.retain(|it| session(it, Presence::Broken).is_none_or(|session| !present.contains(&session)));
}

impl Member {
    /// Answers the question of another member.
    pub(crate) async fn report_readers(self: &Arc<Self>, path: String) -> Option<Bytes> {
        let readers = self.own_readers(path).await?.encode_to_vec();
        Some(ReadersReport { readers: Some(readers.into()) }.encode_to_vec().into())
    }

    async fn readers_of(&self, other: &MemberRecord, path: &str) -> Result<v1::ReadersResponse, String> {
        let question = ReadersQuestion { path: Some(path.to_owned()) }.encode_to_vec().into();
        let asked = self.consensus.report_of(other.id, &other.peer_address, question);
        let answer = timeout(ANSWER_TIMEOUT, asked).await.map_err(|_| "it does not answer")??;
        let readers = ReadersReport::decode(answer).ok().and_then(|it| it.readers).ok_or("it runs an older program")?;
        v1::ReadersResponse::decode(readers).map_err(|error| format!("the answer cannot be read: {error}"))
    }

    /// `None`: this member stops.
    async fn own_readers(self: &Arc<Self>, path: String) -> Option<v1::ReadersResponse> {
        let member = Arc::clone(self);
        self.tasks.blocking(Work::Look, move || member.list_readers(path.as_bytes())).await.ok()
    }

    /// There can be millions of watches, so it blocks its thread.
    fn list_readers(&self, path: &[u8]) -> v1::ReadersResponse {
        let (readers, ranges) = (self.readers.of(path), ranges_of(path));
        let mut of_readers = HashMap::<&str, usize>::new();
        for reader in readers.iter().filter(|reader| reader.presence() == Presence::Present) {
            *of_readers.entry(&reader.address).or_default() += 1;
        }
        let meets = |span: &Span| match span {
            Span::Key(key) => covers(path, key.as_bytes()),
            Span::Subtree(top) => overlap(path, top.as_bytes()),
            Span::Range { start, end } => ranges.iter().any(|(first, after)| {
                after.as_ref().is_none_or(|after| start < after) && end.as_ref().is_none_or(|end| first < end)
            }),
        };
        let mut watchers = self.hub.watchers_of(meets);
        watchers.retain(|watcher| match of_readers.get_mut(watcher.address.as_str()) {
            Some(left @ 1..) if watcher.api == "native" => {
                *left -= 1;
                false
            }
            _ => true,
        });
        let of_nodes = self.hub.nodes().watched().iter().filter(|node| covers(path, node)).count();
        let watcher_count = (watchers.len() + of_nodes) as u64;
        watchers.truncate(WATCHERS_MAX);
        v1::ReadersResponse { readers, watchers, watcher_count, ..Default::default() }
    }
}
