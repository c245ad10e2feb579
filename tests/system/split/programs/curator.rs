//! A program with Curator's lock, election, cache and discovery moves with its chroot, while it holds the lock.

use quorate_tests::cluster::Cluster;
use quorate_tests::{foreign, turn};

use crate::program::Program;
use crate::split::TwoClusters;
use crate::zookeeper::clients::program::{ZkCli, java};

/// No session may end, however busy the machine is.
const SESSION_TIMEOUT_MS: &str = "40000";
const IMPORT: &str = "--at shard import quorate /shop --from-at main";
/// The ACL lets everybody read, so its owner needs no login here.
const SET_UP: [&str; 6] = [
    "create /shop",
    "create /shop/members",
    "create /shop/lock",
    "create /shop/counter",
    "create /shop/app 20",
    "create /shop/app/owned mine digest:ann:RYbu6l5aZwqon8VWmkcGvezdzfc=:cdrwa,world:anyone:r",
];

/// Starts the program, which takes the lock and the leadership.
async fn holder(cluster: &Cluster) -> Program {
    let mut command = java("Recipes");
    command.args(["web", &format!("{}/shop", cluster.connect_string()), SESSION_TIMEOUT_MS]);
    let mut program = Program::start("curator", &mut command, cluster.dir());
    assert_eq!(program.line("its start").await, "ready");
    for (command, answer) in [("lock", "locked"), ("campaign", "campaigning"), ("lead", "leading")] {
        program.expect(command, answer).await;
    }
    program
}

/// The sequence number and the `czxid` of the lock's only node. Programs use both as fencing tokens.
async fn tokens(cli: &mut ZkCli) -> (u64, u64) {
    let children = cli.run("ls /shop/lock").await;
    let name = children.trim_matches(['[', ']']);
    let stat = cli.run(&format!("stat /shop/lock/{name}")).await;
    let czxid = stat.lines().find_map(|line| line.strip_prefix("cZxid = 0x")).expect(&stat);
    (name.rsplit_once('-').unwrap().1.parse().unwrap(), u64::from_str_radix(czxid, 16).unwrap())
}

/// What a client sees of the lasting nodes, without the zxids.
async fn lasting(cli: &mut ZkCli) -> Vec<String> {
    let mut seen = Vec::new();
    for command in ["get -s /shop/counter", "get -s /shop/app", "get -s /shop/app/owned", "getAcl /shop/app/owned"] {
        seen.extend(cli.run(command).await.lines().filter(|line| !line.contains("Zxid = ")).map(str::to_owned));
    }
    seen
}

#[tokio::test]
#[ignore = "slow: needs Java"]
async fn curator_goes_on_with_its_nodes_and_counters_in_the_second_cluster() {
    turn::half();
    foreign::install().await;
    let both = TwoClusters::start(1).await;
    both.json("--at shard rule close /shop");
    let mut at_main = ZkCli::start(&both.main, SESSION_TIMEOUT_MS, &[]).await;
    for command in SET_UP {
        at_main.expect(command, &format!("Created {}", command.split(' ').nth(1).unwrap())).await;
    }
    let mut program = holder(&both.main).await;
    for version in ["0", "1", "2"] {
        for (command, answer) in [("count", version), ("unlock", "unlocked"), ("lock", "locked")] {
            program.expect(command, answer).await;
        }
    }
    let (old_nodes, (old_sequence, old_czxid)) = (lasting(&mut at_main).await, tokens(&mut at_main).await);
    assert_eq!(old_sequence, 3);

    both.json("--at main rule close /shop");
    let (code, said) = both.run(&format!("{IMPORT} --wait 100ms"));
    let users = ["/shop/lock/", "/shop/latch/", "/shop/members/web", "/shop/services/web/"];
    assert!(code == 7 && users.iter().all(|key| said.contains(key)), "{code}: {said}");
    program.expect("unlock", "unlocked").await;
    program.expect("resign", "resigned").await;
    program.finish().await;
    both.json(IMPORT);

    let mut at_shard = ZkCli::start(&both.shard, SESSION_TIMEOUT_MS, &[]).await;
    assert_eq!(lasting(&mut at_shard).await, old_nodes);
    at_shard.expect("set /shop/app/owned theirs", "Insufficient permission : /shop/app/owned").await;
    let mut program = holder(&both.shard).await;
    program.expect("count", "3").await;
    let (sequence, czxid) = tokens(&mut at_shard).await;
    assert!(sequence == old_sequence + 1 && czxid > old_czxid, "{sequence}, and {czxid} after {old_czxid}");

    // A client that has not switched can neither read the old nodes, nor queue for the lock.
    at_main.expect("get /shop/app", "Insufficient permission : /shop/app").await;
    at_main.expect("create -e -s /shop/lock/late-", "Insufficient permission : /shop/lock/late-").await;
    program.finish().await;
    at_main.quit().await;
    at_shard.quit().await;
}
