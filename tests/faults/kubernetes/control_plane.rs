//! A real API server and controller manager of Kubernetes. A member of Quorate is their store.

use std::path::PathBuf;
use std::process::Output;
use std::time::Instant;

use quorate_tests::cluster::Cluster;
use quorate_tests::foreign;
use quorate_tests::kubernetes::{ApiServer, STORE_FLAGS, spawn};
use quorate_tests::process::{Process, binary, without_settings};
use quorate_tests::wait::{PATIENCE, START_PATIENCE, until_within};
use quorate_tests::web::Web;
use serde_json::json;
use tokio::process::Command;

use super::kubelet::{NAMESPACES, NODE};

/// A command in a pod runs through the script that the kubelet has written. The wait of `kubectl delete` goes by name,
/// so on a busy machine it can wait for the successor of a pod.
const KUBECTL: &str = r#"
kubectl() {
    if [[ "$*" == "delete pod"* && "$*" != *--wait=false* ]]; then
        command kubectl "$@" --wait=false
        while [ "$(command kubectl get "${@:2}" --ignore-not-found --output 'jsonpath={..deletionTimestamp}')" ]; do sleep 0.3; done
        return
    fi
    if [ "$1" != exec ]; then command kubectl "$@"; return; fi
    shift
    if [ "$1" = --stdin ]; then shift; fi
    sh "pods/$(command kubectl config view --minify --output 'jsonpath={..namespace}').$1" "${@:3}"
}
"#;

pub struct ControlPlane {
    /// The API without TLS and credentials.
    pub api: Web,
    _controllers: Process,
    _server: ApiServer,
    store: Cluster,
    began: Instant,
}

impl ControlPlane {
    pub async fn start() -> Self {
        let store = Cluster::start_with(1, &STORE_FLAGS).await;
        let began = Instant::now();
        let server = ApiServer::start(&store, &[("old", NAMESPACES[0]), ("new", NAMESPACES[1])]).await;
        std::os::unix::fs::symlink(foreign::root().join("deploy"), store.dir().join("deploy")).unwrap();
        std::fs::create_dir(store.dir().join("pods")).unwrap();
        let at = store.dir().display();
        let manager = format!(
            "server/bin/kube-controller-manager --kubeconfig {at}/config --leader-elect=false --secure-port 0 --controllers \
             statefulset,daemonset,job,serviceaccount,disruption,garbagecollector,pvc-protection --use-service-account-credentials"
        );
        let controllers = spawn(store.dir(), &manager);
        let this = Self { api: server.api.clone(), _controllers: controllers, _server: server, store, began };
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": NODE}});
        this.run(&format!("kubectl create --filename - <<< '{node}'")).await;
        this
    }

    pub fn dir(&self) -> PathBuf {
        self.store.dir().to_owned()
    }

    /// Runs commands as an operator does, until the first failure.
    pub async fn try_run(&self, script: &str) -> Output {
        println!("{:.0?}: {script}", self.began.elapsed());
        let programs = ["helm", "client"].map(|name| foreign::installed().join(format!("kubernetes-{name}/bin")));
        let (own, usual) = (binary().parent().unwrap().to_owned(), std::env::var_os("PATH").unwrap());
        let path =
            std::env::join_paths(programs.into_iter().chain([own]).chain(std::env::split_paths(&usual))).unwrap();
        let mut shell = Command::from(without_settings(std::process::Command::new("timeout")));
        // After this timeout, the output shows which command hangs.
        shell.args(["--verbose", &START_PATIENCE.as_secs().to_string(), "bash"]);
        shell
            .args(["-o", "pipefail", "-ec", &format!("{KUBECTL}\n{script}")])
            .current_dir(self.dir())
            .env("PATH", path);
        shell.env("KUBECONFIG", self.dir().join("config")).env("HOME", self.dir());
        foreign::output(&mut shell, START_PATIENCE + PATIENCE).await
    }

    /// The same for commands that must fail with this reason.
    pub async fn refuses(&self, script: &str, reason: &str) {
        let output = self.try_run(script).await;
        let text = foreign::text(&output);
        assert!(!output.status.success() && text.contains(reason), "{script}\nwanted: {reason}\n{text}");
    }

    /// Repeats commands until they succeed.
    pub async fn until(&self, script: &str) {
        let look = async || {
            let output = self.try_run(&format!("{script} || {{ sleep 0.5; false; }}")).await;
            if output.status.success() { Ok(()) } else { Err(foreign::text(&output)) }
        };
        until_within(3 * PATIENCE, script, look).await;
    }

    /// Runs commands that must succeed. A pod that breaks the security level causes a warning.
    pub async fn run(&self, script: &str) -> String {
        let output = self.try_run(script).await;
        let text = foreign::text(&output);
        assert!(output.status.success() && !text.contains("PodSecurity"), "{script}\n{text}");
        text
    }
}
