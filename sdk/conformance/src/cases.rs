//! The list of all cases, and of the planted faults that they must find.

mod access;
mod addresses;
mod by_name;
mod configuration;
mod copies;
mod counter;
mod delay;
mod discovery;
mod endpoints;
mod growth;
mod health;
mod history;
mod holds;
mod jobs;
mod jwt;
mod key_forms;
mod keys;
mod last_run;
mod leases;
mod locks;
mod loss;
mod outages;
mod outlast;
mod rollout;
mod sealed;
mod shutdown;
mod test_server;
mod traces;
mod watches;
mod writes;

use std::time::Duration;

use futures::future::LocalBoxFuture;

use crate::check::Outcome;
use crate::scene::Scene;

pub struct Case {
    pub name: &'static str,
    /// The numbers of the rules that the case checks.
    pub rules: &'static str,
    pub run: fn(&mut Scene) -> LocalBoxFuture<'_, Outcome>,
}

impl Case {
    /// Such a case keeps a core busy. Several of their runs at once would starve each other.
    pub fn is_heavy(&self) -> bool {
        matches!(self.name, "many-locks" | "growth" | "kubernetes" | "vault")
    }

    /// Ends a case whose steps each succeed, but which makes no progress.
    pub fn time_max(&self) -> Duration {
        let is_long = matches!(self.name, "growth" | "kubernetes" | "vault") || self.name.starts_with("addresses");
        Duration::from_mins(if is_long { 10 } else { 3 })
    }
}

macro_rules! case {
    ($name:expr, $rules:literal, $run:path) => {
        Case { name: $name, rules: $rules, run: |scene| Box::pin($run(scene)) }
    };
}

/// Long cases come first, so that the run does not end with one of them alone.
pub static CASES: &[Case] = &[
    case!("outlast-long", "16, 17, 19, 22, 23", outlast::long),
    case!("outlast-middle", "16, 17, 19, 22, 23", outlast::middle),
    case!("lock-delay", "7, 25", delay::lock_delay),
    case!("moving-instance", "17, 18", discovery::moving_instance),
    case!("outage", "21, 22", outages::outage),
    case!("thin-link", "5, 16", endpoints::thin_link),
    case!("copies", "21, 23", copies::copies),
    case!("jwt-expiry", "6, 14", jwt::expiry),
    case!("renewal", "1, 7, 8", leases::renewal),
    case!("lost-before-grant", "8, 13", loss::lost_before_grant),
    case!("unknown-outcome", "2, 3", writes::unknown_outcome),
    case!("many-locks", "7", leases::many_locks),
    case!("growth", "28", growth::growth),
    case!("long-wait", "10", locks::long_wait),
    case!("refusals", "16, 17, 19, 21, 22", outages::refusals),
    case!("shutdown", "26", shutdown::shutdown),
    case!("failover", "4, 5", endpoints::failover),
    case!("busy-client", "4", endpoints::busy_client),
    case!("wrong-settings", "3, 4", endpoints::wrong_settings),
    case!("paused-holder", "8, 12", loss::paused_holder),
    case!("old-member", "12", endpoints::old_member),
    case!("certificates", "6", access::certificates),
    case!("configuration", "21, 23", configuration::configuration),
    case!("own-locks", "16, 21, 23", configuration::own_locks),
    case!("rollout", "27", rollout::rollout),
    case!("health", "29", health::health),
    case!("sealed", "30", sealed::sealed),
    case!("traces", "31", traces::traces),
    case!("drain", "26", health::drain),
    case!("key-forms", "6", key_forms::key_forms),
    case!("outlast-short", "16, 17, 19, 22, 23", outlast::short),
    case!("other-cluster", "21, 23", copies::other_cluster),
    case!("jobs", "22", jobs::jobs),
    case!("last-run", "22", last_run::last_run),
    case!("restore", "15, 16, 17, 19", history::restore),
    case!("live-set", "19, 20, 21, 24", discovery::live_set),
    case!("queue-position", "5, 9", locks::queue_position),
    case!("http", "24", by_name::http),
    case!("reentrant", "13, 25", holds::reentrant),
    case!("successor", "17, 18", discovery::successor),
    case!("write-once", "1, 2", writes::write_once),
    case!("keys", "3, 4", keys::keys),
    case!("watch-resume", "14", watches::resume),
    case!("unread-watch", "15", watches::unread),
    case!("compaction", "11, 15, 16", history::compaction),
    case!("password", "6, 15", access::password),
    case!("token", "6", access::token),
    case!("test-server", "none", test_server::test_server),
    case!("test-server-shared", "none", test_server::shared),
    case!("lock-modes", "9, 13", locks::modes),
    case!("fence", "11, 12, 13", loss::fence),
    case!("election", "9, 11, 12, 13", locks::election),
    case!("close", "9, 13, 18, 26", leases::close),
];

/// The cases that all adapters run together.
pub static JOINT: &[Case] = &[
    case!("addresses-plain", "4, 5", addresses::plain),
    case!("addresses-tls", "4, 5", addresses::tls),
    case!("addresses-own", "29", addresses::own),
    case!("counter", "1, 8, 9, 12", counter::counter),
    case!("kubernetes", "6, 14", jwt::kubernetes::kubernetes),
    case!("vault", "6, 14", jwt::vault::vault),
];

/// A fault that an adapter plants in its library.
pub struct Plant {
    /// The value of `QUORATE_PLANT`.
    pub name: &'static str,
    pub case: &'static str,
    /// A part of the message with which the case must fail.
    pub finding: &'static str,
}

pub static PLANTS: [Plant; 4] = [
    Plant { name: "no-write-id", case: "write-once", finding: writes::APPLIED_AGAIN },
    Plant { name: "late-loss", case: "lost-before-grant", finding: loss::LATE_LOSS },
    Plant { name: "late-resume", case: "watch-resume", finding: watches::SKIPPED },
    Plant { name: "kept-guards", case: "growth", finding: growth::GROWS },
];
