//! The chart's value `serviceAccountAudience`: its objects in a real API server, and the command of its Job.
//!
//! Invariants:
//! - The member sees the files of its pod in a mount namespace of its own. A test's issuer plays the pod's API server.

use std::os::unix::fs::PermissionsExt as _;

use quorate::JwtCheck;
use quorate_tests::cluster::Cluster;
use quorate_tests::jwt::{Algorithm, HttpsIssuer, IssuerMode, Signer, claims};
use quorate_tests::process::binary;
use quorate_tests::turn;

use super::UPGRADE;
use super::control_plane::ControlPlane;

const JOBS: &str = "kubectl get jobs --output 'jsonpath={.items[*].metadata.uid}'";
const MOUNTS: &str = "kubectl get statefulset/quorate daemonset/quorate-agent --output \
                      'jsonpath={.items[*].spec.template.spec.automountServiceAccountToken}'";

/// A member that has not started yet. It gets the variables and files that Kubernetes gives a pod.
fn member_in_pod(server: &HttpsIssuer) -> Cluster {
    let mut cluster = Cluster::prepare(1, &[]);
    let (host, port) = server.url.strip_prefix("https://").unwrap().split_once(':').unwrap();
    let (script, ca) = (cluster.dir().join("pod"), cluster.dir().join("api.crt"));
    std::fs::write(&ca, &server.ca).unwrap();
    let inner = format!(
        "mount -t tmpfs run /run; dir=/var/run/secrets/kubernetes.io/serviceaccount; mkdir -p $dir; cp {} $dir/ca.crt; \
         echo pod-token > $dir/token; KUBERNETES_SERVICE_HOST={host} KUBERNETES_SERVICE_PORT={port} exec {} \"$@\"",
        ca.display(),
        binary().display()
    );
    std::fs::write(&script, format!("#!/bin/sh\nexec unshare --mount sh -ec '{inner}' pod \"$@\"\n")).unwrap();
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    cluster.places[0].program = script;
    cluster
}

/// A shell's line for the command of the installed Job.
async fn job_line(plane: &ControlPlane, cluster: &Cluster) -> String {
    let command =
        plane.run("kubectl get jobs --output 'jsonpath={.items[*].spec.template.spec.containers[0].command}'").await;
    let words: Vec<String> = serde_json::from_str(&command).unwrap();
    let words: Vec<String> = words.iter().map(|word| format!("'{}'", word.replace('\'', r"'\''"))).collect();
    format!("QUORATE_ENDPOINTS={} {}", cluster.places[0].client, words.join(" "))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs the servers of Kubernetes and makes a mount namespace, which needs root"]
async fn one_value_adds_the_issuer_once() {
    turn::half();
    let plane = ControlPlane::start().await;
    plane
        .run(
            "kubectl create namespace quorate; kubectl label namespace quorate pod-security.kubernetes.io/warn=restricted
             helm install quorate deploy/helm --set image=one,tlsSecret=tls,agent.enabled=true,agent.tokenSecret=t",
        )
        .await;
    assert_eq!([plane.run(JOBS).await.trim(), plane.run(MOUNTS).await.trim()], ["", "false false"]);
    plane.run(&format!("{UPGRADE} --set serviceAccountAudience=quorate,updateStrategy.type=OnDelete")).await;
    assert_eq!(plane.run(MOUNTS).await.trim(), "true false");
    let first = plane.run(JOBS).await;
    plane.run(&format!("{UPGRADE} --set settings.quota-bytes=4GiB")).await;
    assert_eq!(plane.run(JOBS).await, first);
    // Kubernetes would refuse a new image in the same Job.
    plane.run(&format!("{UPGRADE} --set image=two")).await;
    assert_ne!(plane.run(JOBS).await, first);

    let signer = Signer::new(Algorithm::Es256, "a");
    let server = HttpsIssuer::start(&[&signer]);
    let mut cluster = member_in_pod(&server);
    let job = job_line(&plane, &cluster).await;
    plane.refuses(&format!("QUORATE_TIMEOUT=1s {job}"), &cluster.places[0].client).await;
    cluster = cluster.started().await;
    server.set_mode(IssuerMode::Empty);
    plane.refuses(&job, "keys cannot be used").await;
    server.set_mode(IssuerMode::Sound);
    plane.run(&job).await;
    let auth = cluster.client().await.auth();
    auth.user_add_without_password("orders").await.unwrap();
    auth.issuer_bind("k8s", [("sub", "orders")], "orders").await.unwrap();
    let token = signer.sign(&claims(&server.url, "orders", 600));

    assert!(plane.run(&job).await.contains("exists, and stays"));
    assert!(matches!(auth.issuer_check(token).await.unwrap(), JwtCheck::Accepted(jwt) if jwt.user == "orders"));
    auth.user_add("root", "a long password").await.unwrap();
    auth.grant_role("root", "root").await.unwrap();
    auth.enable().await.unwrap();
    assert!(plane.run(&job).await.contains("run as root: quorate issuer add k8s --kubernetes --audience quorate"));
    let as_root = format!("QUORATE_USER=root QUORATE_PASSWORD='a long password' {job}");
    plane.run(&format!("{} quorate issuer remove k8s", as_root.split_once(" 'sh'").unwrap().0)).await;
    plane.run(&as_root).await;
    assert!(plane.run(&as_root).await.contains("exists, and stays"));
}
