//! The Helm chart in a real control plane, by the commands of `docs/operate/kubernetes.md`.

mod access;
mod control_plane;
mod issuer;
mod kubelet;
mod recoveries;
mod rollouts;
mod values;

use std::time::{Duration, Instant};

use quorate::{Client, Tls};
use quorate_tests::load::{Load, progress};
use quorate_tests::wait::{PATIENCE, until, until_within};
use quorate_tests::web::Web;
use quorate_tests::{foreign, turn};

use control_plane::ControlPlane;
use kubelet::{AGENT_SLOT, Kubelet, MEMBERS, NAMESPACES, NODE};

/// Enough for the first pods to start on a slow machine. It must be over before the volumes are lost.
const WINDOW: Duration = Duration::from_secs(45);

const UPGRADE: &str = "helm upgrade quorate deploy/helm --reset-then-reuse-values";
/// Waits until the controller has acted on the last change.
const OBSERVED: &str = "kubectl wait statefulset/quorate --timeout 3m --for jsonpath=.status.observedGeneration=\
                        $(kubectl get statefulset quorate --output 'jsonpath={.metadata.generation}')";
const ROLLOUT: &str = "kubectl rollout status statefulset/quorate";

/// The first block in this language of a section of the manual.
fn block(heading: &str, language: &str) -> String {
    let page = std::fs::read_to_string(foreign::root().join("docs/operate/kubernetes.md")).unwrap();
    let section = page.split_once(&format!("# {heading}\n")).unwrap().1.split("\n##").next().unwrap();
    section.split_once(&format!("```{language}\n")).unwrap().1.split_once("```").unwrap().0.to_owned()
}

/// The commands of a section of the manual.
fn manual(heading: &str) -> String {
    block(heading, "bash")
}

async fn in_kubernetes(story: impl AsyncFnOnce(&ControlPlane, &Kubelet)) {
    let plane = ControlPlane::start().await;
    let kubelet = Kubelet::new(plane.api.clone(), plane.dir());
    tokio::select! {
        () = kubelet.run() => {}
        () = Box::pin(story(&plane, &kubelet)) => {}
    }
}

/// A client of the members from this slot on.
async fn connect(plane: &ControlPlane, kubelet: &Kubelet, first: usize) -> Client {
    let tls = Tls::new().ca_file(plane.dir().join("ca.crt")).server_name("quorate");
    let password = std::fs::read_to_string(plane.dir().join("root.password")).unwrap();
    let endpoints = (first..first + MEMBERS).map(|slot| format!("{}:2379", kubelet.network.address(slot)));
    Client::builder().endpoints(endpoints).tls(tls).user("root", password).deadline(PATIENCE).connect().await.unwrap()
}

/// Waits until the controller has seen the last change in the first namespace, and counts this many ready pods.
async fn until_ready(plane: &ControlPlane, count: u64) {
    let request = format!("GET /apis/apps/v1/namespaces/{}/statefulsets/quorate", NAMESPACES[0]);
    let look = async || {
        let set = plane.api.ok(&request, "").await;
        let status = &set["status"];
        let is_seen = status["observedGeneration"] == set["metadata"]["generation"];
        if is_seen && status["readyReplicas"].as_u64().unwrap_or(0) == count {
            return Ok(());
        }
        // The API server needs much CPU for each look.
        tokio::time::sleep(Duration::from_millis(200)).await;
        Err(status.to_string())
    };
    until_within(3 * PATIENCE, &format!("{count} ready pods"), look).await;
}

