//! Refuses a command at a cluster below the oldest state version that this program serves.
//!
//! Invariants:
//! - Only a command that such a cluster would misunderstand asks here. The cluster itself refuses the calls that it lacks.
//! - `status`, `snapshot save` and `upgrade finish` never ask here, because operators need them for the upgrade.

use quorate::Client;
use quorate_state::versions::FLOOR;

use crate::failure::Failure;

/// Call it before the first change. It has the deadline of each call, and saves the status that the library reads before a write.
pub async fn require(client: &Client) -> Result<(), Failure> {
    let in_force = client.status().await?.state_version;
    if in_force >= FLOOR {
        return Ok(());
    }
    Err(Failure::Failed(format!(
        "the cluster is at state version {in_force}, and this command needs {FLOOR}; nothing was changed. Upgrade the \
         cluster and run `quorate upgrade finish`, or use the command line of its release"
    )))
}
