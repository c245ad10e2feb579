//! The causes of four public outages. Each case shows the harm without a rule or steps, and then its limit.

use quorate::KeyEdit;
use quorate_tests::cluster::Cluster;
use quorate_tests::process::{Process, binary};
use quorate_tests::wait::until;

use super::{Operator, until_pools};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_causes_of_public_outages_do_little_harm() {
    let operator = Operator::of(Cluster::start(1).await).await;
    a_generated_file_exceeds_the_limit_of_its_readers(&operator).await;
    a_program_removes_far_too_much(&operator).await;
    blank_fields_reach_everybody_at_once(&operator).await;
    crashes_come_late_and_the_last_good_copy_is_bad_too(&operator).await;
}

/// Two programs that crash if their file has more than 20 characters.
async fn fragile_programs(operator: &Operator) -> [Process; 2] {
    let script = "test ${#FEATURES} -le 20 && exec sleep 600";
    let programs = [0, 1].map(|number| {
        let arguments = ["exec", "/bots", "--endpoints", &operator.cluster.endpoints()[0], "--", "sh", "-c", script];
        Process::start_program(
            &binary(),
            &arguments.map(str::to_owned),
            &operator.cluster.dir().join(format!("bot-{number}")),
        )
    });
    operator.until_readers("/bots", 2).await;
    programs
}

async fn a_generated_file_exceeds_the_limit_of_its_readers(operator: &Operator) {
    let (small, large) = ("a".repeat(15), "a".repeat(30));
    operator.expect(0, &format!("put /bots/features {small}"));
    let programs = fragile_programs(operator).await;
    operator.expect(0, &format!("put /bots/features {large}"));
    for mut program in programs {
        assert_eq!(program.wait().code(), Some(1));
    }

    operator.expect(0, &format!("put /bots/features {small}"));
    operator.until_readers("/bots", 0).await;
    let mut programs = fragile_programs(operator).await;
    let rollout = format!(
        "rollout {} --to /bots --yes --steps 1,100% --wait 5m",
        operator.file("bots.yaml", &format!("features: {large}"))
    );
    assert!(operator.expect(11, &rollout).contains("the program has ended"));
    operator.until_readers("/bots", 1).await;
    // The process that has lost its stream may take a moment to end.
    let ended = std::cell::RefCell::new(&mut programs);
    until("one program has ended", || async {
        let count = ended.borrow_mut().iter_mut().filter_map(Process::ended).count();
        if count == 1 { Ok(()) } else { Err(count) }
    })
    .await;
    operator.expect(0, "rule set /bots --value-bytes 20");
    assert!(operator.expect(11, &format!("put /bots/features {large}")).contains("values of 20 bytes"));
    assert_eq!(operator.value("/bots/features").await, Some(small));
}

async fn a_program_removes_far_too_much(operator: &Operator) {
    let fill = || operator.client.apply((0..50).map(|number| KeyEdit::put(format!("/routes/{number}"), "")));
    let clean_up = async || {
        for number in 0..50 {
            let _ = operator.client.delete(format!("/routes/{number}")).await;
        }
        operator.client.prefix("/routes/").await.unwrap().kvs.len()
    };
    fill().await.unwrap();
    assert_eq!(clean_up().await, 0);
    fill().await.unwrap();
    operator.expect(0, "rule set /routes --deletes 5/1d");
    assert!(operator.expect(11, "delete /routes -r").contains("5 deletions in 86400 s"));
    assert_eq!(clean_up().await, 45);
}

async fn blank_fields_reach_everybody_at_once(operator: &Operator) {
    let (good, blank) =
        (operator.file("good.yaml", "pool: 40\nlimit: 9"), operator.file("blank.yaml", "pool: ''\nlimit: 9"));
    operator.expect(0, &format!("import file {good} --to /policy --yes"));
    let _programs = operator.programs("/policy", 3).await;
    operator.expect(0, &format!("import file {blank} --to /policy --yes"));
    until("all report the refusal", || async {
        let shown = operator.expect(0, "readers /policy");
        if shown.matches("  refused ").count() == 3 { Ok(()) } else { Err(shown) }
    })
    .await;

    let schema = operator.file("policy.json", r#"{"required": ["pool"], "properties": {"pool": {"type": "integer"}}}"#);
    assert!(
        operator
            .expect(0, &format!("rule set /policy --schema {schema} --warn"))
            .contains("violates the schema: /policy/pool")
    );
    operator.expect(0, &format!("import file {good} --to /policy --yes"));
    let said = operator.expect(11, &format!("rollout {blank} --to /policy --yes --steps 1,100%"));
    assert!(said.contains("p0 has refused the candidate") && !said.contains("p1"), "{said}");
    operator.expect(0, "rule set /policy --enforce");
    assert!(
        operator.expect(11, &format!("import file {blank} --to /policy --dry-run")).contains("/policy/pool: the value")
    );
    let without = operator.file("without.yaml", "limit: 9");
    assert!(operator.expect(11, &format!("import file {without} --to /policy --prune --yes")).contains("required"));
    operator.expect(0, "put /elsewhere x");
    assert!(operator.expect(11, "delete /policy/pool").contains("required"));
    operator.expect(0, "delete /policy --recursive");
    assert!(operator.expect(11, "mv /elsewhere /policy/pool").contains("integer"));
}

async fn crashes_come_late_and_the_last_good_copy_is_bad_too(operator: &Operator) {
    let write = async |key: &str| {
        let good = operator.client.put(key, "1").await.unwrap().header.revision;
        operator.client.put(key, "2").await.unwrap();
        operator.client.compact(operator.client.put(key, "3").await.unwrap().header.revision).await.unwrap();
        good
    };
    let good = write("/door-before/pool").await;
    assert!(operator.expect(1, &format!("revert /door-before -r --revision {good} --yes")).contains("compacted"));

    operator.expect(0, "rule set /door --keep 10");
    let good = write("/door/pool").await;
    operator.expect(0, "rule freeze /door --note incident-7");
    assert!(operator.expect(11, "put /door/pool 4").contains("frozen (incident-7)"));
    assert_eq!(operator.json("log /door --diff")["revisions"][1]["changes"][0]["before"], "1");
    assert!(operator.expect(0, &format!("diff /door --revision {good} --show-values")).contains("+ 3"));
    operator.expect(11, &format!("revert /door -r --revision {good} --yes"));
    operator.expect(0, &format!("revert /door -r --revision {good} --yes --override --note repair"));
    assert!(operator.expect(0, "log /door --limit 1").contains("[overrode the rules] repair"));
    operator.expect(0, "rule unfreeze /door");

    // The harm shows only at the second check. A step without a wait has only one.
    let programs = operator.programs("/door", 2).await;
    let check = operator.file("check", "mkdir \"$0.ran\"");
    let rollout = |pool: u32, wait: &str| {
        let file = operator.file("door.yaml", &format!("pool: {pool}"));
        let _ = std::fs::remove_dir(format!("{check}.ran"));
        let check = format!("sh {check}");
        crate::support::run(
            &operator.cluster,
            &["rollout", &file, "--to", "/door", "--yes", "--steps", "1", "--wait", wait, "--check", &check],
        )
        .0
    };
    assert_eq!(rollout(6, "11s"), 11);
    until_pools(&programs, &[1, 1]).await;
    assert_eq!(rollout(6, "0s"), 0);
    until_pools(&programs, &[6, 6]).await;
    operator.expect(0, "log /door --forget");
    operator.expect(1, &format!("revert /door -r --revision {good} --yes"));
}
