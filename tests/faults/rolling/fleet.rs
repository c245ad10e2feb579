//! An upgrade and the way back with an observer and an agent. Each runs the release beside new voters, and the new program
//! beside released voters.
//!
//! Invariants:
//! - No lease and no check ends by its time, however slow the machine is.

use quorate_state::versions::FLOOR;
use quorate_tests::agent::Agent;
use quorate_tests::cluster::Cluster;
use quorate_tests::process::{binary, released};
use quorate_tests::turn;
use quorate_tests::wait::until;
use quorate_tests::web::Web;

use super::{PATIENCE, assert_same_scrubs, cluster_of, end, go_back, upgrade, use_program};
use crate::histories::start;

const OBSERVER: usize = 3;
const HELD_KEY: &str = "/v1/kv/held";
/// The route of a report, and the status that it gives.
const REPORTS: [(&str, &str); 2] = [("warn", "warning"), ("pass", "passing")];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs the programs of released versions"]
async fn a_host_and_an_observer_outlast_an_upgrade_from_a_released_program_and_the_way_back() {
    turn::half();
    let programs = tempfile::tempdir().unwrap();
    let program = released(programs.path(), FLOOR..).remove(0);
    let mut cluster = cluster_of(&program).await;
    cluster.add_place();
    use_program(&mut cluster.places[OBSERVER], &program);
    cluster.run_joining(OBSERVER, 0, &["--observer"]);
    cluster.wait_for_observer(OBSERVER).await;

    let mut agent = Agent::new("h1", &cluster.endpoints()[..OBSERVER]).with(&["--stay", "--lease-ttl=1h"]);
    agent.program.clone_from(&program);
    agent.start().await;
    // Only the agent's data directory keeps a definition that came by HTTP.
    let web = r#"{"Name": "web", "Port": 80, "Check": {"TTL": "1h"}}"#;
    assert_eq!(agent.ask("PUT /v1/agent/service/register", web).await.0, 200);
    let session = agent.web().ok("PUT /v1/session/create", "").await["ID"].as_str().unwrap().to_owned();
    assert_eq!(agent.web().ok(&format!("PUT {HELD_KEY}?acquire={session}"), "").await, true);

    let run = start(&cluster, PATIENCE).await;
    for next in [binary(), program.clone()] {
        for member in [OBSERVER, 0, 1, 2] {
            if next == program {
                go_back(&run, &mut cluster, member, &program).await;
            } else {
                upgrade(&run, &mut cluster, member).await;
            }
            assert_sound(&cluster, &agent, &session).await;
        }
        assert!(agent.process().stop().success());
        agent.program = next;
        agent.start().await;
        assert_sound(&cluster, &agent, &session).await;
    }
    assert_eq!(cluster.status(0).await.unwrap().state_version, FLOOR);
    end(run, &cluster).await;
    assert_same_scrubs(&cluster).await;
}

/// The observer is still one, and shows each report that the agent takes. The session of the host still holds its key.
async fn assert_sound(cluster: &Cluster, agent: &Agent, session: &str) {
    cluster.wait_for_observer(OBSERVER).await;
    let observer = Web::new(cluster.consul(OBSERVER));
    for (route, status) in REPORTS {
        let (code, text) = agent.ask(&format!("PUT /v1/agent/check/{route}/service:web"), "").await;
        assert_eq!(code, 200, "{text}");
        until_shown(&observer, "GET /v1/health/checks/web", &format!(r#""Status":"{status}""#)).await;
    }
    until_shown(&agent.web(), &format!("GET {HELD_KEY}"), session).await;
}

/// A read fails during an election.
async fn until_shown(web: &Web, line: &str, wanted: &str) {
    until(&format!("{wanted} in {line}"), || async {
        let (code, text) = web.text(line, "").await;
        if code == 200 && text.contains(wanted) { Ok(()) } else { Err((code, text)) }
    })
    .await;
}
