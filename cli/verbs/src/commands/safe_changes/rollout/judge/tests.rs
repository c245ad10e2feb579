//! Generated fleets, and single cases that they lack. `make trial NAME=rollouts` tries more fleets.
#![allow(clippy::disallowed_macros, reason = "the tests print their figures")]

mod fleet;

use fleet::{Deployment, Fleet, Harm, Renewal};

use super::*;

fn seeds() -> std::ops::Range<u64> {
    let first = quorate_chaos::rng::run_seed();
    first..first + std::env::var("QUORATE_SEEDS").map_or(200, |count| count.parse().unwrap())
}

#[test]
fn generated_fleets_write_no_bad_value_and_lose_at_most_a_quarter() {
    let (mut at_once, mut excesses) = (0, 0);
    for fleet in seeds().map(|seed| Fleet::random(seed, true)) {
        let outcome = fleet.roll_out();
        assert!(outcome.verdict.is_err(), "{fleet:?}: {outcome:?}");
        for (program, harmed) in
            fleet.programs.iter().zip(&outcome.harmed).filter(|(it, _)| matches!(it.harm, Some((_, 0, _))))
        {
            let is_excess = *harmed > (program.size / 4).max(1);
            // The early replacement of another reader looks like that of the harmed one. So does a reader that the first
            // look has missed.
            let begins_blind = fleet.member_outage.contains(&0) || fleet.cluster_outage.contains(&0);
            assert!(!is_excess || program.renewal == Renewal::Surge || begins_blind, "{fleet:?}: {outcome:?}");
            at_once += 1;
            excesses += usize::from(is_excess);
        }
    }
    println!(
        "no bad value was written; of {at_once} programs that failed at once, {excesses} lost more than their share"
    );
}

#[test]
fn generated_fleets_pass_good_values_in_time() {
    let (mut refused, mut late) = (0, 0);
    for fleet in seeds().map(|seed| Fleet::random(seed, false)) {
        let (planned, outcome) = (fleet.calm().roll_out(), fleet.roll_out());
        assert_eq!(planned.verdict, Ok(()), "{fleet:?}");
        refused += usize::from(outcome.verdict.is_err());
        late += usize::from(outcome.verdict.is_ok() && outcome.seconds > 2 * planned.seconds);
    }
    let count = seeds().count();
    println!("of {count} good values, {refused} went back, and {late} took more than twice their planned time");
    // The second term allows for the chance of a small sample.
    assert!(refused + late <= count / 100 + 5);
}

fn calm(programs: Vec<Deployment>) -> Fleet {
    Fleet { programs, wait: 60, ..Fleet::default() }
}

fn program(name: &str, size: usize, harm: Option<(Harm, u64, std::ops::Range<usize>)>) -> Deployment {
    Deployment { name: name.to_owned(), size, harm, has_service: true, ..Deployment::default() }
}

#[test]
fn the_first_step_tries_each_program_but_only_one_of_those_with_one_reader() {
    let ends = |delay| Some((Harm::Ends, delay, 0..4));
    let outcome = calm(vec![program("billing", 4, None), program("orders", 4, ends(0))]).roll_out();
    assert!(outcome.verdict.is_err() && outcome.seconds < 70 && outcome.harmed == [0, 1], "{outcome:?}");
    let singles = |first| calm(vec![program("a", 1, first), program("b", 1, ends(0)), program("c", 1, ends(0))]);
    assert_eq!(singles(ends(50)).roll_out().harmed, [1, 0, 0]);
    assert_eq!(singles(None).roll_out().harmed, [0, 1, 0]);
}

#[test]
fn a_value_that_harms_only_some_readers_goes_back() {
    let causes = [
        (Harm::Refuses, "has refused"),
        (Harm::Ends, "no reader has replaced it"),
        (Harm::Restarts, "one after another"),
        (Harm::Hangs, "has not answered"),
        (Harm::Deregisters, "the service orders has lost"),
    ];
    for (harm, cause) in causes {
        for (delay, hit) in [(0, 0..1), (0, 4..6), (59, 5..6), (30, 2..4)] {
            for renewal in [Renewal::SameName, Renewal::NewName] {
                let fleet =
                    calm(vec![Deployment { renewal, ..program("orders", 6, Some((harm, delay, hit.clone()))) }]);
                let outcome = fleet.roll_out();
                assert!(outcome.verdict.as_ref().is_err_and(|it| it.contains(cause)), "{fleet:?}: {outcome:?}");
            }
        }
    }
}

