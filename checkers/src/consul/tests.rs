//! Short histories that the checker must accept, each beside its wrong forms.

use super::*;
use crate::history::{ActionResult, Change, ChangeLog, Kv, Response};

const YES: Reply = Reply::Answered(Answer::Bool(true));
const NO: Reply = Reply::Answered(Answer::Bool(false));
const PLAIN: SessionTerms = SessionTerms { deletes: false, delay_ms: 0, ttl_ms: None };

/// A history of the key `k`. Each request begins after the one before it has ended, and takes 1 ms.
#[derive(Clone, Default)]
struct Story {
    history: History,
    requests: Vec<Request>,
    revision: i64,
    now: Moment,
}

impl Story {
    /// One revision. `None` deletes the key. All keys count as created in revision 1.
    fn log(mut self, changes: &[(&str, Option<&str>)]) -> Self {
        self.revision += 1;
        let revision = self.revision;
        let changes = changes.iter().map(|(key, value)| match value {
            Some(value) => {
                let (key, value) = ((*key).into(), (*value).into());
                Change::Put(Kv { key, value, create_revision: 1, mod_revision: revision, ..Kv::default() })
            }
            None => Change::Delete { key: (*key).into(), revision },
        });
        self.history.log.get_or_insert_with(ChangeLog::default).changes.extend(changes);
        self
    }

    fn put(self, value: &str) -> Self {
        self.log(&[("/k", Some(value))])
    }

    /// Puts the key with its lock index, its holder and its held record.
    fn put_lock(self, lock_index: u64, holder: Option<&str>, held: Option<&str>) -> Self {
        let holder = holder.map(|session| serde_json::json!({"session": session}));
        let record = serde_json::json!({"flags": 0, "lock_index": lock_index, "holder": holder}).to_string();
        self.log(&[("/k", Some("a")), ("quorate.flags/k", Some(&record)), ("quorate.held/k", held)])
    }

    fn ask(mut self, ask: Ask, reply: Reply) -> Self {
        self.requests.push(Request { client: 1, invoked: self.now + 1, completed: self.now + 1_000, ask, reply });
        self.wait_ms(1)
    }

    fn kv(self, verb: Verb, reply: Reply) -> Self {
        self.ask(Ask::Kv(step(verb)), reply)
    }

    fn native_put(mut self, value: &str, outcome: Outcome) -> Self {
        let (invoked, completed, input) = (self.now + 1, self.now + 1_000, Input::put("/k", value));
        self.history.operations.push(Operation { client: 2, request: None, invoked, completed, input, outcome });
        self.wait_ms(1)
    }

    /// The last request began together with the one before it.
    fn concurrently(mut self) -> Self {
        let [.., before, last] = &mut self.requests[..] else { panic!("two requests") };
        last.invoked = before.invoked;
        self
    }

    fn wait_ms(mut self, ms: u64) -> Self {
        self.now += ms * 1_000;
        self
    }

    fn session(self, id: &str, terms: SessionTerms) -> Self {
        let created = Reply::Answered(Answer::Created(id.to_owned()));
        self.log(&[(&format!("quorate.sessions/{id}"), Some("{}"))]).ask(Ask::CreateSession(terms), created)
    }

    fn end_of_s(self) -> Self {
        self.log(&[("quorate.sessions/s", None), ("quorate.held/k", None)])
    }

    fn destroy_s(self) -> Self {
        self.end_of_s().ask(Ask::DestroySession("s".to_owned()), YES)
    }

    #[track_caller]
    fn has(self, case: &str) {
        let tally = check(&self.history, "k", &self.requests).unwrap();
        assert!(tally.contains_key(case), "{tally:?}");
    }

    #[track_caller]
    fn breaks(self, rule: &str) {
        let violation = check(&self.history, "k", &self.requests).unwrap_err();
        assert_eq!(violation.rule, rule, "{violation}");
    }
}

fn step(verb: Verb) -> Step {
    Step { key: "k".to_owned(), verb }
}

fn content(value: &str) -> Content {
    Content { value: value.to_owned(), flags: 0 }
}

fn lock(session: &str) -> Verb {
    Verb::Lock(content("a"), session.to_owned())
}

fn entry(value: &str, modify_index: i64) -> Entry {
    Entry { key: "k".to_owned(), content: content(value), create_index: 1, modify_index, ..Entry::default() }
}

fn shows(entries: &[Entry]) -> Reply {
    Reply::Answered(Answer::Entries(entries.to_vec()))
}

/// The key has the value `a` and the index 1.
fn written() -> Story {
    Story::default().put("a").kv(Verb::Set(content("a")), YES)
}

/// The session `s` holds the key since revision 4, and the session `t` exists.
fn held(terms: SessionTerms) -> Story {
    written().session("s", terms).session("t", PLAIN).put_lock(1, Some("s"), Some("s")).kv(lock("s"), YES)
}

