//! The spans of a lock and those of the member belong to the caller's trace.

use serde_json::{Value, json};

use crate::backend::Backend;
use crate::check::{Outcome, ensure, eventually, has, text};
use crate::driver::{Adapter, handle};
use crate::scene::{LONG_CALL_MS, LONG_TTL_MS, Scene};

const CALLER: &str = "b7ad6b7169203331";

/// The id of a trace, and the header of the caller's span in it.
fn trace(number: u8) -> (String, String) {
    let id = format!("{number:032x}");
    let header = format!("00-{id}-{CALLER}-01");
    (id, header)
}

/// Waits for the end of a span of the library.
async fn library_span(adapter: &Adapter, expected: Value) -> Outcome<Value> {
    let mut found = None;
    eventually(&format!("the library's span {expected}"), async || {
        let spans = adapter.call("spans", json!({})).await?;
        found = spans["spans"].as_array().into_iter().flatten().find(|span| has(span, &expected)).cloned();
        Ok(found.is_some())
    })
    .await?;
    Ok(found.unwrap_or_default())
}

fn member_spans(collector: &Backend) -> Vec<Value> {
    let messages = collector.bodies().into_iter().filter_map(|body| serde_json::from_slice::<Value>(&body).ok());
    messages.filter_map(|it| it["resourceSpans"][0]["scopeSpans"][0]["spans"].as_array().cloned()).flatten().collect()
}

async fn member_span(collector: &Backend, trace_id: &str, parent: &str, methods: &[&str]) -> Outcome {
    let is_wanted = |span: &Value| {
        let is_method = methods.iter().any(|method| span["name"].as_str().is_some_and(|name| name.ends_with(method)));
        is_method && has(span, &json!({"traceId": trace_id, "parentSpanId": parent}))
    };
    let what = format!("the member's span of {methods:?} as a child of {parent}");
    eventually(&what, async || Ok(member_spans(collector).iter().any(is_wanted))).await
}

pub async fn traces(scene: &mut Scene) -> Outcome {
    let collector = Backend::start(200).await?;
    let url = format!("http://{}", collector.address);
    let _member = scene.own_members(1, &["--trace-url", &url, "--trace-percent", "0"]).await?;
    let adapter = scene.start(&[])?;
    adapter.call("connect", json!({"timeout_ms": LONG_CALL_MS, "traced": true})).await?;
    let name = scene.key("lock");
    let lock = |traceparent: &str| json!({"name": name, "ttl_ms": LONG_TTL_MS, "traceparent": traceparent});

    let (held_id, header) = trace(1);
    let held = adapter.call("lock", lock(&header)).await?;
    let (refused_id, header) = trace(2);
    let mut refused = lock(&header);
    refused["wait_ms"] = 0.into();
    adapter.fails("lock", refused, json!({"reason": "LOCK_BUSY"})).await?;
    library_span(&adapter, json!({"name": "quorate.lock.wait", "trace_id": refused_id, "failed": true})).await?;
    adapter.close(handle(&held)?).await?;

    let mut expected = json!({"trace_id": held_id, "parent_id": CALLER, "failed": false});
    (expected["name"], expected["attributes"]) = ("quorate.lock.wait".into(), json!({"quorate.lock.name": name}));
    let wait = library_span(&adapter, expected.clone()).await?;
    member_span(&collector, &held_id, text(&wait["span_id"])?, &["/Acquire"]).await?;
    (expected["name"], expected["attributes"]["quorate.lock.token"]) =
        ("quorate.lock.hold".into(), held["token"].clone());
    let span = library_span(&adapter, expected).await?;
    member_span(&collector, &held_id, text(&span["span_id"])?, &["/Revoke", "/Release"]).await?;

    let (lost_id, header) = trace(3);
    let lost = adapter.call("lock", lock(&header)).await?;
    scene.store.delete(text(&lost["key"])?).await?;
    adapter.next_event(handle(&lost)?, json!({"event": "lost"})).await?;
    adapter.ask("close", json!({"handle": handle(&lost)?})).await?;
    library_span(&adapter, json!({"name": "quorate.lock.hold", "trace_id": lost_id, "failed": true})).await?;

    // A later call without a span belongs to no earlier trace. The member sends its spans in order.
    adapter.call("delete", json!({"key": scene.key("k")})).await?;
    let (put_id, header) = trace(4);
    adapter.call("put", json!({"key": scene.key("k"), "value": "01", "traceparent": header})).await?;
    member_span(&collector, &put_id, CALLER, &["/Put"]).await?;
    let is_stray = |span: &Value| {
        span["name"].as_str().is_some_and(|name| name.contains("/Delete"))
            && span["traceId"].as_str().is_some_and(|id| id.starts_with("0000"))
    };
    ensure!(!member_spans(&collector).iter().any(is_stray), "expected a call without a span to join no trace");
    adapter.finish().await
}
