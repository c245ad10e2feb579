//! `quorate recover`: gives access to an operator who has lost the password of the user `root`.
//!
//! Invariants:
//! - It needs the data directory of a member, which has the key that signs its sessions. So nobody gets more rights
//!   than before.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quorate_base::runtime::wall_clock::since_1970;
use quorate_member::access::sessions::recover_root;
use quorate_verbs::failure::Failure;
use quorate_verbs::output::Output;
use serde_json::json;

pub const EXAMPLES: &str = "\
Run it on the machine of a member, as the user that runs the member. The member may be running. The token is valid at \
every member for 10 minutes.

Examples:
  QUORATE_TOKEN=$(quorate recover --data-dir /var/lib/quorate) quorate user password root";

/// Long enough to set a new password.
const VALID_FOR: Duration = Duration::from_mins(10);

#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Data directory of the member
    #[arg(long, env = "QUORATE_DATA_DIR", default_value = "quorate-data", value_name = "DIR", hide_env_values = true)]
    pub data_dir: PathBuf,
}

pub fn run(args: &RecoverArgs, output: Output) -> Result<(), Failure> {
    let ends = since_1970() + VALID_FOR;
    let ends_ms = i64::try_from(ends.as_millis()).unwrap_or(i64::MAX);
    let token = token(&args.data_dir, ends_ms)?;
    output.either(|| token.clone(), || json!({"token": token, "expires_ms": ends_ms}))
}

fn token(data_dir: &Path, ends_ms: i64) -> Result<String, Failure> {
    recover_root(data_dir, ends_ms).map_err(|error| {
        Failure::Failed(format!(
            "{error}; name the data directory of a member with --data-dir, and run this as its owner"
        ))
    })
}

#[cfg(test)]
mod tests {
    use quorate_member::access::sessions::{SessionKey, end_of};

    use super::*;

    #[test]
    fn the_directory_of_a_member_gives_a_token() {
        let dir = tempfile::tempdir().unwrap();
        let refused = token(dir.path(), 7).unwrap_err().to_string();
        assert!(refused.contains("session-key") && refused.contains("--data-dir"), "{refused}");
        SessionKey::open(dir.path()).unwrap();
        assert_eq!(end_of(&token(dir.path(), 7).unwrap()), Some(7));
    }
}
