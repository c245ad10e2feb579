//! `quorate status`: shows the cluster as each member sees it.
//!
//! Invariants:
//! - A member that does not answer has a row too, which says so.

mod standby;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use quorate::{Client, Member, Status};
use quorate_base::runbook::split_alarm;
use serde_json::{Value as Json, json};

use crate::connection::Connection;
use crate::failure::Failure;
use crate::output::{Output, byte_count, note};
use standby::Standby;

pub const EXAMPLES: &str = "\
Finds all members through --endpoints, and asks each of them. Needs no quorum. Exit code 5 if no member answers, or no \
member knows a leader; members notice its loss after a few seconds. Exit code 1 if the members belong to different clusters. The digest is a checksum of all writes so \
far: members with the same applied index must have the same digest. With access control, it needs the right `cluster`.
A line for each observer says whether it is fit for a failover, and how old its data is.

Examples:
  quorate status
  quorate status --output json
  quorate status --endpoints 10.0.0.1:2379,10.0.0.2:2379";

#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Ask only the members in --endpoints
    #[arg(long)]
    pub only_endpoints: bool,
}

/// The answer of one member.
pub struct Row {
    pub endpoint: String,
    name: Option<String>,
    /// Set only for a member that does not answer.
    is_listed_as_observer: bool,
    pub status: Result<Status, Failure>,
}

pub async fn run(args: StatusArgs, connection: &Connection, output: Output) -> Result<(), Failure> {
    let connection = connection.within(connection.timeout.min(PATIENCE));
    let client = connection.client()?;
    let mut rows = of_members(&client, &connection, args.only_endpoints).await;
    join_all(rows.iter_mut().map(|row| row.ask_for_digest(&client))).await;
    mark_silent_observers(&client, &mut rows).await;
    let printed = if output.is_json() { print_json(&rows, output) } else { print_table(&rows, output) };
    printed?;
    if !output.is_json() {
        super::upgrade::reminder(&rows).inspect(|text| note(text));
    }
    verdict(&rows)?;
    let labels: Vec<String> = rows.iter().map(Row::label).collect();
    let ids = rows.iter().zip(&labels).filter_map(|(row, name)| Some((name.as_str(), row.cluster_id()?)));
    different_clusters(ids).map_or(Ok(()), |problem| Err(Failure::Failed(problem)))
}

/// Names the members of each cluster, if there are several. The id 0 is that of a member without a cluster.
pub fn different_clusters<'a>(members: impl Iterator<Item = (&'a str, u64)>) -> Option<String> {
    let mut by_id: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
    for (name, id) in members.filter(|(_, id)| *id != 0) {
        by_id.entry(id).or_default().push(name);
    }
    let groups: Vec<String> = by_id.iter().map(|(id, names)| format!("{id:016x} ({})", names.join(", "))).collect();
    (groups.len() > 1).then(|| format!("the members belong to different clusters: {}", groups.join(", ")))
}

/// Asks the endpoints, and all other members that they know. The rows are in the order of the names.
///
/// Send further requests to these members with the same client. Behind a load balancer, another one may reach other members.
pub async fn of_members(client: &Client, connection: &Connection, only_endpoints: bool) -> Vec<Row> {
    let mut rows = ask_endpoints(client, connection).await;
    if !only_endpoints && rows.iter().any(|row| row.status.is_ok()) {
        let others = other_members(client, &mut rows).await;
        rows.extend(ask(client, others).await);
    }
    rows.sort_by_key(Row::order);
    rows
}

/// A single member answers at once or not at all, so this wait is shorter than that for a quorum.
pub const PATIENCE: Duration = Duration::from_secs(3);

async fn ask_endpoints(client: &Client, connection: &Connection) -> Vec<Row> {
    ask(client, connection.endpoints.iter().map(|endpoint| (None, endpoint.clone())).collect()).await
}

async fn ask(client: &Client, endpoints: Vec<(Option<String>, String)>) -> Vec<Row> {
    join_all(endpoints.into_iter().map(async |(name, endpoint)| {
        let status = if endpoint.is_empty() {
            Err(Failure::Unavailable("listed as a member, but not started yet".to_owned()))
        } else {
            client.status_of(&endpoint).await.map_err(Failure::from)
        };
        Row { endpoint, name, is_listed_as_observer: false, status }
    }))
    .await
}

