//! No verb replaces a sealed value by a plain or a damaged one in silence.

use quorate_tests::cluster::Cluster;

use super::Shell;
use quorate_tests::search::{contains, content};

const SECRET: &str = "Zq7forgottenSeal7qZ";
const CONTROL: &str = "Xw3allowedPlain3wX";
/// Each writes the file `new` to the key `/c/k`.
const WRITES: [&str; 5] = [
    "mkdir -p tree; cp new tree/k; quorate import file tree --to /c --yes --show-values",
    "quorate put /c/k @new",
    "echo 'put /c/k @new' | quorate txn",
    "printf 'compare missing /c/k\\nelse\\nput /c/k -' > script; cat new | quorate txn script",
    "XDG_STATE_HOME=$PWD/state VISUAL='cp new' quorate edit /c/k",
];

#[tokio::test]
async fn a_plain_value_replaces_a_sealed_one_only_with_the_flag() {
    let mut shell = Shell::of(Cluster::start(1).await);
    let sealed = shell.ok("echo a long password | quorate seal @a.pub");
    let (sealed, mut said) = (sealed.trim(), String::new());
    let document = |second: &str| format!(r#"{{"a": "{sealed}", "b": "{second}"}}"#);
    for write in WRITES {
        for (old, new, cause) in [
            (sealed.to_owned(), SECRET.to_owned(), "is not sealed"),
            (document(sealed), document(SECRET), "has a sealed field"),
            (sealed.to_owned(), sealed[..sealed.len() - 4].to_owned(), "cut off"),
            ("plain".to_owned(), sealed[..100].to_owned(), "cut off"),
        ] {
            shell.write("old", &old);
            shell.write("new", &new);
            let refusal = shell.expect(11, &format!("quorate put /c/k @old --allow-plain; {write}"));
            assert!(refusal.contains(cause) && refusal.contains("--allow-plain"), "{write}: {refusal}");
            assert_eq!(shell.ok("quorate get /c/k"), old);
            said += &refusal;
        }
        shell.write("new", CONTROL);
        // The else part of a transaction ends with code 4.
        said += &shell.ok(&format!("quorate put /c/k {sealed}; {write} --allow-plain || test $? = 4"));
        let stored = shell.ok("quorate get /c/k");
        assert_eq!(stored, CONTROL);
        said += &stored;
    }
    shell.cluster.stop(0);
    for place in [said.into_bytes(), content(&shell.cluster.places[0].data)] {
        assert!(contains(&place, CONTROL) && !contains(&place, SECRET));
    }
}

#[tokio::test]
async fn a_file_moves_a_password_to_another_key_only_sealed() {
    let shell = Shell::of(Cluster::start(1).await);
    let sealed = shell.ok("echo password | quorate seal @a.pub");
    shell.ok(&format!("quorate put /c/db/password {sealed}"));
    shell.write("plain.properties", "db.password=hunter2");
    for verb in ["import file", "rollout"] {
        shell.refuses(11, &format!("quorate {verb} plain.properties --to /c --prune --yes"), "is not sealed");
    }
    for text in [format!("db.password={sealed}\nport=1"), "port=2".to_owned()] {
        shell.write("new.properties", &text);
        shell.ok("quorate import file new.properties --to /c --prune --yes");
    }
}

#[tokio::test]
async fn a_plain_value_does_not_look_sealed() {
    let shell = Shell::of(Cluster::start(1).await);
    shell.ok("quorate put /c/k '(sealed)'");
    for command in [
        "tree /c --values",
        "ls /c --long",
        "history /c/k --diff",
        "diff /c /nothing --show-values",
        "exec /c --dry-run",
    ] {
        let text = shell.ok(&format!("quorate {command}"));
        assert!(text.contains("(plain text: sealed)") && !text.contains("(sealed)"), "{command}: {text}");
    }
    assert_eq!(shell.ok("quorate get /c/k"), "(sealed)");
}
