//! Parsers of arguments: keys, paths, values, durations and lease ids.
//!
//! Invariants:
//! - A value keeps every byte, whether it comes from the argument, a file or stdin.
//! - A duration needs a unit, because the meaning of a bare number is not clear.

use std::any::TypeId;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::builder::{OsStringValueParser, PathBufValueParser, TypedValueParser};
use clap::{Arg, Command};
use quorate::{Key, LeaseId, Path};
use quorate_base::config::quantity;
use quorate_base::config::with_home;
use quorate_base::files::read_at_most;

use crate::failure::Failure;

/// The highest value of the setting `request-bytes-max`.
const INPUT_BYTES_MAX: usize = 64 << 20;

/// Parses a key. It may hold any bytes that a shell can pass.
pub fn key_parser() -> impl TypedValueParser<Value = Key> {
    OsStringValueParser::new().try_map(|text| Key::new(text.into_vec()))
}

/// Parses a key or a prefix of keys. The empty prefix means all keys.
pub fn prefix_parser() -> impl TypedValueParser<Value = Bytes> {
    OsStringValueParser::new().map(|text| text.into_vec().into())
}

/// The key, from an argument that may also be a prefix.
pub fn key(bytes: &Bytes) -> Result<Key, Failure> {
    Key::new(bytes.clone()).map_err(|error| Failure::Usage(error.to_string()))
}

/// Makes `~` the home directory in all arguments that name a file or a folder, also in those of subcommands.
pub fn with_home_in_files(command: Command) -> Command {
    let argument = |argument: Arg| {
        if argument.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
            return argument.value_parser(PathBufValueParser::new().map(|path| with_home(&path)));
        }
        argument
    };
    command.mut_args(argument).mut_subcommands(with_home_in_files)
}

/// Parses a path below the root, such as `/config/db`. It may end with the `/` that `ls` prints after a directory.
pub fn path(text: &str) -> Result<String, String> {
    let path = without_slash(text);
    Path::new(path.to_owned()).map(|_| path.to_owned()).map_err(|error| error.to_string())
}

/// Removes the `/` that `ls` prints after a directory.
pub fn without_slash(text: &str) -> &str {
    text.strip_suffix('/').filter(|path| !path.is_empty()).unwrap_or(text)
}

/// The common prefix of all keys below a directory. The key at the path of the directory does not have it.
pub fn prefix_below(directory: impl AsRef<[u8]>) -> Bytes {
    let directory = directory.as_ref();
    [directory.strip_suffix(b"/").unwrap_or(directory), b"/"].concat().into()
}

/// Parses a path, or `/` for the root.
pub fn directory(text: &str) -> Result<String, String> {
    if text == "/" { Ok(text.to_owned()) } else { path(text) }
}

/// Parses `250ms`, `1.5s`, `10m`, `7d`, or a sum such as `1h30m`.
pub fn duration(text: &str) -> Result<Duration, String> {
    quantity::duration(text).ok_or_else(|| match quantity::duration(&format!("{text}s")) {
        Some(_) if text.ends_with(|c: char| c.is_ascii_digit()) => {
            format!("{text} has no unit; write {text}s or {text}ms")
        }
        _ => "a duration is a number and a unit (ms, s, m, h, d), as in 1.5s or 1h30m".to_owned(),
    })
}

/// Parses a lease id, which is hexadecimal as in all output.
pub fn lease_id(text: &str) -> Result<LeaseId, String> {
    let digits = text.strip_prefix("0x").unwrap_or(text);
    let id = u64::from_str_radix(digits, 16).map_err(|_| "a lease id is up to 16 hexadecimal digits".to_owned())?;
    LeaseId::new(id.cast_signed()).ok_or_else(|| "a lease id is not 0".to_owned())
}

/// Where the bytes of a value come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// The argument itself is the value.
    Given(Bytes),
    File(OsString),
    Stdin,
}

impl Value {
    /// `-` means stdin, `@name` a file, and `@@text` the text `@text`. Any other argument is the value itself.
    pub fn parse(argument: &OsStr) -> Self {
        match argument.as_bytes() {
            b"-" => Self::Stdin,
            [b'@', rest @ ..] if rest.starts_with(b"@") => Self::Given(Bytes::copy_from_slice(rest)),
            [b'@', name @ ..] => Self::File(OsStr::from_bytes(name).to_owned()),
            bytes => Self::Given(Bytes::copy_from_slice(bytes)),
        }
    }

