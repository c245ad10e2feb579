//! Runs the steps of one sequence, and the checks after each.

use std::path::Path;
use std::process::{Command, Stdio};

use quorate::{KeyEdit, OwnerKind, Revision};
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;
use serde_json::Value as Json;
use tempfile::TempDir;

use super::checks::{self, Said};
use super::clients::Clients;
use super::steps::{KINDS, Place, Step, Tool};
use super::view::View;
use crate::support::without_settings;

/// Refusals with another exit code than 3 or 4. The checks hold after them too.
const REFUSALS: [&str; 4] = ["has no keys", "is not text", "has the instances of services", "to another key alone"];

pub struct Run<'a> {
    pub clients: Clients,
    cluster: &'a Cluster,
    source: &'a Cluster,
    files: TempDir,
    /// The tree at the beginning, and after each step.
    views: Vec<View>,
    said: Said,
    /// The keys that the dry run of this step has named.
    named: Option<Said>,
    broken: Vec<String>,
}

/// The keys in a list of a command's output.
fn keys(list: &Json) -> Said {
    let key = |item: &Json| item.get("key").unwrap_or(item).as_str().unwrap().to_owned();
    list.as_array().into_iter().flatten().map(key).collect()
}

impl<'a> Run<'a> {
    pub async fn begin(cluster: &'a Cluster, source: &'a Cluster) -> Self {
        let mut clients = Clients::connect(cluster).await;
        for kind in KINDS {
            clients.make(0, *kind).await;
        }
        let (views, files) = (vec![View::read(&mut clients).await], tempfile::tempdir().unwrap());
        assert_eq!(views[0].health.len(), 5, "all registrations count");
        std::fs::write(files.path().join("small.json"), r#"{"Plain": "file", "Flagged": "file"}"#).unwrap();
        Self { clients, cluster, source, files, views, said: Said::new(), named: None, broken: Vec::new() }
    }

    /// Returns the broken promises.
    pub async fn step(&mut self, step: &Step) -> Vec<String> {
        let before = self.now().clone();
        self.act(step).await;
        self.check(step.tool != Tool::Traffic).await;
        let has_changed = self.now().keys != before.keys;
        println!("{:?} changed the tree: {has_changed}", step.tool);
        if step.is_undone && step.tool != Tool::Traffic && has_changed {
            // The step may have set an ACL.
            let flag = "--widen-access --allow-plain";
            for top in self.clients.tops() {
                let (_, output) = self.command(&format!("revert {top} -r --yes --revision {} {flag}", before.revision));
                self.said.extend(keys(&output["acl_replaced"]));
            }
            self.check(true).await;
            self.broken.extend(checks::undo(&before, self.now()));
        }
        std::mem::take(&mut self.broken)
    }

    fn now(&self) -> &View {
        self.views.last().unwrap()
    }

    async fn check(&mut self, was_tool: bool) {
        let after = View::read(&mut self.clients).await;
        let (before, said) = (self.views.last().unwrap(), std::mem::take(&mut self.said));
        self.broken.extend(checks::secrets(before, &after, &said));
        if was_tool {
            self.broken.extend([checks::holders(before, &after, &said), checks::blockers(before, &after)].concat());
            self.broken.extend(checks::slots(before, &after, &said));
        }
        self.broken.extend(self.named.take().iter().flat_map(|named| checks::dry_run(before, &after, named)));
        self.broken.extend(checks::one_registry(&self.clients).await);
        self.broken.extend(checks::guards(&mut self.clients, &after).await);
        self.broken.extend(checks::queues(&mut self.clients, &after).await);
        // A new item turns a queue that was only a directory into a key.
        let is_stale = after
            .keys
            .keys()
            .filter_map(|key| key.split_once("/item-"))
            .any(|(queue, _)| !after.keys.contains_key(queue));
        self.views.push(if is_stale { View::read(&mut self.clients).await } else { after });
    }

    async fn act(&mut self, step: &Step) {
        let (path, to) = (self.clients.path(step.place), self.clients.path(step.destination()));
        // A file has names of its own, which belong into no queue.
        let directory =
            if let Place::Thing(area, _) = step.place { self.clients.path(Place::Area(area)) } else { path.clone() };
        let earlier = self.views[step.back % (self.views.len() - 1).max(1)].clone();
        let (verb, revision) = (step.tool.command().replace('-', " "), earlier.revision);
        let flag = |flag| if step.back.is_multiple_of(2) { flag } else { "" };
        let mode = ["--overwrite --accept-loss", "--merge --accept-loss", "--overwrite", ""][step.other % 4];
        let import = |from: &str| format!("{verb} --from {from} --to {directory} {mode}");
        let key = self.now().key_in_use(&path);
        match step.tool {
            Tool::Traffic => {
                let Place::Thing(area, kind) = step.place else { unreachable!() };
                self.clients.make(area, kind).await;
            }
            Tool::Copy => drop(self.command(&format!("cp {path} {to} {}", flag("--keep-leases")))),
            Tool::CopyInPages => drop(self.command(&format!("cp {path} {to} --resume {}", flag("--keep-leases")))),
            Tool::Move => self.take_away(&format!("mv {path} {to} {}", flag("--keep-leases")), &path),
            Tool::MoveInPages => self.take_away(&format!("mv {path} {to} --resume {}", flag("--keep-leases")), &path),
            Tool::Remove => self.take_away(&format!("rm -r {path}"), &path),
            Tool::RemoveKey => self.take_away(&format!("rm {key}"), &key),
            Tool::ForcedRemove => self.take_away(&format!("rm -r {path} --force"), &path),
            Tool::TxnRemove => self.remove_in_txn(&path),
            Tool::Put | Tool::PutWithTtl | Tool::TxnPut => self.put(step.tool, &key),
            Tool::Revoke => self.revoke_session(&key),
            Tool::Revert => drop(self.after_dry_run(&format!("revert {path} -r --revision {revision}"), "--yes").await),
            Tool::Edit => drop(self.command(&format!("edit {key}"))),
            Tool::Export | Tool::Import => {
                let file = format!("{}{}", self.views.len(), [".json", ".yaml", ".toml", "/"][step.other % 4]);
                // An import puts an old export back. After an export, the file goes to another place.
                let (revision, to) =
                    if step.tool == Tool::Import { (revision, &path) } else { (self.now().revision, &to) };
                if self.command(&format!("export {path} --to {file} --revision {revision}")).0 == 0 {
                    self.after_dry_run(&format!("import file {file} --to {to} {}", flag("--prune")), "--yes").await;
                }
            }
            Tool::Prune => {
                drop(self.after_dry_run(&format!("import file small.json --to {directory} --prune"), "--yes").await);
            }
            Tool::Rollout => {
                self.roll_out(&format!("rollout small.json --to {directory} {}", flag("--prune")), &directory).await;
            }
            Tool::SealRotate => self.seal_and_rotate(&path, flag("--include-leased")).await,
            Tool::ImportEtcd => drop(self.after_dry_run(&import(&self.source.places[0].client), "").await),
            Tool::ImportConsul => drop(self.after_dry_run(&import(self.source.consul(0)), "").await),
            Tool::ImportZookeeper => drop(self.after_dry_run(&import(self.source.zookeeper(0)), "").await),
            Tool::ConsulCopy => self.copy_as_consul(&path, &to).await,
            Tool::RestoreSnapshot => self.restore_snapshot(&earlier).await,
            Tool::ConsoleSave | Tool::ConsoleDelete | Tool::ConsoleRestore => {
                self.console(step.tool, &path, revision).await;
            }
        }
    }

    /// Writes the value that the key has, because `put` is the way to set a slot or an instance by hand.
    fn put(&mut self, tool: Tool, key: &str) {
        let Some(seen) = self.now().keys.get(key) else { return };
        // `--ttl` says that the key gets another lease. A held key and the record of a job must refuse that.
        let is_held = seen.holder.as_ref().is_some_and(|(_, session, _)| checks::waits(key) || session.is_string());
        let is_refused = is_held
            || key.ends_with("/nightly.slot") && self.now().keys.contains_key(&key.replace(".slot", ".last-run"));
        std::fs::write(self.files.path().join("value"), &seen.content.value).unwrap();
        std::fs::write(self.files.path().join("script"), format!("put {key} @value")).unwrap();
        self.command(&match tool {
            Tool::TxnPut => "txn script".to_owned(),
            Tool::PutWithTtl if is_refused => format!("put {key} @value --ttl 1h"),
            _ => format!("put {key} @value"),
        });
    }

    /// The end of a plain lease is the purpose of `lease revoke`, so only the leases of held keys are tried.
    fn revoke_session(&mut self, key: &str) {
        let lease = self.now().keys.get(key).filter(|_| checks::waits(key)).and_then(|seen| seen.holder.as_ref()?.0);
        if let Some(lease) = lease {
            self.command(&format!("lease revoke {lease}"));
        }
    }

    /// `txn` names no key. It takes instances, and the records of jobs that do not run.
    fn remove_in_txn(&mut self, path: &str) {
        let keys = self.now().keys.keys().filter(|key| Path::new(key).starts_with(path));
        self.said = keys.filter(|key| checks::is_job_record(key) || key.starts_with("/services/")).cloned().collect();
        std::fs::write(self.files.path().join("script"), format!("delete-tree {path}")).unwrap();
        self.take_away("txn script", path);
    }

    /// Runs a rollout, with a reader that accepts each candidate.
    async fn roll_out(&mut self, line: &str, path: &str) {
        let client = self.clients.native.clone();
        let reader = client.reader(path).start().unwrap();
        let accepting = tokio::spawn(async move {
            let mut offered = reader.candidate();
            while offered.changed().await.is_ok() {
                reader.report_candidate(offered.borrow_and_update().as_ref(), None);
            }
        });
        until("the reader is listed", || async { client.readers(path).await.unwrap().readers.pop().ok_or("none") })
            .await;
        self.command(&format!("{line} --yes --wait 0s"));
        accepting.abort();
    }

    /// Gives the keys at and below `path` a sealed value, and rotates it. Registrations keep their documents.
    async fn seal_and_rotate(&mut self, path: &str, flag: &str) {
        let made = self.program("seal keygen").output().unwrap();
        std::fs::write(self.files.path().join("own.key"), made.stdout).unwrap();
        std::fs::write(self.files.path().join("own.pub"), made.stderr).unwrap();
        let text = std::fs::File::open(self.files.path().join("small.json")).unwrap();
        let sealed = self.program("seal @own.pub").stdin(text).output().unwrap().stdout;
        let is_chosen = |key: &&String| {
            !key.starts_with("/services/") && !checks::is_job_record(key) && Path::new(key).starts_with(path)
        };
        let chosen: Said = self.now().keys.keys().filter(is_chosen).cloned().collect();
        for key in &chosen {
            self.clients.native.put(key.as_str(), sealed.clone()).keep_lease().await.unwrap();
        }
        self.check(true).await;
        self.after_dry_run(&format!("seal rotate {path} @own.pub --identity own.key {flag}"), "--yes").await;
        let after = View::read(&mut self.clients).await;
        let is_refused = flag.is_empty() && chosen.iter().any(|key| self.now().keys[key].holder.is_some());
        self.broken.extend(checks::rotation(self.now(), &after, &if is_refused { Said::new() } else { chosen }));
    }

    fn program(&self, line: &str) -> Command {
        let member = &self.cluster.places[0];
        let mut command = without_settings(Command::new(&member.program));
        command.args(line.split_whitespace()).env("QUORATE_ENDPOINTS", &member.client);
        command.env("VISUAL", "sed -i s/[0-9ni]/99/").env("XDG_STATE_HOME", self.files.path());
        command.current_dir(self.files.path()).stdin(Stdio::null());
        command
    }

    /// Returns the exit code and the output. The only failures are refusals.
    fn command(&mut self, line: &str) -> (i32, Json) {
        let output = self.program(line).args(["-o", "json"]).output().unwrap();
        let (code, errors) = (output.status.code().unwrap(), String::from_utf8_lossy(&output.stderr));
        if !matches!(code, 0 | 3 | 4) && !REFUSALS.iter().any(|refusal| errors.contains(refusal)) {
            self.broken.push(format!("command: `{line}` ends with {code}: {errors}"));
        }
        (code, serde_json::from_slice(&output.stdout).unwrap_or_default())
    }

    /// `rm` and `mv` take the keys with a plain lease that they are given, and must name all other keys in use. Only
    /// `--force` takes a held key.
    fn take_away(&mut self, line: &str, path: &str) {
        let is_plain = |key: &&String| key.starts_with(path) && !key.starts_with("/services/") && !checks::waits(key);
        let leased: Said =
            self.now().keys.keys().filter(is_plain).filter(|key| self.now().has_lease(key)).cloned().collect();
        let (_, output) = self.command(line);
        let is_held = |key: &String| {
            !key.starts_with("/services/") && self.now().keys.get(key).is_some_and(|seen| seen.holder.is_some())
        };
        let named = keys(&output["in_use"]).into_iter().filter(|key| line.ends_with("--force") || !is_held(key));
        let named: Said = named.collect();
        self.said.extend([leased, named, keys(&output["acl_replaced"])].into_iter().flatten());
    }

    async fn after_dry_run(&mut self, line: &str, consent: &str) -> Json {
        let revision = async |clients: &Clients| clients.native.get("/").await.unwrap().header.revision;
        let before = revision(&self.clients).await;
        let (dry_code, dry) = self.command(&format!("{line} --dry-run"));
        if revision(&self.clients).await != before && View::read(&mut self.clients).await.keys != self.now().keys {
            self.broken.push(format!("dry run: `{line}` has written"));
        }
        let (code, output) = self.command(&format!("{line} {consent}"));
        if code != dry_code || ["left_out", "spared", "acl_replaced"].iter().any(|list| dry[list] != output[list]) {
            self.broken.push(format!("dry run: `{line}` promised {dry_code} {dry}, and gave {code} {output}"));
        }
        self.named = Some(if dry_code == 0 { keys(&dry["changes"]) } else { Said::new() });
        output
    }

    /// The requests of `consul kv export` and `import`. Consul's clients know no ACL, so the values stay out.
    async fn copy_as_consul(&self, from: &str, to: &str) {
        let (_, listed) = self.clients.consul.text(&format!("GET /v1/kv{from}/?recurse"), "").await;
        for entry in serde_json::from_str::<Vec<Json>>(&listed).unwrap_or_default() {
            let key = format!("{to}{}", &entry["Key"].as_str().unwrap()[from.len() - 1..]);
            if !self.now().keys.contains_key(&key) {
                self.clients.consul.ok(&format!("PUT /v1/kv{key}?flags={}", entry["Flags"]), "copy").await;
            }
        }
    }

    async fn restore_snapshot(&mut self, earlier: &View) {
        let restored = super::prepare();
        let flags = restored.places[0].arguments()[..8].join(" ") + " --copy";
        assert_eq!(self.command("snapshot save snapshot --overwrite").0, 0);
        assert_eq!(self.command(&format!("snapshot restore snapshot {flags} --revision {}", earlier.revision)).0, 0);
        let restored = restored.started().await;
        let mut clients = Clients::connect(&restored).await;
        clients.name.clone_from(&self.clients.name);
        let view = View::read(&mut clients).await;
        let queues = checks::queues(&mut clients, &view).await;
        self.broken
            .extend([checks::secrets(earlier, &view, &Said::new()), checks::undo(earlier, &view), queues].concat());
    }

    /// The calls behind the console's buttons. `tests/console` checks its questions in a browser.
    async fn console(&mut self, button: Tool, path: &str, revision: i64) {
        let native = self.clients.native.clone();
        let present = native.get(path).inspect().await.unwrap().keys.pop();
        let old = native.get(path).at(Revision(revision)).inspect().await.unwrap().keys.pop();
        match (button, present, old) {
            (Tool::ConsoleDelete, ..) => {
                let keys = native.range(path, format!("{path}0")).inspect().await.unwrap().keys;
                let owned = keys.iter().filter(|key| key.owner.is_some());
                self.said.extend(owned.map(|key| String::from_utf8_lossy(&key.kv.key).into_owned()));
                self.clients.http.text(&format!("DELETE /v1/keys{path}?recursive"), "").await;
            }
            (Tool::ConsoleRestore, None, Some(old))
                if old.owner.as_ref().is_none_or(|owner| {
                    !owner.never_copied
                        && matches!(owner.kind, OwnerKind::Lease | OwnerKind::ConsulLock | OwnerKind::JobRecord)
                }) =>
            {
                let edit = KeyEdit::put(path, old.kv.value).attributes(&old.attributes.unwrap()).expect_absent();
                native.apply([edit]).await.unwrap();
            }
            (_, Some(present), _) => drop(native.put(path, present.kv.value).keep_lease().await.unwrap()),
            _ => {}
        }
    }
}
