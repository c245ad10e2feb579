//! The problems of a member that need an operator, for its status and its metrics.

use super::Member;

const OPEN_PEER_PORT: &str = "the peer port accepts connections without a member's certificate, so programs that reach it \
    can bypass access control; start the member with tls-dir, and without tls = optional";

impl Member {
    /// One sentence for each problem. Callers without credentials may read them.
    pub fn alarms(&self) -> Vec<String> {
        let mut alarms = Vec::new();
        if *self.hub.contact_lost().borrow() {
            alarms.push("no leader was heard of lately".to_owned());
        }
        if let Some(log_index) = self.consensus.diverged() {
            alarms.push(format!("digests differ at log index {log_index} without a majority; writes are refused"));
        }
        let disk = self.consensus.disk();
        if disk.is_short() {
            let cause =
                if disk.is_over_quota() { "the store is larger than quota-bytes" } else { "disk space is short" };
            alarms.push(format!("{cause}; writes that grow the store are refused"));
        }
        alarms.extend(self.operations.backup_failure.lock().clone());
        alarms.extend(self.consensus.distance_alarms());
        alarms.extend(self.tls.alarms());
        if !self.authenticator.is_enabled() {
            alarms.extend(self.tls.without_users());
        } else if !self.tls.peers.is_required() {
            alarms.push(OPEN_PEER_PORT.to_owned());
        }
        if let Some(reason) = self.tasks.failed().borrow().clone() {
            alarms.push(reason);
        }
        alarms
    }
}
