//! Plays the scheduler and the kubelet of one node. A pod is a process with the user of the image, in a network namespace
//! and with mounts of its own. It gets the arguments, variables, volumes and probes that the API server has for it.
//!
//! Invariants:
//! - A volume belongs to the uid of its claim. So a new claim with the old name is empty.
//! - The pod of a Job shares the network namespace of the agent.
//! - Each image is the program of this build.
//! - Pods cannot resolve the names of another namespace, so it can stand for another cluster.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use quorate_tests::foreign;
use quorate_tests::netns::Network;
use quorate_tests::process::{Process, binary};
use quorate_tests::web::Web;
use serde_json::{Value as Json, json};
use tokio::time::{sleep, timeout};

pub const NODE: &str = "node-1";
pub const NAMESPACES: [&str; 2] = ["quorate", "second"];
pub const MEMBERS: usize = 3;
/// A slot is a network namespace. Those before this one belong to the members of each of `NAMESPACES`.
pub const AGENT_SLOT: usize = NAMESPACES.len() * MEMBERS;
const PAUSE: Duration = Duration::from_millis(250);
/// A container that has ended starts again after this time.
const BACK_OFF: Duration = Duration::from_secs(2);
/// A ready pod stays so while its probes fail for less than this time, as with three probes that are 5 s apart.
const PROBE_PATIENCE: Duration = Duration::from_secs(10);

pub struct Kubelet {
    api: Web,
    dir: PathBuf,
    pub network: Network,
    /// The slots whose containers cannot run, each with the image that cures it.
    sick: Mutex<BTreeMap<usize, String>>,
    fewest_members: AtomicUsize,
}

#[derive(Default)]
struct Container {
    process: Option<Process>,
    started: Option<Instant>,
    /// When this process has last passed its probes.
    passed: Option<Instant>,
    is_stopping: bool,
}

fn text(value: &Json) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Json) -> &[Json] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn namespace_of(pod: &Json) -> &str {
    text(&pod["metadata"]["namespace"])
}

fn first_slot(pod: &Json) -> usize {
    NAMESPACES.iter().position(|name| *name == namespace_of(pod)).unwrap() * MEMBERS
}

fn slot_of(pod: &Json) -> usize {
    let index = text(&pod["metadata"]["labels"]["apps.kubernetes.io/pod-index"]).parse::<usize>();
    index.map_or(AGENT_SLOT, |index| first_slot(pod) + index)
}

impl Kubelet {
    pub fn new(api: Web, dir: PathBuf) -> Self {
        let network = Network::new(AGENT_SLOT + 1);
        Self { api, dir, network, sick: Mutex::default(), fewest_members: AtomicUsize::new(0) }
    }

    /// Kills the container in this slot, and starts only one with the image `cure` there.
    pub fn sicken(&self, slot: usize, cure: &str) {
        self.sick.lock().unwrap().insert(slot, cure.to_owned());
    }

    pub fn heal(&self, slot: usize) {
        self.sick.lock().unwrap().remove(&slot);
    }

    /// The fewest containers since the last call that had become ready, and were not told to stop.
    pub fn take_fewest_members(&self) -> usize {
        self.fewest_members.swap(usize::MAX, Ordering::Relaxed)
    }

    /// Works until it is dropped.
    pub async fn run(&self) {
        let mut containers = BTreeMap::<String, Container>::new();
        loop {
            let pods = self.api.ok("GET /api/v1/pods", "").await;
            let looks = items(&pods["items"]).iter().map(|pod| {
                let uid = text(&pod["metadata"]["uid"]).to_owned();
                let mut container = containers.remove(&uid).unwrap_or_default();
                async move {
                    self.look_after(pod, &mut container).await;
                    (uid, container)
                }
            });
            containers = futures::future::join_all(looks).await.into_iter().collect();
            let serving = containers.values().filter(|it| it.passed.is_some() && !it.is_stopping).count();
            self.fewest_members.fetch_min(serving, Ordering::Relaxed);
            sleep(PAUSE).await;
        }
    }

    fn file(&self, pod: &Json, suffix: &str) -> PathBuf {
        self.dir.join(format!("pods/{}.{}{suffix}", namespace_of(pod), text(&pod["metadata"]["name"])))
    }

