//! Fenced writes against fakes, which ignore the field `fence` as released members do.

use std::time::Duration;

use quorate_proto::v1;
use quorate_proto::v1::batch_answer::Answer;
use quorate_proto::v1::batch_item::Request as Item;
use quorate_proto::v1::error_detail::{Happened as WireHappened, Kind as WireKind};

use crate::fake::{Fake, Reply, Script, refusal};
use crate::{ErrorKind, Fence, Happened, LockGuard, Op, Reason, Revision, Token, Txn};

/// No pause of a busy machine ends a session of this length.
const TTL: Duration = Duration::from_mins(10);

async fn lock(fake: &Fake) -> LockGuard {
    fake.client().lock("jobs").ttl(TTL).acquire().await.unwrap()
}

fn replayed_put() -> Reply {
    let put = v1::txn_op_response::Response::Put(v1::PutResponse { key: "/a".into(), ..Default::default() });
    let (header, responses) =
        (Some(v1::Header { revision: 9, ..Default::default() }), vec![v1::TxnOpResponse { response: Some(put) }]);
    Reply::Answer(Answer::Txn(v1::TxnResponse { header, succeeded: true, responses, log_index: 100, replayed: true }))
}

#[tokio::test]
async fn a_fence_is_a_compare_and_its_refusal_is_final_for_the_guard() {
    // The usual answer to a transaction says that a compare did not hold.
    let fake = Script::default().start();
    let guard = lock(&fake).await;
    for _ in 0..2 {
        let error = guard.put("/a", "1").await.unwrap_err();
        let outcome = (error.kind(), error.reason(), error.happened());
        assert_eq!(outcome, (ErrorKind::Reacquire, Some(Reason::LockLost), Happened::No), "{error}");
        assert!(guard.check().is_err());
    }
    let items = fake.script.seen.lock().items.clone();
    let [Item::Txn(sent)] = &items[..] else { panic!("a lost guard sends nothing: {items:?}") };
    let [compare] = &sent.compares[..] else { panic!("{sent:?}") };
    assert_eq!(compare.key, guard.key());
    assert_eq!(compare.target, Some(v1::compare::Target::CreateRevision(guard.token().0)));
    assert!(sent.id.is_some());
}

#[tokio::test]
async fn a_repeated_write_learns_its_first_outcome_although_the_lock_is_lost() {
    let script = Script::default().on_item(|nth, item| match nth {
        0 => Reply::Refuse(refusal(WireKind::NoQuorum, WireHappened::Unknown, 3_600_000)),
        1 => Reply::Answer(crate::fake::usual(item)),
        _ => replayed_put(),
    });
    let fake = script.start();
    let guard = lock(&fake).await;
    let id = guard.put("/a", "1").await.unwrap_err().write_id().unwrap();
    assert_eq!(guard.delete("/b").await.unwrap_err().reason(), Some(Reason::LockLost));
    let written = guard.put("/a", "1").write_id(id).await.unwrap();
    assert_eq!((written.header.revision, written.replayed), (Revision(9), true));
}

#[tokio::test]
async fn a_fence_that_would_protect_nothing_is_refused() {
    let fake = Script::default().start();
    let client = fake.client();
    let fenced = client.put("/a", "1").fence(Fence::new("jobs/7", Token(3)));
    let errors = [
        client.put("/a", "1").fence(Fence::new("jobs/7", Token(0))).await.unwrap_err(),
        client.delete("/a").fence(Fence::new("", Token(3))).await.unwrap_err(),
        client.txn(Txn::new().otherwise(Op::txn(Txn::new().then(fenced)))).await.unwrap_err(),
        client.txn(Txn::new().then(client.delete("/a").fence(Fence::new("jobs/7", Token(3))))).await.unwrap_err(),
    ];
    for error in errors {
        assert!(error.kind() == ErrorKind::FixRequest && error.to_string().contains("fence"), "{error}");
    }
    assert!(fake.script.seen.lock().items.is_empty());
}
