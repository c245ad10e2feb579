//! The fences of an envelope, with each command that writes keys.

use super::*;
use crate::command::{Fence, Txn, TxnOp};
use crate::versions::FENCES;

fn writes() -> Vec<Command> {
    let path = |text| quorate_proto::Path::of(&key(text)).unwrap();
    let copy = |remove_source| {
        Command::CopyTree(CopyTree { from: path("/a"), to: path("/b"), keep_leases: false, remove_source, limit: 10 })
    };
    let then = vec![TxnOp::Delete(Delete::new(span_of(b"/a")))];
    let value = Some("2".into());
    let edit =
        KeyEdit { key: key("/a"), value, lease: Owner::Keep, expect: Expect::Anything, attributes: None, force: false };
    let txn = Command::Txn(Txn { then, ..Txn::default() });
    vec![put("/a", "2", Owner::None), delete("/a"), txn, copy(false), copy(true), Command::Edit(vec![edit])]
}

fn hold(cluster: &Cluster, name: &str) -> Fence {
    cluster.run(put(name, "", Owner::None)).unwrap();
    Fence { key: key(name), token: cluster.view().revision() }
}

#[test]
fn a_command_takes_effect_only_while_all_its_fences_hold() {
    for command in writes() {
        let cluster = Cluster::at(FENCES);
        cluster.run(put("/a", "1", Owner::None)).unwrap();
        let (held, deleted, replaced) = (hold(&cluster, "/l/1"), hold(&cluster, "/m/1"), hold(&cluster, "/m/2"));
        cluster.run(delete("/m")).unwrap();
        let next = hold(&cluster, "/m/2");
        let send = |fences| cluster.send(&Envelope { fences, ..of_client(command.clone()) });
        for lost in [deleted, replaced] {
            let refusal = Err(Rejection::Fenced { key: lost.key.clone(), token: lost.token });
            assert_eq!(send(vec![held.clone(), lost]), refusal, "{command:?}");
        }
        assert_eq!(cluster.view().revision(), next.token);
        send(vec![held, next.clone()]).unwrap();
        assert_eq!(cluster.view().revision(), next.token.next());
    }
}

#[test]
fn a_fence_needs_its_state_version() {
    let cluster = Cluster::at(FENCES - 1);
    let envelope = Envelope { fences: vec![hold(&cluster, "/l/1")], ..of_client(put("/a", "1", Owner::None)) };
    assert_eq!(crate::versions::of_envelope(&envelope), FENCES);
    assert!(matches!(cluster.send(&envelope), Err(Rejection::Invalid(_))));
}

#[test]
fn golden_fence() {
    let fence = Fence { key: key("k"), token: quorate_proto::Revision(3) };
    let envelope = Envelope { fences: vec![fence], ..of_client(Command::Scrub) };
    assert_eq!(encode_envelope(&envelope), [8, 0, 0, 1, 1, b'k', 6, 11][..]);
}