    pub fn parser() -> impl TypedValueParser<Value = Self> {
        OsStringValueParser::new().map(|text| Self::parse(&text))
    }

    pub fn read(self) -> Result<Bytes, Failure> {
        let (name, read) = match self {
            Self::Given(bytes) => return Ok(bytes),
            Self::File(name) => {
                let read = File::open(with_home(name.as_ref())).and_then(|file| read_at_most(file, INPUT_BYTES_MAX));
                (name, read)
            }
            Self::Stdin => ("stdin".into(), read_at_most(std::io::stdin(), INPUT_BYTES_MAX)),
        };
        let name = name.display();
        let bytes = read.map_err(|error| Failure::io(&format!("cannot read {name}"), &error))?;
        let too_large = || Failure::Failed(format!("{name} has more than 64 MiB, which no member accepts; split it"));
        bytes.map(Bytes::from).ok_or_else(too_large)
    }
}

/// The path of a rule.
pub fn subtree(text: &str) -> Result<String, String> {
    if text.ends_with('*') {
        return Err("a rule has no patterns, and covers all keys below its path; leave out the star".to_owned());
    }
    directory(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit() {
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(duration("1.5s"), Ok(Duration::from_millis(1500)));
        assert_eq!(duration("2m"), Ok(Duration::from_mins(2)));
        assert_eq!(duration("1d"), Ok(Duration::from_hours(24)));
        assert_eq!(duration("1h30m"), Ok(Duration::from_mins(90)));
        assert_eq!(duration("1m1s500ms"), Ok(Duration::from_millis(61_500)));
        assert_eq!(duration("1 H 5m"), Ok(Duration::from_mins(65)));
        assert_eq!(duration("0.001ms"), Ok(Duration::from_micros(1)));
        assert_eq!(duration("0.30000000000000004s"), Ok(Duration::from_millis(300)));
        assert_eq!(duration("1m.5s"), Ok(Duration::from_millis(60_500)));
        assert!(duration("5").unwrap_err().contains("5s or 5ms"));
        for wrong in ["", "s", "5w", "-5s", "1.2.3s", "1h30", "1h-5m", "99999999999999999999999d"] {
            assert!(duration(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn a_lease_id_is_read_as_it_is_shown() {
        for id in [1, 255, i64::MAX, -1] {
            let id = LeaseId::new(id).unwrap();
            assert_eq!(lease_id(&id.to_string()), Ok(id));
        }
        assert!(lease_id("0").is_err());
        assert!(lease_id("xyz").is_err());
        assert!(lease_id("11112222333344445").is_err());
    }

    #[test]
    fn a_value_is_the_argument_a_file_or_stdin() {
        let parse = |text: &str| Value::parse(OsStr::new(text));
        assert_eq!(parse("x"), Value::Given("x".into()));
        assert_eq!(parse(""), Value::Given("".into()));
        assert_eq!(parse("-5"), Value::Given("-5".into()));
        assert_eq!(parse("-"), Value::Stdin);
        assert_eq!(parse("@a/b"), Value::File("a/b".into()));
        assert_eq!(parse("@@x"), Value::Given("@x".into()));
    }

    #[test]
    fn an_endless_file_is_refused() {
        let failure = Value::File("/dev/zero".into()).read().unwrap_err();
        assert!(
            failure.exit_code() == 1 && failure.to_string().contains("/dev/zero has more than 64 MiB"),
            "{failure}"
        );
    }

    #[test]
    fn a_missing_file_is_named() {
        let failure = Value::File("/no/such/file".into()).read().unwrap_err();
        assert!(failure.to_string().contains("/no/such/file"));
    }

    #[test]
    fn keys_below_a_directory_have_its_path_and_a_slash() {
        assert_eq!(prefix_below("/a"), "/a/");
        assert_eq!(prefix_below("/a/"), "/a/");
        assert_eq!(prefix_below("/"), "/");
    }

    #[test]
    fn the_root_is_a_directory_but_not_a_path() {
        assert!(directory("/").is_ok());
        assert!(path("/").is_err());
    }

    #[test]
    fn a_directory_may_be_named_as_it_is_listed() {
        assert_eq!(directory("/a/b/"), Ok("/a/b".to_owned()));
        assert_eq!(path("/a/b/"), Ok("/a/b".to_owned()));
        assert!(path("/a//").is_err() && path("//").is_err() && directory("//").is_err());
    }
}
