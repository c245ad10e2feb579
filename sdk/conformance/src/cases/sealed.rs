//! A typed configuration opens the sealed values that its type binds, and nothing else gets their plain text.

use std::path::Path;

use quorate_base::sealed::{self, GeneratedIdentity};
use serde_json::json;

use super::configuration::set;
use super::copies::files;
use super::health::with_function;
use super::jobs::{begin, fails, once};
use super::rollout::{READER, Subtree};
use crate::check::{Outcome, ensure, hex, names};
use crate::driver::Adapter;
use crate::scene::{LONG_CALL_MS, LONG_TTL_MS, Scene};

/// Each plain text begins so.
const SECRET: &str = "12-secret";

fn seal(plain: &str, identity: &GeneratedIdentity) -> Outcome<String> {
    Ok(sealed::seal(plain.as_bytes(), &identity.recipient.parse()?)?)
}

pub async fn sealed(scene: &mut Scene) -> Outcome {
    let folder = tempfile::tempdir()?;
    let (file, copies) = (folder.path().join("identity"), folder.path().join("copies"));
    let (own, other, path) = (sealed::generate(false), sealed::generate(false), scene.key("config"));
    std::fs::write(&file, own.file.replace('\n', "\r\n"))?;
    let (first, foreign) = (seal(SECRET, &own)?, seal("12-secret-foreign", &other)?);

    // A key that no field binds, and a field that asks for the sealed text, need no identity.
    set(scene, &path, &[("name", "a"), ("size", "1"), ("sealed", &foreign), ("unbound", &foreign)]).await?;
    let adapter = scene.connect().await?;
    let config = adapter.open("config", json!({"path": path})).await?;
    adapter.gives("value", json!({"handle": config}), json!({"secret": null, "sealed": foreign})).await?;
    adapter.close(config).await?;
    set(scene, &path, &[("secret", &format!("{first}\n")), ("size", &seal("7", &own)?)]).await?;
    let error = adapter.fails("config", json!({"path": path}), json!({"kind": "fix_request"})).await?;
    names(&error, "QUORATE_IDENTITY_FILE")?;
    adapter.finish().await?;

    let (file_name, copies_name) = (file.display().to_string(), copies.display().to_string());
    let variables = [("QUORATE_IDENTITY_FILE", &*file_name), ("QUORATE_CACHE_DIR", &*copies_name)];
    let adapter = scene.start(&variables)?;
    adapter.call("connect", json!({"timeout_ms": LONG_CALL_MS, "shutdown_wait_ms": 200})).await?;
    let config = adapter.open("config", json!({"path": path, "reader": READER})).await?;
    let has = async |fields| adapter.until("value", json!({"handle": config}), fields).await;
    has(json!({"secret": SECRET, "size": 7, "sealed": foreign})).await?;
    let kv = json!({"kv": {"value": hex(format!("{first}\n"))}});
    adapter.gives("get", json!({"key": format!("{path}/secret")}), kv).await?;

    let (cut, inner) = (&first[..first.len() - 8], format!("postgres://app:{first}@db"));
    for (field, value) in [("secret", &*foreign), ("secret", cut), ("secret", &inner), ("size", &first)] {
        let tree = Subtree { scene, path: path.clone() };
        let (lease, verdict) = tree.offer(field, value).await?;
        let fault = verdict.candidate_fault;
        ensure!(fault.contains(field) && !fault.contains(SECRET), "expected a fault without values, but got {fault:?}");
        has(json!({"secret": SECRET, "size": 7, "candidate": false})).await?;
        lease.revoke().await?;
    }
    set(scene, &path, &[("secret", &foreign)]).await?;
    adapter.later_event(config, json!({"event": "invalid", "keys": [format!("{path}/secret")]})).await?;
    has(json!({"secret": SECRET})).await?;

    // A new key in the file needs no restart and no further change, and a string of a JSON document opens too.
    std::fs::write(&file, format!("{}{}", own.file, other.file))?;
    has(json!({"secret": "12-secret-foreign"})).await?;
    set(scene, &path, &[("secret", &seal("12-secret \"new\"", &other)?)]).await?;
    has(json!({"secret": "12-secret \"new\"", "sealed": foreign})).await?;
    scene.put(&path, &json!({"secret": seal("12-secret in JSON", &own)?}).to_string()).await?;
    scene.store.delete(format!("{path}/secret")).await?;
    has(json!({"secret": "12-secret in JSON"})).await?;

    fail_with_the_plain_text(scene, &adapter).await?;
    adapter.disconnect().await?;
    has_no_plain_text(&adapter, &copies)?;
    adapter.finish().await
}

/// The adapter's errors quote the plain text, as a program's may.
async fn fail_with_the_plain_text(scene: &Scene, adapter: &Adapter) -> Outcome {
    let registration = adapter.open("register", with_function(scene, "a", "throw")).await?;
    adapter.close(registration).await?;

    let [single, periodic, leading] = ["single", "periodic", "leading"].map(|name| scene.key(name));
    fails(adapter, begin(adapter, "once", once(&single, "1")).await?).await?;
    let run = String::from_utf8(scene.stored(&format!("{single}.last-run")).await?.value.to_vec())?;
    ensure!(
        run.contains("failed") && !run.contains(SECRET),
        "expected a failed run without its message, but got {run}"
    );

    let lead = json!({"name": leading, "value": "01", "ttl_ms": LONG_TTL_MS});
    fails(adapter, begin(adapter, "lead", lead).await?).await?;

    let every = json!({"name": periodic, "period_ms": 1_000, "ttl_ms": LONG_TTL_MS, "steered": true});
    let job = adapter.open("every", every).await?;
    adapter.later_event(job, json!({"event": "began"})).await?;
    adapter.call("finish", json!({"handle": job, "fail": true})).await?;
    // The next run shows that the library has handled the error.
    adapter.later_event(job, json!({"event": "began"})).await?;
    let stored = scene.store.prefix(periodic).await?.kvs;
    ensure!(stored.iter().all(|kv| !kv.value_text().contains(SECRET)), "expected no message in {stored:?}");
    Ok(())
}

fn has_no_plain_text(adapter: &Adapter, copies: &Path) -> Outcome {
    ensure!(adapter.logged(SECRET).is_empty(), "expected a log without the plain text");
    let files = files(copies)?;
    ensure!(!files.is_empty(), "expected a copy of the configuration");
    for file in files {
        let text = String::from_utf8_lossy(&std::fs::read(&file)?).into_owned();
        ensure!(!text.contains(SECRET), "expected no plain text in the copy {}", file.display());
    }
    Ok(())
}
