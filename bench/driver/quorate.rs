//! The commands with Quorate's crate.

use std::time::Duration;

use futures::TryStreamExt as _;
use quorate::{Client, Instance, Registration};

use crate::{Following, Result};

impl crate::Client for Client {
    /// By default, each lock has its own lease.
    type Session = ();
    type Registration = Registration;

    async fn connect(endpoints: &[&str]) -> Result<Self> {
        Ok(Client::connect(endpoints).await?)
    }

    async fn put(&mut self, key: String, value: Vec<u8>) -> Result<()> {
        Client::put(self, key, value).await?;
        Ok(())
    }

    async fn get(&mut self, key: String) -> Result<Option<usize>> {
        Ok(Client::get(self, key).await?.into_value().map(|value| value.len()))
    }

    async fn session(&mut self) -> Result<()> {
        Ok(())
    }

    async fn lock_and_release(&mut self, name: &str, (): &()) -> Result<()> {
        Ok(self.lock(name.to_owned()).acquire().await?.release().await?)
    }

    async fn follow(&mut self, path: &str) -> Result<Following> {
        let (cache, first) = (self.reflector(path.to_owned()).await?, format!("{path}/0"));
        let mut changes = cache.changes();
        let keys = changes.begins_with().len();
        let printing = async move {
            while changes.try_next().await?.is_some() {
                let kv = cache.get(&first).ok_or("the first key is gone")?;
                println!("saw {}", String::from_utf8_lossy(&kv.value));
            }
            Err("the changes have ended".into())
        };
        Ok((keys, tokio::spawn(printing)))
    }

    async fn resolve(&mut self, service: &str) -> Result<Following> {
        let instances = self.service(service).instances().await?;
        let mut sets = instances.subscribe();
        let count = sets.borrow_and_update().instances.len();
        let printing = async move {
            loop {
                sets.changed().await?;
                println!("saw {}", instances.now().instances.len());
            }
        };
        Ok((count, tokio::spawn(printing)))
    }

    async fn register(&mut self, service: &str, id: &str) -> Result<Registration> {
        let instance = Instance::new(service, id).address("10.0.0.1").port(8080);
        Ok(Client::register(self, instance).drain(Duration::ZERO).await?)
    }

    async fn deregister(&mut self, registration: Registration) -> Result<()> {
        registration.deregister().await?;
        Ok(())
    }

    async fn close(self) {
        Client::close(&self).await;
    }
}
