//! Parses and prints the commands and reads of nodes.
//!
//! ```text
//! nodes [root=PATH] [session=ID:HOLDER] [id=SCHEME:ID] STEP ; STEP …
//! STEP: create PATH DATA [seq] [bad-name] [ephemeral|container|ttl=MS] [ACCESS] | set PATH DATA [v=N] | delete PATH [v=N]
//!       check PATH [v=N] | access PATH [ACCESS] [v=N] | import PATH DATA [ACCESS] [v=N] [ms=N] [created=N] | fail
//! DATA: ~ is null      ACCESS: allow=PERMISSIONS:SCHEME:ID for each entry, or allow=none. The default is the open list
//! claim grant ID MS SECRET | claim resume ID:HOLDER SECRET | claim revoke ID:HOLDER
//! node PATH (with its children)     due MS     may-read-node WHO PATH     events (the machine reports them from now on)
//! ```

use std::fmt::Write;

use bytes::Bytes;
use quorate_state::command::{Command, Delete, Expect, Span};
use quorate_state::nodes::*;
use quorate_state::store::Read;
use quorate_state::view::{ReadError, View};

use super::parse::{Words, bytes, key, lease, number, options, principal};
use super::print::text;

pub fn command(words: &mut Words) -> Nodes {
    let mut nodes = Nodes { root: key("/"), session: None, identities: CallerIdentities::default(), steps: Vec::new() };
    while let Some(word) = words.next_if(|word| word.contains('=')) {
        match word.split_once('=').unwrap() {
            ("root", path) => nodes.root = key(path),
            ("session", both) => nodes.session = Some(claim(both)),
            ("id", both) => {
                let (scheme, id) = both.split_once(':').unwrap();
                let identity = Identity { scheme: scheme.into(), id: id.into() };
                nodes.identities = nodes.identities.decoded().into_iter().chain([identity]).collect();
            }
            _ => panic!("unknown option {word}"),
        }
    }
    while words.peek().is_some() {
        nodes.steps.push(step(&options(words)));
        words.next_if(|word| word == ";");
    }
    nodes
}

fn step(words: &[String]) -> Step {
    let has = |flag: &str| words.iter().any(|word| word == flag);
    let value = |name: &str| words.iter().find_map(|word| word.strip_prefix(name));
    let (path, data) = (|| key(&words[1]), || (words[2] != "~").then(|| bytes(&words[2])));
    let (version, access) = (value("v=").map(number), access(words));
    match words[0].as_str() {
        "create" => {
            let kind = match value("ttl=") {
                Some(ttl_ms) => NodeKind::Ttl { ttl_ms: number(ttl_ms) },
                None if has("ephemeral") => NodeKind::Ephemeral,
                None if has("container") => NodeKind::Container,
                None => NodeKind::Persistent,
            };
            let (has_bad_name, sequential) = (has("bad-name"), has("seq"));
            Step::Create(Create { path: path(), has_bad_name, sequential, kind, data: data(), access })
        }
        "set" => Step::Set { path: path(), data: data(), version },
        "delete" => Step::Delete { path: path(), version },
        "check" => Step::Check { path: path(), version },
        "access" => Step::SetAccess { path: path(), access, version },
        "import" => Step::Import(Import {
            path: path(),
            data: data(),
            access,
            version: version.unwrap_or(0),
            access_version: version.unwrap_or(0),
            created_ms: value("ms=").map_or(0, number),
            modified_ms: value("ms=").map_or(0, number),
            children_created: value("created=").map_or(0, number),
        }),
        "fail" => Step::Fail(StepFailure::BadArgument),
        other => panic!("unknown step {other}"),
    }
}

fn access(words: &[String]) -> AccessList {
    let given: Vec<_> = words.iter().filter_map(|word| word.strip_prefix("allow=")).collect();
    let entry = |text: &&str| {
        let (permissions, who) = text.split_once(':')?;
        let (scheme, id) = who.split_once(':')?;
        Some(AccessEntry { permissions: number(permissions), scheme: scheme.into(), id: id.into() })
    };
    if given.is_empty() { AccessList::open() } else { AccessList::new(given.iter().filter_map(entry).collect()) }
}

fn claim(word: &str) -> Claim {
    let (id, holder) = word.split_once(':').unwrap();
    Claim { lease: lease(id), holder: number(holder) }
}

pub fn lease_claim(words: &mut Words) -> LeaseClaim {
    let words = options(words);
    let secret = || LeaseSecret([number(words.last().unwrap()); 32]);
    match words[0].as_str() {
        "grant" => LeaseClaim::Grant { lease: lease(&words[1]), ttl_ms: number(&words[2]), secret: secret() },
        "resume" => LeaseClaim::Resume { from: claim(&words[1]), secret: secret() },
        "revoke" => LeaseClaim::Revoke(claim(&words[1])),
        other => panic!("unknown claim {other}"),
    }
}

pub fn step_done(done: &StepDone) -> String {
    match done {
        StepDone::Created { path, stat } => format!("created {}: {}", text(path.as_bytes()), self::stat(stat)),
        StepDone::Changed(stat) => format!("changed: {}", self::stat(stat)),
        StepDone::Passed => "passed".into(),
    }
}

fn stat(stat: &NodeStat) -> String {
    let NodeStat {
        create_revision, mod_revision, children_revision, version, children_version, access_version, ..
    } = stat;
    let lease = stat.lease.map_or(String::new(), |lease| format!(", lease {}", lease.get()));
    format!(
        "revisions {create_revision} {mod_revision} {children_revision}, versions {version} {children_version} \
         {access_version}, {} bytes, {} children{lease}",
        stat.data_bytes, stat.children
    )
}

pub fn read<R: Read>(view: &View<R>, name: &str, mut words: Words) -> Result<String, ReadError> {
    let (first, mut out) = (words.next().unwrap(), String::new());
    if name == "may-read-node" {
        let (who, path) = (principal(&first), key(&words.next().unwrap()));
        let (may, passes) = (view.may_read(&who, &read_span(&path))?.is_ok(), view.passes_access_lists(&who)?);
        return Ok(format!("roles allow it: {may}, passes access lists: {passes}\n"));
    }
    if name == "due" {
        let now_ms: i64 = number(&first);
        for command in view.due_nodes(|meta| now_ms - meta.modified_ms, None, usize::MAX)?.deletes {
            let Command::Delete(Delete {
                span: Span::Key(path),
                expect: Expect::ModRevision(at),
                must_be_empty: true,
                ..
            }) = command
            else {
                panic!("an unguarded removal: {command:?}")
            };
            writeln!(out, "delete {path} mod={at} empty").unwrap();
        }
        return Ok(out);
    }
    let path = key(&first);
    let Some(node) = view.node(&path)? else { return Ok("no node\n".into()) };
    let data = node.data.as_deref().map_or("null".into(), text);
    writeln!(out, "{data}: {}, times {} {}", stat(&node.stat), node.stat.created_ms, node.stat.modified_ms).unwrap();
    if !node.access.is_open() {
        writeln!(out, "  access {:?}", node.access.entries()).unwrap();
    }
    let names: Vec<_> = view.node_children(&path, usize::MAX)?.unwrap().iter().map(|name: &Bytes| text(name)).collect();
    if !names.is_empty() {
        writeln!(out, "  children {}; {} below", names.join(" "), view.node_descendants(&path)?).unwrap();
    }
    Ok(out)
}