#[test]
fn a_program_begins_again_after_an_older_rollout() {
    let alone = calm(vec![program("orders", 4, None)]).roll_out().seconds;
    let beside = calm(vec![Deployment { busy: 100..400, ..program("orders", 4, None) }]).roll_out();
    assert!(beside.verdict.is_ok() && (460..400 + alone).contains(&beside.seconds), "{beside:?}");
    let late =
        calm(vec![Deployment { busy: 100..400, ..program("orders", 4, Some((Harm::Ends, 150, 0..4))) }]).roll_out();
    assert_eq!(late.harmed, [0], "a reader has kept the candidate beside the older rollout");
}

#[test]
fn a_scale_down_passes_while_readers_without_the_candidate_show_it_too() {
    for (at, staying, passes) in [(10, 6, true), (90, 2, true), (170, 10, false)] {
        let outcome =
            calm(vec![Deployment { scaled_at: Some((at, staying)), ..program("orders", 12, None) }]).roll_out();
        assert_eq!(outcome.verdict.is_ok(), passes, "{at}: {outcome:?}");
    }
}

/// The verdict on a reader with the sessions 1 and 2, which shows these streams and instances from its tenth second on.
fn verdict(streams: &[(u64, Holding)], instances: usize) -> Result<u64, String> {
    let (minute, services) = (Duration::from_mins(1), vec!["web".to_owned()]);
    let mut judge =
        Judge::new(Terms { at_once: Share::Count(1), wait: minute, answer: minute, replace: minute, services });
    judge.begin_step(Share::Count(1), true);
    for second in 0..1_000 {
        let before = [(1, Holding::Candidate), (2, Holding::Candidate)];
        let (streams, instances) = if second < 10 { (&before[..], 3) } else { (streams, instances) };
        let streams = streams.iter().map(|&(session, has)| Stream { session, has, pulse: 0, splay: Duration::ZERO });
        let programs = [("", [("a", streams.collect())].into())].into();
        let look = Look { programs, instances: [("web", instances)].into(), refusal: None };
        if judge.judge(&look, Duration::from_secs(second))? {
            return Ok(second);
        }
    }
    Err("no verdict".to_owned())
}

#[test]
fn each_process_of_a_name_and_each_instance_of_a_named_service_counts() {
    use Holding::{Candidate, Gone, OtherCandidate, Tree};
    assert_eq!(verdict(&[(1, Gone), (1, Candidate), (2, Candidate)], 3), Ok(61), "a move to another member");
    assert_eq!(verdict(&[(1, Gone), (3, Candidate), (2, Candidate)], 3), Ok(72), "a replacement");
    for (second, instances, cause) in [
        (Gone, 3, "disappeared"),
        (Tree, 3, "not answered"),
        (OtherCandidate, 3, "no verdict"),
        (Candidate, 2, "lost 1 of 3"),
    ] {
        assert!(verdict(&[(1, Candidate), (2, second)], instances).unwrap_err().contains(cause), "{cause}");
    }
}

/// The second in which a reader passes. It is `quorate exec`, whose program ends in second 1. `later` has the program's
/// sessions in each second from then on.
fn verdict_under_exec(later: impl Fn(u64) -> Option<u64>) -> Result<u64, String> {
    let (minute, services) = (Duration::from_mins(1), Vec::new());
    let mut judge =
        Judge::new(Terms { at_once: Share::Count(1), wait: minute, answer: minute, replace: minute, services });
    judge.begin_step(Share::Count(1), true);
    for second in 0..1_000 {
        let has = if second == 0 { Holding::Tree } else { Holding::Candidate };
        let stream = |session, splay| Stream { session, has, pulse: 0, splay };
        let inner = if second == 0 { Some(2) } else { later(second) };
        let streams = inner.map(|session| stream(session, Duration::ZERO)).into_iter().chain([stream(1, minute)]);
        let look = Look { programs: [("", [("a", streams.collect())].into())].into(), ..Look::default() };
        if judge.judge(&look, Duration::from_secs(second))? {
            return Ok(second);
        }
    }
    Err("no verdict".to_owned())
}

#[test]
fn a_step_waits_until_the_library_in_a_restarted_program_has_tried_the_candidate() {
    assert_eq!(verdict_under_exec(|_| Some(2)), Ok(61), "the variables stay the same");
    assert_eq!(verdict_under_exec(|second| (second >= 30).then_some(3)), Ok(90), "a slow start");
    assert!(verdict_under_exec(|_| None).unwrap_err().contains("not answered"));
    assert!(verdict_under_exec(|second| Some(3 + second / 5)).unwrap_err().contains("disappeared"));
}
