//! `quorate render`.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

use quorate::{Health, Instance};
use quorate_tests::cluster::Cluster;
use rustix::process::Signal;

use super::{Running, finish, has, refuses};
use crate::support::{quorate, signal};

const RESULTS: &[(&str, &str)] = &[
    ("{{ key('/c/a') }}\r\n", "<{{ 1 }}>\r\n"),
    (
        "{{ key('/no', 'x') }} {{ key('/no', default=none) is none }} {{ exists('/c/a') }} {{ exists('/no') }}",
        "x true true false",
    ),
    (
        "{{ ls('/c') | join(',') }} {{ tree('/c/') | list | join(',') }} {{ ls('/no') }} {{ tree('/no') }}",
        "a,d a,d/json [] {}",
    ),
    ("{% set j = key('/c/d/json') | fromjson %}{{ j.n[0] + 1 }} {{ j.on }}", "2 true"),
    ("{{ ('// why\n[1 /* a */]' | fromjson)[0] + 1 }}", "2"),
    ("{% for i in service('web', tag='v1') %}{{ i.endpoint }} {{ i.metadata.m }}{% endfor %}", "[::1]:80 x"),
    ("{{ service('web', all=true) | length }} {{ service('web', zone='z') }} {{ services()[0] }}", "2 [] web"),
    ("{{ leader('jobs').value }} {{ leader('other') is none }} {{ env('NOT_SET', 'd') }}", "me true d"),
    ("{{ 'False\n' | bool }} {{ 'on' | bool }} {{ '10\n' | int + 1 }} {{ ' .5\n' | float }}", "false true 11 0.5"),
    ("{{ 'x' | int(7) }} {{ 'a b@' | urlencode }}", "7 a%20b%40"),
];
const REFUSALS: &[(&str, i32, &str)] = &[
    ("\n{% if %}", 2, "t.html, line 2: syntax error"),
    ("\n\n{{ prot }}", 1, "line 3: undefined value"),
    ("{% block b %}{{ key('/no') }}{% endblock %}", 3, "/no does not exist"),
    ("{{ key('/binary') }}", 1, "/binary is not UTF-8"),
    ("{{ key('/no', defualt=1) }}", 1, "defualt"),
    ("{{ service('web', tag=nothing) }}", 1, "undefined"),
    ("{{ leader('other') }}", 1, "cannot be printed"),
    ("{{ 'flase' | bool }}", 1, "`bool` reads"),
    ("{{ fail('too few') }}", 1, "too few"),
    ("{% include '/etc/hostname' %}", 1, "cannot include"),
    ("{% macro m() %}{{ m() }}{% endmacro %}{{ m() }}", 1, "recursion"),
    ("{% set n = namespace(s='x') %}{% for i in range(60) %}{% set n.s = n.s ~ n.s %}{% endfor %}", 1, "5000000 steps"),
    ("{{ 'x' * 17000000 }}", 1, "16 MiB"),
    ("{% for i in range(1001) %}{{ exists('/' ~ i) }}{% endfor %}", 1, "1000 different reads"),
];

