//! Decides which of the surrounding `quorate lock`, `elect` and `once` fence the writes of this process.
//!
//! Each of them adds its hold to the variable `QUORATE_LOCK_FENCES`. Commas separate the holds, and the innermost one is
//! the last. A hold is `KEY:TOKEN:CLUSTER:ENDPOINTS`, with `:FILE` after `--leave-running`. Texts are percent-encoded:
//!
//! ```text
//! backup/2f-1c:12:6f3a9c0d11e2b7a4:10.0.0.1%3A2379
//! ```
//!
//! | the hold | a write |
//! |---|---|
//! | is in a cluster with another id, and with none of this process's endpoints | ignores it |
//! | has a key that the credentials may not read | ignores it |
//! | has a file that is gone, because its command has ended | ignores it |
//! | exists | carries its fence |
//! | is lost | is refused |
//!
//! Invariants:
//! - The file of `--leave-running` is deleted before the release. So a process that stays is never refused for the release.
//! - A variable that cannot be read refuses each write, and no read.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::BoxFuture;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use quorate::{Client, ClientBuilder, Error, Fence, FenceSource, Reason, Token};
use tempfile::TempPath;

use crate::output::note;

/// `quorate serve` ignores the variables that begin with `QUORATE_LOCK_`.
const VARIABLE: &str = "QUORATE_LOCK_FENCES";
/// The encoded value needs no quotes in a shell.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_');

/// What the surrounding holds mean for a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fencing {
    /// They fence its writes of keys.
    Writes,
    /// They fence only the command that it runs.
    Command,
    /// They fence nothing.
    Off,
}

impl Fencing {
    /// A holder's own writes depend only on its own hold. So a nested `once` records its run after an outer loss.
    #[must_use]
    pub fn of_holder(self) -> Self {
        if self == Self::Writes { Self::Command } else { self }
    }

    pub fn apply_to(self, builder: ClientBuilder) -> ClientBuilder {
        match inherited().filter(|_| self == Self::Writes) {
            Some(text) => builder.fences(Surrounding::parse(&text)),
            None => builder,
        }
    }

    /// The variable for a command that runs under this hold, which `client` has acquired.
    pub fn variable(self, key: &[u8], token: Token, client: &Client) -> (&'static str, OsString) {
        if self == Self::Off {
            return (VARIABLE, OsString::new());
        }
        let mut value = inherited().unwrap_or_default();
        if !value.is_empty() {
            value.push(",");
        }
        value.push(encode(key, token, client.cluster_id(), &client.endpoints()));
        (VARIABLE, value)
    }
}

