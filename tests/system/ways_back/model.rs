//! Random sequences of backups, restores, forced starts, joins, rollbacks and restarts, and of the slips of people. Processes
//! are killed inside the steps, and old directories come back. Five promises hold after each step:
//!
//! 1. Tokens only grow.
//! 2. Access control stays on, and the data from before all backups stays.
//! 3. A replaced directory does not serve beside its successor, or once it has met the new cluster.
//! 4. A holder has its lock, or its renewal is refused.
//! 5. A cluster that no operator has replaced serves on, with all its writes.
//!
//! The seed chooses the steps and the times of the kills. Only the steps with `--copy` need a release after 0.4.0, so
//! `QUORATE_BINARY` can name an older one. `make trial NAME=recoveries` runs more seeds.

mod operator;

use std::sync::Mutex;

use quorate_chaos::rng::run_seed;
use quorate_tests::turn;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use operator::{FORCE, Operator};

const STEPS: usize = 4;
/// A sequence mostly waits for elections.
const AT_ONCE: usize = 8;

#[derive(Debug, Clone, Copy)]
enum Step {
    Backup,
    Restore,
    Force,
    /// A standby is forced after its first copy.
    Failover,
    /// A standby is forced during its first copy.
    HastyFailover,
    Join,
    Restart,
    /// All members start with the directories of an earlier cluster.
    Rollback,
    /// Two members start with old directories from another folder.
    Return,
    /// Old voters that have a quorum meet the forced one.
    Reunion,
    WrongJoin,
    ReusedAddress,
    CopiedSettings,
    ClonedDisk,
    RepeatedCommand,
    RestoredCopy,
    ForcedCopy,
}

const RECOVERIES: [Step; 10] = {
    use Step::{Backup, Failover, Force, HastyFailover, Join, Restart, Restore, Return, Reunion, Rollback};
    [HastyFailover, Backup, Join, Restore, Rollback, Force, Return, Restart, Failover, Reunion]
};

const SLIPS: [Step; 7] = {
    use Step::{ClonedDisk, CopiedSettings, ForcedCopy, RepeatedCommand, RestoredCopy, ReusedAddress, WrongJoin};
    [WrongJoin, ReusedAddress, CopiedSettings, ClonedDisk, RepeatedCommand, RestoredCopy, ForcedCopy]
};

#[tokio::main(flavor = "multi_thread", worker_threads = 1)]
async fn run(seed: u64, steps: &[Step]) {
    let mut operator = Operator::start(StdRng::seed_from_u64(seed)).await;
    for step in steps {
        println!("seed {seed}: {step:?}");
        match step {
            Step::Backup => operator.back_up().await,
            Step::Restore => operator.restore_any().await,
            Step::Force => operator.force().await,
            Step::Failover => operator.fail_over(false).await,
            Step::HastyFailover => operator.fail_over(true).await,
            Step::Join => operator.replace_member().await,
            Step::Restart => operator.restart().await,
            Step::Rollback => operator.roll_back().await,
            Step::Return => operator.return_copies().await,
            Step::Reunion => operator.reunite().await,
            Step::WrongJoin => operator.join_staging(false).await,
            Step::ReusedAddress => operator.join_staging(true).await,
            Step::CopiedSettings => operator.copy_settings().await,
            Step::ClonedDisk => _ = operator.clone_disk(&["", FORCE]).await,
            Step::RepeatedCommand => operator.repeat_command().await,
            Step::RestoredCopy => operator.run_copy().await,
            Step::ForcedCopy => assert!(operator.clone_disk(&[&format!("{FORCE} --copy")]).await),
        }
        operator.check_voters().await;
    }
}

#[test]
#[ignore = "slow: many starts and elections"]
fn each_kind_of_recovery_keeps_the_promises() {
    run(0, &RECOVERIES);
}

#[test]
#[ignore = "slow: many starts and elections"]
fn each_kind_of_slip_keeps_the_promises() {
    run(0, &SLIPS);
}

#[test]
#[ignore = "slow: many starts and elections"]
fn random_recoveries_keep_the_promises() {
    turn::for_members(4);
    let count = std::env::var("QUORATE_SEEDS").map_or(1, |count| count.parse().unwrap());
    let (first, kinds) = (run_seed(), [&RECOVERIES[..], &SLIPS].concat());
    let (seeds, failed) = (Mutex::new((0..count).map(|n| first.wrapping_add(n))), Mutex::new(Vec::new()));
    let next = || seeds.lock().unwrap().next();
    std::thread::scope(|scope| {
        for _ in 0..AT_ONCE {
            scope.spawn(|| {
                turn::unscheduled();
                while let Some(seed) = next() {
                    let mut random = StdRng::seed_from_u64(!seed);
                    let steps = [(); STEPS].map(|()| *kinds.choose(&mut random).unwrap());
                    if std::panic::catch_unwind(|| run(seed, &steps)).is_err() {
                        println!("QUORATE_SEED={seed} has failed: {steps:?}");
                        failed.lock().unwrap().push(seed);
                    }
                }
            });
        }
    });
    assert_eq!(failed.into_inner().unwrap(), [0_u64; 0], "of {count} seeds");
}
