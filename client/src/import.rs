//! What `quorate import` needs beyond the public calls. These items are hidden, and may change in any release.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use futures::future::join_all;
use quorate_proto::v1;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::{self, ClientConfig};

use crate::call::CallOptions;
use crate::client::Client;
use crate::error::Result;
use crate::tls::{Tls, TlsClient, explain};

impl Client {
    /// Calls `Kv.ImportNodes`, with a write id and retries.
    #[doc(hidden)]
    pub async fn import_nodes(&self, root: &str, nodes: Vec<v1::Node>) -> Result<()> {
        let request = v1::ImportNodesRequest { id: None, root: root.to_owned(), nodes };
        self.run(request, CallOptions::default()).await.map(drop)
    }

    /// Calls `Kv.ListNodes`, with retries.
    #[doc(hidden)]
    pub async fn list_nodes(&self, request: v1::ListNodesRequest) -> Result<v1::ListNodesResponse> {
        self.run(request, CallOptions::default()).await
    }

    /// Calls `Config.ReadSubtree`, with retries.
    #[doc(hidden)]
    pub async fn read_subtree(&self, request: v1::ReadSubtreeRequest) -> Result<v1::ReadSubtreeResponse> {
        self.run(request, CallOptions::default()).await
    }

    /// Calls `Config.MoveSubtree`, with a write id and retries.
    #[doc(hidden)]
    pub async fn move_subtree(&self, request: v1::MoveSubtreeRequest) -> Result<()> {
        self.run(request, CallOptions::default()).await.map(drop)
    }

    /// `StatusResponse.door_settings` of all endpoints that answer, because not each member has each port.
    #[doc(hidden)]
    pub async fn door_settings(&self) -> Result<BTreeMap<String, String>> {
        let first = self.run(v1::StatusRequest {}, CallOptions::default()).await?;
        let endpoints = self.state().endpoints.all();
        let each = endpoints.map(|endpoint| async move { self.once(&endpoint, v1::StatusRequest {}).await });
        let others = join_all(each).await.into_iter().flatten();
        Ok(others.chain([first]).flat_map(|status| status.door_settings).collect())
    }
}

impl Tls {
    /// Makes the TLS handshake with a server that speaks another protocol than HTTP/2.
    #[doc(hidden)]
    pub async fn secure(
        &self,
        host: &str,
        stream: TcpStream,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + Send + use<>> {
        let client = TlsClient::new(self.clone()).map_err(io::Error::other)?;
        let mut config = Arc::unwrap_or_clone(client.config());
        config.alpn_protocols.clear();
        let name = client.server_name(host).map_err(io::Error::other)?;
        TlsConnector::from(Arc::new(config)).connect(name, stream).await.map_err(explain)
    }

    /// The configuration for a client of HTTP/1 that makes the handshake itself.
    #[doc(hidden)]
    pub fn for_http_client(&self) -> Result<ClientConfig> {
        let mut config = Arc::unwrap_or_clone(TlsClient::new(self.clone())?.config());
        config.alpn_protocols.clear();
        Ok(config)
    }

    /// The fault of such a handshake, and its remedy.
    #[doc(hidden)]
    pub fn explain(error: rustls::Error) -> String {
        explain(io::Error::other(error)).to_string()
    }
}
