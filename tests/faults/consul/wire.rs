//! Sends one request to Consul's port of a member, and reads the answer into the form of the checker.
//!
//! Invariants:
//! - A request counts as refused only if it was not sent, or if its status promises that nothing has happened.
//! - An answer that the door must not send fails the test.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use quorate_tests::checkers::consul::{Answer, Ask, Content, Entry, Reply, SessionTerms, Step, Verb};
use quorate_tests::web::Web;
use serde_json::{Value as Json, json};

/// With `index`, a read of a key is a blocking query.
pub async fn send(member: &Web, ask: &Ask, index: Option<i64>, patience: Duration) -> Reply {
    let (line, body) = encode(ask, index);
    let exchange = async {
        let response = member.send(&line, body).await?;
        Ok::<_, String>((response.status, response.rest().await?))
    };
    match tokio::time::timeout(patience, exchange).await {
        Ok(Ok((status, text))) => decode(ask, status, &text),
        Ok(Err(error)) if error.contains("ConnectionRefused") => Reply::Refused(error),
        Ok(Err(error)) => Reply::Unknown(error),
        Err(_) => Reply::Unknown("no answer in time".to_owned()),
    }
}

fn encode(ask: &Ask, index: Option<i64>) -> (String, String) {
    match ask {
        Ask::Kv(step) => encode_kv(step, index),
        Ask::Txn(steps) => ("PUT /v1/txn".to_owned(), steps.iter().map(operation).collect::<Json>().to_string()),
        Ask::CreateSession(SessionTerms { deletes, delay_ms, ttl_ms }) => {
            let body = json!({
                "Behavior": if *deletes { "delete" } else { "release" },
                "LockDelay": format!("{delay_ms}ms"),
                "TTL": format!("{}ms", ttl_ms.unwrap_or(0)),
            });
            ("PUT /v1/session/create".to_owned(), body.to_string())
        }
        Ask::DestroySession(id) => (format!("PUT /v1/session/destroy/{id}"), String::new()),
        Ask::ReadSession(id) => (format!("GET /v1/session/info/{id}"), String::new()),
    }
}

fn encode_kv(Step { key, verb }: &Step, index: Option<i64>) -> (String, String) {
    let put = |content: &Content, query: &str| {
        (format!("PUT /v1/kv/{key}?flags={}{query}", content.flags), content.value.clone())
    };
    let bare = |method: &str, query: &str| (format!("{method} /v1/kv/{key}{query}"), String::new());
    match verb {
        Verb::Set(content) => put(content, ""),
        Verb::Cas(content, index) => put(content, &format!("&cas={index}")),
        Verb::Lock(content, session) => put(content, &format!("&acquire={session}")),
        Verb::Unlock(content, session) => put(content, &format!("&release={session}")),
        Verb::Delete => bare("DELETE", ""),
        Verb::DeleteCas(index) => bare("DELETE", &format!("?cas={index}")),
        Verb::DeleteTree => bare("DELETE", "?recurse"),
        Verb::Get => bare("GET", &index.map(|index| format!("?index={index}&wait=20ms")).unwrap_or_default()),
        Verb::GetTree => bare("GET", "?recurse"),
        Verb::CheckIndex(_) | Verb::CheckSession(_) | Verb::CheckNotExists => panic!("only a txn has {verb:?}"),
    }
}

fn operation(Step { key, verb }: &Step) -> Json {
    let mut fields = json!({"Verb": verb.name(), "Key": key});
    if let Verb::Set(content) | Verb::Cas(content, _) | Verb::Lock(content, _) | Verb::Unlock(content, _) = verb {
        fields["Value"] = BASE64_STANDARD.encode(&content.value).into();
        fields["Flags"] = content.flags.into();
    }
    if let Verb::Cas(_, index) | Verb::DeleteCas(index) | Verb::CheckIndex(index) = verb {
        fields["Index"] = (*index).into();
    }
    if let Verb::Lock(_, session) | Verb::Unlock(_, session) | Verb::CheckSession(session) = verb {
        fields["Session"] = session.as_str().into();
    }
    json!({"KV": fields})
}

fn decode(ask: &Ask, status: u16, text: &str) -> Reply {
    let body = || serde_json::from_str::<Json>(text).expect(text);
    let list = |list: &Json| list.as_array().expect(text).clone();
    Reply::Answered(match (ask, status) {
        (Ask::Kv(Step { verb: Verb::Get | Verb::GetTree, .. }), 200) => {
            Answer::Entries(list(&body()).iter().map(entry).collect())
        }
        (Ask::Kv(Step { verb: Verb::Get, .. }), 404) => Answer::Bool(false),
        (Ask::Kv(Step { verb: Verb::GetTree, .. }), 404) => Answer::Entries(Vec::new()),
        (Ask::Kv(_) | Ask::DestroySession(_), 200) => Answer::Bool(body().as_bool().expect(text)),
        (Ask::Kv(_), 500) if text.starts_with("invalid session") => Answer::InvalidSession,
        (Ask::Txn(_), 200) => Answer::Entries(list(&body()["Results"]).iter().map(|it| entry(&it["KV"])).collect()),
        (Ask::Txn(_), 409) => {
            let position = |error: Json| serde_json::from_value(error["OpIndex"].clone()).expect(text);
            Answer::Errors(list(&body()["Errors"]).into_iter().map(position).collect())
        }
        (Ask::CreateSession(_), 200) => Answer::Created(body()["ID"].as_str().expect(text).to_owned()),
        (Ask::ReadSession(_), 200) => Answer::Bool(!list(&body()).is_empty()),
        // A second destroy does no harm, so the door answers 500 also if the first one may have happened.
        (_, 424) | (Ask::DestroySession(_), 500) => return Reply::Unknown(format!("{status} {text}")),
        (_, 429 | 500) => return Reply::Refused(format!("{status} {text}")),
        _ => panic!("{ask:?} got {status} {text}"),
    })
}

fn entry(shown: &Json) -> Entry {
    let value = BASE64_STANDARD.decode(shown["Value"].as_str().unwrap_or_default()).unwrap();
    Entry {
        key: shown["Key"].as_str().unwrap().to_owned(),
        content: Content { value: String::from_utf8(value).unwrap(), flags: shown["Flags"].as_u64().unwrap() },
        lock_index: shown["LockIndex"].as_u64().unwrap(),
        session: shown["Session"].as_str().map(str::to_owned),
        create_index: shown["CreateIndex"].as_i64().unwrap(),
        modify_index: shown["ModifyIndex"].as_i64().unwrap(),
    }
}