/// For `--leave-running`: the innermost hold of `environment` fences writes only until the result is dropped.
pub fn limit_to_command(environment: &mut [(&'static str, OsString)]) -> Option<TempPath> {
    let (_, value) = environment.iter_mut().find(|(name, value)| *name == VARIABLE && !value.is_empty())?;
    match tempfile::Builder::new().prefix("quorate-held-").tempfile() {
        Ok(file) => {
            value.push(format!(":{}", percent_encode(file.path().as_os_str().as_bytes(), ENCODED)));
            Some(file.into_temp_path())
        }
        Err(error) => {
            note(&format!("with --leave-running, writes are fenced only if TMPDIR names a writable folder: {error}"));
            let outer_bytes = value.as_bytes().iter().rposition(|byte| *byte == b',').unwrap_or(0);
            *value = OsStr::from_bytes(&value.as_bytes()[..outer_bytes]).to_owned();
            None
        }
    }
}

fn inherited() -> Option<OsString> {
    std::env::var_os(VARIABLE).filter(|text| !text.is_empty())
}

fn encode(key: &[u8], token: Token, cluster_id: u64, endpoints: &[String]) -> String {
    let endpoints = endpoints.join(",");
    format!("{}:{token}:{cluster_id:x}:{}", percent_encode(key, ENCODED), percent_encode(endpoints.as_bytes(), ENCODED))
}

/// The holds around one client, the innermost one first. `None`: the variable cannot be read.
#[derive(Debug)]
struct Surrounding(Option<Vec<Hold>>);

impl Surrounding {
    fn parse(text: &OsStr) -> Self {
        Self(text.to_str().and_then(|text| text.rsplit(',').map(Hold::parse).collect()))
    }
}

impl FenceSource for Surrounding {
    fn fences<'a>(&'a self, client: &'a Client) -> BoxFuture<'a, quorate::Result<Vec<Fence>>> {
        Box::pin(async move {
            let unreadable = || Error::Invalid { what: format!("{VARIABLE} is damaged; unset it, or add --no-fence") };
            let mut fences = Vec::new();
            for hold in self.0.as_ref().ok_or_else(unreadable)? {
                fences.extend(hold.fence(client).await?);
            }
            Ok(fences)
        })
    }
}

#[derive(Debug)]
struct Hold {
    key: Vec<u8>,
    token: Token,
    cluster_id: u64,
    endpoints: Vec<String>,
    /// It exists while the command of `--leave-running` runs.
    file: Option<PathBuf>,
    /// An earlier write has found that the hold does not concern this client.
    is_ignored: AtomicBool,
}

impl Hold {
    fn parse(text: &str) -> Option<Self> {
        let bytes = |field: &str| percent_decode_str(field).collect::<Vec<u8>>();
        let mut fields = text.split(':');
        let hold = Self {
            key: Some(bytes(fields.next()?)).filter(|key| !key.is_empty())?,
            token: Token(fields.next()?.parse().ok().filter(|token| *token > 0)?),
            cluster_id: u64::from_str_radix(fields.next()?, 16).ok()?,
            endpoints: String::from_utf8(bytes(fields.next()?)).ok()?.split(',').map(str::to_owned).collect(),
            file: fields.next().map(|file| OsString::from_vec(bytes(file)).into()),
            is_ignored: AtomicBool::new(false),
        };
        fields.next().is_none().then_some(hold)
    }

    /// `None`: the next write ignores this hold.
    async fn fence(&self, client: &Client) -> quorate::Result<Option<Fence>> {
        if self.is_ignored.load(Ordering::Relaxed) || self.has_command_ended() {
            return Ok(None);
        }
        let found = match client.get(&self.key[..]).await {
            Ok(found) => Some(found).filter(|found| self.is_in(found.header.cluster_id, client)),
            Err(error) if error.reason() == Some(Reason::PermissionDenied) => None,
            Err(error) => return Err(error),
        };
        // The command may have ended during the read.
        let Some(found) = found.filter(|_| !self.has_command_ended()) else {
            self.is_ignored.store(true, Ordering::Relaxed);
            return Ok(None);
        };
        let fence = Fence::new(&self.key[..], self.token);
        if found.kv.is_some_and(|kv| kv.create_revision.get() == self.token.0) {
            Ok(Some(fence))
        } else {
            Err(fence.refusal("--no-fence writes anyway"))
        }
    }

    /// A recovery gives the cluster a new id and ends its locks, so the endpoints count too.
    fn is_in(&self, cluster_id: u64, client: &Client) -> bool {
        cluster_id == self.cluster_id || client.endpoints().iter().any(|endpoint| self.endpoints.contains(endpoint))
    }

    /// A process that cannot see the file, as in a container, would never learn of the end. So it counts as left running.
    fn has_command_ended(&self) -> bool {
        self.file.as_ref().is_some_and(|file| !file.exists())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variable_keeps_each_byte_of_a_key_and_needs_no_quotes() {
        let (key, endpoints) = ((0..=255).collect::<Vec<u8>>(), ["a:1".to_owned(), "[::1]:2".to_owned()]);
        let text = format!("{},{}", encode(b"outer/1", Token(3), 1, &[]), encode(&key, Token(7), u64::MAX, &endpoints));
        let mut environment = [(VARIABLE, OsString::from(text))];
        let file = limit_to_command(&mut environment).unwrap();
        let [(_, value)] = environment;
        assert!(value.as_bytes().iter().all(|byte| byte.is_ascii_alphanumeric() || b"/-._%:,".contains(byte)));

        let [inner, outer]: [Hold; 2] = Surrounding::parse(&value).0.unwrap().try_into().unwrap();
        assert_eq!((&inner.key, inner.token, inner.cluster_id), (&key, Token(7), u64::MAX));
        assert_eq!(inner.endpoints, endpoints);
        assert!(!inner.has_command_ended());
        drop(file);
        assert!(inner.has_command_ended() && !outer.has_command_ended());
    }

    #[test]
    fn one_damaged_hold_makes_the_variable_unreadable() {
        for wrong in ["", "k", ":1:a:e", "k:0:a:e", "k:x:a:e", "k:1:x:e", "k:1:a", "k:1:a:e:f:more"] {
            assert!(Surrounding::parse(OsStr::new(&format!("k:1:a:e,{wrong}"))).0.is_none(), "{wrong}");
        }
    }
}
