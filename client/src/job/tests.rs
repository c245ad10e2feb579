//! Jobs against fakes.

use quorate_proto::v1;
use quorate_proto::v1::batch_answer::Answer;
use quorate_proto::v1::batch_item::Request as Item;
use quorate_proto::v1::error_detail::{Happened, Kind};
use serde_json::Value;

use super::*;
use crate::fake::{Fake, Reply, Script, refusal, until, usual};

/// No pause of a busy machine ends a session of this length.
const TTL: Duration = Duration::from_hours(1);

fn last_run_in(item: &Item) -> Option<Value> {
    let Item::Txn(txn) = item else { return None };
    let Some(v1::txn_op::Op::Put(put)) = &txn.then[0].op else { return None };
    (put.key == "a.last-run").then(|| serde_json::from_slice(&put.value).unwrap())
}

/// Applies fenced puts, but may refuse those of the last run.
fn member(refuses: Option<Kind>) -> Fake {
    let answer = move |_: usize, item: &Item| match (item, refuses) {
        (_, Some(kind)) if last_run_in(item).is_some() => Reply::Refuse(refusal(kind, Happened::No, 3_600_000)),
        (Item::Txn(_), _) => {
            let response = Some(v1::txn_op_response::Response::Put(v1::PutResponse::default()));
            let responses = vec![v1::TxnOpResponse { response }];
            Reply::Answer(Answer::Txn(v1::TxnResponse { succeeded: true, responses, ..Default::default() }))
        }
        _ => Reply::Answer(usual(item)),
    };
    Script::default().on_item(answer).start()
}

#[test]
fn a_slot_is_the_start_of_its_period() {
    let at = |ms| slot_at(SystemTime::UNIX_EPOCH + Duration::from_millis(ms), 1000);
    assert_eq!(at(7000), (7000, Duration::from_secs(1)));
    assert_eq!(at(7999), (7000, Duration::from_millis(1)));
}

#[tokio::test]
async fn work_does_not_run_if_its_record_is_refused() {
    // The usual answer to a transaction says that the fence did not hold.
    let fake = Script::default().start();
    let error: Error = fake.client().job("a").once(1, async |_, _| panic!("the work runs")).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Reacquire);
}

#[tokio::test]
async fn each_run_leaves_its_result_and_a_refusal_of_it_changes_nothing() {
    for refuses in [None, Some(Kind::PermissionDenied), Some(Kind::NoQuorum)] {
        let fake = member(refuses);
        let job = fake.client().job("a").ttl(TTL);
        assert!(job.once(1, async |guard, _| guard.check()).await.unwrap());
        let error = job.once_described(2, async |_, _| Err(Error::invalid("broken"))).await.unwrap_err();
        assert_eq!(error.to_string(), "broken");
        let runs: Vec<_> = fake.script.seen.lock().items.iter().filter_map(last_run_in).collect();
        let results: Vec<_> = runs.iter().map(|run| run["result"].as_str().unwrap()).collect();
        assert_eq!(results, ["running", "ok", "running", "failed"]);
        assert_eq!(runs[3]["error"], "broken");
    }
}

#[tokio::test]
async fn a_spawned_job_ends_with_its_client_and_its_run_counts_as_stopped() {
    let fake = member(None);
    let client = fake.client();
    let every =
        |period| client.job("a").ttl(TTL).every(period, async |_, _| std::future::pending::<Result<()>>().await);
    assert_eq!(every(Duration::ZERO).await.unwrap_err().kind(), ErrorKind::FixRequest);
    let job = tokio::spawn(every(Duration::MAX));
    let last_run = || fake.script.seen.lock().items.iter().rev().find_map(last_run_in);
    until(|| last_run().is_some()).await;
    client.close().await;
    job.await.unwrap().unwrap();
    until(|| last_run().unwrap()["result"] == "stopped").await;
}
