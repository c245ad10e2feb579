//! The language of `quorate txn`, with one statement on each line.
//!
//! ```text
//! # only the first deployer wins
//! compare missing /deploy/lock
//! compare value /deploy/version = "v1"
//! put /deploy/lock "by alice" ttl=30s
//! else
//! get /deploy/lock
//! ```
//!
//! Invariants:
//! - An error names its line, and refuses the whole script.
//! - An ambiguous statement is refused.

use std::time::Duration;

use bytes::Bytes;
use quorate::{Compare, Key, LeaseId, Op, Path, Relation, Revision};

use super::words::{Word, split};
use crate::input::{self, Value};

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Script {
    pub compares: Vec<Condition>,
    /// Runs if all compares hold.
    pub then: Vec<Statement>,
    /// Runs if a compare does not hold.
    pub otherwise: Vec<Statement>,
}

/// A compare. Values stay unread until the whole script has been parsed, because they may come from files.
#[derive(Debug, Clone, PartialEq)]
pub enum Condition {
    Value(Key, Relation, Value),
    Other(Compare),
}

/// The lease of a key after a put.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PutLease {
    /// The key becomes permanent.
    None,
    Existing(LeaseId),
    /// A new lease with this time to live.
    New(Duration),
    /// The current lease of the key.
    Keep,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Statement {
    Put {
        key: Key,
        value: Value,
        lease: PutLease,
    },
    Delete(Key),
    DeleteTree(Key),
    /// Without an end, the range ends after the last key.
    Range {
        start: Bytes,
        end: Bytes,
        limit: Option<u32>,
    },
    Other(Op),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct ParseError {
    /// The first line is 1.
    pub line: usize,
    /// The fault, and how to write the statement.
    pub reason: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Section {
    Compares,
    Then,
    Otherwise,
}

pub fn parse(text: &str) -> Result<Script, ParseError> {
    let mut script = Script::default();
    let mut section = Section::Compares;
    for (index, line) in text.lines().enumerate() {
        // Editors on Windows begin a file with a byte order mark, and `cat` leaves it at the beginning of a line.
        let line = line.trim_start_matches('\u{feff}');
        parse_line(line, &mut section, &mut script).map_err(|reason| ParseError { line: index + 1, reason })?;
    }
    if script.then.is_empty() && script.otherwise.is_empty() && script.compares.is_empty() {
        let reason = "the transaction is empty; write at least one statement, as in: put /a x".to_owned();
        return Err(ParseError { line: 1, reason });
    }
    Ok(script)
}

fn parse_line(line: &str, section: &mut Section, script: &mut Script) -> Result<(), String> {
    let words = split(line)?;
    let Some((verb, arguments)) = words.split_first() else { return Ok(()) };
    match (verb.text()?, arguments) {
        ("compare", arguments) => {
            if *section != Section::Compares {
                return Err("compares must come first, before the operations".to_owned());
            }
            script.compares.push(condition(arguments)?);
        }
        ("then", []) => match section {
            Section::Compares => *section = Section::Then,
            _ => return Err("\"then\" may appear once, between the compares and the operations".to_owned()),
        },
        ("else", []) => match section {
            Section::Otherwise => return Err("\"else\" may appear once".to_owned()),
            _ if script.compares.is_empty() => {
                return Err("\"else\" without a compare would never run".to_owned());
            }
            _ => *section = Section::Otherwise,
        },
        ("then" | "else", _) => return Err("\"then\" and \"else\" must be alone on their line".to_owned()),
        (verb, arguments) => {
            let statement = statement(verb, arguments)?;
            if *section == Section::Otherwise {
                script.otherwise.push(statement);
            } else {
                *section = Section::Then;
                script.then.push(statement);
            }
        }
    }
    Ok(())
}

fn condition(arguments: &[Word]) -> Result<Condition, String> {
    let form = || {
        "a compare is: compare version|create|mod|value|lease KEY =|!=|>|< OPERAND, or: compare exists|missing KEY"
            .to_owned()
    };
    let compare = match arguments {
        [what, key] => match what.text()? {
            "exists" => Compare::exists(as_key(key)?),
            "missing" => Compare::absent(as_key(key)?),
            _ => return Err(form()),
        },
        [what, key, relation, operand] => {
            let relation = match relation.text()? {
                "=" | "==" => Relation::Equal,
                "!=" => Relation::NotEqual,
                ">" => Relation::Greater,
                "<" => Relation::Less,
                other => return Err(format!("{other:?} is not one of = != > <")),
            };
            let key = as_key(key)?;
            match what.text()? {
                "value" => return Ok(Condition::Value(key, relation, operand.value())),
                "version" => Compare::version(key, relation, number(operand)?),
                "create" => Compare::create_revision(key, relation, Revision(number(operand)?)),
                "mod" => Compare::mod_revision(key, relation, Revision(number(operand)?)),
                "lease" if relation == Relation::Equal => Compare::lease(key, lease_or_none(operand)?),
                "lease" => return Err("a lease can be compared with = only".to_owned()),
                _ => return Err(form()),
            }
        }
        _ => return Err(form()),
    };
    Ok(Condition::Other(compare))
}

fn statement(verb: &str, arguments: &[Word]) -> Result<Statement, String> {
    match (verb, arguments) {
        ("get", [key]) => Ok(Statement::Other(Op::get(as_key(key)?))),
        ("get", _) => Err("get takes one key: get KEY".to_owned()),
        ("put", [key, value, options @ ..]) => {
            Ok(Statement::Put { key: as_key(key)?, value: value.value(), lease: put_lease(options)? })
        }
        ("put", _) => Err("put takes a key and a value: put KEY VALUE [lease=ID | ttl=DURATION | no-lease]".to_owned()),
        ("delete", [key]) => Ok(Statement::Delete(as_key(key)?)),
        ("delete", _) => Err("delete takes one key: delete KEY".to_owned()),
        ("delete-tree", [path]) => Ok(Statement::DeleteTree(as_path(path)?)),
        ("delete-tree", _) => Err("delete-tree takes one path: delete-tree PATH".to_owned()),
        ("range", [start, rest @ ..]) => range(start, rest),
        ("range", []) => Err("range takes one or two keys: range START [END] [limit=N]".to_owned()),
        (other, _) => Err(format!(
            "{other:?} is not a statement; the statements are compare, then, else, get, range, put, delete and delete-tree"
        )),
    }
}

fn range(start: &Word, rest: &[Word]) -> Result<Statement, String> {
    let mut end = None;
    let mut limit = None;
    for word in rest {
        match word.option("limit") {
            Some(count) => match count.parse() {
                Ok(count @ 1..) => limit = Some(count),
                _ => return Err(format!("limit={count} is not a positive number")),
            },
            None if end.is_none() => end = Some(word.bytes()),
            None => return Err("range takes one or two keys: range START [END] [limit=N]".to_owned()),
        }
    }
    Ok(Statement::Range { start: start.bytes(), end: end.unwrap_or_default(), limit })
}

fn put_lease(options: &[Word]) -> Result<PutLease, String> {
    match options {
        [] => Ok(PutLease::Keep),
        [option] => {
            if let Some(id) = option.option("lease") {
                return Ok(PutLease::Existing(input::lease_id(id)?));
            }
            if let Some(ttl) = option.option("ttl") {
                return Ok(PutLease::New(input::duration(ttl)?));
            }
            if option.text() == Ok("keep-lease") {
                return Ok(PutLease::Keep);
            }
            if option.text() == Ok("no-lease") {
                return Ok(PutLease::None);
            }
            Err("after its value, a put may have lease=ID, ttl=DURATION or no-lease; \
                 quote a value with spaces: put /a \"x y\""
                .to_owned())
        }
        _ => Err("a put has only one of lease=ID, ttl=DURATION and no-lease; \
                  quote a value with spaces: put /a \"x y\""
            .to_owned()),
    }
}

fn as_key(word: &Word) -> Result<Key, String> {
    Key::new(word.bytes()).map_err(|error| error.to_string())
}

/// Parses a path, which may end with the `/` that `ls` prints after a directory.
fn as_path(word: &Word) -> Result<Key, String> {
    let bytes = word.bytes();
    let path = bytes.strip_suffix(b"/").map_or_else(|| bytes.clone(), |path| bytes.slice_ref(path));
    Path::new(path).map(Path::into_key).map_err(|error| error.to_string())
}

fn number(word: &Word) -> Result<i64, String> {
    word.text()?.parse().map_err(|_| format!("{:?} is not a whole number", word.text().unwrap_or_default()))
}

fn lease_or_none(word: &Word) -> Result<Option<LeaseId>, String> {
    match word.text()? {
        "none" => Ok(None),
        id => input::lease_id(id).map(Some),
    }
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> Key {
        Key::new(text.to_owned()).unwrap()
    }

    fn put(at: &str, value: &'static str, lease: PutLease) -> Statement {
        Statement::Put { key: key(at), value: Value::Given(value.into()), lease }
    }

    fn refused(text: &str) -> String {
        parse(text).unwrap_err().to_string()
    }

    #[test]
    fn compares_operations_and_else() {
        let script = parse("# try\ncompare version /a = 3\n\nput /a x\nget /c\nelse\ndelete /b\n").unwrap();
        let version = Condition::Other(Compare::version("/a", Relation::Equal, 3));
        assert_eq!(script.compares, [version]);
        assert_eq!(script.then, [put("/a", "x", PutLease::Keep), Statement::Other(Op::get("/c"))]);
        assert_eq!(script.otherwise, [Statement::Delete(key("/b"))]);
    }

    #[test]
    fn every_target_and_relation() {
        let parsed = |line: &str| parse(line).unwrap().compares.remove(0);
        let value = Condition::Value(key("k"), Relation::NotEqual, Value::Given("a b".into()));
        assert_eq!(parsed("compare value k != \"a b\""), value);
        for (line, compare) in [
            ("compare create k > 7", Compare::create_revision("k", Relation::Greater, Revision(7))),
            ("compare mod k < 9", Compare::mod_revision("k", Relation::Less, Revision(9))),
            ("compare lease k = ff", Compare::lease("k", LeaseId::new(255))),
            ("compare lease k = none", Compare::lease("k", None::<LeaseId>)),
            ("compare exists k", Compare::exists("k")),
            ("compare missing k", Compare::absent("k")),
        ] {
            assert_eq!(parsed(line), Condition::Other(compare), "{line}");
        }
    }

    #[test]
    fn a_put_may_have_a_lease() {
        let script = parse("put /a x lease=1f\nput /b y ttl=1.5s\nput /c z keep-lease").unwrap();
        let lease = PutLease::Existing(LeaseId::new(31).unwrap());
        let ttl = PutLease::New(Duration::from_millis(1500));
        assert_eq!(script.then, [put("/a", "x", lease), put("/b", "y", ttl), put("/c", "z", PutLease::Keep)]);
    }

    #[test]
    fn a_range_has_bounds_and_a_limit() {
        let script = parse("range a b limit=5\nrange a").unwrap();
        let bounded = Statement::Range { start: "a".into(), end: "b".into(), limit: Some(5) };
        let open = Statement::Range { start: "a".into(), end: Bytes::new(), limit: None };
        assert_eq!(script.then, [bounded, open]);
    }

    #[test]
    fn a_quoted_word_is_never_an_option_or_a_verb() {
        assert_eq!(parse("put /a \"ttl=5s\"").unwrap().then, [put("/a", "ttl=5s", PutLease::Keep)]);
        assert!(refused("put /a x \"ttl=5s\"").contains("after its value"));
    }

    #[test]
    fn a_value_means_what_it_means_to_put() {
        let script = parse("put /a @file\nput /a -\nput /a @@x\nput /a \"@file\"\nput /a \"-\"").unwrap();
        let value = |statement: &Statement| match statement {
            Statement::Put { value, .. } => value.clone(),
            _ => panic!("{statement:?}"),
        };
        let given = |text: &'static str| Value::Given(text.into());
        let expected = [Value::File("file".into()), Value::Stdin, given("@x"), given("@file"), given("-")];
        assert_eq!(script.then.iter().map(value).collect::<Vec<_>>(), expected);
        let compared = parse("compare value /a = @file").unwrap().compares.remove(0);
        assert_eq!(compared, Condition::Value(key("/a"), Relation::Equal, Value::File("file".into())));
    }

    #[test]
    fn only_compares_is_a_transaction_that_asks() {
        assert_eq!(parse("compare exists /a").unwrap().compares.len(), 1);
    }

    #[test]
    fn errors_name_the_line_and_the_way_out() {
        assert!(refused("").contains("empty"));
        assert!(refused("put /a x\nfrob /a").starts_with("line 2: \"frob\" is not a statement"));
        assert!(refused("put /a").contains("put KEY VALUE"));
        assert!(refused("put /a x y").contains("quote"));
        assert!(refused("put /a x y z").contains("quote"));
        assert!(refused("put \"\" x").contains("key is empty"));
        assert!(refused("put /a x\ncompare exists /b").contains("come first"));
        assert!(refused("put /a x\nelse\nget /a").contains("would never run"));
        assert!(refused("compare exists /a\nelse\nget /a\nelse").contains("once"));
        assert!(refused("compare exists /a\nget /a\nthen").contains("once"));
        assert!(refused("compare version /a ~ 3").contains("= != > <"));
        assert!(refused("compare version /a = x").contains("whole number"));
        assert!(refused("compare lease /a > 3").contains("= only"));
        assert!(refused("range a b limit=0").contains("positive"));
        assert!(refused("compare exists /a = 3").contains("a compare is"));
        assert!(refused("delete-tree /a//").contains("ends with"));
        assert!(refused("range a b limit=x").contains("limit=x"));
        assert!(refused("else now").contains("alone"));
        assert!(refused("put /a x ttl=5").contains("no unit"));
    }
}
