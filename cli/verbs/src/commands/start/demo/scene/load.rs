//! A light load of reads and writes at each member, which rises and falls.
//!
//! Invariants:
//! - Each member has its own client, so a dead member does not slow the load at the others.
//! - Each client has at most one request in flight.

use std::f64::consts::TAU;
use std::time::Duration;

use futures::future::join_all;
use quorate::Client;
use tokio::time::{Instant, sleep};

use super::configuration::any_key;
use super::own_key::OwnKey;
use super::{RETRY_AFTER, varied};
use crate::failure::Failure;

/// The requests a second at one member vary by `RATE_SWING` around this number, before their pauses are varied.
const RATE_MEAN: f64 = 7.0;
const RATE_SWING: f64 = 5.0;
/// A graph of a few minutes shows several waves.
const WAVE_S: f64 = 70.0;
/// One of this many requests is a write. Writes cost far more than reads, because all members sync them to disk.
const WRITE_EVERY: u64 = 6;

pub struct Load {
    clients: Vec<Client>,
}

impl Load {
    pub fn new(endpoints: &[String]) -> Result<Self, Failure> {
        let clients = endpoints.iter().map(|endpoint| Client::builder().endpoints([endpoint]).build());
        Ok(Self { clients: clients.collect::<Result<_, _>>()? })
    }

    pub async fn run(self) {
        join_all(self.clients.iter().zip(1..).map(|(client, number)| send_requests(client, number))).await;
    }
}

async fn send_requests(client: &Client, number: u32) {
    let mut counter = OwnKey::new(format!("/stats/web-{number}/requests"), None);
    let began = Instant::now();
    for request in 0_u64.. {
        if request % WRITE_EVERY == 0 {
            counter.write(client, request.to_string()).await;
        } else if client.get(any_key()).await.is_err() {
            sleep(RETRY_AFTER).await;
        }
        // The waves of the members are shifted by less than a third, or their sum would be constant.
        let angle = TAU * (began.elapsed().as_secs_f64() / WAVE_S + f64::from(number) / 8.0);
        sleep(varied(Duration::from_secs(1).div_f64(RATE_MEAN + RATE_SWING * angle.sin()))).await;
    }
}
