//! A registration, with a health function whose result the runner sets.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use quorate::{Client, Health, HealthCheck, Instance, Result};
use serde_json::json;
use tokio::sync::watch;

use crate::handles::Resource;
use crate::json::name;
use crate::ops::{Outcome, opened};
use crate::request::{Check, CheckTarget, Register};

pub async fn register(client: &Client, request: Register) -> Result<Outcome> {
    let instance = Instance::new(request.service, request.instance).port(request.port);
    let instance = instance.address(request.address.unwrap_or_default()).zone(request.zone.unwrap_or_default());
    let instance = request.tags.into_iter().flatten().fold(instance, Instance::tag);
    let mut instance = request.checks.into_iter().flatten().map(check).fold(instance, Instance::check);
    if let Some(weight) = request.weight {
        instance = instance.weight(weight);
    }
    let mut register = client.register(instance).drain(Duration::from_millis(request.drain_ms.unwrap_or(0)));
    if let Some(ttl_ms) = request.ttl_ms {
        register = register.ttl(Duration::from_millis(ttl_ms));
    }
    if request.background == Some(true) {
        register = register.background();
    }
    let mode = Arc::new(watch::Sender::new(request.health.clone().unwrap_or_default()));
    if request.health.is_some() {
        let mode = mode.clone();
        register = register.health(move || health(mode.subscribe()));
    }
    if let Some(interval_ms) = request.health_interval_ms {
        register = register.health_interval(Duration::from_millis(interval_ms));
    }
    if let Some(timeout_ms) = request.health_timeout_ms {
        register = register.health_timeout(Duration::from_millis(timeout_ms));
    }
    let registration = register.await?;
    let states = stream::unfold((registration.subscribe(), None), |(mut status, last)| async move {
        let state = status.wait_for(|status| Some(status.state) != last).await.ok()?.state;
        Some((Ok(json!({"event": "state", "state": name(&state)})), (status, Some(state))))
    });
    Ok(opened(Resource::Registration(registration, mode), states.boxed()))
}

pub fn health_named(text: &str) -> Option<Health> {
    [Health::Passing, Health::Warning, Health::Critical].into_iter().find(|known| name(known) == text)
}

async fn health(mut mode: watch::Receiver<String>) -> Result<Health, &'static str> {
    let mode = mode.wait_for(|mode| mode != "hang").await.map_err(|_| "the handle is closed")?;
    health_named(&mode).ok_or("12-secret")
}

fn check(Check { target, interval_ms, failures }: Check) -> HealthCheck {
    let mut check = match target {
        CheckTarget::Http(url) => HealthCheck::http(url),
        CheckTarget::Tcp(address) => HealthCheck::tcp(address),
        CheckTarget::Grpc(address) => HealthCheck::grpc(address),
        CheckTarget::TtlMs(ttl_ms) => HealthCheck::ttl(Duration::from_millis(ttl_ms)),
    };
    check.interval = interval_ms.map(Duration::from_millis);
    failures.into_iter().fold(check, HealthCheck::failures)
}