/// Finds members that have not been asked yet. Also adds the names, which silent members and new ones do not tell.
async fn other_members(client: &Client, asked: &mut [Row]) -> Vec<(Option<String>, String)> {
    let Ok(found) = client.members_serializable().await else { return Vec::new() };
    for row in asked.iter_mut() {
        let member = found.members.iter().find(|member| member.client_address == row.endpoint);
        row.name = member.map(|member| member.name.clone());
    }
    let known: BTreeSet<_> = asked.iter().filter_map(|row| row.status.as_ref().ok()).map(|s| s.header.member).collect();
    let endpoints: BTreeSet<&String> = asked.iter().map(|row| &row.endpoint).collect();
    let unknown = |member: &Member| !known.contains(&member.id) && !endpoints.contains(&member.client_address);
    // A member that has never started may have no name.
    let label =
        |member: &Member| if member.name.is_empty() { member.peer_address.clone() } else { member.name.clone() };
    found.members.into_iter().filter(unknown).map(|member| (Some(label(&member)), member.client_address)).collect()
}

async fn mark_silent_observers(client: &Client, rows: &mut [Row]) {
    let is_silent = |row: &Row| row.status.is_err() && row.name.is_some();
    if rows.iter().any(is_silent)
        && let Ok((found, observers)) = tokio::try_join!(client.members_serializable(), client.observers())
    {
        let observers = found.members.iter().filter(|member| member.id.is_some_and(|id| observers.contains(&id)));
        for row in rows.iter_mut().filter(|row| is_silent(row)) {
            row.is_listed_as_observer = observers.clone().any(|member| member.client_address == row.endpoint);
        }
    }
}

/// Fails if no member answers, or if none knows a leader.
pub fn verdict(rows: &[Row]) -> Result<(), Failure> {
    let mut answers = rows.iter().filter_map(|row| row.status.as_ref().ok()).peekable();
    if answers.peek().is_none() {
        let reasons = rows.iter().filter_map(|row| row.status.as_ref().err()).map(ToString::to_string);
        return Err(Failure::Unavailable(format!("no member answered: {}", reasons.collect::<Vec<_>>().join("; "))));
    }
    if answers.all(|status| status.leader.is_none()) {
        return Err(Failure::Unavailable("no member knows a leader: the cluster has no quorum".to_owned()));
    }
    Ok(())
}

impl Row {
    /// The name of the member, or its address if the name is not known.
    pub fn label(&self) -> String {
        let (name, endpoint) = self.order();
        if name.is_empty() { endpoint } else { name }
    }

    fn cluster_id(&self) -> Option<u64> {
        Some(self.status.as_ref().ok()?.header.cluster_id)
    }

    /// Adds a digest that access control has withheld. A client does not log in for a status, because a login needs a
    /// quorum.
    async fn ask_for_digest(&mut self, client: &Client) {
        if let Ok(status) = &mut self.status
            && Self::digest(status).is_none()
            && status.leader.is_some()
            && let Ok(found) = client.digest_of(&self.endpoint, None).await
        {
            (status.digest, status.digest_index) = (found.digest, found.log_index);
        }
    }

    fn digest(status: &Status) -> Option<String> {
        ((status.digest, status.digest_index) != (0, 0)).then(|| format!("{:016x}", status.digest))
    }

    fn order(&self) -> (String, String) {
        let name = match &self.status {
            Ok(status) if status.member.id.is_some() => status.member.name.clone(),
            _ => self.name.clone().unwrap_or_default(),
        };
        (name, self.endpoint.clone())
    }

