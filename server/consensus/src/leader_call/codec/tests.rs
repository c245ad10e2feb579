//! Failures that cross the wire between members, and calls that this version cannot read.

use quorate_proto::Revision;
use quorate_state::command::{Command, Envelope, Principal};
use quorate_state::outcome::{Done, Outcome};

use super::*;

fn failure_through_the_wire(error: ConsensusError) -> ConsensusError {
    decode_answer(encode_answer(7, Err(error))).unwrap_err()
}

#[test]
fn a_failure_keeps_its_kind_and_whether_it_happened() {
    let errors = [
        ConsensusError::NoQuorum { reason: "r".into(), happened: Happened::No },
        ConsensusError::NoQuorum { reason: "r".into(), happened: Happened::Unknown },
        ConsensusError::Deadline { waiting_for: "the leader", happened: Happened::Unknown },
        ConsensusError::DiskSpace { member: MemberId::new(3).unwrap() },
        ConsensusError::TooLarge { bytes: 9, bytes_max: 8 },
        ConsensusError::Membership { reason: "no".into() },
        ConsensusError::StateVersion { needed: 3, in_force: 2 },
        ConsensusError::MemberFailed { reason: "disk".into(), happened: Happened::Unknown },
        ConsensusError::Overloaded { queue: "a queue of the leader", retry_after: Duration::from_millis(50) },
    ];
    for error in errors {
        assert_eq!(format!("{:?}", failure_through_the_wire(error.clone())), format!("{error:?}"));
    }
}

#[test]
fn the_leaders_shutdown_is_not_this_members() {
    let error = failure_through_the_wire(ConsensusError::ShuttingDown { happened: Happened::No });
    assert!(matches!(error, ConsensusError::NoQuorum { happened: Happened::No, .. }));
}

#[test]
fn an_answer_that_cannot_be_read_may_have_happened() {
    let unreadable = Some(Response::Command(CommandDone {
        outcome: vec![0xff].into(),
        log_index: 1,
        term: 1,
        ..CommandDone::default()
    }));
    for response in [None, unreadable] {
        let error = decode_answer(ForwardResponse { tag: 1, response }).unwrap_err();
        assert_eq!(error.happened(), Happened::Unknown);
    }
}

#[test]
fn a_call_of_another_version_is_refused_and_did_not_happen() {
    for request in [None, Some(Request::FreeBytes(1)), Some(Request::Command(vec![0xff].into()))] {
        assert_eq!(decode_call(request).unwrap_err().happened(), Happened::No);
    }
}

#[test]
fn a_change_of_membership_needs_a_known_kind_and_a_member() {
    let is_refused = |kind, id| {
        let change = MembershipChange { kind, id, ..Default::default() };
        decode_call(Some(Request::Membership(change))).is_err_and(|error| error.happened() == Happened::No)
    };
    for kind in [ChangeKind::AddLearner, ChangeKind::Promote, ChangeKind::Remove] {
        assert!(!is_refused(kind.into(), 9), "{kind:?}");
        assert!(is_refused(kind.into(), 0), "{kind:?}");
    }
    assert!(!is_refused(ChangeKind::Transfer.into(), 0), "to any voter");
    assert!(is_refused(99, 1));
}

#[test]
fn a_run_and_its_outcomes_keep_their_order() {
    let command = |version| Envelope::new(None, Principal::Nobody, Command::SetStateVersion(version));
    let run = LeaderCall::WriteAll([2, 3].map(|version| EncodedCommand::new(&command(version))).into());
    let Request::Run(mut sent) = encode_call(&run) else { panic!("no run") };
    assert_eq!(encode_call(&decode_call(Some(Request::Run(sent.clone()))).unwrap()), Request::Run(sent.clone()));
    assert!(!run.is_repeatable(), "its commands have no request ids");
    sent.commands.push(vec![0xff].into());
    assert_eq!(
        decode_call(Some(Request::Run(sent))).unwrap_err().happened(),
        Happened::No,
        "one bad command refuses all"
    );

    let outcome = |version| Outcome { revision: Revision(1), replayed: false, result: Ok(Done::StateVersion(version)) };
    let done =
        CommittedRun { outcomes: vec![outcome(2), outcome(3)], log_index: 9, term: 2, stages: WriteStages::default() };
    let answer = decode_answer(encode_answer(7, Ok(LeaderAnswer::WrittenAll(done.clone())))).unwrap();
    assert_eq!(format!("{answer:?}"), format!("{:?}", LeaderAnswer::WrittenAll(done)));
}
