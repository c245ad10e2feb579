//! Plays the scheduler and the kubelet of one node. A pod is a process with the user of the image, in a network namespace
//! and with mounts of its own. It gets the arguments, variables, volumes and probes that the API server has for it.
//!
//! Invariants:
//! - A volume belongs to the uid of its claim. So a new claim with the old name is empty.
//! - Each image is the program of this build.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use quorate_tests::foreign;
use quorate_tests::netns::Network;
use quorate_tests::process::{Process, binary};
use quorate_tests::web::Web;
use serde_json::{Value as Json, json};
use tokio::time::{sleep, timeout};

pub const NODE: &str = "node-1";
/// The namespaces before this one belong to the members.
pub const AGENT_SLOT: usize = 3;
const API: &str = "/api/v1/namespaces/quorate";
const PAUSE: Duration = Duration::from_millis(250);

pub struct Kubelet {
    pub api: Web,
    pub dir: PathBuf,
    pub network: Arc<Network>,
}

struct RunningPod {
    process: Process,
    is_stopping: bool,
}

fn text(value: &Json) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Json) -> &[Json] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn slot_of(pod: &Json) -> usize {
    text(&pod["metadata"]["labels"]["apps.kubernetes.io/pod-index"]).parse().unwrap_or(AGENT_SLOT)
}

impl Kubelet {
    /// Works until it is dropped.
    pub async fn run(self) {
        let hosts =
            (0..AGENT_SLOT).map(|slot| format!("{} quorate-{slot}.quorate-members", self.network.address(slot)));
        std::fs::write(self.dir.join("hosts"), hosts.collect::<Vec<_>>().join("\n") + "\n").unwrap();
        let mut running = BTreeMap::<String, RunningPod>::new();
        loop {
            let pods = self.api.ok(&format!("GET {API}/pods"), "").await;
            running.retain(|uid, _| items(&pods["items"]).iter().any(|pod| pod["metadata"]["uid"] == *uid));
            for pod in items(&pods["items"]) {
                self.look_after(pod, &mut running).await;
            }
            sleep(PAUSE).await;
        }
    }

    async fn look_after(&self, pod: &Json, running: &mut BTreeMap<String, RunningPod>) {
        let (name, uid) = (text(&pod["metadata"]["name"]), text(&pod["metadata"]["uid"]));
        let (path, api) = (format!("{API}/pods/{name}"), self.api.with_header("content-type", "application/json"));
        if running.get_mut(uid).is_some_and(|pod| pod.process.ended().is_some()) {
            running.remove(uid);
        }
        let is_deleted = !pod["metadata"]["deletionTimestamp"].is_null();
        match running.get_mut(uid) {
            None if is_deleted => {
                let now = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": uid}});
                api.text(&format!("DELETE {path}"), now.to_string()).await;
            }
            None => match self.script(pod).await {
                Some(_) if pod["spec"]["nodeName"].is_null() => {
                    let binding = json!({"metadata": {"name": name, "uid": uid}, "target": {"name": NODE}});
                    api.text(&format!("POST {path}/binding"), binding.to_string()).await;
                }
                Some((script, arguments)) => {
                    let process =
                        Process::start_program(&script, &arguments, &self.dir.join(format!("pods/{name}.log")));
                    running.insert(uid.to_owned(), RunningPod { process, is_stopping: false });
                }
                None => {}
            },
            Some(own) => {
                if is_deleted && !std::mem::replace(&mut own.is_stopping, true) {
                    own.process.terminate();
                }
                let ready = if !is_deleted && self.passes_probes(pod).await { "True" } else { "False" };
                if !items(&pod["status"]["conditions"]).iter().any(|it| it["type"] == "Ready" && it["status"] == ready)
                {
                    let status = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": ready}]});
                    let change = json!({"metadata": {"uid": uid}, "status": status}).to_string();
                    let api = self.api.with_header("content-type", "application/merge-patch+json");
                    api.text(&format!("PATCH {path}/status"), change).await;
                }
            }
        }
    }

