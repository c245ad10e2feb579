//! Sends the steps of one run to one server, and writes its answers so that they can be compared.
//!
//! Invariants:
//! - An answer has no ids of sessions and no indexes. An index is replaced by its relation to the previous one.
//! - A list of the whole cluster keeps only the elements of this run.
//! - Only lists that Consul leaves unordered are sorted.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt::Write as _;

use quorate_tests::wait::until;
use quorate_tests::web::Web;
use serde_json::{Value as Json, json};

use super::step::{HOSTS, Manner, Step};

const UNKNOWN_SESSION: &str = "00000000-0000-0000-0000-000000000001";
/// Stands for the index of a missing key.
const SOME_INDEX: u64 = 7;

pub struct Target {
    /// The servers of each host. Its requests go to them in turn.
    members: Vec<Vec<Web>>,
    requests: usize,
    base: String,
    sessions: Vec<String>,
    slots: BTreeMap<String, String>,
    /// The last `CreateIndex` and `ModifyIndex` of each key, session, instance and check.
    indexes: BTreeMap<String, u64>,
    /// The last `X-Consul-Index` of each read, with its body.
    reads: BTreeMap<String, (u64, Json)>,
}

/// An answer as it arrives.
#[derive(Clone, Debug)]
pub struct Received {
    pub status: u16,
    pub index: Option<u64>,
    /// The other headers that clients read.
    pub headers: Json,
    pub text: String,
}

impl Target {
    pub fn new(members: &[Vec<Web>], base: &str) -> Self {
        let (sessions, slots, indexes, reads) = Default::default();
        let (members, base) = (members.to_vec(), base.to_owned());
        Self { members, requests: 0, base, sessions, slots, indexes, reads }
    }

    /// `next` is the step that must end a blocking query.
    pub async fn take(&mut self, step: &Step, next: Option<&Step>) -> Received {
        let (line, body) = self.request(step).await;
        let web = self.member(step.host);
        let received = match &step.manner {
            Manner::Once | Manner::Differs(..) => send(&web, &line, &body).await,
            Manner::Until(wanted) => {
                until(&step.text, || async {
                    let received = send(&web, &line, &body).await;
                    if received.text.starts_with(wanted) { Ok(received) } else { Err(received) }
                })
                .await
            }
            Manner::Wait => self.wait(&web, &line, next.expect("a step after WAIT")).await,
        };
        if step.route() == "session/create" && received.status == 200 {
            let id = serde_json::from_str::<Json>(&received.text).unwrap()["ID"].as_str().unwrap().to_owned();
            self.slots.insert(format!("s{}", step.param("slot").unwrap_or_default()), id.clone());
            self.sessions.push(id);
        }
        received
    }

    /// Blocks until the answer differs. Both servers may answer earlier, and then the query is repeated.
    async fn wait(&mut self, web: &Web, line: &str, change: &Step) -> Received {
        let before = send(web, line, "").await;
        let blocked = async {
            let mut last = before.clone();
            while last.text == before.text {
                let joint = if line.contains('?') { '&' } else { '?' };
                last = send(web, &format!("{line}{joint}wait=10m&index={}", last.index.unwrap()), "").await;
            }
            last
        };
        let ((write, body), other) = (self.request(change).await, self.member(change.host));
        let writing = async {
            // This query times out without a change. The other one has very likely arrived by then.
            let joint = if line.contains('?') { '&' } else { '?' };
            let timed_out = send(web, &format!("{line}{joint}wait=30ms&index={}", before.index.unwrap()), "").await;
            assert_eq!((timed_out.status, &timed_out.text), (before.status, &before.text), "{line}");
            assert_eq!(send(&other, &write, &body).await.status, 200, "{write}");
        };
        tokio::join!(blocked, writing).0
    }

    /// Removes the instances and sessions of this run, so that the lists of later runs stay short.
    pub async fn clean_up(&mut self) {
        for host in 0..HOSTS.len() {
            let (web, sessions) = (self.member(host), std::mem::take(&mut self.sessions));
            let instances = web.ok("GET /v1/agent/services", "").await;
            let instances = instances.as_object().unwrap().keys().filter(|id| id.starts_with(&self.base));
            let paths = instances.map(|id| format!("agent/service/deregister/{}", encoded(id)));
            for path in paths.chain(sessions.iter().map(|id| format!("session/destroy/{id}"))) {
                assert_eq!(web.text(&format!("PUT /v1/{path}"), "").await.0, 200, "{path}");
            }
        }
    }

