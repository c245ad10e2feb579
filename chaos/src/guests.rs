//! Guests: clients of a user whose right on a directory comes and goes, while they write, read and watch there.
//!
//! Invariants:
//! - After a change without a response, the changes go on in a new directory. The old change may still come into force,
//!   at an unknown time.
//! - Each value is the moment before its write was sent. So an event of a watch shows how old it is.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::StreamExt as _;
use quorate::{Access, Client, Grant, Happened, KeySet, Reason};
use quorate_checkers::history::RightEvent;
use tokio::time::{Instant, timeout_at};

use crate::native::NativeClient;
use crate::world::World;

/// The longest watch of a guest.
const WATCH_MS_MAX: u64 = 3_000;

/// The user of all guests, and the directory in use. Clones share the directory.
#[derive(Clone)]
pub(crate) struct Guests {
    /// The name of the user and of its role.
    name: String,
    password: String,
    directory: Arc<AtomicU64>,
}

impl Guests {
    /// Adds the user. `None`: access control is disabled, or this client may not change users.
    pub async fn invite(world: &World, client: &Client) -> quorate::Result<Option<Self>> {
        let auth = client.auth();
        if !auth.status().await?.enabled {
            return Ok(None);
        }
        // No other run has this prefix.
        let name = world.plan.prefix.clone();
        match auth.role_add(&name).await {
            Err(error) if error.reason() == Some(Reason::PermissionDenied) => return Ok(None),
            added => added?,
        }
        let password = format!("{:032x}", rand::random::<u128>());
        auth.user_add(&name, &password).await?;
        auth.grant_role(&name, &name).await?;
        Ok(Some(Self { name, password, directory: Arc::default() }))
    }

    /// Deletes the user and its role.
    pub async fn leave(&self, client: &Client) -> quorate::Result<()> {
        client.auth().user_delete(&self.name).await?;
        client.auth().role_delete(&self.name).await
    }

    fn directory(&self, world: &World) -> String {
        format!("{}/{}", world.path(World::GUESTS), self.directory.load(Ordering::Relaxed))
    }

    /// Grants and revokes the right until the run is over.
    pub async fn change_right(self, client: NativeClient) {
        let (auth, recorder) = (client.api.auth(), client.world.recorder.clone());
        let mut is_granted = false;
        while client.think(20).await {
            let (directory, granted, invoked) = (self.directory(&client.world), !is_granted, recorder.moment());
            let grant = Grant::keys(Access::ReadWrite, KeySet::subtree(&directory));
            let changed =
                if granted { auth.grant(&self.name, grant).await } else { auth.revoke(&self.name, grant).await };
            match changed {
                Ok(()) => {
                    recorder.right(client.id, &directory, invoked, RightEvent::Changed { granted });
                    is_granted = granted;
                }
                Err(error) => {
                    recorder.inspect(&error);
                    if error.happened() != Happened::No {
                        recorder.right(client.id, &directory, invoked, RightEvent::MaybeChanged { granted });
                        self.directory.fetch_add(1, Ordering::Relaxed);
                        is_granted = false;
                    }
                }
            }
            // Guests without the right must not receive the event of this write.
            if let Err(error) = client.api.put(key(&directory), recorder.moment().to_string()).await {
                recorder.inspect(&error);
            }
        }
    }

    /// Writes, reads and watches as a guest until the run is over.
    pub async fn run(self, mut client: NativeClient) {
        let recorder = client.world.recorder.clone();
        match client.world.settings(&client.rng).user(&self.name, &self.password).build() {
            Ok(api) => client.api = api,
            Err(error) => return recorder.faulty(format!("a guest cannot connect: {error}")),
        }
        while client.think(3).await {
            let (directory, invoked) = (self.directory(&client.world), recorder.moment());
            let answer = match client.rng.below(5) {
                0 => {
                    watch(&client, &directory).await;
                    continue;
                }
                1 | 2 => client.api.get(key(&directory)).await.map(drop),
                _ => client.api.put(key(&directory), invoked.to_string()).await.map(drop),
            };
            match answer {
                Ok(()) => recorder.right(client.id, &directory, invoked, RightEvent::Allowed),
                Err(error) if error.reason() == Some(Reason::PermissionDenied) => {
                    recorder.right(client.id, &directory, invoked, RightEvent::Denied);
                }
                Err(error) => recorder.inspect(&error),
            }
        }
    }
}

fn key(directory: &str) -> String {
    format!("{directory}/key")
}

/// Watches for a while, or until the cluster ends the watch.
async fn watch(client: &NativeClient, directory: &str) {
    let until = Instant::now() + client.rng.between_ms(0, WATCH_MS_MAX);
    let Ok(mut changes) = client.api.watch(directory.to_owned()).subtree().start().await else { return };
    while let Ok(Some(Ok(item))) = timeout_at(until, changes.next()).await {
        for event in &item.events {
            if let Some(written) = std::str::from_utf8(&event.kv.value).ok().and_then(|text| text.parse().ok()) {
                client.world.recorder.right(client.id, directory, written, RightEvent::Allowed);
            }
        }
    }
}
