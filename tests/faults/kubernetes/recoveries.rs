//! The manual's recoveries, each beside a sick pod: into another Kubernetes cluster and back, to a backup, and by force.

use quorate::Revision;
use quorate_tests::process::Process;
use quorate_tests::{foreign, turn};

use super::control_plane::ControlPlane;
use super::kubelet::{AGENT_SLOT, Kubelet, MEMBERS};
use super::{OBSERVED, ROLLOUT, block, connect, in_kubernetes, manual, until_ready};

const SECRET: &str = "kubectl create secret generic quorate-s3 --from-env-file s3.env";

/// A section of the manual, for a cluster whose rollout cannot end because one pod is sick.
fn beside_a_sick_pod(heading: &str) -> String {
    let wait = "kubectl wait statefulset/quorate --timeout 3m --for jsonpath=.status";
    manual(heading).replace(ROLLOUT, &format!("{OBSERVED}; {wait}.updatedReplicas=3; {wait}.readyReplicas=2"))
}

struct Story<'a> {
    plane: &'a ControlPlane,
    kubelet: &'a Kubelet,
    revision: Revision,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs the servers of Kubernetes and makes network namespaces, which needs root"]
async fn the_manual_leads_to_a_new_kubernetes_cluster_and_back_and_old_data_never_serves() {
    turn::half();
    foreign::install_only("s3").await;
    in_kubernetes(async |plane, kubelet| {
        let mut story = Story { plane, kubelet, revision: Revision(0) };
        let _bucket = story.start_bucket().await;
        let install = format!("{SECRET}\nhelm install --values backups.yaml --set backups.interval=3s");
        plane.run(&manual("Install").replace("helm install", &install)).await;
        plane.run(&manual("Log in")).await;
        story.move_and_fail_back().await;
        story.restore_and_roll_back().await;
        story.lose_the_majority().await;
        plane.run("kubectl config use-context new; kubectl delete pvc,secrets --all").await;
        plane.run(&(manual("Your own Secrets") + &manual("Without Helm"))).await;
        // The manifest was rendered for another namespace, and its guard must work here too.
        let shrink = "kubectl patch statefulset quorate --dry-run=server --patch 'spec: {replicas: 1}'";
        plane.until(&format!("({shrink} 2>&1 || true) | grep 'default.rollout.*still votes'")).await;
    })
    .await;
}

