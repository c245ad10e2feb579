//! The settings that say who may use a new cluster.

use std::path::PathBuf;

use super::{ConfigError, Settings, operations};

/// Who may use a cluster that this member founds.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FirstAccess {
    /// The file with the first password of `root`. `None`: the cluster begins without access control.
    pub root_password_file: Option<PathBuf>,
    /// Strangers on other machines may use the member, or bypass access control at its peer port.
    pub is_open: bool,
}

pub(super) fn read(settings: &Settings) -> Result<FirstAccess, ConfigError> {
    let root_password_file = Some(settings.text("root-password-file")).filter(|file| !file.is_empty()).map(Into::into);
    Ok(FirstAccess { root_password_file, is_open: operations::switch(settings, "open-access")? })
}