async fn pod_ids(plane: &ControlPlane) -> Vec<String> {
    let listed =
        plane.run("kubectl get pods --selector app=quorate --output 'jsonpath={.items[*].metadata.uid}'").await;
    listed.split(' ').map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs the servers of Kubernetes and makes network namespaces, which needs root"]
async fn the_chart_leads_through_upgrades_and_lost_volumes() {
    turn::half();
    in_kubernetes(operate).await;
}

async fn operate(plane: &ControlPlane, kubelet: &Kubelet) {
    let window = format!("helm install --set firstStartWindow={}s", WINDOW.as_secs());
    plane.run(&manual("Install").replace("helm install", &window)).await;
    let closed = Instant::now() + WINDOW;
    plane.run(&manual("Log in")).await;
    plane.run(&manual("Give a program access")).await;
    let token = "$(kubectl get secret orders-quorate --output 'jsonpath={.data.token}' | base64 -d)";
    let put = format!("kubectl exec quorate-0 -- env QUORATE_USER= QUORATE_TOKEN={token} quorate put");
    plane.run(&format!("{put} /orders/7 paid")).await;
    plane.refuses(&format!("{put} /greeting bye"), "/greeting").await;
    let client = connect(plane, kubelet, 0).await;

    let load = Load::start(&client, 2);
    for (step, quota) in [("Upgrade", Some(4 << 30)), ("Rollback", None)] {
        progress(&client, 50).await;
        let before = pod_ids(plane).await;
        plane.run(&manual(step)).await;
        assert!(pod_ids(plane).await.iter().all(|id| !before.contains(id)), "each pod is new");
        assert!(client.status_of_all().await.into_iter().all(|(_, status)| status.unwrap().quota_bytes == quota));
    }
    progress(&client, 50).await;
    plane.run(&manual("A volume is lost")).await;
    progress(&client, 50).await;
    let report = load.finish().await;
    println!("{} writes, longest gap {:.1?}", report.acknowledged.len(), report.longest_gap);
    assert_eq!((report.unknown, &report.refused), (0, &Vec::new()));
    report.assert_exactly_once(&client).await;
    assert_eq!(client.status().await.unwrap().voters, 3);

    // The rollback has brought the time of the first start back.
    plane.run("kubectl exec quorate-0 -- quorate snapshot save - > backup.qsnap").await;
    tokio::time::sleep_until(closed.into()).await;
    plane.run("kubectl delete pvc --all --wait=false; kubectl delete pods --selector app=quorate").await;
    for pod in 0..MEMBERS {
        let log = async || {
            let log = std::fs::read_to_string(plane.dir().join(format!("pods/quorate.quorate-{pod}.log"))).unwrap();
            let last = log.lines().last().unwrap_or_default().to_owned();
            if last.contains("begins no cluster") { Ok(()) } else { Err(last) }
        };
        until("the refusal of an empty pod", log).await;
    }
    plane.run(&manual("All volumes are lost")).await;
    report.assert_exactly_once(&client).await;

    run_the_agent(plane, kubelet).await;
    reinstall(plane).await;
    report.assert_exactly_once(&client).await;
    values::check(plane).await;
}

/// The agent registers the service of its node with an account of its own, and lends that account to no caller.
async fn run_the_agent(plane: &ControlPlane, kubelet: &Kubelet) {
    plane.run(&manual("The agent")).await;
    let agent = Web::new(&format!("{}:8500", kubelet.network.address(AGENT_SLOT)))
        .with_header("host", "quorate-agent.quorate:8500");
    let token = plane.run("kubectl exec quorate-0 -- quorate token create --role quorate-agent 2> /dev/null").await;
    let reader = agent.with_header("x-consul-token", token.trim());
    let request = "GET /v1/catalog/service/node-exporter";
    until_within(3 * PATIENCE, "the service of the node", async || {
        let (_, found) = reader.text(request, "").await;
        if found.contains(NODE) { Ok(()) } else { Err(found) }
    })
    .await;
    assert!(!agent.text(request, "").await.1.contains(NODE));
    assert_eq!(agent.text("PUT /v1/agent/service/register", r#"{"Name": "node-exporter", "ID": "x"}"#).await.0, 403);

    // Another service makes a new Job, which finds the account.
    let services = r#"[{"Name": "logs", "Port": 9200}]"#;
    plane.run(&format!("{UPGRADE} --set-json 'agent.services={services}'")).await;
    plane.run("kubectl wait --for condition=Complete jobs --all --timeout 3m").await;
    plane.until("kubectl exec quorate-0 -- quorate service resolve logs").await;
}

/// An install that finds old claims lets no pod begin a cluster.
async fn reinstall(plane: &ControlPlane) {
    plane.refuses(&format!("{UPGRADE} --set storage.size=9Gi"), "Forbidden").await;
    plane.run("helm uninstall quorate; kubectl wait --for delete pods --all --timeout 3m").await;
    let values = "--set image=quorate,storage.directory=restored";
    let notes = plane
        .run(&format!("helm install quorate deploy/helm {values}; kubectl rollout status statefulset/quorate"))
        .await;
    assert!(notes.contains("Empty members begin no new cluster"), "{notes}");
}
