//! The judge, for sequences of looks.

use super::*;

fn findings(look: impl Fn(u64) -> Look) -> Vec<Finding> {
    let mut judge = Judge::default();
    (1..=1_000).map(|at| judge.judge(look(at))).collect()
}

/// The number of the first look with such a finding.
fn first(findings: &[Finding], is_so: impl Fn(&Finding) -> bool) -> Option<usize> {
    findings.iter().position(is_so).map(|at| at + 1)
}

/// The first of 1 000 looks at which the member gives way, and its worst fitness.
fn outcome(look: impl Fn(u64) -> Look) -> (Option<usize>, Fitness) {
    let all = findings(look);
    (first(&all, |it| it.gives_way), all.iter().map(|it| it.condition.fitness).max().unwrap())
}

fn leader() -> Look {
    let best_other = Some(Fitness::Fit);
    Look { applied_next: 10, applied_elsewhere: 10, is_replaceable: true, best_other, ..Look::default() }
}

#[test]
fn a_leader_gives_way_only_if_its_own_disk_hangs() {
    assert_eq!(outcome(|_| Look { log_write: Some(1), ..leader() }), (Some(12), Fitness::HungDisk));
    assert_eq!(outcome(|at| Look { log_write: Some(at / 11), ..leader() }), (None, Fitness::Fit), "a slow disk");
    let shared = |at| Look { log_write: (at < 100).then_some(1), is_replaceable: !(4..95).contains(&at), ..leader() };
    assert_eq!(outcome(shared), (None, Fitness::HungDisk), "all disks hang, and this one recovers last");
}

#[test]
fn a_long_command_is_no_illness_unless_it_takes_twice_as_long_as_elsewhere() {
    let takes = |here: u64, there: u64| {
        outcome(|at| Look {
            applied_next: if at < here { 10 } else { 12 },
            applying_next: 12,
            applied_elsewhere: if at < there { 11 } else { 12 },
            ..leader()
        })
    };
    assert_eq!(takes(590, 300), (None, Fitness::Fit));
    assert_eq!(takes(700, 300), (Some(597), Fitness::HungApply));
    assert_eq!(takes(700, 1), (Some(32), Fitness::HungApply));
}

#[test]
fn a_thin_link_is_no_stall_but_one_that_carries_no_entry_is() {
    let start = Instant::now();
    for (looks_per_part, is_stall) in [(31, false), (2_000, true)] {
        let arrival = |at: u64| Some(start + Duration::from_secs(at / looks_per_part));
        let sender = outcome(|at| Look { uncommitted: Some((9, arrival(at))), ..leader() });
        assert_eq!(sender, if is_stall { (Some(32), Fitness::Undelivered) } else { (None, Fitness::Fit) });
        let receiver = outcome(|at| Look { applied_elsewhere: 11, arrival: arrival(at), ..Look::default() });
        assert_eq!(receiver, (None, if is_stall { Fitness::Unreceived } else { Fitness::Backlog }));
    }
}

/// Any progress ended a stall. So a member that was minutes behind counted as fit, and was made the leader.
#[test]
fn a_member_that_makes_progress_is_unfit_while_it_is_seconds_behind() {
    let lagging = |lag: fn(u64) -> u64| {
        findings(|at| {
            let applied_next = at.saturating_sub(lag(at));
            Look { applied_next, applying_next: applied_next + 1, applied_elsewhere: at, ..leader() }
        })
    };
    let is_unfit = |it: &Finding| it.condition.fitness != Fitness::Fit;
    assert_eq!(first(&lagging(|_| 8), |it| it.condition != Condition::default()), None, "load is no illness");
    let busy = lagging(|at| (at / 2).min(30));
    assert!(first(&busy, is_unfit).is_none() && busy[999].condition.defers);

    // It falls behind at half speed, and catches up from look 100 on.
    let slow = lagging(|at| if at < 100 { at / 2 } else { 150_u64.saturating_sub(at) });
    assert_eq!(first(&slow, is_unfit), Some(68));
    let Finding { condition, gives_way, .. } = slow[120];
    assert!(gives_way && condition.fitness == Fitness::Backlog && condition.is_left_behind);
    assert_eq!(slow.iter().rposition(is_unfit), Some(132));
}

#[test]
fn a_member_with_a_mild_illness_stands_aside_only_for_a_fitter_one() {
    for (illness, look) in [
        (Fitness::OneWay, Look { misses_leader: true, ..leader() }),
        (Fitness::ShortDisk, Look { is_short: true, ..leader() }),
        (Fitness::Damaged, Look { is_damaged: true, is_short: true, ..leader() }),
    ] {
        for best_other in [None, Some(Fitness::Fit), Some(illness), Some(Fitness::HungDisk)] {
            let Finding { condition, gives_way, ends, .. } = findings(|_| Look { best_other, ..look })[999];
            let has_better = best_other == Some(Fitness::Fit);
            assert_eq!((condition.fitness, condition.stands_aside, gives_way), (illness, has_better, has_better));
            assert!(!condition.is_left_behind && !ends);
        }
    }
}

#[test]
fn a_damaged_member_ends_only_if_the_leader_still_has_a_quorum_without_it() {
    let ends = |until| {
        let all = findings(|at| Look { is_damaged: true, has_sound_quorum: at < until, ..Look::default() });
        first(&all, |it| it.ends)
    };
    assert_eq!((ends(u64::MAX), ends(4)), (Some(12), None));
}

#[test]
fn reports_of_older_and_newer_programs_are_understood() {
    let of = |fitness, is_unfit| Fitness::of(&Vitals { fitness, is_unfit, ..Vitals::default() });
    assert_eq!([of(0, false), of(0, true), of(99, false)], [Fitness::Fit, Fitness::HungDisk, Fitness::HungDisk]);
    for number in 0..=Fitness::HungDisk as u32 {
        assert_eq!(of(number, false) as u32, number);
    }
}
