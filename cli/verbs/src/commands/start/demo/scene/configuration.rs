//! The configuration of a small shop: text, JSON and an image, with a history.
//!
//! Invariants:
//! - A key with one value is written once, so a user's change of it stays.

use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use quorate::Client;
use tokio::time::sleep;

use super::own_key::OwnKey;
use super::varied;
use crate::failure::Failure;

/// The first key with several values changes this often, the second half as often, and so on.
const CHANGE_EVERY: Duration = Duration::from_secs(20);

/// Each key with its values. The scene writes all of them at its start, and then one after the other again.
const SETTINGS: &[(&str, &[&str])] = &[
    (
        "/config/features/checkout",
        &[
            "{\n  \"enabled\": false,\n  \"percent\": 0,\n  \"zones\": []\n}\n",
            "{\n  \"enabled\": true,\n  \"percent\": 5,\n  \"zones\": [\"eu-1\"]\n}\n",
            "{\n  \"enabled\": true,\n  \"percent\": 25,\n  \"zones\": [\"eu-1\", \"eu-2\"]\n}\n",
        ],
    ),
    ("/config/web/rate-limit", &["200", "500", "350"]),
    ("/config/log-level", &["warn", "debug", "info"]),
    (
        "/config/payments/provider",
        &["{\n  \"url\": \"https://pay.example.com/v2\",\n  \"timeout_ms\": 2500,\n  \"retries\": 3,\n  \
           \"currencies\": [\"EUR\", \"USD\", \"JPY\"]\n}\n"],
    ),
    ("/config/db/replicas", &["[\"postgres-2\"]"]),
    ("/config/db/timeout", &["5s"]),
    ("/config/features/gift-cards", &["off"]),
    ("/config/search/languages", &["en,de,fr,ja"]),
    ("/config/web/banner", &["Free shipping until Sunday"]),
    ("/config/web/robots.txt", &["User-agent: *\nDisallow: /cart\nDisallow: /account\n"]),
];

/// A transparent GIF of one pixel: a value that is not text.
const IMAGE: (&str, &[u8]) = (
    "/config/web/pixel.gif",
    b"GIF89a\x01\0\x01\0\x80\0\0\0\0\0\xff\xff\xff!\xf9\x04\x01\0\0\0\0,\0\0\0\0\x01\0\x01\0\0\x02\x02D\x01\0;",
);

pub struct Configuration {
    changing: Vec<(OwnKey, &'static [&'static str])>,
}

impl Configuration {
    pub async fn write(client: &Client) -> Result<Self, Failure> {
        client.put(IMAGE.0, Bytes::from_static(IMAGE.1)).await?;
        let histories = SETTINGS.iter().map(|&(key, values)| async move {
            let mut revision = None;
            for value in values {
                revision = Some(client.put(key, *value).await?.header.revision);
            }
            Ok::<_, Failure>((OwnKey::new(key, revision), values))
        });
        let mut changing = try_join_all(histories).await?;
        changing.retain(|(_, values)| values.len() > 1);
        Ok(Self { changing })
    }

    pub async fn change(self, client: &Client) {
        let changes = self.changing.into_iter().zip(0..).map(|((mut key, values), position)| async move {
            for value in values.iter().cycle() {
                sleep(varied(CHANGE_EVERY * 2_u32.pow(position))).await;
                key.write(client, *value).await;
            }
        });
        join_all(changes).await;
    }
}

/// One of the keys, for a read.
pub fn any_key() -> &'static str {
    SETTINGS[rand::random_range(0..SETTINGS.len())].0
}