    async fn look_after(&self, pod: &Json, own: &mut Container) {
        let (name, uid) = (text(&pod["metadata"]["name"]), text(&pod["metadata"]["uid"]));
        let path = format!("/api/v1/namespaces/{}/pods/{name}", namespace_of(pod));
        let api = self.api.with_header("content-type", "application/json");
        let image = text(&pod["spec"]["containers"][0]["image"]);
        let is_sick = self.sick.lock().unwrap().get(&slot_of(pod)).is_some_and(|cure| cure != image);
        let ended = own.process.as_mut().and_then(Process::ended);
        if is_sick || ended.is_some() {
            (own.process, own.passed) = (None, None);
        }
        if ended.is_some_and(|status| status.success()) && pod["spec"]["restartPolicy"] == "OnFailure" {
            return self.report(&path, uid, json!({"phase": "Succeeded"})).await;
        }
        let is_deleted = !pod["metadata"]["deletionTimestamp"].is_null();
        match &own.process {
            None if is_deleted => {
                let now = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": uid}});
                api.text(&format!("DELETE {path}"), now.to_string()).await;
                return;
            }
            None if pod["status"]["phase"] == "Succeeded" => return,
            None if is_sick || own.started.is_some_and(|at| at.elapsed() < BACK_OFF) => {}
            None => match self.script(pod).await {
                Some(_) if pod["spec"]["nodeName"].is_null() => {
                    let binding = json!({"metadata": {"name": name, "uid": uid}, "target": {"name": NODE}});
                    api.text(&format!("POST {path}/binding"), binding.to_string()).await;
                }
                Some((script, arguments)) => {
                    own.process = Some(Process::start_program(&script, &arguments, &self.file(pod, ".log")));
                    own.started = Some(Instant::now());
                }
                None => {}
            },
            Some(process) if is_deleted => {
                if !std::mem::replace(&mut own.is_stopping, true) {
                    process.terminate();
                }
            }
            Some(_) => own.passed = self.passes_probes(pod).await.then(Instant::now).or(own.passed),
        }
        let is_ready = !is_deleted && own.passed.is_some_and(|at| at.elapsed() < PROBE_PATIENCE);
        let ready = if is_ready { "True" } else { "False" };
        let is_known =
            items(&pod["status"]["conditions"]).iter().any(|it| it["type"] == "Ready" && it["status"] == ready);
        if own.started.is_some() && !is_known {
            let now = std::process::Command::new("date").args(["-u", "+%FT%TZ"]).output().unwrap();
            let condition = json!({"type": "Ready", "status": ready, "lastTransitionTime": foreign::text(&now).trim()});
            self.report(&path, uid, json!({"phase": "Running", "conditions": [condition]})).await;
        }
    }

    async fn report(&self, path: &str, uid: &str, status: Json) {
        let change = json!({"metadata": {"uid": uid}, "status": status});
        let api = self.api.with_header("content-type", "application/merge-patch+json");
        api.text(&format!("PATCH {path}/status"), change.to_string()).await;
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

    async fn object(&self, pod: &Json, kind: &str, name: &Json) -> Option<Json> {
        let request = format!("GET /api/v1/namespaces/{}/{kind}/{}", namespace_of(pod), text(name));
        let (status, object) = self.api.json(&request, "").await;
        (status == 200 && object["metadata"]["deletionTimestamp"].is_null()).then_some(object)
    }

    /// The entries of a config map or a secret.
    async fn entries(&self, pod: &Json, kind: &str, name: &Json) -> Option<BTreeMap<String, String>> {
        let data = self.object(pod, kind, name).await?["data"].take();
        let mut entries: BTreeMap<String, String> = serde_json::from_value(data).unwrap();
        for value in entries.values_mut().filter(|_| kind == "secrets") {
            *value = String::from_utf8(BASE64_STANDARD.decode(&value).unwrap()).unwrap();
        }
        Some(entries)
    }

    /// Writes the script that runs a command in the pod, and gives it with the pod's command. `None`: a volume is missing.
    async fn script(&self, pod: &Json) -> Option<(PathBuf, Vec<String>)> {
        let container = &pod["spec"]["containers"][0];
        let set = text(&pod["metadata"]["labels"]["app"]).trim_end_matches("-agent").trim_end_matches("-account");
        let host = |index| format!("{} {set}-{index}.{set}-members", self.network.address(first_slot(pod) + index));
        std::fs::write(self.file(pod, ".hosts"), (0..MEMBERS).map(host).collect::<Vec<_>>().join("\n") + "\n").unwrap();
        let mut inner = format!(
            "mount --bind {} /etc/hosts\nmount -t tmpfs run /run\nmount -t tmpfs lib /var/lib\nmkdir /run/bin\n\
             touch /run/bin/quorate\nmount --bind {} /run/bin/quorate\n",
            self.file(pod, ".hosts").display(),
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
        writeln!(inner, "cd /\nexec {user} env -i PATH=/run/bin:/usr/bin {} \"$@\"", assigned.join(" ")).unwrap();
        let (script, next) = (self.file(pod, ""), self.file(pod, ".next"));
        let namespace = self.network.namespace(slot_of(pod));
        std::fs::write(&next, format!("exec ip netns exec {namespace} sh -ec '{inner}' pod \"$@\"\n")).unwrap();
        std::fs::rename(next, &script).unwrap();
        let command: Vec<&str> = match (items(&container["command"]), items(&container["args"])) {
            ([], []) => vec!["quorate", "serve"],
            ([], arguments) => ["quorate"].into_iter().chain(arguments.iter().map(text)).collect(),
            (command, arguments) => command.iter().chain(arguments).map(text).collect(),
        };
        let command = command.into_iter().map(|word| expand(word, &variables));
        Some(("sh".into(), [script.display().to_string()].into_iter().chain(command).collect()))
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
            let entries = self.entries(pod, kind, &named["name"]).await;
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
            Some(claim) => self.object(pod, "persistentvolumeclaims", &claim["claimName"]).await?,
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
            for (key, content) in self.entries(pod, kind, &source[name]).await? {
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
