//! A real API server and controller manager of Kubernetes. A member of Quorate is their store.

use std::path::PathBuf;
use std::process::Output;

use quorate_tests::address::loopback;
use quorate_tests::cluster::Cluster;
use quorate_tests::foreign;
use quorate_tests::process::{Process, binary, without_settings};
use quorate_tests::wait::{PATIENCE, until};
use quorate_tests::web::Web;
use serde_json::json;
use tokio::process::Command;

use super::kubelet::NODE;

/// In a pod, `quorate` is the script that the kubelet has written for it.
const KUBECTL_EXEC: &str = r#"
kubectl() {
    if [ "$1" != exec ]; then command kubectl "$@"; return; fi
    shift
    if [ "$1" = --stdin ]; then shift; fi
    sh "pods/$1" "${@:4}"
}
"#;

pub struct ControlPlane {
    /// The API without TLS and credentials.
    pub api: Web,
    processes: Vec<Process>,
    store: Cluster,
}

impl ControlPlane {
    pub async fn start() -> Self {
        foreign::install_only("kubernetes").await;
        let (store, host) = (Cluster::start_with(1, &["--watch-progress-s", "5"]).await, loopback());
        let mut this = Self { api: Web::new(&format!("{host}:8001")), processes: Vec::new(), store };
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": {"server": format!("https://{host}:6443"), "insecure-skip-tls-verify": true}}],
            "users": [{"name": "test", "user": {"token": "admin"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        });
        std::fs::write(this.dir().join("config"), config.to_string()).unwrap();
        std::os::unix::fs::symlink(foreign::root().join("deploy"), this.dir().join("deploy")).unwrap();
        this.run("echo admin,admin,1,system:masters > tokens; openssl genrsa -out accounts.key 2048; mkdir pods").await;
        let (at, store) = (this.dir().display().to_string(), this.store.endpoints().remove(0));
        this.spawn(&format!(
            "server/bin/kube-apiserver --etcd-servers {store} --cert-dir {at}/api --bind-address {host} --advertise-address \
             {host} --endpoint-reconciler-type none --token-auth-file {at}/tokens --service-cluster-ip-range 10.0.0.0/24 \
             --service-account-issuer test --service-account-key-file {at}/accounts.key --service-account-signing-key-file \
             {at}/accounts.key --disable-admission-plugins TaintNodesByCondition"
        ));
        this.spawn(&format!("client/bin/kubectl --kubeconfig {at}/config proxy --address {host} --accept-hosts .*"));
        let is_ready =
            async || this.api.send("GET /readyz", "").await.ok().filter(|reply| reply.status == 200).ok_or(());
        until("the API server", is_ready).await;
        this.spawn(&format!(
            "server/bin/kube-controller-manager --kubeconfig {at}/config --leader-elect=false --secure-port 0 --controllers \
             statefulset,daemonset,serviceaccount,disruption,garbagecollector,pvc-protection"
        ));
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": NODE}});
        this.run(&format!("kubectl create --filename - <<< '{node}'")).await;
        this
    }

    pub fn dir(&self) -> PathBuf {
        self.store.dir().to_owned()
    }

    fn spawn(&mut self, line: &str) {
        let mut words = line.split_whitespace().map(str::to_owned);
        let program = foreign::installed().join(format!("kubernetes-{}", words.next().unwrap()));
        let log = self.dir().join(program.file_name().unwrap()).with_extension("log");
        self.processes.push(Process::start_program(&program, &words.collect::<Vec<_>>(), &log));
    }

    /// Runs commands as an operator does, until the first failure.
    pub async fn try_run(&self, script: &str) -> Output {
        let programs = ["helm", "client"].map(|name| foreign::installed().join(format!("kubernetes-{name}/bin")));
        let (own, usual) = (binary().parent().unwrap().to_owned(), std::env::var_os("PATH").unwrap());
        let path =
            std::env::join_paths(programs.into_iter().chain([own]).chain(std::env::split_paths(&usual))).unwrap();
        let mut shell = Command::from(without_settings(std::process::Command::new("bash")));
        shell.args(["-ec", &format!("{KUBECTL_EXEC}\n{script}")]).current_dir(self.dir()).env("PATH", path);
        shell.env("KUBECONFIG", self.dir().join("config")).env("HOME", self.dir());
        foreign::output(&mut shell, 3 * PATIENCE).await
    }

    /// The same for commands that must succeed. A pod that breaks the security level causes a warning.
    pub async fn run(&self, script: &str) -> String {
        let output = self.try_run(script).await;
        let text = foreign::text(&output);
        assert!(output.status.success() && !text.contains("PodSecurity"), "{script}\n{text}");
        text
    }
}
