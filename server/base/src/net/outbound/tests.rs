//! Requests to mocks on loopback. The client gets the address of each name from the test, and so asks no name server.

use std::net::SocketAddr;
use std::process::Command;

use quorate_tests::jwt::{HttpsIssuer, KEYS_PATH};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::sleep;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;

use super::*;
use crate::tls::machine_trust::{client_config, unverified_config};

const LONG: Duration = Duration::from_secs(30);
const LIMITS: SendLimits = SendLimits { connect_within: LONG, silence_max: LONG, answer_bytes_max: 1_000 };
/// Has the address of the mock server in a test that runs as a child.
const SERVER_VARIABLE: &str = "TEST_OUTBOUND_SERVER";

/// Serves each connection with `serve`, which gets the head of the request.
async fn mock<F: Future<Output = ()> + Send + 'static>(
    serve: impl Fn(String, TcpStream) -> F + Send + 'static,
) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap().into());
            }
            tokio::spawn(serve(head, stream));
        }
    });
    address
}

async fn answer(mut stream: TcpStream, status: &str, body: &str) {
    let text = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    stream.write_all(text.as_bytes()).await.unwrap();
}

async fn get(url: &str, addresses: &[SocketAddr], tls: Option<ClientConfig>, limits: SendLimits) -> String {
    let request = Request::get(url).body(Bytes::new()).unwrap();
    let builder = Client::builder().resolve_to_addrs(request.uri().host().unwrap(), addresses);
    match send_with(builder, request, tls, limits).await {
        Ok(answer) => format!("{} {}", answer.status().as_u16(), String::from_utf8_lossy(answer.body())),
        Err(failure) => failure.to_string(),
    }
}

/// Runs a test of this file in a child with these variables, because a process with threads cannot change its own.
async fn run_as_child(test: &str, variables: Vec<(&'static str, String)>) {
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", &format!("net::outbound::tests::{test}")]).env_clear().envs(variables);
    // An emulated program finds its libraries by this variable.
    child.envs(std::env::vars_os().filter(|(name, _)| name == "QEMU_LD_PREFIX"));
    let output = tokio::task::spawn_blocking(move || child.output().unwrap()).await.unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("ok. 1 passed"), "{printed}");
}

#[test]
fn this_machine_its_api_server_and_the_metadata_services_are_local() {
    let local = "localhost LocalHost. a.localhost 127.0.0.1 127.9.9.9 [::1] [::ffff:127.0.0.1] 0.0.0.0 \
        10.96.0.1 kubernetes.default.svc kubernetes.default.svc.cluster.local. \
        169.254.169.254 169.254.170.2 [::ffff:169.254.169.254] [fd00:ec2::254] [fd00:ec2::23] [fd20:ce::254] \
        [fe80::a9fe:a9fe] 100.100.100.200 metadata.google.internal";
    for host in local.split(' ') {
        assert!(is_local(host, Some("10.96.0.1")), "{host}");
    }
    let remote = "s3.example localhost.example notlocalhost 10.96.0.2 169.255.0.1 100.100.100.201 [fd00::1] \
        169.254.169.254.example kubernetes.default.svc.example";
    for host in remote.split(' ') {
        assert!(!is_local(host, Some("10.96.0.1")), "{host}");
    }
    assert!(is_local("[fd00::1]", Some("FD00::1")));
    assert!(!is_local("10.96.0.1", None));
}