    fn member(&mut self, host: usize) -> Web {
        self.requests += 1;
        self.members[host][self.requests % self.members[host].len()].clone()
    }

    async fn request(&self, step: &Step) -> (String, String) {
        (format!("{} /v1/{}", step.verb, encoded(&self.filled(&step.path).await)), self.filled(&step.body).await)
    }

    async fn filled(&self, text: &str) -> String {
        let mut pieces = text.split('<');
        let mut out = pieces.next().unwrap().to_owned();
        for piece in pieces {
            let (name, rest) = piece.split_once('>').unwrap();
            out += &match name.split_once(':') {
                Some((count, text)) if count.parse::<usize>().is_ok() => vec![text; count.parse().unwrap()].join(","),
                Some((which, key)) => (self.index_of(key).await - u64::from(which == "older")).to_string(),
                None => self.slots.get(name).map_or(UNKNOWN_SESSION, String::as_str).to_owned(),
            };
            out += rest;
        }
        out.replace('~', &self.base)
    }

    async fn index_of(&self, key: &str) -> u64 {
        let read = send(&self.members[0][0], &format!("GET /v1/kv/{}/{}", self.base, encoded(key)), "").await;
        read.index.filter(|_| read.status == 200).unwrap_or(SOME_INDEX)
    }

    /// The comparable form of an answer: `status`, `headers`, `index` and `body`.
    pub fn describe(&mut self, step: &Step, received: &Received) -> Json {
        let mut text = received.text.replace(&self.base, "~");
        for (number, id) in self.sessions.iter().enumerate() {
            text = text.replace(id, &format!("session {number:02}"));
        }
        let is_json = received.headers["Content-Type"] == "application/json";
        let mut body = if is_json { serde_json::from_str(&text).expect(&text) } else { Json::String(text) };
        tidy(&step.route(), &mut body);
        if let Some(entries) = body.as_array_mut().filter(|_| step.param("passing").is_some()) {
            // Consul puts its last entry in the place of one that it leaves out.
            entries.sort_by_key(|entry| (entry["Node"]["Node"].to_string(), entry["Service"]["ID"].to_string()));
        }
        let is_read = matches!(received.status, 200 | 404) && step.verb == "GET";
        let index = received.index.filter(|_| is_read).map(|index| self.relate_header(step, index, &body));
        // The results of a transaction may show a state that the key never has.
        let mut indexes = self.indexes.clone();
        relate_fields(&mut body, "", &self.indexes, &mut indexes);
        if step.route() != "txn" {
            self.indexes = indexes;
        }
        json!({"status": received.status, "headers": received.headers, "index": index, "body": body})
    }

    fn relate_header(&mut self, step: &Step, index: u64, body: &Json) -> Json {
        let last = self.reads.insert(step.path.clone(), (index, body.clone()));
        let newest = body.as_array().into_iter().flatten().filter_map(|entry| entry["ModifyIndex"].as_u64()).max();
        // Clients pass the index of a key to `cas`.
        let fits = newest.is_none_or(|newest| if step.reads_one_key() { index == newest } else { index >= newest });
        let is_changed = last.as_ref().is_some_and(|(_, before)| before != body);
        json!({"relation": relation(last.map(|(before, _)| before), index), "fits": fits, "changed": is_changed})
    }
}

async fn send(web: &Web, line: &str, body: &str) -> Received {
    let reply = web.send(line, body.to_owned()).await.expect(line);
    let header = |name: &str| reply.headers.get(name).map(|value| value.to_str().unwrap().to_owned());
    let index = header("X-Consul-Index").map(|text| text.parse().expect("a number as the index"));
    let headers = json!({
        "Content-Type": header("Content-Type").map(|text| text.split(';').next().unwrap().to_owned()),
        "X-Consul-KnownLeader": header("X-Consul-KnownLeader"),
        "X-Consul-LastContact": header("X-Consul-LastContact").map(|text| text.parse::<u64>().is_ok()),
    });
    Received { status: reply.status, index, headers, text: reply.rest().await.expect(line) }
}