    async fn passes_probes(&self, pod: &Json) -> bool {
        let container = &pod["spec"]["containers"][0];
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"].map(|name| &container[name]) {
            let Some(action) = probe.get("httpGet").or_else(|| probe.get("tcpSocket")) else { continue };
            let port = items(&container["ports"]).iter().find(|port| port["name"] == action["port"]).unwrap();
            let address = format!("{}:{}", self.network.address(slot_of(pod)), port["containerPort"]);
            let passes = async {
                let Some(path) = action["path"].as_str() else {
                    return tokio::net::TcpStream::connect(address).await.is_ok();
                };
                Web::new(&address).send(&format!("GET {path}"), "").await.is_ok_and(|reply| reply.status == 200)
            };
            // The port of a member that waits for its cluster is silent. It must not hold up the other pods for long.
            if timeout(4 * PAUSE, passes).await != Ok(true) {
                return false;
            }
        }
        true
    }

    async fn object(&self, kind: &str, name: &Json) -> Option<Json> {
        let (status, object) = self.api.json(&format!("GET {API}/{kind}/{}", text(name)), "").await;
        (status == 200 && object["metadata"]["deletionTimestamp"].is_null()).then_some(object)
    }

    /// The entries of a config map or a secret.
    async fn entries(&self, kind: &str, name: &Json) -> Option<BTreeMap<String, String>> {
        let data = self.object(kind, name).await?["data"].take();
        let mut entries: BTreeMap<String, String> = serde_json::from_value(data).unwrap();
        for value in entries.values_mut().filter(|_| kind == "secrets") {
            *value = String::from_utf8(BASE64_STANDARD.decode(&value).unwrap()).unwrap();
        }
        Some(entries)
    }

    /// Writes the script that runs `quorate` in the pod, and gives it with the pod's arguments. `None`: a volume is missing.
    async fn script(&self, pod: &Json) -> Option<(PathBuf, Vec<String>)> {
        let container = &pod["spec"]["containers"][0];
        let mut inner = format!(
            "mount --bind {}/hosts /etc/hosts\nmount -t tmpfs run /run\nmount -t tmpfs lib /var/lib\ntouch /run/program\n\
             mount --bind {} /run/program\n",
            self.dir.display(),
            binary().display()
        );
        let mut mounts = items(&container["volumeMounts"]).to_vec();
        // The volumes are below it.
        mounts.sort_by_key(|mount| mount["mountPath"] == "/tmp");
        for mount in mounts {
            let volume = items(&pod["spec"]["volumes"]).iter().find(|volume| volume["name"] == mount["name"]).unwrap();
            let (source, target) = (self.volume(pod, volume).await?, text(&mount["mountPath"]));
            writeln!(inner, "mkdir -p {target}\nmount --bind {} {target}", source.display()).unwrap();
        }
        let variables = self.variables(pod).await?;
        let assigned: Vec<_> = variables.iter().map(|(name, value)| format!("{name}=\"{value}\"")).collect();
        let user = "setpriv --reuid 379 --regid 379 --clear-groups --no-new-privs";
        writeln!(inner, "cd /\nexec {user} env -i {} /run/program \"$@\"", assigned.join(" ")).unwrap();
        let (script, next) = (self.dir.join("pods").join(text(&pod["metadata"]["name"])), self.dir.join("pods/next"));
        let namespace = self.network.namespace(slot_of(pod));
        std::fs::write(&next, format!("exec ip netns exec {namespace} sh -ec '{inner}' pod \"$@\"\n")).unwrap();
        std::fs::rename(next, &script).unwrap();
        let arguments = items(&container["args"]).iter().map(|argument| expand(text(argument), &variables));
        let arguments: Vec<String> =
            if container["args"].is_null() { vec!["serve".to_owned()] } else { arguments.collect() };
        Some(("sh".into(), [vec![script.display().to_string()], arguments].concat()))
    }

    async fn variables(&self, pod: &Json) -> Option<BTreeMap<String, String>> {
        let image = std::fs::read_to_string(foreign::root().join("deploy/Dockerfile")).unwrap();
        let pairs = image.lines().find_map(|line| line.strip_prefix("ENV ")).unwrap().split(' ');
        let pairs = pairs.map(|pair| pair.split_once('=').unwrap());
        let mut variables: BTreeMap<_, _> = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let container = &pod["spec"]["containers"][0];
        for source in items(&container["envFrom"]) {
            let (kind, named) =
                source.get("secretRef").map_or(("configmaps", &source["configMapRef"]), |it| ("secrets", it));
            let entries = self.entries(kind, &named["name"]).await;
            variables.extend(entries.or_else(|| (named["optional"] == true).then(BTreeMap::new))?);
        }
        for variable in items(&container["env"]) {
            let value = match text(&variable["valueFrom"]["fieldRef"]["fieldPath"]) {
                "" => expand(text(&variable["value"]), &variables),
                "status.hostIP" => self.network.address(AGENT_SLOT),
                field => text(field.split('.').fold(pod, |object, name| &object[name])).to_owned(),
            };
            variables.insert(text(&variable["name"]).to_owned(), value);
        }
        Some(variables)
    }

    /// The directory of a volume. It belongs to root, and to the pod's `fsGroup`.
    async fn volume(&self, pod: &Json, volume: &Json) -> Option<PathBuf> {
        let owner = match volume.get("persistentVolumeClaim") {
            Some(claim) => self.object("persistentvolumeclaims", &claim["claimName"]).await?,
            None => pod.clone(),
        };
        let dir = self.dir.join("volumes").join(text(&owner["metadata"]["uid"])).join(text(&volume["name"]));
        let give = |path: &std::path::Path, mode: u64| {
            let group = pod["spec"]["securityContext"]["fsGroup"].as_u64().map(|group| group.try_into().unwrap());
            std::os::unix::fs::chown(path, None, group).unwrap();
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode.try_into().unwrap())).unwrap();
        };
        std::fs::create_dir_all(&dir).unwrap();
        give(&dir, 0o2775);
        for (field, kind, name) in [("secret", "secrets", "secretName"), ("configMap", "configmaps", "name")] {
            let Some(source) = volume.get(field) else { continue };
            for (key, content) in self.entries(kind, &source[name]).await? {
                if source["items"].is_null() || items(&source["items"]).iter().any(|item| item["key"] == key) {
                    std::fs::write(dir.join(&key), content).unwrap();
                    give(&dir.join(key), source["defaultMode"].as_u64().unwrap());
                }
            }
        }
        Some(dir)
    }
}

fn expand(text: &str, variables: &BTreeMap<String, String>) -> String {
    variables.iter().fold(text.to_owned(), |text, (name, value)| text.replace(&format!("$({name})"), value))
}
