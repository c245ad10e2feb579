//! Members try to begin a cluster at the same time, in random order, while messages are lost and members crash.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

fn id(id: u64) -> MemberId {
    MemberId::new(id).unwrap()
}

/// Resolves at the second poll, so that other members can act in between.
struct Later(bool);

impl Future for Later {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<()> {
        if std::mem::replace(&mut self.0, true) { Poll::Ready(()) } else { Poll::Pending }
    }
}

type Running<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

/// Every member tries until one knows the founder, or until all have tried often. Gives the chosen founders.
fn story(names: u64, seed: u64) -> BTreeSet<MemberId> {
    let dice = RefCell::new(StdRng::seed_from_u64(seed));
    let pledges: Vec<Cell<Pledge>> = (0..names).map(|_| Cell::default()).collect();
    let loss = dice.borrow_mut().random_range(0.0..0.4);
    let chosen = RefCell::new(BTreeSet::new());
    let (pledges, chosen_by, roll) = (&pledges, &chosen, &dice);
    let proposer = |own: u64| async move {
        let mut round = pledges[usize::try_from(own - 1).unwrap()].get().promised.round;
        for _ in 0..8 {
            // Each member sees some of the others, and may start again at any point, like after a crash.
            let others = (1..=names).filter(|other| *other != own && roll.borrow_mut().random_bool(0.8));
            let members: Vec<_> = [own].into_iter().chain(others).map(id).collect();
            let ask = |member: MemberId, ballot, founder| async move {
                Later(false).await;
                if member.get() != own && roll.borrow_mut().random_bool(loss) {
                    return None;
                }
                let pledge = &pledges[usize::try_from(member.get() - 1).unwrap()];
                let mut next = pledge.get();
                next.answer(ballot, founder);
                pledge.set(next);
                Later(false).await;
                (member.get() == own || !roll.borrow_mut().random_bool(loss)).then_some(next)
            };
            match choose(&members, usize::try_from(names).unwrap(), round, ask).await {
                Ok(founder) => drop(chosen_by.borrow_mut().insert(founder)),
                Err(met) => round = met,
            }
        }
    };
    let mut proposers: Vec<(u64, Running<'_>)> = Vec::new();
    for own in 1..=names {
        proposers.push((own, Box::pin(proposer(own))));
    }
    let mut context = Context::from_waker(Waker::noop());
    while !proposers.is_empty() {
        let next = dice.borrow_mut().random_range(0..proposers.len());
        let (own, running) = &mut proposers[next];
        if dice.borrow_mut().random_bool(0.01) {
            // The member crashes. Its pledge stays, and it starts again from the beginning.
            *running = Box::pin(proposer(*own));
        } else if running.as_mut().poll(&mut context).is_ready() {
            drop(proposers.swap_remove(next));
        }
    }
    drop(proposers);
    chosen.into_inner()
}

#[test]
fn lost_messages_and_crashes_never_lead_to_two_founders() {
    let mut agreements = 0;
    for seed in 0..4_000 {
        let chosen = story([2, 3, 4, 5][usize::try_from(seed % 4).unwrap()], seed);
        assert!(chosen.len() <= 1, "seed {seed}: {chosen:?}");
        agreements += chosen.len();
    }
    assert!(agreements > 3_000, "only {agreements} of 4000 agreed at all");
}

/// The example in the documentation of the module.
#[test]
fn a_founder_that_a_lost_majority_has_accepted_is_proposed_again() {
    let mut b = Pledge::default();
    let first = Ballot { round: 1, proposer: 1 };
    b.answer(first, None);
    b.answer(first, Some(id(1)));
    let (b, c) = (Cell::new(b), Cell::new(Pledge::default()));
    let ask = |member: MemberId, ballot, founder| {
        let pledge = if member == id(2) { &b } else { &c };
        let mut next = pledge.get();
        next.answer(ballot, founder);
        pledge.set(next);
        std::future::ready(Some(next))
    };
    let chosen = futures::executor::block_on(choose(&[id(3), id(2)], 3, 0, ask));
    assert_eq!(chosen, Ok(id(1)));
}

#[test]
fn the_note_of_a_pledge_is_as_the_formats_say() {
    let accepted = Some((Ballot { round: 2, proposer: 0xa }, id(0xb)));
    let pledge = Pledge { promised: Ballot { round: 3, proposer: 0xc }, accepted };
    let note = Note { names: vec!["n1".to_owned(), "n2".to_owned()], pledge };
    let text = "names n1,n2\npromised 3 000000000000000c\naccepted 2 000000000000000a 000000000000000b\n";
    assert_eq!(note.encode(), text);
    assert_eq!(Note::decode(text), Some(note.clone()));
    let empty = Note { pledge: Pledge::default(), ..note };
    assert_eq!(Note::decode(&empty.encode()), Some(empty));
    for wrong in ["", "names a\n", "names a\npromised 1\naccepted none\n", &format!("{text}more\n")] {
        assert_eq!(Note::decode(wrong), None, "{wrong:?}");
    }
}
