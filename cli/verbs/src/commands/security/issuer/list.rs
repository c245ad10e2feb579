//! Shows issuers with their keys and bindings, for `issuer list` and `doctor`.

use std::time::Duration;

use quorate::{Binding, Issuer, IssuerSource};
use quorate_base::runtime::wall_clock::unix_ms;
use serde_json::{Value as Json, json};

use crate::failure::Failure;
use crate::output::{Output, note, printable};
use crate::render;
use crate::shared::writer::subtree::counted;

pub fn print(issuers: &[Issuer], output: Output) -> Result<(), Failure> {
    if output.is_json() {
        return output.json(&json!({"issuers": issuers.iter().map(json_of).collect::<Json>()}));
    }
    let row = |issuer: &Issuer| {
        let [name, url, audience] = [&issuer.name, &issuer.url, &issuer.audience].map(|it| printable(it.as_bytes()));
        vec![name, url, audience, source_name(issuer.source).to_owned(), keys_text(issuer)]
    };
    output.table(&["NAME", "URL", "AUDIENCE", "SOURCE", "KEYS"], &issuers.iter().map(row).collect::<Vec<_>>())?;
    let mut bindings = Vec::new();
    for issuer in issuers {
        for Binding { id, claims, user, .. } in &issuer.bindings {
            let [name, user] = [&issuer.name, user].map(|it| printable(it.as_bytes()));
            bindings.push(vec![name, id.to_string(), user, claims_text(claims)]);
        }
    }
    if !bindings.is_empty() {
        output.line("")?;
        output.table(&["ISSUER", "BINDING", "USER", "CLAIMS"], &bindings)?;
    }
    for (name, error) in issuers.iter().filter_map(|issuer| Some((&issuer.name, issuer.fetch_error.as_ref()?))) {
        note(&format!("the keys of the issuer {name} cannot be fetched, so the stored ones stay: {error}"));
    }
    Ok(())
}

/// The number and the age of the keys, as in `2 keys, changed 3d 4h ago, fetched 1m 5s ago`.
pub fn keys_text(issuer: &Issuer) -> String {
    // The leader's clock may be ahead of this machine's.
    let ago = |at_ms: i64| render::age(Duration::from_millis(unix_ms().saturating_sub(at_ms).try_into().unwrap_or(0)));
    let fetched = issuer.fetched_unix_ms.map(|at_ms| format!(", fetched {} ago", ago(at_ms))).unwrap_or_default();
    let failed = if issuer.fetch_error.is_some() { ", the last fetch has failed" } else { "" };
    format!("{}, changed {} ago{fetched}{failed}", counted(issuer.keys.len(), "key"), ago(issuer.keys_changed_unix_ms))
}

pub fn claims_text(claims: &[(String, String)]) -> String {
    let each = claims.iter().map(|(name, value)| printable(format!("{name}={value}").as_bytes()));
    each.collect::<Vec<_>>().join(" and ")
}

pub fn claims_json(claims: &[(String, String)]) -> Json {
    claims.iter().map(|(name, value)| json!({"name": name, "value": value})).collect()
}

pub fn json_of(issuer: &Issuer) -> Json {
    let keys: Json = issuer.keys.iter().map(|key| json!({"id": key.id, "algorithm": key.algorithm})).collect();
    let binding = |it: &Binding| json!({"id": it.id, "claims": claims_json(&it.claims), "user": it.user});
    json!({
        "name": issuer.name, "url": issuer.url, "audience": issuer.audience, "source": source_name(issuer.source),
        "keys": keys, "keys_changed_unix_ms": issuer.keys_changed_unix_ms, "fetched_unix_ms": issuer.fetched_unix_ms,
        "fetch_error": issuer.fetch_error, "bindings": issuer.bindings.iter().map(binding).collect::<Json>(),
    })
}

fn source_name(source: IssuerSource) -> &'static str {
    match source {
        IssuerSource::File => "file",
        IssuerSource::Discovery => "discovery",
        IssuerSource::Kubernetes => "kubernetes",
        _ => "unknown",
    }
}