impl Story<'_> {
    /// Also writes `s3.env`, `identity.txt` and `backups.yaml`.
    async fn start_bucket(&self) -> Process {
        let (network, dir, programs) = (&self.kubelet.network, self.plane.dir(), foreign::installed());
        let (address, programs) = (format!("{}:9000", network.address(AGENT_SLOT)), programs.display());
        let line = format!(
            "netns exec {} env HOME={1} MINIO_UPDATE=off MINIO_BROWSER=off MINIO_ROOT_USER=user \
             MINIO_ROOT_PASSWORD=password {programs}/minio-server/bin/minio server --address {address} {1}/objects",
            network.namespace(AGENT_SLOT),
            dir.display()
        );
        let arguments: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let server = Process::start_program("ip".as_ref(), &arguments, &dir.join("minio.log"));
        let signed = "--aws-sigv4 aws:amz:us-east-1:s3 -u user:password -H x-amz-content-sha256:UNSIGNED-PAYLOAD";
        self.plane.until(&format!("curl -fsS --noproxy '*' {signed} -X PUT http://{address}/backups")).await;
        let keys =
            format!("AWS_ACCESS_KEY_ID=user\nAWS_SECRET_ACCESS_KEY=password\nAWS_ENDPOINT_URL=http://{address}\n");
        std::fs::write(dir.join("s3.env"), keys).unwrap();
        let keygen = format!("{programs}/age/bin/age-keygen");
        let key = self.plane.run(&format!("{keygen} -o identity.txt 2> /dev/null; {keygen} -y identity.txt")).await;
        std::fs::write(dir.join("backups.yaml"), block("Backups", "yaml").replace("age1…", key.trim())).unwrap();
        server
    }

    /// Checks the greeting at the members from this slot on, and replaces it. Revisions, and so tokens, must grow.
    async fn greet(&mut self, first: usize, expected: &str, next: &str) {
        let client = connect(self.plane, self.kubelet, first).await;
        assert_eq!(client.get("/greeting").await.unwrap().kv.unwrap().value, expected);
        let revision = client.put("/greeting", next).await.unwrap().header.revision;
        assert!(revision > self.revision, "{revision} after {}", self.revision);
        self.revision = revision;
    }

    async fn move_and_fail_back(&mut self) {
        let (plane, kubelet) = (self.plane, self.kubelet);
        self.greet(0, "hello", "saved").await;
        let list = "env $(cat s3.env) quorate snapshot list s3://backups/quorate/ --output json";
        plane.until(&format!("{list} | jq --exit-status 'any(.backups[]; .revision >= {})'", self.revision)).await;
        plane.run(&manual("Backups")).await;
        // Here the other Kubernetes cluster is another namespace.
        plane.run("sed --in-place '/interval\\|^    namespace:/d' values.yaml secrets.yaml").await;
        (0..MEMBERS).for_each(|slot| kubelet.sicken(slot, ""));
        until_ready(plane, 0).await;

        let copy = "kubectl create --filename secrets.yaml";
        plane.run(&format!("kubectl config use-context new; kubectl create namespace second; {copy}; {SECRET}")).await;
        // A slip: the usual install must begin no empty cluster beside the backups.
        plane.run("helm install quorate deploy/helm --values values.yaml").await;
        for pod in 0..MEMBERS {
            plane.until(&format!("grep 'has backups' pods/second.quorate-{pod}.log")).await;
        }
        plane.run("helm uninstall quorate; kubectl delete pvc --all; kubectl delete --filename secrets.yaml").await;
        kubelet.sicken(MEMBERS + 2, "");
        plane.run(&beside_a_sick_pod("A new Kubernetes cluster")).await;
        self.greet(MEMBERS, "saved", "moved").await;

        kubelet.heal(0);
        kubelet.heal(2);
        until_ready(plane, 2).await;
        plane.run(&beside_a_sick_pod("Failback")).await;
        self.greet(0, "moved", "back").await;
        assert_eq!(plane.run("kubectl get pods --context new --output name").await.trim(), "");
        kubelet.heal(1);
        kubelet.heal(MEMBERS + 2);
        plane.run(ROLLOUT).await;
    }

    async fn restore_and_roll_back(&mut self) {
        let (plane, kubelet) = (self.plane, self.kubelet);
        let decrypt = format!("{}/age/bin/age --decrypt --identity identity.txt", foreign::installed().display());
        plane.run(&format!("kubectl exec quorate-0 -- quorate snapshot save - | {decrypt} > backup.qsnap")).await;
        self.greet(0, "back", "a mistake").await;
        kubelet.sicken(0, "");
        until_ready(plane, 2).await;
        plane.run(&manual("A restore without the first pod")).await;
        self.greet(0, "back", "restored").await;
        kubelet.heal(0);
        plane.run(ROLLOUT).await;

        let refusal =
            |pod| format!("grep 'failback belongs to a cluster that was replaced' pods/quorate.quorate-{pod}.log");
        plane.run("truncate --size 0 pods/*.log; helm rollback quorate").await;
        plane.until(&refusal(2)).await;
        self.greet(0, "restored", "rolled back").await;
        plane.run("kubectl delete pods --selector app=quorate; truncate --size 0 pods/*.log").await;
        for pod in 0..MEMBERS {
            plane.until(&refusal(pod)).await;
        }
        until_ready(plane, 0).await;
        plane.run(&manual("A rollback after a restore")).await;
        self.greet(0, "rolled back", "mended").await;
    }

    async fn lose_the_majority(&mut self) {
        let (plane, kubelet) = (self.plane, self.kubelet);
        let members = connect(plane, kubelet, 0).await.members().await.unwrap().members;
        let survivor = members.iter().find(|member| member.name == "quorate-1").unwrap().id.unwrap();
        plane.run("kubectl exec quorate-1 -- quorate get /greeting").await;
        kubelet.sicken(0, "");
        until_ready(plane, 2).await;
        let replace = manual("A volume is lost").replace("kubectl wait", "kubectl wait --timeout 0");
        plane.refuses(&replace, "quorate-0").await;
        plane.run("kubectl delete pvc data-quorate-2 --wait=false; kubectl delete pod quorate-2").await;
        plane.run(&manual("The majority is lost").replace("=ID", &format!("={survivor}"))).await;
        until_ready(plane, 2).await;
        self.greet(0, "mended", "forced").await;
    }
}