#[test]
fn a_wrong_proxy_is_refused_without_its_password() {
    let url = Uri::from_static("http://far.test/");
    for value in ["http://a:1#secret@p:1", "http://a:1/secret@p:1", "a:1?secret@p", "http://p:secret", "http://a b"] {
        let error = proxy_for(&url, |name| (name == "all_proxy").then(|| value.to_owned())).unwrap_err();
        assert!(error.starts_with("ALL_PROXY is not") && !error.contains("secret"), "{value}: {error}");
    }
    let socks = |name: &str| (name == "ALL_PROXY").then(|| "socks5://p:1080".to_owned());
    assert!(proxy_for(&url, socks).unwrap_err().contains("SOCKS"));
    let excluded = |name: &str| socks(name).or((name == "NO_PROXY").then(|| "*".to_owned()));
    for url in [url.clone(), Uri::from_static("https://192.0.2.1")] {
        assert!(proxy_for(&url, excluded).unwrap().is_none(), "{url}");
    }
    assert!(proxy_for(&url, |name| (name == "HTTP_PROXY").then(|| "p:3128".to_owned())).unwrap().is_some());
}

#[tokio::test]
async fn a_request_uses_the_proxy_unless_its_host_is_excluded() {
    if let Ok(server) = std::env::var(SERVER_VARIABLE) {
        let addresses = [server.parse().unwrap()];
        let get = async |url: &str| get(url, &addresses, unverified_config().ok(), LIMITS).await;
        assert_eq!(get("http://far.test/a").await, "200 proxy: GET http://far.test/a HTTP/1.1");
        assert_eq!(get(&format!("https://far.test{KEYS_PATH}")).await, r#"200 {"keys":[]}"#);
        for host in [&server, "localhost", "api.test", "near.test", "a.near.test"] {
            assert_eq!(get(&format!("http://{host}/a")).await, "200 server", "{host}");
        }
        return;
    }
    let issuer = HttpsIssuer::start(&[]);
    let behind: SocketAddr = issuer.url.trim_start_matches("https://").parse().unwrap();
    let server = mock(|_, stream| answer(stream, "200 OK", "server")).await;
    let proxy = mock(move |head, mut stream| async move {
        // This is `ann:secret`.
        assert!(head.contains(": Basic YW5uOnNlY3JldA=="), "{head}");
        if !head.starts_with("CONNECT far.test:443 ") {
            return answer(stream, "200 OK", &format!("proxy: {}", head.lines().next().unwrap())).await;
        }
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        // Either side may close first.
        let _ = tokio::io::copy_bidirectional(&mut stream, &mut TcpStream::connect(behind).await.unwrap()).await;
    });
    let proxy = format!("http://ann:secret@{}", proxy.await);
    let variables = vec![
        (SERVER_VARIABLE, server.to_string()),
        ("HTTP_PROXY", format!("{proxy} ")),
        ("https_proxy", proxy),
        ("HTTPS_PROXY", String::new()),
        ("NO_PROXY", "other.test, far.test:81 near.test:80".to_owned()),
        ("KUBERNETES_SERVICE_HOST", "api.test".to_owned()),
    ];
    run_as_child("a_request_uses_the_proxy_unless_its_host_is_excluded", variables).await;
}

#[tokio::test]
async fn the_error_of_a_proxy_has_no_secret() {
    if let Ok(server) = std::env::var(SERVER_VARIABLE) {
        for (scheme, cause) in [("http", "http://127.0.0.1:"), ("https", "proxy authorization")] {
            let url = format!("{scheme}://bob:secret@far.test/secret?secret");
            let error = get(&url, &[server.parse().unwrap()], None, LIMITS).await;
            assert!(
                error.starts_with("cannot connect to far.test through its proxy: ") && error.contains(cause),
                "{error}"
            );
            assert!(!error.contains("secret"), "{error}");
        }
        return;
    }
    let refusing = mock(|_, stream| answer(stream, "407 Login", "")).await;
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let variables = vec![
        (SERVER_VARIABLE, refusing.to_string()),
        ("HTTP_PROXY", format!("http://ann:secret@{}", closed.local_addr().unwrap())),
        ("HTTPS_PROXY", format!("http://ann:secret@{refusing}")),
    ];
    run_as_child("the_error_of_a_proxy_has_no_secret", variables).await;
}

#[tokio::test]
async fn a_refused_login_is_the_failure_of_the_proxy() {
    if let Ok(server) = std::env::var(SERVER_VARIABLE) {
        let error = get("http://far.test/", &[server.parse().unwrap()], None, LIMITS).await;
        assert!(error.contains("its proxy: it refuses the login; check"), "{error}");
        return;
    }
    let refusing = mock(|_, stream| answer(stream, "407 Login", "")).await;
    let variables = vec![(SERVER_VARIABLE, refusing.to_string()), ("HTTP_PROXY", refusing.to_string())];
    run_as_child("a_refused_login_is_the_failure_of_the_proxy", variables).await;
}

/// Linux ignores further connections to a listener whose queue is full.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_silent_first_address_leaves_time_for_the_second() {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(0).unwrap();
    let silent = listener.local_addr().unwrap();
    let _queued = TcpStream::connect(silent).await.unwrap();
    let server = mock(|_, stream| answer(stream, "200 OK", "server")).await;
    let within = |seconds| SendLimits { connect_within: Duration::from_secs(seconds), ..LIMITS };
    let alone = get("http://localhost/", &[silent], None, within(1)).await;
    assert_eq!(alone, "localhost has been silent for 1 s");
    assert_eq!(get("http://localhost/", &[silent, server], None, within(4)).await, "200 server");
}

