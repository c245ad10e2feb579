//! Probes against servers on loopback, and scripts.

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;

fn action(mut check: Value) -> Result<CheckAction, String> {
    let fields = check.as_object_mut().unwrap();
    for (name, value) in [("name", "a"), ("interval", "1h"), ("timeout", "1m")] {
        fields.entry(name).or_insert(value.into());
    }
    CheckAction::of(&decode_value(check).unwrap()).map(Option::unwrap)
}

async fn run(check: Value) -> (Health, String) {
    let run = CheckRunner::new(Networks::default()).run(&action(check).unwrap()).await;
    (run.status, run.output)
}

/// Answers `/STATUS?LOCATION` as it says, and keeps the requests.
async fn server(host: &str) -> (SocketAddr, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind((host, 0)).await.unwrap();
    let (address, requests) = (listener.local_addr().unwrap(), Arc::new(Mutex::new(Vec::new())));
    let seen = Arc::clone(&requests);
    tokio::spawn(async move {
        loop {
            let (mut stream, mut request) = (listener.accept().await.unwrap().0, String::new());
            while !request.ends_with("\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap().into());
            }
            let length = request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            (&mut stream).take(length.unwrap_or(0)).read_to_string(&mut request).await.unwrap();
            let target = &request.split(' ').nth(1).unwrap()[1..];
            let (status, location) = target.split_once('?').unwrap_or((target, target));
            let answer = format!("HTTP/1.1 {status} A\r\nlocation: {location}\r\ncontent-length: 0\r\n\r\n");
            seen.lock().push(request);
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
    });
    (address, requests)
}

#[tokio::test]
async fn a_request_has_its_options_and_another_server_gets_no_secret() {
    let ((first, asked), (second, asked_next)) = (server("127.0.0.1").await, server("127.0.0.1").await);
    let check = json!({
        "http": format!("http://me:p%40@ss@{first}/307?/302?http://{second}/200"), "method": "post", "body": "ü",
        "header": {"Host": ["shop"], "X-Key": ["1", "2"], "Content-Length": ["99"]},
    });
    assert_eq!(run(check).await, (Health::Passing, format!("127.0.0.1 answers at port {}", first.port())));
    let (asked, next) = (asked.lock(), asked_next.lock().concat());
    assert_eq!(asked.iter().map(|request| request.matches("host:").count()).collect::<Vec<_>>(), [1, 1]);
    for part in ["POST /", "host: shop", "x-key: 1", "x-key: 2", &STANDARD.encode("me:p@@ss"), "\r\n\r\nü"] {
        assert!(asked.iter().all(|request| request.contains(part)) && !next.contains(part), "{part}: {asked:?} {next}");
    }
    assert!(next.starts_with("GET /200 "), "{next}");
}

#[tokio::test]
async fn redirects_end_and_stay_within_the_networks() {
    let ((near, _), (far, asked)) = (server("127.0.0.1").await, server("127.0.0.2").await);
    let at = |path: &str| format!("http://{near}/{path}");
    assert_eq!(run(json!({"http": at("302")})).await, (Health::Critical, "more than 10 redirects".to_owned()));
    assert_eq!(run(json!({"http": at("301?429")})).await.0, Health::Warning);
    assert_eq!(run(json!({"http": at("301?200"), "disable_redirects": true})).await.0, Health::Critical);
    let narrow = CheckRunner(Prober::new(CheckNetworks::new(Networks(vec!["127.0.0.1/32".parse().unwrap()]))));
    let refused = narrow.run(&action(json!({"http": at(&format!("302?http://{far}/200"))})).unwrap()).await;
    assert!(refused.output.contains("not within check-networks") && asked.lock().is_empty(), "{refused:?}");
}

#[tokio::test]
async fn each_name_of_the_own_host_is_reached() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    for host in ["localhost", "127.0.0.1", "[127.0.0.1]", "0.0.0.0", ""] {
        let (status, output) = run(json!({"tcp": format!("{host}:{}", listener.local_addr().unwrap().port())})).await;
        assert_eq!(status, Health::Passing, "{host}: {output}");
    }
}

#[test]
fn a_check_that_can_never_run_is_refused_without_its_secrets() {
    for (check, cause) in [
        (json!({"http": "ftp://me:secret@localhost/"}), "does not begin with http"),
        (json!({"http": "http://localhost/", "method": "G T"}), "no method"),
        (json!({"http": "http://localhost/", "header": {"A: secret": ["a"]}}), "without a colon"),
        (json!({"http": "http://localhost/", "header": {"A": ["secret\nb"]}}), "control character"),
        (json!({"http": "http://localhost/", "header": {"A": "secret"}}), "a list of texts"),
        (json!({"tcp": "localhost"}), "host:port"),
        (json!({"args": ["", "secret"]}), "begin with a program"),
    ] {
        let reason = action(check).unwrap_err();
        assert!(reason.contains(cause) && !reason.contains("secret"), "{reason}");
    }
}

#[tokio::test]
async fn the_exit_code_of_a_script_is_its_status() {
    for (script, status, begins) in [
        ("cat; echo a; echo b >&2", Health::Passing, "a\nb\n"),
        ("exit 1", Health::Warning, "the script ended with exit status: 1"),
        ("printf '\\377'; exit 2", Health::Critical, "\u{fffd}"),
        ("kill -9 $$", Health::Critical, "the script ended with signal: 9"),
        ("yes ü | head -c 1000000", Health::Passing, "ü\nü"),
        ("echo a; while sleep 0.1; do echo; done &", Health::Passing, "a\n"),
    ] {
        let (got, output) = run(json!({"args": ["sh", "-c", script]})).await;
        assert!(got == status && output.starts_with(begins) && output.len() <= OUTPUT_BYTES_MAX, "{script}: {output}");
    }
    let (status, output) = run(json!({"args": ["/no/such/program"]})).await;
    assert!(status == Health::Critical && output.starts_with("/no/such/program cannot run"), "{output}");
    let late = run(json!({"args": ["sleep", "600"], "timeout": "100ms"})).await;
    assert_eq!(late, (Health::Critical, "the script was killed after 100 ms\n".to_owned()));
}

#[tokio::test]
async fn the_children_of_an_abandoned_script_are_killed() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let script = format!("sleep 600 >/dev/tcp/127.0.0.1/{} & wait", listener.local_addr().unwrap().port());
    let mut of_child = tokio::select! {
        ended = run(json!({"args": ["bash", "-c", script]})) => panic!("{ended:?}"),
        accepted = listener.accept() => accepted.unwrap().0,
    };
    assert!(tokio::time::timeout(Duration::from_mins(1), of_child.read_u8()).await.unwrap().is_err());
}
