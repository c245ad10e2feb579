//! Writes and deletes keys with their flags, in transactions that the members accept.
//!
//! Invariants:
//! - A key and its flags record change in one transaction, as at the Consul port.
//! - A key that a client has written since the plan stays as it is, because it may be in use by now.

use bytes::Bytes;
use quorate::{Client, Compare, Key, Op, Relation, Revision, Txn};
use quorate_services::holds::FlagsRecord;
use quorate_state::holds::flags_key;

use crate::failure::Failure;
use crate::progress::Progress;
use crate::shared::writer::apply::before_writing;
use crate::shared::writer::paged::is_too_large;

/// The size of one transaction. With a record for each key, it stays below the default limits of a member.
const TXN_KEYS_MAX: usize = 64;
const TXN_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, PartialEq, Eq)]
pub struct FlaggedValue {
    pub value: Bytes,
    pub flags: u64,
}

/// A key to write, or with `None` to delete.
pub type KeyWrite = (Key, Option<FlaggedValue>);

/// Fails if the cluster would refuse the largest write. The conditions contradict each other, so nothing changes.
/// The request reaches the disks of the members, so it has zeros instead of the value.
pub async fn check_size(writes: &[KeyWrite], client: &Client) -> Result<(), Failure> {
    let Some((key, wanted)) = writes.iter().max_by_key(|(_, wanted)| value_bytes(wanted.as_ref())) else {
        return Ok(());
    };
    let never = Txn::when(vec![Compare::exists(key), Compare::absent(key)]);
    let zeros = wanted.as_ref().map(|wanted| FlaggedValue { value: vec![0; wanted.value.len()].into(), ..*wanted });
    match client.txn(with_write(never, &(key.clone(), zeros))).await {
        Ok(_) => Ok(()),
        Err(error) if is_refusal_by_rule(&error.to_string()) => Ok(()),
        Err(error) if is_too_large(&error) => {
            Err(Failure::Failed(format!("{key} is too large: {error}. Nothing was changed")))
        }
        Err(error) => Err(before_writing(error)),
    }
}

/// A schema judges the zeros of a check of the size, which says nothing about the real value. etcd's API has only the text.
pub fn is_refusal_by_rule(text: &str) -> bool {
    text.contains("the rule of ")
}

/// A transaction that the cluster refuses for its size is split.
pub async fn write(writes: &[KeyWrite], planned_at: Revision, client: &Client) -> Result<(), Failure> {
    let (mut rest, mut keys_max, mut progress) = (writes, TXN_KEYS_MAX, Progress::new());
    let unchanged = |(key, _): &KeyWrite| Compare::mod_revision(key, Relation::Less, Revision(planned_at.get() + 1));
    while !rest.is_empty() {
        let mut bytes = 0;
        let fitting = rest.iter().take(keys_max).take_while(|(key, wanted)| {
            bytes += key.as_bytes().len() + value_bytes(wanted.as_ref());
            bytes <= TXN_BYTES_MAX
        });
        let (part, later) = rest.split_at(fitting.count().max(1));
        let guarded = Txn::when(part.iter().map(unchanged).collect::<Vec<_>>());
        match client.txn(part.iter().fold(guarded, with_write)).await {
            Ok(answer) if answer.succeeded => rest = later,
            Ok(_) => return Err(written_meanwhile()),
            Err(error) if is_too_large(&error) && part.len() > 1 => keys_max = part.len() / 2,
            Err(error) => return Err(error.into()),
        }
        progress.show(|| format!("{} of {} changes written", writes.len() - rest.len(), writes.len()));
    }
    Ok(())
}

pub fn written_meanwhile() -> Failure {
    Failure::Failed(
        "a client of this cluster has just written a key that the import would replace or delete; --dry-run names these \
         keys"
            .to_owned(),
    )
}

fn value_bytes(wanted: Option<&FlaggedValue>) -> usize {
    wanted.map_or(0, |wanted| wanted.value.len())
}

/// A new flags record has no holder. So with `--include-leased`, a lock on the key ends.
fn with_write(txn: Txn, (key, wanted): &KeyWrite) -> Txn {
    let txn = txn.then(wanted.as_ref().map_or_else(|| Op::delete(key), |wanted| Op::put(key, &wanted.value)));
    match (flags_key(key), wanted.as_ref().map_or(0, |wanted| wanted.flags)) {
        (None, _) => txn,
        (Some(record), 0) => txn.then(Op::delete(record)),
        (Some(record), flags) => txn.then(Op::put(record, FlagsRecord { flags, ..FlagsRecord::default() }.encode())),
    }
}
