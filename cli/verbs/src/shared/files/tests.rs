//! The rules of each format, by example.

use std::fs;

use quorate_formats::Format::{Env, Json, Properties, Toml, Yaml};
use quorate_formats::{DEPTH_MAX, JsonDialect, Options};

use super::*;

fn pairs(format: Format, text: impl AsRef<[u8]>) -> Vec<String> {
    let pair = |(key, value): (&Bytes, &Bytes)| format!("{}={}", key.escape_ascii(), String::from_utf8_lossy(value));
    read(format, text.as_ref(), None, &[]).unwrap().iter().map(pair).collect()
}

#[track_caller]
fn assert_refused(format: Format, text: impl AsRef<[u8]>, line: usize, cause: &str) {
    let fault = read(format, text.as_ref(), None, &[]).unwrap_err();
    assert!(fault.line == line && fault.cause.contains(cause), "{fault}");
}

/// As `edit` checks a new value.
pub fn check(format: Format, text: &str) -> Result<(), LineFault> {
    format.parse(text, Options { json: JsonDialect::Strict, ..Options::VALUE }).map(drop)
}

pub fn assert_round_trip(values: &Values) {
    for (format, text) in [(Json, write::json(values)), (Yaml, write::yaml(values)), (Toml, write::toml(values))] {
        assert_eq!(read(format, text.as_bytes(), None, &[]).as_ref(), Ok(values), "{text}");
    }
}

fn awkward_values() -> Values {
    let words = "|.|..|.git|$value|$base64|$name:x|%value|%empty|%41|<<|no|010|~|null|a b| a|a: b|a #b|a.b|-|---|ä\u{202e}|\
                 \0|\"'\\|a\nb|a\n|a\n\n|a\n  b\n\nc|a\r\nb|\ta\n|\u{feff}|\u{85}\u{2028}|😀|a\n---\n...\n|\
                 $attributes|%attributes|@";
    let mut values = Values::from([(Bytes::new(), Bytes::from_static(b"\xfe"))]);
    for word in words.split('|').map(str::as_bytes).chain([&b"\xff\xc3"[..]]) {
        for key in [[b"/", word].concat(), [b"/", word, b"/", word].concat(), [b"/leaves/", word].concat()] {
            values.insert(key.into(), Bytes::copy_from_slice(word));
        }
    }
    for part in ["", "/$attributes", "/leaves/no", "/leaves/"] {
        values.insert(attributes_entry(part.as_bytes()).into(), "0102+3".into());
    }
    values
}

/// The libraries and the schemas of rules read the same trees.
#[test]
fn the_files_of_the_shared_table_give_its_trees() {
    let table = include_str!("../../../../../sdk/conformance/tables/decoding.json");
    let mut files = 0;
    for case in serde_json::from_str::<Vec<serde_json::Value>>(table).unwrap() {
        for (format, name) in [(Yaml, "yaml"), (Toml, "toml")] {
            let Some(file) = case[name].as_str() else { continue };
            let tree = case["tree"].as_object().unwrap().iter();
            let mut expected: Vec<_> =
                tree.map(|(key, it)| format!("{}={}", &key[2..], it.as_str().unwrap())).collect();
            expected.sort();
            assert_eq!(pairs(format, file), expected, "{}", case["name"]);
            files += 1;
        }
    }
    assert!(files > 40, "{files}");
}

#[test]
fn documents_keep_every_name_and_value() {
    let mut values = awkward_values();
    for key in ["/x".repeat(2000), "/x".repeat(32), "/$value".repeat(40), format!("/{0}/{0}", "n".repeat(2000))] {
        values.insert(key.into(), "a\nb".into());
    }
    assert_round_trip(&values);
    assert!(serde_json::from_str::<serde_json::Value>(&write::json(&values)).is_ok());
}

#[test]
fn a_folder_keeps_every_name_and_value() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("out");
    folder::write(&awkward_values(), &out).unwrap();
    fs::write(out.join(".DS_Store"), "hidden").unwrap();
    assert_eq!(folder::read(&out).unwrap(), awkward_values());
    let long = Values::from([(format!("/{}", "n".repeat(300)).into(), Bytes::new())]);
    assert!(folder::write(&long, &dir.path().join("long")).unwrap_err().to_string().contains("--format json"));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "only the complete folder exists");
}

