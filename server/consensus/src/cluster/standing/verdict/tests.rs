//! The rows of the verdict, and all small families of clusters.

use quorate_proto::{Revision, peer};

use super::*;

const PRODUCTION: u64 = 1 << 63;

/// A cluster with a higher id has begun later.
fn recovered(cluster: u64, replaced: &[u64]) -> Lineage {
    let first_revision = Revision(100 * cluster.cast_signed());
    Lineage { cluster, origin: PRODUCTION, first_revision, replaced: replaced.iter().copied().collect() }
}

fn founded() -> Lineage {
    Lineage { cluster: PRODUCTION, origin: PRODUCTION, ..Lineage::default() }
}

fn answer(from: &Lineage, hearer: u64) -> HelloResponse {
    let (name, lineage) = ("n1".to_owned(), from.told_to(hearer));
    HelloResponse { member_id: 9, cluster_id: from.cluster, name, lineage, ..HelloResponse::default() }
}

fn member(own: Lineage, moment: Moment) -> Evidence {
    Evidence { moment, own, name: "n2".to_owned(), members: vec![1, 2, 3], ..Evidence::default() }
}

/// The member n2 of cluster 5, at its address in the snapshot.
fn restored(change: impl FnOnce(&mut Restore)) -> Evidence {
    let mut restore = Restore {
        source: SnapshotSource { clusters: [PRODUCTION].into(), members: Vec::new() },
        revision: Some(7),
        has_address_of_source: true,
        has_announced_address: true,
        has_listened: true,
        ..Restore::default()
    };
    change(&mut restore);
    member(recovered(5, &[]), Moment::Restored(restore))
}

impl Evidence {
    fn hears(mut self, known_as: KnownAs, reply: HelloReply) -> Self {
        self.greetings.push(Encounter { known_as, name: "n1".to_owned(), address: "one:2380".to_owned(), reply });
        self
    }

    fn meets(self, known_as: KnownAs, other: &Lineage) -> Self {
        let answer = answer(other, self.own.cluster);
        self.hears(known_as, HelloReply::Answer(Box::new(answer)))
    }

    fn beside(mut self, lineage: Lineage, is_in_use: bool) -> Self {
        self.siblings.push(Sibling { revision: lineage.first_revision, lineage, is_in_use, ..Sibling::default() });
        self
    }
}

fn assert_verdicts(cases: &[(Evidence, &str)]) {
    for (evidence, expected) in cases {
        let verdict = format!("{:?}", judge(evidence));
        assert!(expected.split(" … ").all(|part| verdict.contains(part)), "{verdict}, not {expected}: {evidence:?}");
    }
}

#[test]
fn a_member_with_data_ends_only_on_proof() {
    let (running, starting) = (|| member(founded(), Moment::Running), || member(founded(), Moment::Start));
    let (successor, staging) = (recovered(1, &[PRODUCTION]), recovered(2, &[]));
    assert_verdicts(&[
        (Evidence { marks: vec![Mark::Replaced], ..starting() }, "Marked(Replaced)"),
        (Evidence { marks: vec![Mark::Outdated, Mark::Forcing], ..starting() }, "Marked(Forcing)"),
        (Evidence { marks: vec![Mark::Forced], ..starting() }, "Serve"),
        (running().meets(KnownAs::Member, &founded()).meets(KnownAs::Member, &successor), "End(1)"),
        (running().meets(KnownAs::Caller, &successor), "End(1)"),
        (starting().beside(successor.clone(), false), "End(1)"),
        (starting().beside(staging.clone(), true), "Serve"),
        (running().meets(KnownAs::Listed, &staging).meets(KnownAs::Caller, &staging), "Serve"),
        (starting().meets(KnownAs::Listed, &staging).meets(KnownAs::Member, &staging), "OtherCluster"),
        (
            starting().meets(KnownAs::Listed, &staging).hears(KnownAs::Member, HelloReply::Silent(String::new())),
            "Serve",
        ),
        (member(successor, Moment::Start).meets(KnownAs::Listed, &founded()), "Serve"),
    ]);
}

