//! The Helm chart in a real control plane, by the commands of `docs/kubernetes.md`.

mod control_plane;
mod kubelet;

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate::{Client, Tls};
use quorate_tests::load::{Load, progress};
use quorate_tests::netns::Network;
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use quorate_tests::{foreign, turn};

use control_plane::ControlPlane;
use kubelet::{AGENT_SLOT, Kubelet, NODE};

/// Enough for the first pods to start on a slow machine. It must be over before the volumes are lost.
const WINDOW: Duration = Duration::from_secs(30);

/// The commands of a section of the manual.
fn manual(heading: &str) -> String {
    let page = std::fs::read_to_string(foreign::root().join("docs/kubernetes.md")).unwrap();
    let section = page.split_once(&format!("# {heading}\n")).unwrap().1.split("\n##").next().unwrap();
    section.split_once("```bash\n").unwrap().1.split_once("```").unwrap().0.to_owned()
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
    let (plane, network) = (ControlPlane::start().await, Arc::new(Network::new(AGENT_SLOT + 1)));
    let kubelet = Kubelet { api: plane.api.clone(), dir: plane.dir(), network: Arc::clone(&network) };
    tokio::select! {
        () = kubelet.run() => {}
        () = Box::pin(operate(&plane, &network)) => {}
    }
}

async fn operate(plane: &ControlPlane, network: &Network) {
    let window = format!("helm install --set firstStartWindow={}s", WINDOW.as_secs());
    plane.run(&manual("Install").replace("helm install", &window)).await;
    let closed = Instant::now() + WINDOW;
    let tls = Tls::new().ca_file(plane.dir().join("certs/ca.crt")).server_name("quorate");
    let endpoints = (0..AGENT_SLOT).map(|slot| format!("{}:2379", network.address(slot)));
    let client =
        Client::builder().endpoints(endpoints).tls(tls).deadline(Duration::from_secs(30)).connect().await.unwrap();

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
    for pod in 0..AGENT_SLOT {
        let log = async || {
            let log = std::fs::read_to_string(plane.dir().join(format!("pods/quorate-{pod}.log"))).unwrap();
            let last = log.lines().last().unwrap_or_default().to_owned();
            if last.contains("begins no cluster") { Ok(()) } else { Err(last) }
        };
        until("the refusal of an empty pod", log).await;
    }
    plane.run(&manual("All volumes are lost")).await;
    report.assert_exactly_once(&client).await;

    plane.run(&manual("The agent")).await;
    let agent =
        Web::new(&format!("{}:8500", network.address(AGENT_SLOT))).with_header("host", "quorate-agent.quorate:8500");
    until("the service of the node", || async {
        let (_, found) = agent.text("GET /v1/catalog/service/node-exporter", "").await;
        if found.contains(NODE) { Ok(()) } else { Err(found) }
    })
    .await;
    reinstall(plane).await;
    report.assert_exactly_once(&client).await;
    check_values(plane).await;
}

/// An install that finds old claims lets no pod begin a cluster.
async fn reinstall(plane: &ControlPlane) {
    let resized =
        plane.try_run("helm upgrade quorate deploy/helm --reset-then-reuse-values --set storage.size=9Gi").await;
    assert!(foreign::text(&resized).contains("Forbidden"), "{}", foreign::text(&resized));
    plane.run("helm uninstall quorate --cascade foreground --wait").await;
    let values = "--set image=quorate,tlsSecret=quorate-tls,storage.directory=restored";
    let notes = plane
        .run(&format!("helm install quorate deploy/helm {values}; kubectl rollout status statefulset/quorate"))
        .await;
    assert!(notes.contains("Empty members begin no new cluster"), "{notes}");
}

async fn check_values(plane: &ControlPlane) {
    plane
        .run(&format!("{}/scripts/manifest 2> /dev/null | diff - deploy/kubernetes.yaml", foreign::root().display()))
        .await;
    let key = "age1example";
    let all = format!(
        "image=quorate,replicas=5,domain=a.svc,tlsSecret=t,ports.zookeeper=true,ports.consul=true,ports.eureka=true,ports.dns=true,\
         backups.url=s3://b/p,backups.recipients={{{key}}},backups.credentialsSecret=s,backups.keep=all,placement.required=true,\
         agent.enabled=true,agent.tokenSecret=t,agent.defaultTokenSecret=d,monitoring.dashboard=true,storage.class=fast"
    );
    plane
        .run(&format!("helm lint --strict deploy/helm --set '{all},monitoring.rules=true,monitoring.podMonitor=true'"))
        .await;
    let apply = "kubectl apply --dry-run=server --validate=strict --filename -";
    plane.run(&format!("set -o pipefail; helm template other deploy/helm --set '{all}' | {apply}")).await;
    let made = plane.run("helm template q deploy/helm --set image=q,settings.audit-log=true").await;
    assert!(made.contains(r#"AUDIT_LOG: "stderr""#), "{made}");
    let values = "{settings: {quota-bytes: 4000000000, audit-log: off, console: on, backup-dir: /b/c}, \
                  backups: {keep: 100}, extraVolumeMounts: [{name: b, mountPath: /b/}]}";
    let made = plane.run(&format!("echo '{values}' | helm template q deploy/helm --set image=q --values -")).await;
    for line in [r#"QUOTA_BYTES: "4000000000""#, r#"AUDIT_LOG: "off""#, r#"CONSOLE: "on""#, r#"BACKUP_KEEP: "100""#] {
        assert!(made.contains(line) && !made.contains("FOUND_BEFORE"), "{line}: {made}");
    }
    let wrong = [
        "image=",
        "replicas=2",
        "replica=3",
        "ports.etcd=true",
        "settings.cluster-state=new",
        "settings.backup-dir=/var/lib/quorate-backups",
        "backups.recipients={AGE-SECRET}",
    ];
    for value in wrong {
        let refusal = plane.try_run(&format!("helm template q deploy/helm --set 'image=q,{value}'")).await;
        let name = value.split_once('=').unwrap().0.rsplit('.').next().unwrap();
        assert!(!refusal.status.success() && foreign::text(&refusal).contains(name), "{}", foreign::text(&refusal));
    }
}
