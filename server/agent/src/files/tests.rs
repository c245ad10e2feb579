//! Service files as people write them, and their mistakes.

use serde_json::json;

use super::*;

const HCL: &str = r#"# The shop.
data_dir = "dc1"
node_name = "h1" node_meta { rack = 7 }
service {
  name = "web" port = "80", // From a template.
  tags = ["ü\u00e4\x41\101", "${x("\d")}", 2,]
  meta { "x-y" = 1.10 } meta = [{ port = true }]
  tagged_addresses "lan" { address = "10.0.0.1" port = 0x50 }
  /* Two
     checks. */
  check {
    http = "http://localhost/#a" interval = "1s" TLSSkipVerify = "True"
    header { Accept = "a" }
    body = <<-EOF
    {
      "a": "\n" # b
    }
    EOF
  }
  checks = [{ ttl = "5s" }, {}]
  locality { zone = "a" }
}
service { name = "😀" connect { sidecar_service {} } }
check = { name = "disk" args = "df" }
"#;

const JSON: &str = r#"{ // The shop.
  "data_dir": "dc1", "node_name": "h1", "node_meta": {"rack": "7"}, "check": null,
  "services": [{
    "Name": "web", "Port": 80.0, "Address": null, "tags": ["üäAA", "${x(\"\\d\")}", "2"],
    "meta": {"x-y": "1.10", "port": "true"}, "TaggedAddresses": {"lan": {"address": "10.0.0.1", "port": 80}},
    "checks": [{"ttl": "5s", "timeout": ""}, {
      "http": "http:\/\/localhost/#a", "interval": "1s", "tls_skip_verify": true, "header": {"Accept": ["a"]},
      "body": "{\n  \"a\": \"\\n\" # b\n}\n"
    }], "locality": {},
  }, {"name": "\ud83d\ude00", "connect": [{"sidecar_service": {}}]}],
  "checks": [{"name": "disk", "args": ["df"]}]
}"#;

fn parsed(name: &str, bytes: &[u8]) -> Result<ServiceFiles, LineFault> {
    let mut files = ServiceFiles::default();
    files.add(Path::new(name), bytes).into_iter().next().map_or(Ok(files), Err)
}

fn bodies(definitions: &[FileDefinition]) -> Value {
    definitions.iter().map(|one| one.body.clone()).collect()
}

fn as_editors_save(text: &str) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    for (mark, end) in [("", "\n"), ("", "\r\n"), ("\u{feff}", "\r\n"), ("\u{feff}", "\r")] {
        let text = format!("{mark}{}", text.replace('\n', end));
        if !mark.is_empty() {
            all.push(text.encode_utf16().flat_map(u16::to_le_bytes).collect());
            all.push(text.encode_utf16().flat_map(u16::to_be_bytes).collect());
        }
        all.push(text.into_bytes());
    }
    all
}

#[test]
fn both_formats_give_the_same_bodies_in_each_encoding() {
    let services = json!([{
        "name": "web", "port": 80, "tags": ["üäAA", "${x(\"\\d\")}", "2"], "meta": {"x-y": "1.10", "port": "true"},
        "tagged_addresses": {"lan": {"address": "10.0.0.1", "port": 80}},
        "checks": [{"ttl": "5s"}, {
            "http": "http://localhost/#a", "interval": "1s", "tls_skip_verify": true, "header": {"Accept": ["a"]},
            "body": "{\n  \"a\": \"\\n\" # b\n}\n",
        }],
    }, {"name": "😀", "connect": {"sidecar_service": {}}}]);
    for (name, text, unused, second) in [("a.hcl", HCL, 21, 23), ("a.json", JSON, 9, 10), ("a.hcl", JSON, 9, 10)] {
        for bytes in as_editors_save(text) {
            let files = parsed(name, &bytes).unwrap();
            assert_eq!(bodies(&files.services), services);
            assert_eq!(bodies(&files.checks), json!([{"name": "disk", "args": ["df"]}]));
            assert_eq!(json!([files.settings["node_name"].body, files.node_meta]), json!(["h1", {"rack": "7"}]));
            assert_eq!(files.ignored, [format!("{name}:2: data_dir"), format!("{name}:{unused}: locality")]);
            assert_eq!(files.services[1].fault("no").to_string(), format!("{name}:{second}: no"));
        }
    }
}

