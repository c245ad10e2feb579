//! A password in a field of a document reaches a real shell unchanged, and no other place.

use std::fs;

use quorate_tests::cluster::Cluster;

use super::Shell;
use quorate_tests::search::{contains, content};

const SECRET: &str = "Zq7sealedField7qZ";
const CONTROL: &str = "Xw3plainField3wX";
/// Each password has the secret, and one of these.
const ENDINGS: [&str; 6] =
    ["", "$(touch ran)", "`touch ran`", "\"; touch ran; \"\\a", "'; touch ran; '", "\ntouch ran\nä #"];

#[tokio::test]
async fn a_shell_reads_each_password_of_a_rendered_file_and_runs_none() {
    let mut shell = Shell::of(Cluster::start(1).await);
    let dir = shell.cluster.dir().to_owned();
    shell.write("t", "{{ key('/c/app.env') }}\nD={{ key('/c/whole') | quote }}\nE={{ key('/c/whole') | dotenv }}\n");
    let mut said = String::new();
    for ending in ENDINGS {
        let password = format!("{SECRET}{ending}");
        shell.write("password", &password);
        let sealed = shell.ok("quorate seal --exact @a.pub < password");
        let sealed = sealed.trim();
        shell.write("stored", &format!("A={sealed}\nexport B=\"{sealed}\" # why\nC='{sealed}'\nOTHER={CONTROL}"));
        said += &shell.ok(&format!("quorate put /c/app.env @stored; quorate put /c/whole {sealed}"));
        said += &shell.ok("quorate render t --identity a.key --to app.env --once; quorate tree /c --values");
        for reader in ["sh", "bash"] {
            let read = shell.ok(&format!(r#"{reader} -c '. ./app.env; printf "%s|" "$A" "$B" "$C" "$D" "$E"'"#));
            assert_eq!(read, format!("{password}|").repeat(5));
        }
    }
    assert!(!dir.join("ran").exists());

    // Nothing tells the format of this key, so the file stays.
    let before = fs::read(dir.join("app.env")).unwrap();
    shell.write("t", "{{ key('/c/app') }}");
    shell.ok(r#"quorate put /c/app "A=\"$(quorate get /c/whole)\"""#);
    said += &shell.expect(1, "quorate render t --identity a.key --to app.env --once");
    assert!(said.contains("end the name of the key with its format"), "{said}");
    assert_eq!(fs::read(dir.join("app.env")).unwrap(), before);

    shell.cluster.stop(0);
    assert!(contains(&before, SECRET));
    for place in [said.into_bytes(), content(&shell.cluster.places[0].data)] {
        assert!(contains(&place, CONTROL) && !contains(&place, SECRET));
    }
}
