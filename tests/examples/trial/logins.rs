//! Measures a member's CPU time for a read with a JWT that it knows, against one with an API token.
//!
//! `make trial NAME=bench-logins`, or `target/debug/examples/trial logins` after a build of the workspace.
//!
//! Invariants:
//! - Both tokens have the same role at the same member. They take turns, and odd rounds reverse the order.
//! - Numbers are printed. Only correctness is asserted.

use std::time::Duration;

use futures::future::join_all;
use quorate::{Access, Client, Grant, KeySet, NewIssuer};
use quorate_proto::v1::GetRequest;
use quorate_proto::v1::kv_client::KvClient;
use quorate_tests::cluster::Cluster;
use quorate_tests::etcd::channel;
use quorate_tests::jwt::{AUDIENCE, Algorithm, Signer, claims};
use serde_json::json;
use tonic::metadata::AsciiMetadataValue;

const ROUNDS: usize = 10;
const CALLERS: u32 = 50;
const READS: u32 = 20_000;
const KEY: &str = "/orders/a";
const URL: &str = "https://kubernetes.default.svc.cluster.local";

#[derive(Debug, Clone, Copy)]
enum Sender {
    /// Each read is a call of gRPC with the token in its head, as etcd's clients make them.
    SingleCalls,
    /// The Rust library may send many reads in one stream.
    Library,
}

#[tokio::main]
pub async fn run() {
    let mut cluster = Cluster::start(1).await;
    let tokens = secure(&cluster.client().await).await;
    println!("the API token has {} bytes, and the JWT {}", tokens[0].len(), tokens[1].len());
    for sender in [Sender::SingleCalls, Sender::Library] {
        let mut times = [Vec::new(), Vec::new()];
        for token in &tokens {
            read(&cluster, sender, token).await;
        }
        for round in 0..ROUNDS {
            for kind in [round % 2, 1 - round % 2] {
                let before = cluster.process(0).cpu();
                read(&cluster, sender, &tokens[kind]).await;
                times[kind].push(cluster.process(0).cpu().saturating_sub(before) / READS);
            }
        }
        let [api, jwt] = times;
        let ratios: Vec<_> = jwt.iter().zip(&api).map(|(jwt, api)| jwt.div_duration_f64(*api)).collect();
        let whole = jwt.iter().sum::<Duration>().div_duration_f64(api.iter().sum());
        println!("{sender:?}: API token {api:.0?}; JWT {jwt:.0?}; ratios {ratios:.2?}, and {whole:.2} over all rounds");
    }
}

/// Enables access control. Returns an API token, and a JWT with the claims of a pod.
async fn secure(client: &Client) -> [String; 2] {
    let (auth, signer) = (client.auth(), Signer::new(Algorithm::Rs256, &"k".repeat(43)));
    let (subject, uid) = ("system:serviceaccount:shop:orders", "0f8fad5b-d9cb-469f-a165-70867728950e");
    client.put(KEY, "v".repeat(256)).await.unwrap();
    auth.role_add("orders").await.unwrap();
    auth.grant("orders", Grant::keys(Access::Read, KeySet::subtree("/orders"))).await.unwrap();
    for user in ["orders", "root"] {
        auth.user_add(user, "a long password").await.unwrap();
        auth.grant_role(user, user).await.unwrap();
    }
    auth.issuer_add(NewIssuer::with_keys("k8s", URL, AUDIENCE, signer.pem())).await.unwrap();
    auth.issuer_bind("k8s", [("sub", subject)], "orders").await.unwrap();
    let api_token = auth.token_create("orders", None, "").await.unwrap().token;
    auth.enable().await.unwrap();
    let (mut claims, named) = (claims(URL, subject, 24 * 3_600), json!({"name": "orders", "uid": uid}));
    claims["kubernetes.io"] = json!({"namespace": "shop", "node": named, "pod": named, "serviceaccount": named});
    [api_token, signer.sign(&claims)]
}

async fn read(cluster: &Cluster, sender: Sender, token: &str) {
    let library = Client::builder().endpoints(cluster.endpoints()).token(token).build().unwrap();
    let single = KvClient::new(channel(&cluster.endpoints()[0]).await.unwrap());
    let header: AsciiMetadataValue = format!("Bearer {token}").parse().unwrap();
    let callers = (0..CALLERS).map(|_| {
        let (library, mut single, header) = (library.clone(), single.clone(), header.clone());
        tokio::spawn(async move {
            for _ in 0..READS / CALLERS {
                match sender {
                    Sender::Library => drop(library.get(KEY).await.unwrap()),
                    Sender::SingleCalls => {
                        let mut request = tonic::Request::new(GetRequest { key: KEY.into(), ..GetRequest::default() });
                        request.metadata_mut().insert("authorization", header.clone());
                        single.get(request).await.unwrap();
                    }
                }
            }
        })
    });
    join_all(callers).await.into_iter().for_each(|ended| ended.expect("a caller"));
}