#[tokio::test]
async fn a_redirect_is_not_followed_and_a_large_answer_is_refused() {
    let moved = mock(|_, stream| answer(stream, "302 Found\r\nlocation: /next", "")).await;
    assert_eq!(get("http://localhost/", &[moved], None, LIMITS).await, "302 ");
    let server = mock(|_, stream| answer(stream, "200 OK", "four")).await;
    let at_most = |answer_bytes_max| SendLimits { answer_bytes_max, ..LIMITS };
    assert_eq!(get("http://localhost/", &[server], None, at_most(4)).await, "200 four");
    let refused = get("http://localhost/", &[server], None, at_most(3)).await;
    assert_eq!(refused, "the answer of localhost has more than 3 bytes");
}

#[tokio::test]
async fn only_the_given_authority_is_trusted() {
    let (issuer, other) = (HttpsIssuer::start(&[]), HttpsIssuer::start(&[]));
    let trusting = |ca: &str| client_config(vec![CertificateDer::from_pem_slice(ca.as_bytes()).unwrap()]).ok();
    let request = || Request::get(format!("{}{KEYS_PATH}", issuer.url)).body(Bytes::new()).unwrap();
    assert_eq!(send(request(), trusting(&issuer.ca), LIMITS).await.unwrap().status(), 200);
    for tls in [trusting(&other.ca), None] {
        let refused = send(request(), tls, LIMITS).await;
        assert!(matches!(refused, Err(SendFailure::Untrusted { .. })), "{refused:?}");
    }
}

#[tokio::test]
async fn a_slow_exchange_goes_on_and_a_silent_one_ends() {
    const STEPS: usize = 12;
    // More than the buffers of the kernel hold.
    const STEP_BYTES: usize = 8 << 20;
    let limits = SendLimits { silence_max: Duration::from_secs(2), ..LIMITS };
    let pause = limits.silence_max / 8;
    let slow = mock(move |_, mut stream| async move {
        for _ in 0..STEPS {
            sleep(pause).await;
            stream.read_exact(&mut vec![0; STEP_BYTES]).await.unwrap();
        }
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        for _ in 0..STEPS {
            sleep(pause).await;
            stream.write_all(b"a").await.unwrap();
        }
    });
    let upload = Request::put(format!("http://{}/", slow.await)).body(vec![0; STEPS * STEP_BYTES].into()).unwrap();
    assert_eq!(send(upload, None, limits).await.unwrap().body().len(), STEPS);

    let silent = mock(|_, mut stream| async move { drop(stream.read_u8().await) }).await;
    assert_eq!(get("http://localhost/", &[silent], None, limits).await, "localhost has been silent for 2 s");
}
