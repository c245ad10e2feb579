//! Tries the schemas of rules on two public collections: `make trial NAME=schemas STORE=FOLDER SUITE=FOLDER`.
//!
//! The folders are copies of the repositories `SchemaStore/schemastore` and `json-schema-org/JSON-Schema-Test-Suite`.
//! The trial fails on a wrong verdict in the suite's required tests, or if too few schemas of the store are accepted.

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use quorate_member::schema::{Allowance, Extent, JsonSchema};
use serde_json::Value as Json;

const ACCEPTED_MIN: usize = 620;
const DRAFTS: [(&str, &str); 5] = [
    ("draft4", "http://json-schema.org/draft-04/schema#"),
    ("draft6", "http://json-schema.org/draft-06/schema#"),
    ("draft7", "http://json-schema.org/draft-07/schema#"),
    ("draft2019-09", "https://json-schema.org/draft/2019-09/schema"),
    ("draft2020-12", "https://json-schema.org/draft/2020-12/schema"),
];

#[derive(Default)]
struct Counts(BTreeMap<String, usize>);

impl Counts {
    fn add(&mut self, name: &str) {
        *self.0.entry(name.to_owned()).or_default() += 1;
    }

    fn of(&self, name: &str) -> usize {
        self.0.get(name).copied().unwrap_or(0)
    }
}

fn main() -> ExitCode {
    let [store, suite] = &std::env::args_os().skip(1).map(PathBuf::from).collect::<Vec<_>>()[..] else {
        eprintln!("usage: make trial NAME=schemas STORE=FOLDER SUITE=FOLDER");
        return ExitCode::from(2);
    };
    let mut counts = Counts::default();
    for samples in entries(&store.join("src/test")) {
        try_schema(store, samples.file_name().unwrap().to_str().unwrap(), &mut counts);
    }
    for (draft, uri) in DRAFTS {
        // Later drafts only annotate with formats.
        let formats = uri.contains("draft-0").then_some(("optional/format", "suite, formats"));
        for (folder, label) in [("", "suite"), ("optional", "suite, optional")].into_iter().chain(formats) {
            for file in entries(&suite.join("tests").join(draft).join(folder)).iter().filter(|path| path.is_file()) {
                try_cases(file, uri, label, &mut counts);
            }
        }
    }
    for (name, count) in &counts.0 {
        println!("{count:6} {name}");
    }
    let has_passed = counts.of("store: accepted") >= ACCEPTED_MIN && counts.of("suite: wrong") == 0;
    if has_passed && counts.of("suite: right") > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let listed = fs::read_dir(folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let mut paths: Vec<_> = listed.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

/// The first fault of a file that is the only key of its rule.
fn fault(schema: &JsonSchema, name: &str, value: &[u8]) -> Option<String> {
    let key = format!("/{name}").into_bytes();
    schema.faults(&key, [(&key[..], value)], Extent::Key, &mut Allowance::default()).first().map(ToString::to_string)
}

fn try_schema(store: &Path, name: &str, counts: &mut Counts) {
    let Ok(text) = fs::read(store.join(format!("src/schemas/json/{name}.json"))) else {
        return counts.add("store: samples without a schema");
    };
    // The command line sends a schema without its indentation.
    let text = serde_json::from_slice::<Json>(&text).unwrap().to_string();
    counts.add("store: schemas");
    let schema = match JsonSchema::compile(&text) {
        Ok(schema) => schema,
        Err(cause) => {
            println!("{name}: {cause}");
            let reasons = ["refer only to its own parts", "bytes", "look-behind", "refers to itself"];
            let reason = reasons.into_iter().find(|reason| cause.contains(reason)).unwrap_or("other");
            return counts.add(&format!("store: refused ({reason})"));
        }
    };
    counts.add("store: accepted");
    for (folder, is_valid) in [("test", true), ("negative_test", false)] {
        let folder = store.join("src").join(folder).join(name);
        for sample in if folder.exists() { entries(&folder) } else { Vec::new() } {
            let fault = fault(&schema, sample.file_name().unwrap().to_str().unwrap(), &fs::read(&sample).unwrap());
            let (kind, verdict) =
                (if is_valid { "valid" } else { "invalid" }, fault.as_ref().map_or("pass", |_| "fail"));
            counts.add(&format!("store: {kind} samples that {verdict}"));
            if fault.is_none() != is_valid {
                println!("{}: {}", sample.display(), fault.as_deref().unwrap_or("passes"));
            }
        }
    }
}

fn try_cases(file: &Path, draft: &str, label: &str, counts: &mut Counts) {
    for mut group in serde_json::from_slice::<Vec<Json>>(&fs::read(file).unwrap()).unwrap() {
        if let Some(keywords) = group["schema"].as_object_mut() {
            keywords.entry("$schema").or_insert(draft.into());
        }
        let schema = JsonSchema::compile(&group["schema"].to_string());
        for case in group["tests"].as_array().unwrap() {
            let passes = |schema| fault(schema, "case.json", case["data"].to_string().as_bytes()).is_none();
            let outcome = match schema.as_ref().map(passes) {
                Ok(passes) if case["valid"] == passes => "right",
                Ok(_) => "wrong",
                Err(_) => "schema refused",
            };
            counts.add(&format!("{label}: {outcome}"));
            if outcome == "wrong" {
                println!("{}: {}: {}", file.display(), group["description"], case["description"]);
            }
        }
    }
}
