//! A member for the tests of programs that use Quorate: in this process, on a free port, removed when it is dropped.
//!
//! Invariants:
//! - The data directory is a temporary one. It is removed when the member is dropped.

use quorate_base::config::Config;
use tempfile::TempDir;

use crate::{Server, StartError};

/// A single member in this process.
pub struct Ephemeral {
    // Dropped in this order: the member must end before its directory is removed.
    server: Server,
    _dir: TempDir,
}

/// Starts a single durable member on a free loopback port. Its files are in a temporary directory.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let quorate = quorate_server::ephemeral().await?;
/// println!("connect to {}", quorate.endpoint());
/// # Ok(())
/// # }
/// ```
pub async fn ephemeral() -> Result<Ephemeral, StartError> {
    let dir = tempfile::Builder::new().prefix("quorate-").tempdir()?;
    let free = "127.0.0.1:0".to_owned();
    let config = Config {
        data_dir: dir.path().join("data"),
        listen: free.clone(),
        peer_listen: free,
        // A test needs no reserve, and the disk of a test machine may be nearly full.
        disk_reserve_bytes: 1 << 20,
        ..Config::default()
    };
    Ok(Ephemeral { server: Server::start(config).await?, _dir: dir })
}

impl Ephemeral {
    /// The endpoint for clients: `http://127.0.0.1:port`.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.server.client_address())
    }

    /// The member.
    pub fn server(&self) -> &Server {
        &self.server
    }

    /// Stops the member in good order. Dropping it ends requests without an answer.
    pub async fn stop(self) {
        self.server.stop().await;
    }
}
