//! Tests that `channel_with` uses the TLS settings of tonic, and plain text without them.
//!
//! The test is in this crate, because the workspace compiles tonic without TLS.

use std::time::Duration;

use quorate::{Instance, http};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tonic::codegen::Service as _;
use tonic::transport::{ClientTlsConfig, Endpoint};

const PATIENCE: Duration = Duration::from_mins(1);
/// The first bytes of a connection.
const TLS_HANDSHAKE: u8 = 0x16;
const HTTP_2_PREFACE: u8 = b'P';

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let member = quorate::testing::Member::start().await?;
    let client = member.connect().await?;
    for (service, expected) in [("secure", TLS_HANDSHAKE), ("plain", HTTP_2_PREFACE)] {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let instance = Instance::new(service, "a").address("127.0.0.1").port(listener.local_addr()?.port());
        let _registration = client.register(instance).deadline(PATIENCE).await?;
        let adjust = move |_: &Instance, endpoint: Endpoint| {
            if service == "secure" { endpoint.tls_config(ClientTlsConfig::new()).unwrap() } else { endpoint }
        };
        let mut channel = client.service(service).deadline(PATIENCE).channel_with(adjust).await?;
        tokio::spawn(channel.call(http::Request::new(tonic::body::Body::empty())));
        let first = timeout(PATIENCE, async { listener.accept().await?.0.read_u8().await }).await??;
        assert_eq!(first, expected, "the first byte to the {service} service");
    }
    Ok(())
}
