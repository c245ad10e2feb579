//! Reads the settings of a running member again, after SIGHUP or `quorate reload`.
//!
//! Invariants:
//! - All settings are checked before one is applied. So a wrong file changes nothing.
//! - A setting that needs a restart is reported by each reload, until the member has restarted.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_server::Reloaded;
use quorate_server::config::{Config, RELOADABLE, Settings};

use super::log::Filter;
use super::{ServeArgs, settings};

pub struct Reloader {
    args: ServeArgs,
    filter: Filter,
    /// The value in force of each setting.
    in_force: Mutex<BTreeMap<&'static str, String>>,
}

impl Reloader {
    pub fn new(args: ServeArgs, started_with: &Settings, filter: Filter) -> Self {
        let in_force = started_with.effective().map(|(name, value, _)| (name, value)).collect();
        Self { args, filter, in_force: Mutex::new(in_force) }
    }

    /// Reads the settings, and changes the log. The member applies the other settings of the result.
    pub fn read(&self) -> Result<(Config, Reloaded), String> {
        let mut in_force = self.in_force.lock();
        let settings = settings(&self.args, std::env::vars_os()).map_err(|failure| failure.to_string())?;
        let config = settings.resolve().map_err(|error| error.to_string())?;
        self.filter.set(&config.log).map_err(|failure| failure.to_string())?;
        let mut reloaded = Reloaded::default();
        for (name, value, _) in settings.effective() {
            if in_force.get(name) == Some(&value) {
                continue;
            }
            if RELOADABLE.contains(&name) {
                in_force.insert(name, value);
                reloaded.applied.push(name.to_owned());
            } else {
                reloaded.need_restart.push(name.to_owned());
            }
        }
        Ok((config, reloaded))
    }
}