#[tokio::test]
async fn a_template_gives_its_result_or_its_line_and_the_cause() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    client.put("/c/a", "<{{ 1 }}>").await.unwrap();
    client.put("/c/d/json", r#"{"n": [1], "on": true}"#).await.unwrap();
    client.put("/binary", vec![0xff]).await.unwrap();
    let instance = |id| Instance::new("web", id).address("::1").port(80).tag("v1").metadata("m", "x");
    drop(client.register(instance("a")).permanent().await.unwrap());
    drop(client.register(instance("b").health(Health::Critical)).permanent().await.unwrap());
    let _leadership = client.election("jobs").campaign("me").await.unwrap();
    let (template, file) = (cluster.dir().join("t.html"), cluster.dir().join("file"));
    for (source, result) in RESULTS {
        fs::write(&template, source).unwrap();
        assert_eq!(finish(&cluster, &["render", "t.html"]).await, (0, (*result).to_owned()), "{source}");
    }
    let marked = "\u{feff}ä{{ 1 }}\r\n";
    for bytes in [marked.as_bytes().to_vec(), marked.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
        fs::write(&template, bytes).unwrap();
        assert_eq!(finish(&cluster, &["render", "t.html"]).await, (0, "ä1\r\n".to_owned()));
    }
    let closed = std::io::pipe().unwrap().1;
    let mut render = quorate(&cluster, &["render", "t.html", "--to", "file", "--once", "--", "touch", "reloaded"]);
    assert!(render.current_dir(cluster.dir()).stdout(closed).status().unwrap().success());
    assert!(cluster.dir().join("reloaded").exists(), "a closed stdout does not prevent the reload");
    fs::write(&file, "old").unwrap();
    for (source, code, cause) in REFUSALS {
        fs::write(&template, source).unwrap();
        refuses(&cluster, &["render", "t.html", "--to", "file", "--once"], *code, cause).await;
    }
    assert_eq!(fs::read_to_string(&file).unwrap(), "old");
    refuses(&cluster, &["render", "/dev/zero"], 2, "at most 1 MiB").await;
    refuses(&cluster, &["render", "t.html", "--to", "t.html"], 2, "the template itself").await;
    refuses(&cluster, &["render", "t.html", "--to", "no/file"], 2, "not in a directory that exists").await;
    refuses(&cluster, &["render", "t.html", "--to", "file", "--check", "true"], 2, "$1").await;

    // The next run repeats a failed reload, although the file is up to date.
    fs::write(&template, "new").unwrap();
    let once =
        |reload| ["render", "t.html", "--to", "new", "--once", "--mode", "640", "-o", "json", "--", "sh", "-c", reload];
    refuses(&cluster, &once("exit 42"), 42, r#""event":"written""#).await;
    refuses(&cluster, &once("true"), 0, r#""event":"reloaded""#).await;
    refuses(&cluster, &once("exit 42"), 0, r#""event":"unchanged""#).await;
    assert_eq!(fs::metadata(cluster.dir().join("new")).unwrap().mode() & 0o777, 0o640);
}

#[tokio::test]
async fn the_file_follows_what_the_template_reads_and_stays_after_a_failure() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let [template, file, broken] = ["template", "out/file", "broken"].map(|name| cluster.dir().join(name));
    fs::create_dir(cluster.dir().join("out")).unwrap();
    fs::write(&template, "{{ key(key('/which')) }}{% for i in service('web') %} {{ i.id }}{% endfor %}").unwrap();
    fs::write(&file, "old").unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o604)).unwrap();
    let reload = "[ ! -e broken ] && echo reload $(cat out/file).";
    let check = r#"! grep -q bad "$1""#;
    let arguments =
        ["render", "template", "--to", "out/file", "--settle", "0s", "--check", check, "--", "sh", "-c", reload];
    let mut render = Running::start(&cluster, &arguments);
    render.says("/which does not exist").await;
    has(&file, "old").await;
    client.put("/a", "1").await.unwrap();
    client.put("/which", "/a").await.unwrap();
    render.says("reload 1.").await;

    client.put("/b", "1").await.unwrap();
    client.put("/which", "/b").await.unwrap();
    client.put("/b", "bad").await.unwrap();
    render.says("the check ended with code 1; the file stays").await;
    has(&file, "1").await;

    fs::write(&broken, "").unwrap();
    client.put("/b", "2").await.unwrap();
    render.says("the reload ended with code 1").await;
    fs::remove_file(&broken).unwrap();
    render.says("reload 2.").await;

    drop(client.register(Instance::new("web", "w").address("10.0.0.1").port(1)).permanent().await.unwrap());
    render.says("reload 2 w.").await;
    fs::write(&template, "other").unwrap();
    signal(&render.child, Signal::HUP);
    render.says("reload other.\nout/file: reloaded").await;
    assert_eq!(render.lines("reload "), ["1.", "2.", "2 w.", "other."]);
    assert_eq!(render.end_by(Signal::TERM).await, Some(143));
    assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o604);
    assert_eq!(fs::read_dir(cluster.dir().join("out")).unwrap().count(), 1, "nothing is left beside the file");

    // A template from stdin stays in use after SIGHUP.
    fs::write(&template, "from stdin {{ key('/b') }}").unwrap();
    let stdin = fs::File::open(&template).unwrap().into();
    let render = Running::with_stdin(&cluster, &["render", "-", "--to", "out/file"], stdin);
    has(&file, "from stdin 2").await;
    signal(&render.child, Signal::HUP);
    render.says("the old template stays in use").await;
    client.put("/b", "3").await.unwrap();
    has(&file, "from stdin 3").await;
}
