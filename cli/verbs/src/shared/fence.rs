//! Writes only while a lock or a leadership is held.
//!
//! Within `lock`, `elect` and `once`, [`Fencing`] does that for all verbs. This file has `--fence` of `put`, `delete` and
//! `txn`, which adds the fence of one holder.
//!
//! Invariants:
//! - With the flag, nothing is written without a fence. Missing or incomplete variables are wrong usage.

mod surrounding;

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser as _};
use quorate::{Fence, Token};

pub use self::surrounding::{Fencing, limit_to_command};
use crate::failure::Failure;

/// The variables in which `quorate lock` gives its command the key and the token of its hold.
pub const LOCK_VARIABLES: [&str; 2] = ["QUORATE_LOCK_KEY", "QUORATE_LOCK_TOKEN"];
/// The same for `quorate elect`.
pub const ELECTION_VARIABLES: [&str; 2] = ["QUORATE_ELECTION_KEY", "QUORATE_ELECTION_TERM"];

#[derive(Debug, Args)]
pub struct FenceArgs {
    /// Write only while the holder with this key and token has its lock or leadership, else exit with code 8. Without a
    /// value: the holder is the surrounding `quorate lock` or `quorate elect`
    #[arg(long, value_name = "KEY:TOKEN", num_args = 0..=1)]
    #[arg(value_parser = OsStringValueParser::new().try_map(|text| parse(&text)))]
    #[expect(clippy::option_option, reason = "a flag with an optional value")]
    pub fence: Option<Option<Fence>>,
}

impl FenceArgs {
    /// The holds that the write depends on. A command within both `quorate lock` and `quorate elect` has two.
    pub fn fences(&self) -> Result<Vec<Fence>, Failure> {
        match &self.fence {
            None => Ok(Vec::new()),
            Some(Some(fence)) => Ok(vec![fence.clone()]),
            Some(None) => inherited(),
        }
    }
}

fn inherited() -> Result<Vec<Fence>, Failure> {
    let mut fences = Vec::new();
    for names in [LOCK_VARIABLES, ELECTION_VARIABLES] {
        let [key, token]: [OsString; 2] = names.map(|name| std::env::var_os(name).unwrap_or_default());
        if key.is_empty() && token.is_empty() {
            continue;
        }
        let wrong =
            || Failure::Usage(format!("--fence needs a key in {}, and a number above 0 in {}", names[0], names[1]));
        fences.push(fence_of(key.as_bytes(), token.as_bytes()).ok_or_else(wrong)?);
    }
    if fences.is_empty() {
        let text = "--fence finds no lock; run this within `quorate lock NAME -- …` or `quorate elect NAME VALUE -- …`, \
                    or write --fence KEY:TOKEN";
        return Err(Failure::Usage(text.to_owned()));
    }
    Ok(fences)
}

/// Splits at the last colon, because the key may have others.
fn parse(text: &OsStr) -> Result<Fence, &'static str> {
    let bytes = text.as_bytes();
    let colon = bytes.iter().rposition(|byte| *byte == b':');
    let fence = colon.and_then(|colon| fence_of(&bytes[..colon], &bytes[colon + 1..]));
    fence.ok_or(
        "a fence is the key and the token of a holder, as in backup/2f-1c:12; \
         within `quorate lock`, put --fence without a value at the end",
    )
}

fn fence_of(key: &[u8], token: &[u8]) -> Option<Fence> {
    let token: i64 = std::str::from_utf8(token).ok()?.trim().parse().ok()?;
    (token > 0 && !key.is_empty()).then(|| Fence::new(key, Token(token)))
}
