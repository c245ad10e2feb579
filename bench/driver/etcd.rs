//! The commands with the crate `etcd-client`. It has no cache, so a map follows a range and a watch.
//!
//! Invariants:
//! - No lease needs a renewal, because each outlasts its work.

use std::collections::BTreeMap;

use etcd_client::{Client, EventType, GetOptions, LockOptions, PutOptions, WatchOptions};

use crate::{Following, Result};

const LEASE_SECONDS: i64 = 4 * 3_600;

type Cache = BTreeMap<Vec<u8>, Vec<u8>>;

impl crate::Client for Client {
    /// A lease.
    type Session = i64;
    type Registration = i64;

    async fn connect(endpoints: &[&str]) -> Result<Self> {
        Ok(Client::connect(endpoints, None).await?)
    }

    async fn put(&mut self, key: String, value: Vec<u8>) -> Result<()> {
        Client::put(self, key, value, None).await?;
        Ok(())
    }

    async fn get(&mut self, key: String) -> Result<Option<usize>> {
        Ok(Client::get(self, key, None).await?.kvs().first().map(|kv| kv.value().len()))
    }

    async fn session(&mut self) -> Result<i64> {
        Ok(self.lease_grant(LEASE_SECONDS, None).await?.id())
    }

    async fn lock_and_release(&mut self, name: &str, lease: &i64) -> Result<()> {
        let held = self.lock(name, Some(LockOptions::new().with_lease(*lease))).await?;
        self.unlock(held.key()).await?;
        Ok(())
    }

    async fn follow(&mut self, path: &str) -> Result<Following> {
        let first = format!("{path}/0").into_bytes();
        let shown = move |cache: &Cache| cache.get(&first).map(|value| String::from_utf8_lossy(value).into_owned());
        follow(self, format!("{path}/"), move |cache| shown(cache).unwrap_or_default()).await
    }

    async fn resolve(&mut self, service: &str) -> Result<Following> {
        follow(self, format!("/bench/services/{service}/"), |cache| cache.len().to_string()).await
    }

    async fn register(&mut self, service: &str, id: &str) -> Result<i64> {
        let (key, lease) = (format!("/bench/services/{service}/{id}"), self.session().await?);
        Client::put(self, key, "10.0.0.1:8080", Some(PutOptions::new().with_lease(lease))).await?;
        Ok(lease)
    }

    async fn deregister(&mut self, lease: i64) -> Result<()> {
        self.lease_revoke(lease).await?;
        Ok(())
    }

    async fn close(self) {}
}

async fn follow(
    client: &mut Client,
    prefix: String,
    shown: impl Fn(&Cache) -> String + Send + 'static,
) -> Result<Following> {
    let mut range = client.get(prefix.as_str(), Some(GetOptions::new().with_prefix())).await?;
    let next = range.header().ok_or("a range has no header")?.revision() + 1;
    let mut cache: Cache = range.take_kvs().into_iter().map(etcd_client::KeyValue::into_key_value).collect();
    let mut watch = client.watch(prefix, Some(WatchOptions::new().with_prefix().with_start_revision(next))).await?;
    let count = cache.len();
    let printing = async move {
        while let Some(answer) = watch.message().await? {
            for event in answer.events() {
                let kv = event.kv().ok_or("an event has no key")?;
                match event.event_type() {
                    EventType::Put => cache.insert(kv.key().to_vec(), kv.value().to_vec()),
                    EventType::Delete => cache.remove(kv.key()),
                };
                println!("saw {}", shown(&cache));
            }
        }
        Err("the watch has ended".into())
    };
    Ok((count, tokio::spawn(printing)))
}