#[test]
fn a_mistake_is_named_with_its_line_and_without_its_value() {
    let (lists, labels) = (format!("a = {}", "[".repeat(9_999)), "a ".repeat(9_999));
    let many = "check {}\n".repeat(DEFINITIONS_MAX + 1);
    for (text, line, cause) in [
        ("\nservice {\nname = \"a\"\n", 2, "no closing `}`"),
        ("service {}\n}", 2, "expected a key, but found `}`"),
        ("service {\ntoken = secret }", 2, "put it in double quotes"),
        ("service {\ntoken = “secret” }", 2, "use plain double quotes"),
        ("service {\ntoken = \"secret\n}", 2, "no closing `\"`"),
        ("service {\ntoken \"secret\"\ncheck {} }", 2, "`key = value`"),
        ("service {\nchek { ttl = \"1s\" } }", 2, "the key chek is unknown"),
        ("service { check {\nhtp = \"secret\" } }", 2, "the key htp is unknown"),
        ("service {\nport: 1 }", 2, "`key = value`"),
        ("service {\n\nport = 65536 }", 3, "port must be a whole number from 0 to 65535"),
        ("service { check {\ninterval = 10 } }", 2, "interval must be a duration with its unit"),
        ("service { meta {\na = [] } }", 2, "a must be a single value"),
        ("services = [\n\"secret\"]", 2, "services must be a block"),
        ("check { grpc_use_tls = \"secret\" }", 1, "true or false"),
        ("a = [1\n2]", 2, "`,` or `]`"),
        ("a = \"C:\\secret\"", 1, "write a backslash as"),
        ("a = \"\\ud83d\"", 1, "wrong escape"),
        ("a = \"${\"", 1, "`${` has no closing"),
        ("\n/*/\n", 2, "no closing `*/`"),
        ("\na = <<EOF\nsecret\n", 2, "no last line"),
        ("a = \u{200b}1", 1, "U+200B"),
        ("{\"a\": 1\n\"b\": 2}", 2, "`,` or `}`"),
        ("{}\n{}", 2, "nothing after"),
        (&lists, 1, "nested"),
        (&labels, 1, "nested"),
        (&many, DEFINITIONS_MAX + 1, "more than"),
    ] {
        let fault = parsed("a.hcl", text.as_bytes()).unwrap_err();
        assert!(fault.line == line && fault.cause.contains(cause), "{text}: {fault:?}");
        assert!(!fault.cause.contains("secret"), "{fault:?}");
    }
}

#[test]
fn a_json_file_that_is_cut_anywhere_is_refused() {
    for end in 0..JSON.len() {
        assert!(parsed("a.json", &JSON.as_bytes()[..end]).is_err(), "{end}");
    }
}

#[test]
fn a_folder_is_read_in_order() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name);
    for name in ["b.hcl", "a.json", "WEB.JSON", "c.json.bak", "._a.json"] {
        std::fs::write(at(name), json!({"service": {"name": name}}).to_string()).unwrap();
    }
    std::fs::write(at("empty.hcl"), "").unwrap();
    std::fs::create_dir(at("folder.hcl")).unwrap();
    let files = read(&[at(""), at("c.json.bak")]);
    assert!(files.faults.is_empty());
    assert_eq!(
        bodies(&files.services),
        json!([{"name": "WEB.JSON"}, {"name": "a.json"}, {"name": "b.hcl"}, {"name": "c.json.bak"}])
    );
    let refusal = |paths: &[PathBuf]| read(paths).faults[0].to_string();
    assert!(refusal(&[at("none")]).contains("none: No such file"));
    std::fs::write(at("z.hcl"), b"\n# \xfc").unwrap();
    assert!(refusal(&[at("")]).contains("z.hcl:2: this is not text in UTF-8"));
    std::fs::write(at("z.hcl"), vec![b'#'; FILE_BYTES_MAX + 1]).unwrap();
    assert!(refusal(&[at("")]).contains("z.hcl: the file has more than"));
    let _socket = std::os::unix::net::UnixListener::bind(at("s.hcl")).unwrap();
    assert!(refusal(&[at("")]).contains("s.hcl: it is not a regular file"));
}
