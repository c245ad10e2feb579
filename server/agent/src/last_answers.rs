//! The last answer to each query about services. The agent gives it while the cluster does not answer.
//!
//! Invariants:
//! - An answer goes only to callers with the credentials that it was read with. A refusal removes it.
//! - An old answer says so: it has `X-Consul-KnownLeader: false`, and its age in `X-Consul-LastContact`.
//! - Blocking queries with equal credentials, URL and index share one query at a member.

use std::collections::HashMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};
use http::{HeaderValue, Response, StatusCode};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::upstream::{MemberLink, Relayed, RelayedRequest, SenderLogin};

/// The oldest answers give way above this size.
const BYTES_MAX: usize = 8 << 20;
/// The headers of an answer and its place in the table take about this much.
const OVERHEAD_BYTES: usize = 2_048;
/// In an outage, a member still has this long to answer. A member without a quorum serves stale reads.
const OUTAGE_PATIENCE: Duration = Duration::from_millis(100);
/// In an outage, a blocking query asks the members this often.
const OUTAGE_PAUSE: Duration = Duration::from_secs(1);

type QueryName = (SenderLogin, String);
type RunningQuery = BoxFuture<'static, Relayed>;

#[derive(Default)]
pub(crate) struct LastAnswers {
    table: Mutex<AnswerTable>,
    /// By name and index. A query ends with its last caller.
    running: Mutex<HashMap<(QueryName, u64), WeakShared<RunningQuery>>>,
}

#[derive(Default)]
struct AnswerTable {
    answers: HashMap<QueryName, (Response<Bytes>, Instant)>,
    bytes: usize,
}

fn index_of(response: &Response<Bytes>) -> Option<u64> {
    response.headers().get("x-consul-index")?.to_str().ok()?.parse().ok()
}

fn weight((login, target): &QueryName, response: &Response<Bytes>) -> usize {
    let secret = if let SenderLogin::Authorization(value) = login { value.len() } else { 0 };
    OVERHEAD_BYTES + secret + target.len() + response.body().len()
}

impl AnswerTable {
    fn keep(&mut self, name: &QueryName, response: &Response<Bytes>) {
        let status = response.status();
        if status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error() {
            return;
        }
        self.remove(name);
        if !matches!(status, StatusCode::OK | StatusCode::NOT_FOUND) || weight(name, response) > BYTES_MAX {
            return;
        }
        self.bytes += weight(name, response);
        while self.bytes > BYTES_MAX
            && let Some((oldest, _)) = self.answers.iter().min_by_key(|(_, (_, at))| *at)
        {
            self.remove(&oldest.clone());
        }
        // The buffer of the body may be twice as large.
        let copy = response.clone().map(|body| Bytes::copy_from_slice(&body));
        self.answers.insert(name.clone(), (copy, Instant::now()));
    }

    fn remove(&mut self, name: &QueryName) {
        self.bytes -= self.answers.remove(name).map_or(0, |(response, _)| weight(name, &response));
    }
}

impl LastAnswers {
    pub async fn read(&self, link: &Arc<MemberLink>, request: &RelayedRequest) -> Relayed {
        let name = (request.login.clone(), request.target.clone());
        // The end of the wait, unless the caller lacks the last answer.
        let waits_until = || {
            let (known, end) = request.wait?;
            let last = index_of(&self.table.lock().answers.get(&name)?.0)?;
            (last <= known && end > Instant::now()).then_some(end)
        };
        let fresh = async {
            loop {
                match (self.ask(link, &name, request).await, waits_until()) {
                    (Err(_), Some(end)) => sleep_until(end.min(Instant::now() + OUTAGE_PAUSE)).await,
                    (Err(error), None) => return self.copy(&name).ok_or(error),
                    (answer, _) => return answer.inspect(|response| self.table.lock().keep(&name, response)),
                }
            }
        };
        let old = async {
            if let Some(end) = waits_until() {
                sleep_until(end).await;
            }
            link.outage().await;
            sleep(OUTAGE_PATIENCE).await;
            let Some(copy) = self.copy(&name) else { return pending().await };
            copy
        };
        tokio::select! {
            answer = fresh => answer,
            copy = old => Ok(copy),
        }
    }

    fn copy(&self, name: &QueryName) -> Option<Response<Bytes>> {
        let (mut response, at) = self.table.lock().answers.get(name)?.clone();
        let age_ms = u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
        response.headers_mut().insert("x-consul-knownleader", HeaderValue::from_static("false"));
        response.headers_mut().insert("x-consul-lastcontact", age_ms.into());
        Some(response)
    }

    async fn ask(&self, link: &Arc<MemberLink>, name: &QueryName, request: &RelayedRequest) -> Relayed {
        let Some((known, end)) = request.wait else { return link.send(request).await };
        loop {
            let (query, is_own) = self.join(link, (name.clone(), known), request);
            if is_own {
                return query.await;
            }
            match timeout_at(end, query).await {
                // The wait of the other caller has ended, but this one goes on.
                Ok(Ok(response)) if index_of(&response) == Some(known) => {}
                Ok(answer) => return answer,
                Err(_) => return link.send(request).await,
            }
        }
    }

    /// The running query, or a new one. The flag says whether it is new.
    fn join(
        &self,
        link: &Arc<MemberLink>,
        key: (QueryName, u64),
        request: &RelayedRequest,
    ) -> (Shared<RunningQuery>, bool) {
        let unfinished = |query: &WeakShared<RunningQuery>| query.upgrade().filter(|query| query.peek().is_none());
        let mut running = self.running.lock();
        if let Some(query) = running.get(&key).and_then(unfinished) {
            return (query, false);
        }
        running.retain(|_, query| unfinished(query).is_some());
        let (link, request) = (Arc::clone(link), request.clone());
        let query = async move { link.send(&request).await }.boxed().shared();
        running.extend(query.downgrade().map(|weak| (key, weak)));
        (query, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_bounded_and_forgets_a_refused_query() {
        let mut table = AnswerTable::default();
        let name = |number: usize| (SenderLogin::Anonymous, number.to_string());
        let answer = |status, bytes| Response::builder().status(status).body(Bytes::from(vec![0; bytes])).unwrap();
        (0..20).for_each(|number| table.keep(&name(number), &answer(200, BYTES_MAX / 4)));
        assert_eq!(table.answers.len(), 3);
        table.keep(&name(17), &answer(403, 0));
        table.keep(&name(18), &answer(200, BYTES_MAX));
        table.keep(&name(19), &answer(429, 0));
        assert_eq!(table.bytes, weight(&name(19), &table.answers[&name(19)].0));
    }
}