    fn role(status: &Status) -> &'static str {
        match (
            status.learner || status.member.id.is_none(),
            status.leader.is_some() && status.leader == status.member.id,
        ) {
            (true, _) if status.observer => "observer",
            (true, _) => "learner",
            (false, true) => "leader",
            (false, false) => "follower",
        }
    }

    fn cells(&self) -> Vec<String> {
        let Ok(status) = &self.status else {
            let name = self.name.clone().unwrap_or_else(|| "?".to_owned());
            let why = if self.endpoint.is_empty() { "not started" } else { "no answer" };
            return vec![name, "?".to_owned(), self.endpoint.clone(), why.to_owned()];
        };
        vec![
            self.label(),
            status.member.id.map_or_else(|| "-".to_owned(), |id| id.to_string()),
            self.endpoint.clone(),
            Self::role(status).to_owned(),
            status.header.raft_term.to_string(),
            status.header.revision.to_string(),
            status.applied_index.to_string(),
            format!("{}/{}", status.last_log_term, status.last_log_index),
            Self::digest(status).map_or_else(|| "-".to_owned(), |digest| format!("{digest}@{}", status.digest_index)),
            byte_count(status.store_bytes),
            byte_count(status.disk_free_bytes),
            if status.alarms.is_empty() { "-".to_owned() } else { status.alarms.len().to_string() },
        ]
    }

    fn json(&self) -> Json {
        let status = match &self.status {
            Ok(status) => status,
            Err(failure) => return json!({"name": self.name, "endpoint": self.endpoint, "error": failure.to_string()}),
        };
        let (alarms, runbooks): (Vec<_>, Vec<_>) = status.alarms.iter().map(|alarm| split_alarm(alarm)).unzip();
        let mut member = json!({
            "name": status.member.name, "id": status.member.id.map(|id| id.to_string()), "endpoint": self.endpoint,
            "role": Self::role(status), "leader": status.leader.map(|id| id.to_string()),
            "term": status.header.raft_term, "revision": status.header.revision.get(),
            "compact_revision": status.compact_revision.get(), "applied_index": status.applied_index,
            "committed_index": status.committed_index, "last_log_index": status.last_log_index,
            "last_log_term": status.last_log_term,
            "digest": Self::digest(status), "digest_index": status.digest_index,
            "store_bytes": status.store_bytes, "log_bytes": status.log_bytes,
            "disk_free_bytes": status.disk_free_bytes, "version": status.version,
            "state_version": status.state_version, "keys": status.keys, "leases": status.leases,
            "watches": status.watches, "alarms": alarms, "learner": status.learner,
            "cluster_id": format!("{:016x}", status.header.cluster_id),
            "newest_state_version": status.newest_state_version, "last_write_unix_ms": status.last_write_unix_ms,
        });
        member["alarm_runbooks"] = json!(runbooks);
        member
    }
}

fn print_table(rows: &[Row], output: Output) -> Result<(), Failure> {
    let headers = [
        "NAME",
        "ID",
        "ENDPOINT",
        "ROLE",
        "TERM",
        "REVISION",
        "APPLIED",
        "LOG",
        "DIGEST@INDEX",
        "STORE",
        "FREE",
        "ALARMS",
    ];
    let cells: Vec<Vec<String>> = rows.iter().map(Row::cells).collect();
    output.table(&headers, &cells)?;
    let mut standbys = rows.iter().filter_map(|row| Some((row.label(), Standby::of(row, rows)?)));
    standbys.try_for_each(|(name, standby)| output.line(&format!("{name}: {standby}")))?;
    let answers = rows.iter().filter_map(|row| row.status.as_ref().ok());
    let mut alarms = answers.flat_map(|status| status.alarms.iter().map(move |alarm| (&status.member.name, alarm)));
    alarms.try_for_each(|(name, alarm)| {
        let (text, link) = split_alarm(alarm);
        output.line(&format!("{name}: {text}"))?;
        output.line(&format!("    See {link}"))
    })
}

fn print_json(rows: &[Row], output: Output) -> Result<(), Failure> {
    let cluster = rows.iter().find_map(|row| row.status.as_ref().ok()).map(|s| format!("{:016x}", s.header.cluster_id));
    let mut members: Vec<Json> = rows.iter().map(Row::json).collect();
    for (member, row) in members.iter_mut().zip(rows) {
        if let Some(standby) = Standby::of(row, rows) {
            member["standby"] = standby.json();
        }
    }
    output.json(&json!({"cluster_id": cluster, "members": members}))
}
