//! The client, and the state that its clones share.
//!
//! Invariants:
//! - Dropping the last clone ends all tasks of the client.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tonic::transport::Channel;

use crate::claim::HoldWatch;
use crate::config::{ClientBuilder, Config};
use crate::copies::Copies;
use crate::endpoints::{Endpoint, Endpoints};
use crate::error::{Error, Result};
use crate::lease::Keeper;
use crate::shutdown::Shutdown;
use crate::tasks::Lifeline;
use crate::write_id::WriteIds;

/// A connection to a cluster. Clones are cheap and share connections, request ids and leases.
///
/// When a call fails, [`ErrorKind`](crate::ErrorKind) says what to do.
///
/// ```no_run
/// # async fn example() -> quorate::Result<()> {
/// let client = quorate::Client::connect(["127.0.0.1:2379"]).await?;
/// client.put("/greeting", "hello").await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Client(pub(crate) Arc<ClientState>);

pub(crate) struct ClientState {
    pub(crate) endpoints: Endpoints,
    pub(crate) ids: Arc<WriteIds>,
    pub(crate) config: Config,
    /// The cluster that has answered last; 0 before the first answer.
    pub(crate) cluster_id: AtomicU64,
    pub(crate) keeper: Keeper,
    pub(crate) hold_watch: HoldWatch,
    /// Empty without a folder for copies.
    pub(crate) copies: OnceLock<Arc<Copies>>,
    /// The jobs that have logged a refusal of their key `NAME.last-run`.
    pub(crate) warned_jobs: Mutex<BTreeSet<String>>,
    pub(crate) runtime: Handle,
    pub(crate) lifeline: Lifeline,
    pub(crate) shutdown: Arc<Shutdown>,
}

impl ClientState {
    /// Returns an error if no call can succeed any more.
    pub(crate) fn check_usable(&self) -> Result<()> {
        if self.shutdown.is_closed() {
            return Err(Error::Closed);
        }
        if self.lifeline.has_runtime_ended() {
            return Err(Error::invalid(
                "the tokio runtime that created this client has ended; create a client in each runtime, or one with own_thread()",
            ));
        }
        Ok(())
    }
}

impl Client {
    /// Creates a client and waits until one of the endpoints has answered. The endpoints are members of one cluster.
    ///
    /// ```no_run
    /// # async fn example() -> quorate::Result<()> {
    /// let client = quorate::Client::connect(["127.0.0.1:12379", "127.0.0.1:22379"]).await?;
    /// # Ok(()) }
    /// ```
    pub async fn connect<T: AsRef<str>>(endpoints: impl IntoIterator<Item = T>) -> Result<Self> {
        Self::builder().endpoints(endpoints).connect().await
    }

    /// Creates a client with settings of your own.
    ///
    /// ```no_run
    /// # async fn example() -> quorate::Result<()> {
    /// let client = quorate::Client::builder().endpoints(["127.0.0.1:2379"]).build()?;
    /// # Ok(()) }
    /// ```
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// The endpoints as `host:port`, in the order in which they were given.
    ///
    /// ```no_run
    /// # fn example(client: quorate::Client) {
    /// println!("{}", client.endpoints().join(", "));
    /// # }
    /// ```
    pub fn endpoints(&self) -> Vec<String> {
        self.0.endpoints.all().map(|endpoint| endpoint.address.clone()).collect()
    }

    /// The id of the cluster that has answered last; 0 before the first answer.
    #[doc(hidden)]
    pub fn cluster_id(&self) -> u64 {
        self.0.cluster_id.load(Ordering::Relaxed)
    }

    /// A gRPC channel to the member at this address, with the TLS settings of this client. It is for other generated
    /// clients, such as those of etcd's API. It does not change to another member, and repeats nothing. It sends no
    /// password or token: see [`Auth::log_in`](crate::Auth::log_in).
    ///
    /// ```no_run
    /// # fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let channel: tonic::transport::Channel = client.channel_of("10.0.0.7:2379")?;
    /// # Ok(()) }
    /// ```
    pub fn channel_of(&self, address: impl AsRef<str>) -> Result<Channel> {
        Ok(self.endpoint(address.as_ref())?.plain_channel.clone())
    }

    /// The endpoint with this address, or a new one.
    pub(crate) fn endpoint(&self, address: &str) -> Result<Arc<Endpoint>> {
        let endpoint = Endpoint::new(address, &self.0.config, &self.0.runtime)?;
        let known = self.0.endpoints.all().find(|known| known.address == endpoint.address);
        Ok(known.unwrap_or_else(|| Arc::new(endpoint)))
    }

    pub(crate) fn state(&self) -> &Arc<ClientState> {
        &self.0
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Client").field(&self.endpoints()).finish()
    }
}
