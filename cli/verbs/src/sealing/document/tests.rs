//! Each format holds any password in each of its places, and refuses all other places.

use super::*;

/// Signs that mean something in one of the formats.
const PIECES: [&str; 24] = [
    "'", "\"", "\\", "$(a)", "`", "\n", "\t", " ", "#", "=", ":", "&amp;", "<", "]]>", "ä", "😀", "\x7f", "\u{85}",
    "\u{2028}", "\\n", "\\u0041", "a", "1", "null",
];

/// Opens a value, in which each `§` is a sealed text of `plain`.
fn open(key: &str, value: &str, plain: &str) -> Result<String, String> {
    let value = value.replace('§', &format!("{MARK}AB+/=="));
    opened(key.as_bytes(), &value, |_| Ok(plain.to_owned())).map_err(|failure| failure.to_string())
}

#[test]
fn each_place_of_a_format_holds_any_password() {
    let places = [
        ("/a.json", "{\"a\": [\"§\"], /* why */ \"b\": 1}"),
        ("/a.yaml", "c: |\n  text\na: §\n"),
        ("/a.YML", "\u{feff}a:\r\n  - b:  '§' # why\r\n---\r\nb: !Ref c\r\n"),
        ("/a.yaml", "{a: §}"),
        ("/a.yaml", "# it's a \"secret\nb: [\n1\n]\na: §\n"),
        ("/a.toml", "[a]\nb = '§'\n"),
        ("/a.toml", "b = §"),
        ("/a.env", "A=§\nB=1"),
        ("/.env.prod", "export A=\"§\" # why\r\n"),
        ("/.env", "A='§'"),
        ("/a.properties", "a.b=§\nc=1"),
        ("/a.properties", "a.b \"§\"\r\n"),
        ("/a.xml", "<!DOCTYPE a SYSTEM 'a.dtd'><a>§</a>"),
        ("/a.xml", "<a><b>\"§\"</b></a>"),
        ("/a.xml", "<a b='§'/>"),
        ("/a.xml", "<a b=\"§\"/>"),
    ];
    for (key, value) in places {
        let format = Format::of_key(key.as_bytes()).unwrap();
        for plain in PIECES.iter().flat_map(|first| PIECES.map(|second| format!("{first}{second}"))) {
            if format == Format::File(FileFormat::Env) && env_string(&plain).is_none() {
                assert!(open(key, value, &plain).unwrap_err().contains("would read differently"));
                continue;
            }
            let result = open(key, value, &plain).unwrap_or_else(|refusal| panic!("{value} {plain:?}: {refusal}"));
            assert!(format.texts(&result).unwrap().contains(&plain), "{value} {plain:?}: {result}");
        }
    }
}

#[test]
fn a_field_gets_the_quotes_and_escapes_of_its_format() {
    for (key, value, plain, result) in [
        ("/a.env", "A=§\nB=\"§\"", "a+b", "A=a+b\nB=\"a+b\""),
        ("/a.env", "A=\"§\"", "$(a)", "A='$(a)'"),
        ("/a.env", "A=§", "it's 5", "A=\"it's 5\""),
        ("/a.env", "A=§", "a\\b", "A='a\\b'"),
        ("/a.properties", "a=\"§\"", " \\ä", "a=\\ \\\\\\u00e4"),
        ("/a.xml", "<a b=\"§\">\"§\"</a>", "<\"", "<a b=\"&#60;&#34;\">&#60;&#34;</a>"),
        ("/a.yaml", "a: §", "$1", "a: \"$1\""),
        // The content tells these formats.
        ("/a", "[\"§\"]", "$\"", "[\"$\\\"\"]"),
        ("/a", "a: \"§\"", "$(a)", "a: \"\\u0024(a)\""),
        ("/a", "[db]\na = \"§\"", "`a`", "[db]\na = \"\\u0060a\\u0060\""),
        ("/a", "<a>§</a>", "&", "<a>&#38;</a>"),
        // These passwords need no escape in any format.
        ("/a", "A=\"§\"", "a+b!", "A=\"a+b!\""),
        ("/a.env", "set -a\nA=\"§\"", "a", "set -a\nA=\"a\""),
    ] {
        assert_eq!(open(key, value, plain).as_deref(), Ok(result));
    }
}

#[test]
fn a_sealed_text_in_a_comment_stays_sealed() {
    for (key, value) in [
        ("/a.env", "# A=\"§\"\nA=§"),
        ("/a.properties", "! a=§\na=§"),
        ("/a.yaml", "a: § # or §"),
        ("/a.xml", "<a><!-- § -->§</a>"),
    ] {
        let result = open(key, value, "hunter2").unwrap();
        assert_eq!([MARK, "hunter2"].map(|text| result.matches(text).count()), [1, 1], "{result}");
    }
}

#[test]
fn any_other_place_is_refused() {
    let yaml = ["a: u:§", "a: b - §", "a: §@db", "a: '§", "a: \"b: '§'\"", "a = §", "a: |-\n §\n"];
    let others = [
        ("/a.toml", "a = '''\nb = \"§\"\n'''", "needs escapes"),
        ("/a.yaml", "a: |\n b: \"§\"", "needs escapes"),
        ("/a.json", r#"{"a": "[\"§\"]"}"#, "inside other text"),
        ("/a.env", "A=db://u:§@h", "inside other text"),
        ("/a.env", "A='{\"b\": \"§\"}'", "needs escapes"),
        ("/a.env", "A=\"x\nB=§\n\"", "inside other text"),
        ("/a.env", "set -a\nA=\"§\"", "correct line 1, which is not valid .env"),
        ("/a.properties", "a=b\\\n  c=§", "inside other text"),
        ("/a.properties", "§", "inside other text"),
        ("/a.properties", "a=1\na=\"§\"", "correct line 2"),
        ("/a.xml", "<a>b=\"§\"</a>", "inside other text"),
        ("/a.xml", "<a><![CDATA[§]]></a>", "XML cannot hold"),
        ("/a", "A=§", "end the name of the key"),
        ("/a", "A=\"§\"", "needs escapes"),
        ("/a", "a.b=\"§\"", "quotes may belong"),
        ("/a", "\"§\"§\"", "needs escapes"),
    ];
    for (key, value, cause) in yaml.map(|value| ("/a.yaml", value, "inside other text")).into_iter().chain(others) {
        let refusal = open(key, value, "hunter2 & $(a)").unwrap_err();
        assert!(
            refusal.starts_with(key) && refusal.contains(cause) && !refusal.contains("hunter"),
            "{value}: {refusal}"
        );
    }
    assert!(open("/a.xml", "<a>§</a>", "\x01").unwrap_err().contains("cannot hold"));
    for plain in ["\0", "a\r", "it's $5", "a\\", "a\\\\b", "${A}", "'\""] {
        assert!(open("/a.env", "A=§", plain).unwrap_err().contains("would read differently"), "{plain:?}");
    }
}
