//! Which limits stop which changes, from state version 9 on.

use super::*;
use crate::command::{Txn, TxnOp};
use crate::nodes::{AccessList, CallerIdentities, Claim, Create, LeaseClaim, LeaseSecret, NodeKind, Nodes, Step};

const SESSION: &str = "00000000-0000-0000-0000-000000000001";
pub(super) const INSTANCE: &str = "/services/web/a";
const HEALTHY: &str = r#"{"address":"h","port":1,"health":"passing"}"#;

pub(super) fn txn(commands: impl IntoIterator<Item = Command>) -> Command {
    let op = |command| match command {
        Command::Put(put) => TxnOp::Put(put),
        other => panic!("{other:?}"),
    };
    Command::Txn(Txn { then: commands.into_iter().map(op).collect(), ..Txn::default() })
}

pub(super) fn plain(name: &str, value: &str) -> Command {
    put(name, value, Owner::None)
}

pub(super) fn leased(name: &str, value: &str) -> Command {
    put(name, value, Owner::Lease(lease(7)))
}

/// The key `/k` of Consul's API after an acquire, or after a release.
pub(super) fn consul(value: &str, is_held: bool) -> Command {
    txn([plain("/k", value), flags_record(is_held)])
}

pub(super) fn flags_record(is_held: bool) -> Command {
    let holder = format!(r#","holder":{{"session":"{SESSION}","behavior":"release"}}"#);
    plain("quorate.flags/k", &format!(r#"{{"hold":1,"flags":0,"lock_index":1{}}}"#, if is_held { &holder } else { "" }))
}

pub(super) fn node(path: &str, kind: NodeKind, data: &'static str) -> Command {
    let (path, data, sequential) = (key(path), Some(data.into()), path.ends_with('-'));
    let create = Create { path, has_bad_name: false, sequential, kind, data, access: AccessList::default() };
    let session = Some(Claim { lease: lease(8), holder: 1 });
    Command::Nodes(Nodes {
        root: key("/"),
        session,
        identities: CallerIdentities::default(),
        steps: vec![Step::Create(create)],
    })
}

/// A member has found these violations of the schema at `/`.
fn checked(command: Command, faults: &[&str]) -> Envelope {
    let faults = faults.iter().map(|fault| (name("/"), (*fault).to_owned())).collect();
    let verdict = SchemaVerdict { rules_revision: 9, read_at: Revision(i64::MAX), faults };
    Envelope { verdict: Some(Box::new(verdict)), ..of_client(command) }
}

pub(super) fn with_leases() -> Cluster {
    let cluster = Cluster::at(TEAM_RULES);
    cluster.run(Command::LeaseGrant { lease: lease(7), ttl_ms: 1_000 }).unwrap();
    let claim = LeaseClaim::Grant { lease: lease(8), ttl_ms: 1_000, secret: LeaseSecret([1; 32]) };
    cluster.run(Command::LeaseClaim(claim)).unwrap();
    cluster
}

fn any_schema() -> LimitsChange {
    LimitsChange { schema: Some("{}".to_owned()), ..LimitsChange::default() }
}

/// Each case has the earlier commands, the change, and the limits that refuse it: a freeze, a used-up budget of writes, one
/// of deletions, and a schema that allows nothing.
fn cases() -> Vec<(Vec<Command>, Command, &'static str)> {
    let (contender, lock) = (|value| txn([leased("/l/7-1", value)]), |value| txn([plain("/s/.lock", value)]));
    let ill = r#"{"address":"h","port":1,"health":"critical","health_note":"a \"b\"","reported":{"note":"c"}}"#;
    let ends_with_holder =
        format!(r#"{{"hold":1,"flags":0,"lock_index":1,"holder":{{"session":"{SESSION}","behavior":"delete"}}}}"#);
    vec![
        (vec![], plain("/k", "1"), "FWS"),
        (vec![plain("/k", "1")], plain("/k", "2"), "FWS"),
        (vec![], plain("/k", ""), "FWS"),
        (vec![plain("/k", "1")], delete("/k"), "FD"),
        (vec![plain("/k", "1")], leased("/k", "1"), "FWDS"),
        (vec![], leased("/k", "1"), "WS"),
        (vec![leased("/k", "1")], leased("/k", "2"), "WS"),
        (vec![leased("/k", "1")], put("/k", "1", Owner::Ttl { lease: lease(9), ttl_ms: 1_000 }), ""),
        (vec![leased("/k", "1")], plain("/k", "1"), "FWS"),
        (vec![leased("/k", "1")], delete("/k"), ""),
        (vec![], contender("a"), "W"),
        (vec![], leased("/l/7-1", "a"), "WS"),
        (vec![contender("a")], contender("b"), ""),
        (vec![contender("a")], contender("ab"), "W"),
        (vec![contender("a")], txn([plain("/l/7-1", "a")]), "FWS"),
        (vec![contender("")], txn([plain("/l.slot", "12")]), ""),
        (vec![contender("")], txn([plain("/l.last-run", r#"{"slot":"12"}"#)]), ""),
        (vec![contender("")], txn([plain("/l.slot", "text")]), "FWS"),
        (vec![contender("")], plain("/l.slot", "12"), "FWS"),
        (vec![], txn([plain("/l.slot", "12")]), "FWS"),
        (vec![], consul("a", true), "WS"),
        (vec![], consul("a", false), "FWS"),
        (vec![plain("/k", "a")], consul("a", true), "FWS"),
        (vec![plain("/k", "a")], txn([plain("/k", "a"), plain("quorate.flags/k", &ends_with_holder)]), "FWDS"),
        (vec![plain("/k", "a")], flags_record(true), "F"),
        (vec![consul("a", true)], consul("a", false), ""),
        (vec![consul("a", true)], consul("", false), ""),
        (vec![consul("a", true)], consul("b", false), "WS"),
        (vec![consul("a", false)], consul("b", true), "WS"),
        (vec![consul("a", false)], plain("/k", "b"), "FWS"),
        (vec![consul("a", false)], delete("/k"), ""),
        (vec![consul("a", false), plain("/k", "b")], delete("/k"), "FD"),
        (vec![consul("a", false), plain("/k", "b")], consul("b", true), "FWS"),
        (vec![], lock(r#"{"Limit":1,"Holders":{"a":true}}"#), "W"),
        (vec![lock(r#"{"Limit":1,"Holders":{"a":true}}"#)], lock(r#"{"Limit":1,"Holders":{}}"#), ""),
        (vec![lock("")], delete("/s/.lock"), ""),
        (vec![], lock("other"), "FWS"),
        (vec![], leased(INSTANCE, HEALTHY), "W"),
        (vec![leased(INSTANCE, HEALTHY)], leased(INSTANCE, ill), ""),
        (vec![leased(INSTANCE, HEALTHY)], leased(INSTANCE, &HEALTHY.replace('}', r#","tags":["note"]}"#)), "W"),
        (vec![leased(INSTANCE, HEALTHY)], leased(INSTANCE, &HEALTHY.replace("passing", &"x".repeat(40_000))), "W"),
        (vec![plain(INSTANCE, HEALTHY)], delete(INSTANCE), ""),
        (vec![], node("/n", NodeKind::Persistent, ""), "WS"),
        (vec![], node("/n", NodeKind::Persistent, "1"), "FWS"),
        (vec![], node("/n", NodeKind::Container, ""), "W"),
        (vec![node("/n", NodeKind::Persistent, "")], plain("/n", "1"), "FWS"),
        (vec![], node("/n", NodeKind::Ephemeral, "1"), "WS"),
        (vec![], node("/n-", NodeKind::Ephemeral, "1"), "W"),
    ]
}

#[test]
fn each_limit_stops_only_the_changes_that_it_must() {
    let none = LimitsChange::default;
    let limits = [
        ('F', frozen()),
        ('W', LimitsChange { writes: Some(per_minute(0)), ..none() }),
        ('D', LimitsChange { deletes: Some(per_minute(0)), ..none() }),
        ('S', any_schema()),
    ];
    for (number, (earlier, change, wanted)) in cases().into_iter().enumerate() {
        let refuses = |(_, limit): &&(char, LimitsChange)| {
            let cluster = with_leases();
            for command in &earlier {
                cluster.run(command.clone()).unwrap();
            }
            cluster.set("/", limit.clone());
            match cluster.send(&checked(change.clone(), &["wrong"])) {
                Err(Rejection::Rule(_)) => true,
                Err(error) => panic!("case {number}: {error}"),
                Ok(_) => false,
            }
        };
        let found: String = limits.iter().filter(refuses).map(|(letter, _)| letter).collect();
        assert_eq!(found, wanted, "case {number}: {change:?}");
    }
}

#[test]
fn a_value_that_no_schema_has_judged_cannot_stay() {
    let cluster = with_leases();
    cluster.set("/", any_schema());
    cluster.send(&checked(txn([leased("/l/7-1", "any")]), &["wrong"])).unwrap();
    cluster.send(&checked(leased("/k", "1"), &[])).unwrap();
    let keep_value = |name| Command::Put(Put { value: None, ..Put::new(key(name), Bytes::new(), Owner::None) });
    assert!(matches!(cluster.send(&checked(keep_value("/l/7-1"), &[])), Err(Rejection::Rule(_))));
    cluster.send(&checked(keep_value("/k"), &[])).unwrap();
}

#[test]
fn the_last_violations_name_key_and_writer_and_go_with_their_rule() {
    let cluster = Cluster::at(TEAM_RULES);
    cluster.set("/", LimitsChange { warn: Some(true), ..any_schema() });
    for number in 0..12 {
        let write = txn([plain("/a", ""), plain(&format!("/a{number}"), "")]);
        let author = Some(Author { note: number.to_string(), ..Author::default() });
        cluster.send(&Envelope { author, ..checked(write, &[&format!("/a{number}: wrong")]) }).unwrap();
    }
    cluster.set("/", LimitsChange { freeze: Some(Some("\x1b[2J".to_owned())), ..LimitsChange::default() });
    assert!(cluster.run(plain("/b", "")).unwrap_err().to_string().contains(r"frozen (\u{1b}[2J)"));
    let listed = cluster.view().violations(&name("/")).unwrap();
    let listed: Vec<_> =
        listed.into_iter().map(|it| (it.breach.key, it.authorship.author.note, it.was_refused)).collect();
    let warned = (3..12).rev().map(|number| (key(&format!("/a{number}")), number.to_string(), false));
    assert_eq!(listed, [(key("/b"), String::new(), true)].into_iter().chain(warned).collect::<Vec<_>>());
    cluster.change("/", RuleChange::Delete).unwrap();
    assert!(dump(&cluster.store).iter().all(|(key, _)| key[0] != table::VIOLATION));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 120, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_command_changes_a_lasting_value_in_a_freeze(
        history in prop_oneof![histories(16), node_histories(16)],
        frozen_at in 0_usize..10,
    ) {
        let cluster = Cluster::at(TEAM_RULES);
        let lasting = || {
            let all = cluster.keys("/", None).into_iter();
            all.filter(|kv| kv.meta.lease.is_none() && !kv.value.is_empty()).collect::<Vec<_>>()
        };
        let mut commands = commands(history);
        commands.by_ref().take(frozen_at).for_each(|command| drop(cluster.run(command)));
        cluster.set("/", frozen());
        let before = lasting();
        for command in commands {
            drop(cluster.run(command));
            prop_assert_eq!(&lasting(), &before);
        }
    }

    /// Apply compares its changes with [`Written`], so this fails if that list has a gap.
    #[test]
    fn a_schema_that_finds_no_fault_refuses_nothing(
        history in prop_oneof![histories(16), node_histories(16), hold_histories(16)],
    ) {
        let cluster = Cluster::at(TEAM_RULES);
        cluster.set("/", any_schema());
        for command in commands(history) {
            let result = cluster.send(&checked(command, &[]));
            prop_assert!(!matches!(result, Err(Rejection::Rule(_) | Rejection::Unchecked)), "{result:?}");
        }
    }
}
