//! The chapter of the demo in which a bad change reaches one program of three, and goes back.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate::{Client, KeyEdit};

use super::narrator::Narrator;
use super::observer::{PATIENCE, until};
use crate::commands::safe_changes::rollout::judge::{Share, Terms};
use crate::commands::safe_changes::rollout::steps::{Plan, Steps};
use crate::failure::Failure;

const PATH: &str = "/config/orders";
const KEY: &str = "/config/orders/pool";
const READERS: [&str; 3] = ["orders-1", "orders-2", "orders-3"];

pub async fn goes_back(client: &Client, narrator: Narrator) -> Result<(), Failure> {
    narrator.chapter(&format!("three programs read {KEY} as a number, and a rollout offers them a typo"))?;
    let written = client.put(KEY, "40").await?.header.revision;
    let mut programs = Vec::new();
    for name in READERS {
        programs.push(client.named_config::<BTreeMap<String, u32>>(PATH, name).await?);
    }
    let are_listed = async || Ok((client.readers(PATH).await?.readers.len() == READERS.len()).then_some(()));
    until("the three readers", are_listed).await?;
    let plan = Plan {
        path: PATH.to_owned(),
        shares: vec![Share::Count(1), Share::Percent(100)],
        terms: Terms {
            at_once: Share::Count(1),
            wait: Duration::ZERO,
            answer: PATIENCE,
            replace: PATIENCE,
            services: Vec::new(),
        },
        check: None,
        environment: Vec::new(),
        ttl: PATIENCE,
        note: "a larger pool".to_owned(),
    };
    let (edits, say) = (vec![(KEY.into(), KeyEdit::put(KEY, "6O"))], |text: &str| drop(narrator.say(text)));
    match Steps::run(&plan, edits, client, &say, std::future::pending()).await {
        Err(Failure::Refused(cause)) => narrator.say(&cause)?,
        Err(failure) => return Err(failure),
        Ok(revision) => return Err(Failure::Failed(format!("the typo was written at revision {revision}"))),
    }
    let is_unchanged = client.get(KEY).await?.kv.is_some_and(|kv| kv.mod_revision == written);
    if !is_unchanged || programs.iter().any(|program| program.get().get("pool") != Some(&40)) {
        return Err(Failure::Failed("the rollout has left a change".to_owned()));
    }
    narrator.proved("only the first program was offered the typo; the key and all three still have 40")
}