#[test]
fn links_are_followed_only_inside_the_folder() {
    let dir = tempfile::tempdir().unwrap();
    let inner = dir.path().join("inner");
    fs::create_dir(&inner).unwrap();
    fs::write(inner.join("file"), "x").unwrap();
    fs::write(dir.path().join("outside"), "x").unwrap();
    for (target, is_read) in [("file", true), ("../outside", false), (".", false)] {
        std::os::unix::fs::symlink(target, inner.join("link")).unwrap();
        assert_eq!(folder::read(&inner).ok().map(|values| values.len()), is_read.then_some(2), "{target}");
        fs::remove_file(inner.join("link")).unwrap();
    }
}

#[test]
fn values_keep_their_spelling_and_lists_become_json() {
    let yaml = "a: no\nb: 010\nc: 1.10\nd: ~\ne: [no, 010, 1.10, true, '1', {k: }]\nf: !!binary eA==\nno: 'null'\n";
    let list = r#"/e=["no","010",1.10,true,"1",{"k":null}]"#;
    assert_eq!(pairs(Yaml, yaml), ["/a=no", "/b=010", "/c=1.10", "/d=", list, "/f=x", "/no=null"]);
    let json = r#"{"a": 1.10, "b": 123456789012345678901234567890, "/c/d": null, "$schema": "%41", "e": {}}"#;
    assert_eq!(pairs(Json, json), ["/$schema=%41", "/a=1.10", "/b=123456789012345678901234567890", "/c/d="]);
    let toml = "a = 1_000\nb = 1.10\nc = 2026-01-02 03:04:05\n[[d]]\ne = 0x10";
    assert_eq!(pairs(Toml, toml), ["/a=1000", "/b=1.10", "/c=2026-01-02 03:04:05", r#"/d=[{"e":16}]"#]);
}

#[test]
fn an_import_reads_json_that_an_edit_must_not_store() {
    let texts = [
        ("{\"a\": \"//\",\n}", "no comma"),
        ("// note\n{/* b */\"a\": \"//\"} // end", "no comments"),
        ("```json\n{\"a\": \"//\"}\n```\n", "unexpected token"),
    ];
    for (text, cause) in texts {
        assert_eq!(pairs(Json, text), ["/a=//"]);
        assert!(check(Json, text).unwrap_err().cause.contains(cause), "{text}");
    }
}

#[test]
fn yaml_merges_mappings() {
    let yaml = "---\na: &a {x: 1, y: 1}\nb:\n  y: 2\n  <<: [*a, {x: 3, z: 3}]\n---\n";
    assert_eq!(pairs(Yaml, yaml), ["/a/x=1", "/a/y=1", "/b/x=1", "/b/y=2", "/b/z=3"]);
    assert_eq!(pairs(Yaml, "a: &a {x: 1}\nb:\n  !!merge <<: *a\n"), ["/a/x=1", "/b/x=1"]);
}

#[test]
fn yaml_needs_no_indentation_between_brackets() {
    let yaml = "l: [\n  \"x\"\n]\nm:\n  n: {\na: 1,\n\"b\": [\n2]\n  }\no: |\n  ]\n";
    assert_eq!(pairs(Yaml, yaml), ["/l=[\"x\"]", "/m/n/a=1", "/m/n/b=[2]", "/o=]\n"]);
    let many: String = (0..20_000).map(|at| format!("l{at}: [\n1,\n2\n]\n")).collect::<Vec<_>>().concat();
    assert_eq!(pairs(Yaml, many).len(), 20_000);
    assert!(check(Yaml, "l: [\n  x,\nm: 1\n").is_err());
}

#[test]
fn profiles_choose_the_documents() {
    let yaml = "a: {b: 1}\n---\nspring: {profiles: [dev, eu]}\na.b: 2\n---\n\
                spring.config.activate.on-profile: prod & !(eu | us)\na: {b: 3}";
    let properties = "a[0]=1\n#---\nspring.profiles=dev, eu\na=2\n!---\n\
                      spring.config.activate.on-profile=prod & !(eu | us)\nA=3";
    for (format, text) in [(Yaml, yaml), (Properties, properties)] {
        assert_refused(format, text, 3, "--profile (default, dev, eu, prod, us)");
        let merged =
            |names: &str| read(format, text.as_bytes(), None, &names.split(',').map(String::from).collect::<Vec<_>>());
        for (names, value) in [("default", "1"), ("dev", "2"), ("prod,dev", "3"), ("prod,eu", "2"), ("prod,us", "1")] {
            assert_eq!(merged(names).unwrap().into_values().collect::<Vec<_>>(), [value], "{names}");
        }
        assert!(merged("pord").unwrap_err().cause.contains("no document names `pord`"));
    }
    assert_eq!(pairs(Properties, "#---\na=1\n#---\nA=2\n#---"), ["/A=2", "/a=1"]);
}

#[test]
fn env_files_are_read_without_expansion() {
    let env = "# note\nexport A = 1 # note\nB=a#b\nC=\"x\\n\\\"\\d # y\"\nD='$HOME\\n\n2'\nE=\nF=#fff\nexport=$(id)";
    let expected = ["/A=1", "/B=a#b", "/C=x\n\"\\d # y", "/D=$HOME\\n\n2", "/E=", "/F=#fff", "/export=$(id)"];
    assert_eq!(pairs(Env, env), expected);
}

#[test]
fn properties_follow_java() {
    let text = b"! C:\\users\\\na.b = 1\nc:2\nd 3\ne\\ f=x\\\n   y\ng=\\u00e4\\ud83d\\ude00\xe4\nh\ni=\\\\\n";
    assert_eq!(pairs(Properties, text), ["/a.b=1", "/c=2", "/d=3", "/e f=xy", "/g=ä😀ä", "/h=", "/i=\\"]);
    let split = read(Properties, b"a=1\na.b=2", Some("."), &[]).unwrap();
    assert_eq!(split.into_keys().collect::<Vec<_>>(), ["/a", "/a/b"]);
}

#[test]
fn encodings_and_line_ends_do_not_change_the_keys() {
    let texts =
        [(Json, "{\n\"a\": \"ä\"}"), (Yaml, "a: |-\n ä\n"), (Toml, "a='ä'\n"), (Env, "a=ä\n"), (Properties, "a=ä\n")];
    for (format, text) in texts {
        for text in [format!("\u{feff}{}", text.replace('\n', "\r\n")), text.replace('\n', "\r")] {
            let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
            assert_eq!(pairs(format, &text), ["/a=ä"], "{text:?}");
            for bytes in [utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                if text.starts_with('\u{feff}') {
                    assert_eq!(pairs(format, bytes), ["/a=ä"], "{text:?}");
                } else {
                    assert_refused(format, bytes, 1, "save the file as UTF-8");
                }
            }
            let utf32: Vec<u8> = text.chars().flat_map(|it| u32::from(it).to_le_bytes()).collect();
            assert_refused(format, utf32, 1, "save the file as UTF-8");
        }
    }
}

#[test]
fn a_fault_names_its_line_and_its_cause() {
    assert_refused(Json, "{\"a\": 1,\n\"a\": 2}", 2, "line 1 has it too");
    assert_refused(Json, "{\"a\": {\"b\": 1},\n\"a/b\": 2}", 2, "`a/b` is repeated");
    assert_refused(Yaml, "a: 1\nb: 1\na: 2", 3, "line 1 has it too");
    assert_refused(Toml, "a = 1\na = 2", 2, "duplicate key");
    assert_refused(Env, "A=1\nA=2", 2, "line 1 has it too");
    assert_refused(Properties, "a=1\n\na:2", 3, "line 1 has it too");
    assert_refused(Json, "{\"a\":\nyes}", 2, "double quotes");
    assert_refused(Json, "[1]", 1, "quorate put");
    assert_refused(Yaml, "a: 1\n---\nb: 2", 3, "second document");
    assert_refused(Yaml, "a: 1\nb: !secret x", 2, "unknown tag");
    assert_refused(Yaml, "a:\u{a0}1\nb: 2", 2, "no-break space");
    assert_refused(Yaml, "a:\n\u{a0}\u{a0}b: 2", 2, "indented with a no-break space");
    assert_refused(Yaml, "a//b: 1", 1, "empty segment");
    assert_refused(Yaml, b"a: 1\nb: \xe4", 2, "not text in UTF-8");
    assert_refused(Env, "A=1\nB=\"x\nC=2", 2, "closing");
    assert_refused(Properties, "a=C:\\users", 1, "four hexadecimal digits");
}

#[test]
fn no_fault_quotes_a_value() {
    const SECRET: &str = "Zq7secret7qZ";
    let texts = [
        (Json, "{\"a\": 1, \"b\": \"@\"}"),
        (Yaml, "a: 1\nb: @\nc: [1, \"@\"]\n"),
        (Toml, "a = 1\nb = \"@\"\n"),
        (Env, "A=\"x\n@==\"\nB=@\n"),
        (Properties, "a=x\\\n@\nb=@\n"),
    ];
    for (format, pattern) in texts {
        let text = pattern.replace('@', SECRET);
        assert!(pairs(format, &text).concat().contains(SECRET), "the control: {text}");
        let mut faults = 0;
        // Each slip replaces one character, or stands before it.
        for slip in ["", "\"", "'", ":", ": ", "=", "!", "*", "&", "%", "[", "{", "\t", "\\", "\\u", "//", "\n", "\0"] {
            for (at, replaced) in (0..pattern.len()).flat_map(|at| [(at, 0), (at, 1)]) {
                let broken = [&pattern[..at], slip, &pattern[at + replaced..]].concat().replace('@', SECRET);
                for fault in
                    [read(format, broken.as_bytes(), None, &[]).err(), check(format, &broken).err()].iter().flatten()
                {
                    assert!(!fault.cause.contains(SECRET), "{broken:?}: {fault}");
                    faults += 1;
                }
            }
        }
        assert!(faults > 0, "{text}");
    }
    assert_refused(Json, "{\n\"ä\": x}", 2, "at column 6");
    assert_refused(Toml, "a = 1\nb = 1 2", 2, "at column ");
    assert_refused(Yaml, "a: 1\nb: c: d", 2, "at column 5");
}

#[test]
fn the_parsers_read_only_a_limited_part_ahead() {
    // The fault at the end shows whether the parser has read that far.
    let list = format!("[{}\"", "1,".repeat(2_000));
    let options = Options { values_max: 50, ..Options::FILE };
    for (format, before) in [(Toml, "a = "), (Yaml, "{a: "), (Yaml, "["), (Json, "")] {
        let fault = format.parse(&format!("{before}{list}"), options).unwrap_err();
        assert!(fault.cause.contains("has more than"), "{fault}");
    }
    assert!(Toml.parse(&format!("a = '{list}'"), options).is_ok(), "a string is one token");
    assert_refused(Toml, "[[a]]\n".repeat(300_000), 250_001, "opening brackets");
}

#[test]
fn an_empty_folder_is_filled_and_not_replaced() {
    use std::os::unix::fs::MetadataExt as _;
    let dir = tempfile::tempdir().unwrap();
    let before = dir.path().metadata().unwrap().ino();
    folder::write(&awkward_values(), dir.path()).unwrap();
    assert_eq!(dir.path().metadata().unwrap().ino(), before);
    assert_eq!(folder::read(dir.path()).unwrap(), awkward_values());
    assert_eq!(dir.path().join("%value").metadata().unwrap().mode() & 0o777, 0o600);
}

#[test]
fn nesting_and_aliases_have_limits() {
    let nested = |levels: usize| format!("{}1{}", "{\"a\":".repeat(levels), "}".repeat(levels));
    for format in [Json, Yaml] {
        assert_eq!(pairs(format, nested(DEPTH_MAX)).len(), 1);
        assert_refused(format, nested(DEPTH_MAX + 1), 1, "64 levels");
        assert_refused(format, nested(100_000), 1, "");
    }
    assert_refused(Toml, format!("{}a = 1", "a.".repeat(DEPTH_MAX)), 1, "64 levels");
    assert_refused(Toml, format!("a = {}", "[".repeat(100_000)), 1, "");
    let level = |at: usize| format!("a{0}: &a{0} [{1}]\n", at + 1, format!("*a{at},").repeat(10));
    assert_refused(Yaml, format!("a0: &a0 x\n{}", (0..30).map(level).collect::<String>()), 6, "aliases");
    assert_refused(Yaml, "a: &a [*a]", 1, "own anchor");
}
