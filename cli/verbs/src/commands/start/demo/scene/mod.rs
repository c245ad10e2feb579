//! The scene of `demo --keep`: services, locks, a configuration and a light load, so that the console shows something.
//!
//! Invariants:
//! - The scene is one future. Dropping it ends all its parts.
//! - After its start, the scene never fails. A part that gets an error waits, and tries again.
//! - The number of keys, leases and connections is fixed. The members compact the history by age.

mod configuration;
mod contenders;
mod load;
mod own_key;
mod services;

use std::time::Duration;

use quorate::Client;

use self::configuration::Configuration;
use self::load::Load;
use self::services::Services;
use super::observer::PATIENCE;
use crate::failure::Failure;

/// The pause after an error, so that a cluster without a quorum causes no busy loop.
const RETRY_AFTER: Duration = Duration::from_secs(2);

pub struct Scene {
    client: Client,
    configuration: Configuration,
    services: Services,
    load: Load,
}

impl Scene {
    /// Writes the configuration and registers the services.
    pub async fn prepare(endpoints: &[String]) -> Result<Self, Failure> {
        let client = Client::builder().endpoints(endpoints).deadline(PATIENCE).build()?;
        let (configuration, services) = tokio::try_join!(Configuration::write(&client), Services::register(&client))?;
        Ok(Self { client, configuration, services, load: Load::new(endpoints)? })
    }

    /// Never completes.
    pub async fn play(self) {
        let Self { client, configuration, services, load } = self;
        tokio::join!(configuration.change(&client), services.run(), contenders::run(&client), load.run());
    }
}

/// Between `typical` and one and a half times as long, so that the parts of the scene do not act in step.
fn varied(typical: Duration) -> Duration {
    typical.mul_f64(rand::random_range(1.0..1.5))
}
