//! Checks what etcd's clients do after a refusal. Their rules for retries were read from their sources.
//!
//! Etcd's Go client once repeated writes, which made two of one `Put`. A member had refused the first attempt with
//! `DeadlineExceeded`, a little before the caller's deadline.

use std::time::Duration;

use quorate_member::locks::LockError;
use quorate_member::unexpected;
use quorate_proto::MemberId;

use super::*;

const UNKNOWN: Happened = Happened::Unknown;

/// Every error of consensus. If a variant is missing here, the `match` does not compile.
fn errors(happened: Happened) -> Vec<ConsensusError> {
    let reason = || "x".to_owned();
    let all = vec![
        ConsensusError::NoQuorum { reason: reason(), happened },
        ConsensusError::Overloaded { queue: "x", retry_after: Duration::from_millis(1) },
        ConsensusError::DiskSpace { member: MemberId::new(1).unwrap() },
        ConsensusError::Deadline { waiting_for: "x", happened },
        ConsensusError::ShuttingDown { happened },
        ConsensusError::MemberFailed { reason: reason(), happened },
        ConsensusError::TooLarge { bytes: 2, bytes_max: 1 },
        ConsensusError::StateVersion { needed: 2, in_force: 1 },
        ConsensusError::Membership { reason: reason() },
    ];
    for error in &all {
        match error {
            ConsensusError::NoQuorum { .. }
            | ConsensusError::Overloaded { .. }
            | ConsensusError::DiskSpace { .. }
            | ConsensusError::Deadline { .. }
            | ConsensusError::ShuttingDown { .. }
            | ConsensusError::MemberFailed { .. }
            | ConsensusError::TooLarge { .. }
            | ConsensusError::StateVersion { .. }
            | ConsensusError::Membership { .. } => {}
        }
    }
    all
}

/// After these texts, a client renews its token and repeats any call.
const AUTHENTICATE_AGAIN: [&str; 3] =
    ["etcdserver: invalid auth token", "etcdserver: revision of auth store is old", "etcdserver: user name is empty"];

/// The rules of `clientv3/retry_interceptor.go` and `retry.go` for calls that write keys or compact, while the caller's
/// own deadline has not passed.
fn go_repeats(refused: &EtcdError) -> bool {
    let before_sending = ["there is no address available", "there is no connection available"];
    matches!(refused.code, Code::DeadlineExceeded | Code::Cancelled)
        || AUTHENTICATE_AGAIN.contains(&&*refused.text)
        || before_sending.contains(&&*refused.text)
}

/// `Errors.isRetryableForNoSafeRedoOp` of jetcd.
fn java_repeats(refused: &EtcdError) -> bool {
    AUTHENTICATE_AGAIN.contains(&&*refused.text)
}

#[test]
fn an_unknown_outcome_is_a_time_out_that_no_client_answers_with_a_second_write() {
    let lost = |error: ConsensusError| (error.to_string(), EtcdError::from(error));
    let mut told: Vec<(String, EtcdError)> =
        errors(UNKNOWN).into_iter().filter(|error| error.happened() == UNKNOWN).map(lost).collect();
    assert_eq!(told.len(), 4, "a discarded entry, a deadline, a stop and a failed member");
    told.extend(errors(Happened::No).into_iter().map(ConsensusError::with_unknown_outcome).map(lost));
    told.push(("a request id that is too old".into(), Rejection::RequestExpired.into()));
    told.push(("a request id of another request".into(), Rejection::RequestIdReused.into()));
    told.push(("an odd outcome".into(), unexpected(&quorate_state::outcome::Done::Compact).into()));
    told.push(("an odd outcome".into(), unexpected(&quorate_state::outcome::Done::Compact).into()));
    let LockError::Request(stopping) = LockError::stopping() else { panic!("it is a error") };
    told.push(("a stop while a lock is acquired".into(), stopping.into()));
    for (cause, refused) in told {
        assert_eq!((refused.code, &*refused.text), (Code::Unavailable, "etcdserver: request timed out"), "{cause}");
        assert!(!go_repeats(&refused) && !java_repeats(&refused), "{cause}");
    }
    assert!(!go_repeats(&ANSWER_LOST) && !java_repeats(&ANSWER_LOST));
}

#[test]
fn no_refusal_makes_a_client_repeat_a_write_before_its_own_deadline() {
    for error in errors(Happened::No) {
        let refused = EtcdError::from(error);
        assert!(!go_repeats(&refused) && !java_repeats(&refused), "{refused:?}");
    }
}

/// The texts and codes of `api/v3rpc/rpctypes/error.go`.
#[test]
fn refusals_of_access_control_have_the_texts_of_etcd() {
    let name = || "a".to_owned();
    for (error, code, text) in [
        (AccessError::NoUser, Code::InvalidArgument, "user name is empty"),
        (AccessError::OldRevision, Code::Unauthenticated, "invalid auth token"),
        (AccessError::TokenEnded, Code::Unauthenticated, "invalid auth token"),
        (AccessError::Denied(name()), Code::PermissionDenied, "permission denied"),
        (AccessError::InvalidChange(name()), Code::InvalidArgument, "invalid auth management"),
        (AccessError::NoRootUser, Code::FailedPrecondition, "root user does not exist"),
        (AccessError::NoRootRole, Code::FailedPrecondition, "root user does not have root role"),
        (AccessError::UserExists(name()), Code::FailedPrecondition, "user name already exists"),
        (AccessError::UserNotFound(name()), Code::FailedPrecondition, "user name not found"),
        (AccessError::RoleExists(name()), Code::FailedPrecondition, "role name already exists"),
        (AccessError::RoleNotFound(name()), Code::FailedPrecondition, "role name not found"),
        (AccessError::RoleNotGranted(name()), Code::FailedPrecondition, "role is not granted to the user"),
        (AccessError::RightNotGranted(name()), Code::FailedPrecondition, "permission is not granted to the role"),
    ] {
        let refused = EtcdError::from(Rejection::from(error));
        assert_eq!((refused.code, &*refused.text), (code, &*format!("etcdserver: {text}")));
    }
}
