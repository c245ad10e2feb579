//! Rollouts beside a sick pod; fewer replicas; and the chart as a dependency.

use quorate_tests::turn;

use super::control_plane::ControlPlane;
use super::kubelet::{Kubelet, MEMBERS};
use super::{OBSERVED, ROLLOUT, UPGRADE, block, in_kubernetes, manual, pod_ids, until_ready};

const HAS_DATA: &str = "kubectl exec quorate-0 -- quorate get /greeting | grep hello";

/// Applies the chart as Argo CD does, so that it sees no API server.
fn rendered(values: &str) -> String {
    format!(
        "helm get values quorate --output yaml | helm template quorate deploy/helm --values - --set {values} \
         --set tlsSecret=quorate-tls,rootPasswordSecret=quorate-root | kubectl apply --field-manager helm --filename -"
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs the servers of Kubernetes and makes network namespaces, which needs root"]
async fn no_rollout_beside_a_sick_pod_leaves_fewer_than_two() {
    turn::half();
    in_kubernetes(async |plane, kubelet| {
        plane.run(&manual("Install")).await;
        plane.refuses(&format!("{UPGRADE} --set fullnameOverride=other"), "set fullnameOverride=quorate").await;
        a_bad_setting_stops_one_pod(plane, kubelet).await;
        for sick in 1..MEMBERS {
            let cure = format!("cure-{sick}");
            upgrade_beside(plane, kubelet, sick, &cure, &format!("{UPGRADE} --set image={cure}")).await;
        }
        upgrade_beside(plane, kubelet, 0, "cure-1", "helm rollback quorate").await;
        change_replicas(plane, kubelet).await;
        upgrade_beside(plane, kubelet, 0, "rendered", &rendered("image=rendered")).await;
        plane.run(HAS_DATA).await;
        plane.run("kubectl scale statefulset quorate --replicas 0").await;
        until_ready(plane, 0).await;
        as_a_dependency(plane).await;
    })
    .await;
}

async fn restart_container(plane: &ControlPlane, kubelet: &Kubelet, slot: usize, ready: u64) {
    kubelet.sicken(slot, "");
    plane.run(&format!("kubectl wait --for condition=Ready=false pod/quorate-{slot} --timeout 3m")).await;
    kubelet.heal(slot);
    plane.run(&format!("kubectl wait --for condition=Ready pod/quorate-{slot} --timeout 3m")).await;
    until_ready(plane, ready).await;
}

async fn a_bad_setting_stops_one_pod(plane: &ControlPlane, kubelet: &Kubelet) {
    let before = pod_ids(plane).await;
    plane.run(&format!("{UPGRADE} --set settings.quota-byte=4GiB")).await;
    plane.until("grep 'there is no setting' pods/quorate.quorate-2.log").await;
    restart_container(plane, kubelet, 0, 2).await;
    plane.run(&manual("Rollback")).await;
    assert_eq!(pod_ids(plane).await[..2], before[..2]);
}

/// `command` changes the image to `cure`.
async fn upgrade_beside(plane: &ControlPlane, kubelet: &Kubelet, sick: usize, cure: &str, command: &str) {
    let before = pod_ids(plane).await;
    kubelet.take_fewest_members();
    kubelet.sicken(sick, cure);
    until_ready(plane, 2).await;
    plane.run(command).await;
    // The rollout begins with the last pod, which so gets its fix without help.
    if sick < MEMBERS - 1 {
        // The controller reports a change as seen only after it has tried to delete a pod.
        plane.run(OBSERVED).await;
        let stopping = plane.run("kubectl get pods --output 'jsonpath={..deletionTimestamp}'").await;
        assert_eq!((stopping.trim(), &pod_ids(plane).await), ("", &before), "a sound pod was stopped");
        plane.run("kubectl exec quorate-2 -- quorate put /beside sick").await;
        plane.until("grep 'the rollout waits' kube-controller-manager.log").await;
        plane.run(&manual("A pod is sick").replace("quorate-0", &format!("quorate-{sick}"))).await;
    }
    plane.run(ROLLOUT).await;
    kubelet.heal(sick);
    assert!(pod_ids(plane).await.iter().all(|id| !before.contains(id)), "each pod is new");
    assert_eq!(kubelet.take_fewest_members(), 2);
}

async fn change_replicas(plane: &ControlPlane, kubelet: &Kubelet) {
    kubelet.sicken(2, "");
    until_ready(plane, 2).await;
    plane.refuses(&format!("{UPGRADE} --set replicas=1"), "quorate-1 still votes").await;
    plane.refuses(&format!("{} --dry-run=server", rendered("replicas=1")), "still votes").await;
    plane.run("for pod in 2 1; do kubectl exec quorate-0 -- quorate member remove quorate-$pod; done").await;
    until_ready(plane, 1).await;
    plane.run(&format!("{UPGRADE} --set replicas=1; kubectl delete pvc data-quorate-1 data-quorate-2")).await;
    plane.run(&format!("{HAS_DATA}; {UPGRADE} --set replicas=3")).await;
    until_ready(plane, 2).await;
    kubelet.heal(2);
    plane.run(ROLLOUT).await;
}

async fn as_a_dependency(plane: &ControlPlane) {
    let parent = format!("apiVersion: v2\nname: shop\nversion: 1.0.0\n{}", block("As a dependency", "yaml"));
    let service = "{apiVersion: v1, kind: Service, metadata: {name: shop}, spec: {ports: [{port: 80}]}}";
    let values = "--set quorate.image=quorate,quorate.replicas=1";
    let install = format!(
        "kubectl config use-context new; kubectl create namespace second
         mkdir -p shop/templates; echo '{parent}' > shop/Chart.yaml; printf '# Own.\n{service}' > shop/templates/own.yaml
         helm dependency build shop
         helm install shop shop {values},quorate.enabled=true
         kubectl rollout status statefulset/shop-quorate
         kubectl exec shop-quorate-0 -- quorate put /greeting hello
         helm upgrade shop shop {values},quorate.enabled=false
         kubectl wait --for delete pod/shop-quorate-0 --timeout 3m; helm uninstall shop"
    );
    plane.run(&install).await;
    // The chart of 0.4.0 took the name of the release. An upgrade keeps such a name without being told.
    let upgrade = format!(
        "helm install store shop {values},quorate.fullnameOverride=store; kubectl rollout status statefulset/store
         kubectl exec store-0 -- quorate put /greeting hello
         helm upgrade store shop {values},quorate.enabled=true; kubectl rollout status statefulset/store
         kubectl exec store-0 -- quorate get /greeting | grep hello"
    );
    plane.run(&upgrade).await;
    plane.refuses(&format!("helm template store shop {values}"), "set fullnameOverride: to store").await;
}
