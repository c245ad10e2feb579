//! Writes keys while the leader is killed, and records which writes were acknowledged.
//!
//! Invariants:
//! - A write counts as acknowledged only after its answer has arrived.
//! - The value of each write contains its number, so that lost and replaced writes are found.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate::{Client, KeyValue};
use tokio::time::timeout;

use super::observer::PATIENCE;
use crate::failure::Failure;

pub const DIRECTORY: &str = "/demo/writes";

/// The result of all writes.
#[derive(Debug, Default)]
pub struct Account {
    /// The number of each acknowledged write, and the time of its answer.
    pub acknowledged: Vec<(u64, Instant)>,
    /// The number and the error of each failed write. It may have happened.
    pub failed: Vec<(u64, String)>,
}

impl Account {
    /// Writes one key after the other, until `count` more writes are acknowledged.
    pub async fn write(&mut self, client: &Client, count: u64) -> Result<(), Failure> {
        let mut left = count;
        let writes = async {
            while left > 0 {
                let number = (self.acknowledged.len() + self.failed.len()) as u64 + 1;
                match client.put(key(number), value(number)).await {
                    Ok(_) => {
                        self.acknowledged.push((number, Instant::now()));
                        left -= 1;
                    }
                    Err(error) => self.failed.push((number, error.to_string())),
                }
            }
        };
        let written = timeout(PATIENCE, writes).await;
        written.map_err(|_| Failure::Failed(format!("{left} of {count} writes were not acknowledged in {PATIENCE:?}")))
    }

    /// The longest time between two acknowledgements.
    pub fn longest_gap(&self) -> Duration {
        let pairs = self.acknowledged.windows(2);
        pairs.map(|pair| pair[1].1.saturating_duration_since(pair[0].1)).max().unwrap_or_default()
    }

    /// The acknowledged writes that are missing among the stored keys, or have another value.
    pub fn lost(&self, kvs: &[KeyValue]) -> Vec<u64> {
        let stored: BTreeMap<&[u8], &[u8]> = kvs.iter().map(|kv| (&kv.key[..], &kv.value[..])).collect();
        let is_lost = |number: &u64| stored.get(key(*number).as_bytes()) != Some(&value(*number).as_bytes());
        self.acknowledged.iter().map(|(number, _)| *number).filter(is_lost).collect()
    }
}

fn key(number: u64) -> String {
    format!("{DIRECTORY}/{number:08}")
}

fn value(number: u64) -> String {
    format!("write {number}")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate::Revision;

    use super::*;

    fn kv(key: String, value: &'static str) -> KeyValue {
        KeyValue {
            key: key.into(),
            value: Bytes::from(value),
            create_revision: Revision(2),
            mod_revision: Revision(2),
            version: 1,
            lease: None,
            created_unix_ms: 0,
            modified_unix_ms: 0,
        }
    }

    fn account(numbers: &[u64]) -> Account {
        let start = Instant::now();
        let at = |number: &u64| (*number, start + Duration::from_millis(number * number));
        Account { acknowledged: numbers.iter().map(at).collect(), failed: Vec::new() }
    }

    #[test]
    fn a_lost_and_a_replaced_write_are_found_out() {
        let held = [kv(key(1), "write 1"), kv(key(2), "write 1"), kv(key(9), "write 9")];
        assert_eq!(account(&[1, 2, 3]).lost(&held), [2, 3]);
    }

    #[test]
    fn the_gap_is_the_longest_time_between_two_answers() {
        assert_eq!(account(&[1, 2, 5, 6]).longest_gap(), Duration::from_millis(25 - 4));
        assert_eq!(account(&[1]).longest_gap(), Duration::ZERO);
    }
}
