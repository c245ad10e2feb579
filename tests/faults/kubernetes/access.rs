//! Which Secrets a release gets and keeps, and the manual's way from an open release to a secured one.

use quorate_tests::turn;

use super::control_plane::ControlPlane;
use super::{UPGRADE, in_kubernetes, manual};

/// In the scripts of the cases, `helm` has the release, the chart and an image. No pod runs, but each has a claim.
const SHORTHANDS: &str = r#"
helm() { command helm "$1" q deploy/helm --set "image=q,rolloutGuard=false,updateStrategy.type=OnDelete${2:+,$2}" > /dev/null; }
uninstall() { kubectl wait --for create pvc/data-q-0 > /dev/null; command helm uninstall q > /dev/null; }
"#;
/// Prints the Secrets of the members, and their setting `open-access`.
const ACCESS: &str =
    r#"kubectl get statefulset q --output 'jsonpath=[{..secretName}|{..env[?(@.name=="QUORATE_OPEN_ACCESS")].value}]'"#;
const SECRETS: &str = "kubectl get secrets q-root q-tls q-ca-key q-agent --output 'jsonpath={..uid} {..data}'";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs the servers of Kubernetes"]
async fn a_release_is_secured_unless_it_is_told_and_keeps_its_secrets() {
    turn::half();
    let plane = ControlPlane::start().await;
    // A script, and the output of `ACCESS` after it, or its refusal.
    let cases = [
        ("helm install; helm upgrade", Ok("[q-root q-tls|]")),
        ("helm install; uninstall; helm install", Ok("[q-root q-tls|]")),
        ("helm install tlsSecret=t; helm upgrade", Ok("[q-root t|]")),
        ("helm install rootPasswordSecret=r; helm upgrade", Ok("[r q-tls|]")),
        ("helm install; helm upgrade openAccess=true", Err("this one is secured")),
        ("helm install; kubectl delete secret q-root; helm upgrade", Err("q-root is missing")),
        ("helm install; kubectl delete secret q-ca-key; helm upgrade tlsHosts={lb}", Err("lacks lb")),
        ("helm install openAccess=true; helm upgrade", Ok("[|on]")),
        ("helm install openAccess=true,tlsSecret=t; helm upgrade", Ok("[t|on]")),
        ("helm install openAccess=true; helm upgrade rootPasswordSecret=r", Err("First set tlsSecret")),
        ("helm install openAccess=true; uninstall; helm install", Err("would not secure their data")),
        ("helm install openAccess=true; uninstall; helm install openAccess=true", Ok("[|on]")),
        ("helm template", Err("openAccess=true")),
        ("helm template tlsSecret=t", Err("rootPasswordSecret")),
        ("helm template rootPasswordSecret=r", Err("tlsSecret")),
        ("helm template tlsSecret=t,rootPasswordSecret=r,agent.enabled=true", Err("agent.passwordSecret")),
    ];
    for (number, (steps, expected)) in cases.into_iter().enumerate() {
        let script = format!("{SHORTHANDS}{}; {steps}; {ACCESS}", enter(&format!("case-{number}")));
        match expected {
            Ok(access) => {
                let output = plane.run(&script).await;
                assert!(output.contains(access), "{steps}: {output}");
            }
            Err(reason) => plane.refuses(&script, reason).await,
        }
    }
    the_secrets_stay(&plane).await;
}

fn enter(namespace: &str) -> String {
    format!("kubectl create namespace {namespace}; kubectl config set-context --current --namespace {namespace}")
}

async fn the_secrets_stay(plane: &ControlPlane) {
    let run = async |script: &str| plane.run(&format!("{SHORTHANDS}{script}")).await;
    run(&format!("{}; helm install agent.enabled=true", enter("kept"))).await;
    let first = run(SECRETS).await;
    run("helm upgrade agent.enabled=true,replicas=9; command helm rollback q; uninstall; helm install agent.enabled=true")
        .await;
    assert_eq!(run(SECRETS).await, first);

    // A further host gets a new certificate of the same CA. An upgrade without that host does not take it away.
    let entry = |name| format!("<(kubectl get secret q-tls --output 'jsonpath={{.data.{name}\\.crt}}' | base64 -d)");
    run(&format!("cat {} > first.crt", entry("ca"))).await;
    run("helm upgrade 'tlsHosts={lb.example,10.1.2.3}'; helm upgrade domain=other").await;
    for host in ["hostname lb.example", "ip 10.1.2.3", "hostname q-8.q-members.other", "hostname q.kept.svc"] {
        run(&format!("openssl verify -CAfile first.crt -verify_{host} {}", entry("member"))).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs the servers of Kubernetes and makes network namespaces, which needs root"]
async fn the_manual_secures_an_open_release_and_changes_the_password() {
    turn::half();
    in_kubernetes(async |plane, _| {
        plane.run(&manual("Install").replace("helm install", "helm install --set openAccess=true")).await;
        plane.run(&manual("Your own Secrets")).await;
        plane.run(&manual("Secure an open release")).await;
        plane.refuses("kubectl exec quorate-0 -- env QUORATE_USER= quorate get /greeting", "access control").await;
        plane.refuses(&format!("{UPGRADE} --set openAccess=true,rootPasswordSecret="), "this one is secured").await;

        plane.run(&manual("Change the password of root")).await;
        let get = "kubectl exec quorate-0 -- quorate get /greeting";
        // Unlike a real kubelet, this one gives a changed Secret only to a new container.
        plane.refuses(get, "password").await;
        plane.run("kubectl delete pod quorate-0").await;
        plane.until(&format!("{get} | grep hello")).await;
    })
    .await;
}
