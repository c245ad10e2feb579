//! Logins by JWT, with members as processes: the tokens that each door takes, their end, and the keys of issuers.
//!
//! The advisories of other products:
//!
//! | advisory | story | test |
//! |---|---|---|
//! | Vault CVE-2024-5798, Oxia CVE-2026-40946 | the audience went unchecked | `tokens.rs`: `audiences` |
//! | Consul CVE-2021-41803 | a caller's text became a part of a rule | `tokens.rs`: `subjects` |
//! | NATS CVE-2020-26892, CVE-2020-26521 | expiry did not work; odd claims ended the server | `tokens.rs`: `times`, `odd_shapes` |
//! | Consul #22613, Nomad #20184 | each login stored a token | `a_login_returns_the_jwt_and_stores_nothing` |
//! | etcd #12385, #21909 | watches broke at the expiry | `a_renewed_token_file_keeps_a_lock_and_a_watch` |
//! | Keycloak #42816 | an administrator's URL got the server's token | `an_issuer_gets_no_credentials_and_only_sound_keys_are_stored` |

mod agent;
mod callers;
mod doors;
mod flood;
mod keys;
mod streams;
mod tokens;

use quorate::{Auth, Client, NewIssuer};
use quorate_tests::cluster::Cluster;
use quorate_tests::jwt::{AUDIENCE, Algorithm, HttpsIssuer, Signer, claims};
use serde_json::Value as Json;
use tonic::transport::Endpoint;

use super::secured::Secured;
use super::wire::Wire;

/// The name and the claim `iss` of the issuer that each test has.
const ISSUER: &str = "pods";
const URL: &str = "https://pods.example";
/// The issuer's subjects `shop:*` act as this user.
const USER: &str = "orders";
const RIGHTS: [&str; 2] = ["access: READ_WRITE subtree: '/orders'", "access: READ_WRITE subtree: '/services/orders'"];
const HOUR_S: i64 = 3_600;

/// A cluster with access control and an issuer whose keys came from a file.
struct Trusting {
    secured: Secured,
    /// An API token, which outlasts a restore.
    root_token: String,
    root: Client,
    signer: Signer,
}

impl Trusting {
    /// Starts members with the ports of all doors.
    async fn start(members: usize, flags: &[&str]) -> Self {
        let mut cluster = Cluster::prepare(members, flags);
        for place in &mut cluster.places {
            place.open_zookeeper_port();
            place.open_consul_port();
            place.open_eureka_port();
        }
        let secured = Secured::secure(cluster.started().await).await;
        let root_token = secured.api_token("root", 0).await;
        let root = builder(&secured.cluster).token(&root_token).build().unwrap();
        let site = Self { secured, root_token, root, signer: Signer::new(Algorithm::Es256, "k1") };
        site.secured.add_user(USER, &RIGHTS).await;
        site.secured.put("/orders/a", "first").await;
        site.add_issuer(ISSUER, URL, &site.signer.jwk().to_string()).await;
        site
    }

    fn auth(&self) -> Auth {
        self.root.auth()
    }

    /// Adds an issuer whose subjects `shop:*` act as [`USER`].
    async fn add_issuer(&self, name: &str, url: &str, keys: &str) {
        self.auth().issuer_add(NewIssuer::with_keys(name, url, AUDIENCE, keys)).await.unwrap();
        self.bind(name, "shop:*", USER).await;
    }

    /// The same for an issuer whose keys the cluster fetches.
    async fn discover(&self, name: &str, issuer: &HttpsIssuer) {
        self.auth().issuer_add(NewIssuer::discovery(name, &issuer.url, AUDIENCE).ca(&issuer.ca)).await.unwrap();
        self.bind(name, "shop:*", USER).await;
    }

    /// Returns the id of the new binding.
    async fn bind(&self, issuer: &str, subject: &str, user: &str) -> u64 {
        self.auth().issuer_bind(issuer, [("sub", subject)], user).await.unwrap();
        self.issuer(issuer).await.bindings.last().unwrap().id
    }

    async fn issuer(&self, name: &str) -> quorate::Issuer {
        self.auth().issuers().await.unwrap().into_iter().find(|issuer| issuer.name == name).unwrap()
    }

    /// Adds another user with the role of [`USER`], as which the subject of its name acts.
    async fn add_bound_user(&self, name: &str) -> u64 {
        self.auth().user_add_without_password(name).await.unwrap();
        self.auth().grant_role(name, USER).await.unwrap();
        self.bind(ISSUER, name, name).await
    }

    fn token(&self, subject: &str) -> String {
        self.signer.sign(&claims(URL, subject, HOUR_S))
    }

    fn wire(&self, member: usize) -> Wire {
        Wire::new(Endpoint::from_shared(self.secured.cluster.endpoints().remove(member)).unwrap().connect_lazy())
    }

    async fn last_log_index(&self, member: usize) -> u64 {
        self.secured.cluster.status(member).await.unwrap().last_log_index
    }
}

fn builder(cluster: &Cluster) -> quorate::ClientBuilder {
    Client::builder().endpoints(cluster.endpoints()).deadline(std::time::Duration::from_secs(30))
}

/// The object with one more field, or another value of it. `null` removes the field.
fn with(mut object: Json, field: &str, value: impl Into<Json>) -> Json {
    match value.into() {
        Json::Null => drop(object.as_object_mut().unwrap().remove(field)),
        value => object[field] = value,
    }
    object
}