fn encoded(path: &str) -> String {
    path.bytes().fold(String::new(), |mut out, byte| {
        if byte.is_ascii_graphic() && !b"\"`[]\\^|".contains(&byte) {
            out.push(char::from(byte));
        } else {
            let _ = write!(out, "%{byte:02X}");
        }
        out
    })
}

/// Removes the elements of other runs, and sorts the lists that have no order.
fn tidy(route: &str, body: &mut Json) {
    let sort = |list: &mut Json, field: &str| {
        let key = |element: &Json| element.get(field).unwrap_or(element).to_string();
        list.as_array_mut().into_iter().for_each(|list| list.sort_by_key(key));
    };
    // Quorate takes the address of these nodes from an instance, which may belong to another run.
    let nodes = match (route, &mut *body) {
        ("catalog/nodes", Json::Array(nodes)) => nodes.iter_mut().collect(),
        ("catalog/node" | "catalog/node-services", one) => Vec::from_iter(one.get_mut("Node")),
        _ => Vec::new(),
    };
    nodes.into_iter().filter(|node| is_of_host(node)).for_each(|node| node["Address"] = "any".into());
    match route {
        "agent/services" | "agent/checks" | "health/state" | "health/node" | "catalog/nodes" => keep_own(body),
        "catalog/node" | "catalog/node-services" => body.get_mut("Services").into_iter().for_each(keep_own),
        "catalog/services" => {
            keep_own(body);
            body.as_object_mut().into_iter().flatten().for_each(|(_, tags)| sort(tags, ""));
        }
        "session/list" | "session/node" => {
            keep_own(body);
            sort(body, "ID");
        }
        "agent/health/service" => {
            let instances = match body {
                Json::Array(instances) => &mut instances[..],
                one => std::slice::from_mut(one),
            };
            instances.sort_by_key(|instance| instance["Service"]["ID"].to_string());
            instances.iter_mut().filter_map(|one| one.get_mut("Checks")).for_each(|checks| sort(checks, "CheckID"));
        }
        "txn" => {
            for error in body.get_mut("Errors").and_then(Json::as_array_mut).into_iter().flatten() {
                if let Some((start, _)) = error["What"].as_str().unwrap().split_once("current modify index ") {
                    error["What"] = format!("{start}current modify index").into();
                }
            }
        }
        _ => {}
    }
}

pub fn is_of_host(element: &Json) -> bool {
    HOSTS.iter().any(|host| element["Node"] == *host)
}

fn keep_own(list: &mut Json) {
    let is_of_node = |element: &Json| {
        element["Node"] == quorate_tests::consul::NODE && (element["ServiceID"] == "" || element["Address"].is_string())
    };
    match list {
        Json::Array(elements) => elements.retain(|element| element.to_string().contains('~') || is_of_node(element)),
        Json::Object(fields) => fields.retain(|name, field| name.contains('~') || field["Notes"] == "~"),
        _ => {}
    }
}

fn relate_fields(value: &mut Json, node: &str, before: &BTreeMap<String, u64>, after: &mut BTreeMap<String, u64>) {
    match value {
        Json::Array(elements) => elements.iter_mut().for_each(|element| relate_fields(element, node, before, after)),
        Json::Object(fields) => {
            let own = fields.get("Node").and_then(|it| it.get("Node").unwrap_or(it).as_str());
            let node = own.unwrap_or(node).to_owned();
            let names = ["Key", "CheckID", "ServiceID", "ID"];
            let thing = names.iter().find_map(|name| Some(format!("{name} {}", fields.get(*name)?)));
            for (name, field) in fields {
                match (name.as_str(), field.as_u64()) {
                    ("CreateIndex" | "ModifyIndex", Some(index)) => {
                        let label = format!("{node} {thing:?} {name}");
                        *field = relation(before.get(&label).copied(), index).into();
                        after.extend((index > 0).then_some((label, index)));
                    }
                    _ => relate_fields(field, &node, before, after),
                }
            }
        }
        _ => {}
    }
}

fn relation(before: Option<u64>, now: u64) -> &'static str {
    match before.map(|before| now.cmp(&before)) {
        _ if now == 0 => "zero",
        None => "first",
        Some(Ordering::Less) => "lower",
        Some(Ordering::Equal) => "equal",
        Some(Ordering::Greater) => "higher",
    }
}
