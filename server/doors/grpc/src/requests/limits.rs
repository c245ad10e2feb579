//! Limits for one request. Limits that are settings are in [`quorate_base::config::Limits`].
//!
//! Invariants:
//! - This file bounds what one client request can make this member store or do at once.

use std::time::Duration;

/// Levels of nested transactions.
pub const TXN_DEPTH_MAX: usize = 8;
/// Keys that one command of the native API may change.
pub const CHANGES_MAX: u64 = 10_000;
/// Keys, children or leases in one answer, if the client sets no limit.
pub const PAGE_DEFAULT: usize = 1_000;
/// The largest limit that a client may set.
pub const PAGE_MAX: usize = 10_000;
/// Bytes of keys and values in one answer. Together with the metadata of a full page, an answer stays below 4 MiB,
/// unless its last value is large.
pub const ANSWER_BYTES_MAX: usize = 3 << 20;
/// Bytes of one watch message. A larger transaction is split into fragments.
pub const FRAGMENT_BYTES_MAX: usize = 2 << 20;
/// Watches in one stream.
pub const WATCHES_MAX: usize = 10_000;
/// Watches in one stream of the etcd API. Its clients open all their watches in one stream.
pub const ETCD_WATCHES_MAX: usize = 100_000;
/// The shortest interval between two timed progress reports of a watch.
pub const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Keep-alives of one stream that are in progress at the same time.
pub const KEEP_ALIVES_MAX: usize = 1_024;
/// Items of one batch stream that are in progress at the same time.
pub const BATCH_ITEMS_MAX: usize = 2_048;
/// A batch answer of this size is sent at once, even if more items are ready.
pub const BATCH_ANSWER_BYTES_MAX: usize = 1 << 20;
/// The shortest time to live of a lease, in ms.
pub const TTL_MS_MIN: u64 = 500;
/// The longest time to live of a lease, in ms: ten years.
pub const TTL_MS_MAX: u64 = 10 * 365 * 24 * 3_600 * 1_000;
/// A request of the etcd API takes at most this long, as in etcd: five seconds and two default election timeouts.
/// Clients then try another member.
pub const ETCD_REQUEST_MAX: Duration = Duration::from_secs(7);
/// A message may be larger than the largest request by this much, for its encoding.
pub const MESSAGE_EXTRA_BYTES: usize = 1 << 16;
/// The default deadline for a change of the membership. It is long because a learner has to catch up.
pub const MEMBERSHIP_DEADLINE: Duration = Duration::from_mins(1);
/// Permits of one lock.
pub const PERMITS_MAX: u32 = 1_000_000;
/// Bytes of a contender's owner.
pub const OWNER_BYTES_MAX: usize = 256;
/// Bytes of a contender's metadata.
pub const METADATA_BYTES_MAX: usize = 4_096;
/// Bytes in the name of a user or role.
pub const ACCOUNT_NAME_BYTES_MAX: usize = 256;
/// Bytes in the note of an API token.
pub const API_TOKEN_NOTE_BYTES_MAX: usize = 256;
/// Waiters in the description of a lock, if the client sets no limit.
pub const WAITERS_DEFAULT: usize = 100;
/// The largest limit for these waiters.
pub const WAITERS_MAX: usize = 10_000;
/// The time to live, in ms, of a lease that is created for a contender, if the client sets none.
pub const CONTENDER_TTL_MS: u64 = 60_000;