#[test]
fn a_read_is_not_older_than_an_acknowledged_write_of_any_api() {
    let overwritten = || written().put("b").kv(Verb::Set(content("b")), YES);
    overwritten().kv(Verb::Get, shows(&[entry("b", 2)])).has("kv get: passed");
    overwritten().kv(Verb::Get, shows(&[entry("a", 1)])).concurrently().has("kv get: passed");
    overwritten().kv(Verb::Get, shows(&[entry("a", 1)])).breaks(ANSWERS);

    let response = Response::of(vec![ActionResult::Put { key: "/k".into(), previous: None }]);
    let native = || written().put("b").native_put("b", Outcome::Done { revision: 2, response: response.clone() });
    native().kv(Verb::Get, shows(&[entry("b", 2)])).has("another API: wrote");
    native().kv(Verb::Get, shows(&[entry("a", 1)])).breaks(ANSWERS);
}

#[test]
fn one_cas_wins() {
    let won = || written().put("b").kv(Verb::Cas(content("b"), 1), YES);
    won().kv(Verb::Cas(content("c"), 1), NO).concurrently().has("kv cas: lost a race");
    won().put("c").kv(Verb::Cas(content("c"), 1), YES).concurrently().breaks(ANSWERS);
    won().kv(Verb::Cas(content("b"), 1), YES).concurrently().breaks(CAUSES);
    written().kv(Verb::Cas(content("b"), 1), NO).breaks(ANSWERS);
}

#[test]
fn an_unknown_write_happens_at_most_once_and_a_refused_one_never() {
    let unknown = || written().kv(Verb::Set(content("b")), Reply::Unknown(String::new()));
    unknown().has("kv set: wrote");
    unknown().kv(Verb::Get, shows(&[entry("a", 1)])).put("b").has("unknown outcome: wrote");
    unknown().put("b").put("c").kv(Verb::Set(content("c")), YES).put("b").breaks(CAUSES);
    written().kv(Verb::Set(content("b")), Reply::Refused(String::new())).put("b").breaks(CAUSES);

    let seen = written().put("b").kv(Verb::Get, shows(&[entry("b", 2)]));
    seen.kv(Verb::Set(content("b")), Reply::Unknown(String::new())).breaks(CAUSES);

    let native = || written().native_put("b", Outcome::Unknown(String::new()));
    native().put("b").has("unknown outcome: wrote");
    native().put("c").breaks(CAUSES);
}

#[test]
fn a_lock_has_one_holder() {
    held(PLAIN).kv(lock("t"), NO).has("kv lock: failed");
    held(PLAIN).put_lock(2, Some("t"), Some("t")).kv(lock("t"), YES).breaks(CAUSES);
    let unlocked_by =
        |session: &str| held(PLAIN).put_lock(1, None, None).kv(Verb::Unlock(content("a"), session.to_owned()), YES);
    unlocked_by("s").has("kv unlock: wrote");
    unlocked_by("t").breaks(ANSWERS);
    held(PLAIN).put_lock(1, None, None).breaks(CAUSES);
}

#[test]
fn a_transaction_needs_its_session_until_it_writes() {
    let guarded = |story: Story, revision| {
        let checked = Entry { lock_index: 1, session: Some("s".to_owned()), ..entry("", 4) };
        let results = [checked.clone(), Entry { modify_index: revision, ..checked }];
        let steps = vec![step(Verb::CheckSession("s".to_owned())), step(Verb::Set(content("b")))];
        story.put("b").ask(Ask::Txn(steps), shows(&results))
    };
    guarded(held(PLAIN), 5).has("txn check-session: wrote");
    guarded(held(PLAIN).destroy_s(), 6).concurrently().breaks(ANSWERS);
}

#[test]
fn an_ended_session_leaves_its_keys_as_it_asked() {
    let deleting = SessionTerms { deletes: true, ..PLAIN };
    held(PLAIN).destroy_s().put_lock(1, None, None).has("ended session: released a key");
    held(deleting).destroy_s().log(&[("/k", None)]).has("ended session: deleted a key");
    held(PLAIN).destroy_s().log(&[("/k", None)]).breaks(CAUSES);
    held(deleting).destroy_s().put_lock(1, None, None).breaks(CAUSES);
}

#[test]
fn a_lock_delay_begins_excludes_and_lasts() {
    let ended = || held(SessionTerms { delay_ms: 500, ..PLAIN }).destroy_s();
    let delayed = || ended().put_lock(1, None, Some("")).kv(lock("t"), NO);
    let taken = |story: Story| story.put_lock(2, Some("t"), Some("t")).kv(lock("t"), YES);
    ended().put_lock(1, None, None).breaks(CAUSES);
    taken(delayed().wait_ms(500).log(&[("quorate.held/k", None)])).has("lock delay: ended");
    taken(delayed().wait_ms(400).log(&[("quorate.held/k", None)])).breaks(DELAYS);
    taken(delayed().wait_ms(500)).breaks(CAUSES);
}

#[test]
fn a_session_expires_only_after_twice_its_ttl() {
    let gone_after = |ttl_ms, ms| {
        held(SessionTerms { ttl_ms, ..PLAIN }).wait_ms(ms).end_of_s().ask(Ask::ReadSession("s".to_owned()), NO)
    };
    gone_after(Some(10_000), 20_000).has("session: expired");
    gone_after(Some(10_000), 19_000).breaks(CAUSES);
    gone_after(None, 20_000).breaks(CAUSES);
}