#[test]
fn a_restored_member_begins_only_where_it_disturbs_no_cluster() {
    let (in_place, apart) = (|| restored(|_| ()), || restored(|it| it.has_address_of_source = false));
    let begun = |restored_from| {
        let awaited = vec!["n2".to_owned()];
        HelloReply::Answer(Box::new(HelloResponse {
            awaited,
            restored_from,
            ..answer(&recovered(4, &[PRODUCTION]), 5)
        }))
    };
    assert_verdicts(&[
        (in_place(), "Begin"),
        (restored(|it| it.has_listened = false), "Wait(\"\")"),
        (restored(|it| it.joins = true), "Refuse … without --join"),
        (restored(|it| it.called_by = Some(PRODUCTION)), "Hold … calls this peer address"),
        (in_place().beside(founded(), true), "Refuse … the same peer address"),
        (apart().meets(KnownAs::Own, &founded()), "Refuse … the same peer address"),
        (apart(), "Refuse … --replace … --copy"),
        (in_place().hears(KnownAs::Own, HelloReply::Silent(String::new())), "Begin"),
        (in_place().beside(recovered(6, &[]), false), "Begin … Revision(601)"),
        (in_place().meets(KnownAs::Member, &founded()), "Hold … answers at one:2380"),
        (in_place().meets(KnownAs::Member, &recovered(1, &[PRODUCTION])), "Hold"),
        (in_place().meets(KnownAs::Member, &recovered(1, &[])), "Begin"),
        (in_place().hears(KnownAs::Member, HelloReply::Unaskable(String::new())), "Hold … check tls-dir"),
        (in_place().meets(KnownAs::Listed, &founded()), "Wait … it belongs to cluster"),
        (in_place().meets(KnownAs::Listed, &Lineage::default()), "Begin"),
        (in_place().hears(KnownAs::Listed, HelloReply::Silent(String::new())), "Wait … goes first"),
        (in_place().hears(KnownAs::Listed, HelloReply::Starting(Starting::Restored(Some(8)))), "Wait … revision 8"),
        (in_place().hears(KnownAs::Listed, begun(Some(7))), "Follow"),
        (in_place().hears(KnownAs::Listed, begun(Some(8))), "Refuse … has begun"),
    ]);
}

#[test]
fn a_restore_replaces_its_source_at_an_old_address_or_by_a_word() {
    let moved = |change: fn(&mut Restore)| {
        restored(|it| {
            it.has_address_of_source = false;
            change(it);
        })
    };
    let heir = || recovered(2, &[PRODUCTION]);
    for (evidence, replaced) in [
        (restored(|_| ()), Some(vec![PRODUCTION])),
        (moved(|_| ()), None),
        (moved(|it| it.is_declared = true), Some(vec![PRODUCTION])),
        (moved(|it| it.source = SnapshotSource::default()), Some(vec![])),
        (moved(|_| ()).beside(heir(), false), Some(vec![2, PRODUCTION])),
        (moved(|it| it.has_announced_address = false).beside(heir(), false), None),
        // A directory of staging does not make its address one of production.
        (moved(|_| ()).beside(recovered(2, &[]), false), None),
    ] {
        let Moment::Restored(restore) = &evidence.moment else { panic!("not restored") };
        assert_eq!(evidence.replaced_by(restore).map(Vec::from_iter), replaced, "{evidence:?}");
    }
}

/// Each of five restores uses the data of any earlier cluster, and takes its place or begins a new one.
#[test]
fn in_each_family_of_clusters_exactly_the_earlier_ones_of_a_place_end() {
    for mut choices in 0..2 * 4 * 6 * 8 * 10_usize {
        let mut family = vec![(founded(), PRODUCTION)];
        for cluster in 1..=5 {
            let (source, place) = family[choices / 2 % family.len()].clone();
            let heir = Lineage { replaced: source.with_predecessors(), ..recovered(cluster, &[]) };
            let next = if choices % 2 == 0 { (heir, place) } else { (recovered(cluster, &[]), cluster) };
            choices /= 2 * family.len();
            family.push(next);
        }
        for ((own, place), (other, other_place)) in family.iter().flat_map(|a| family.iter().map(move |b| (a, b))) {
            let is_replaced = place == other_place && other.first_revision > own.first_revision;
            let verdict = judge(&member(own.clone(), Moment::Running).meets(KnownAs::Member, other));
            assert_eq!(verdict, if is_replaced { Ruling::End(other.cluster) } else { Ruling::Serve }, "{family:?}");
            let shows_origin = other.told_to(own.cluster).is_some_and(|told| told.origin == own.origin);
            assert!(is_replaced || !shows_origin, "release 0.5.0 would end: {family:?}");
        }
    }
}

#[test]
fn a_recovery_by_an_older_release_proves_itself_by_the_id_of_its_forced_member() {
    let own = recovered(1, &[]);
    let told = |first_revision| Some(peer::Lineage { origin: PRODUCTION, first_revision, ..peer::Lineage::default() });
    // The answers come from the forced member, from a member that has joined it, and from a restored cluster.
    for (lineage, restored_from, proofs) in [
        (told(101), Some(100), [true, true, false]),
        (told(99), Some(7), [false; 3]),
        (None, Some(100), [true, true, false]),
        (None, Some(7), [false; 3]),
        (None, None, [true, false, false]),
    ] {
        let older = HelloResponse { cluster_id: 6, lineage, restored_from, ..HelloResponse::default() };
        let proves =
            |(member_id, members)| own.is_replaced_by(&[1, 2], &HelloResponse { member_id, members, ..older.clone() });
        assert_eq!([(1, vec![1]), (8, vec![1, 8]), (8, vec![8])].map(proves), proofs, "{older:?}");
    }
}
