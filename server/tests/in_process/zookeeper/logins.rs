//! Logins by `digest` and by SASL, how long they last, and the ACLs that their identities pass.

use md5::{Digest as _, Md5};
use quorate_member::access::sessions::SessionKey;
use quorate_server::config::{AuditTarget, Config, Guests};
use quorate_state::accounts::ROOT;
use quorate_state::command::Principal;
use quorate_tests::wait::until;
use quorate_zookeeper_wire::{Acl, permission};

use super::*;
use crate::authentication::secure;
use crate::harness::test_config;

/// The identity that `ZooKeeper` computes for `super:test`.
const SUPER: &str = "super:D/InIHSb7yEEbrWz8b9l71RjZJU=";

/// Adds a user who may use `/app`. Its password is `secret`.
async fn add_user(server: &TestServer, name: &str) {
    let password = Some(server.call_as(Principal::Cluster).hash_password("secret".to_owned()).await.unwrap());
    add_role(server, name, &[below("/app", Access::ReadWrite)]).await;
    change(server, AccountChange::UserAdd { name: name.to_owned(), password }).await;
    change(server, AccountChange::UserGrantRole { name: name.to_owned(), role: name.to_owned() }).await;
}

fn create_with(path: &str, acl: &[Acl]) -> Request {
    Request::Create(Create { acl: acl.to_vec(), ..node(path, Mode::Persistent) })
}

async fn acl_of(session: &mut Session, path: &str) -> Vec<Acl> {
    let Response::Acl { acl, .. } = session.ok(Request::GetAcl { path: path.into() }).await else { panic!("no ACL") };
    acl
}

async fn is_refused_for_good(port: &Port, login: Request) -> bool {
    let mut session = Session::new(port).await;
    let mut answer = session.ask(login).await;
    if answer.is_ok() {
        answer = session.ask(sync()).await;
    }
    if answer.is_err() {
        session.closes().await;
    }
    answer == Err(ErrorCode::AuthFailed)
}

/// Logs in by DIGEST-MD5, and checks that the door knows the password too.
pub(super) async fn sasl<S: AsyncRead + AsyncWrite + Unpin>(
    session: &mut Session<S>,
    name: &str,
    password: &str,
) -> Result<(), ErrorCode> {
    let first = session.ask(Request::Sasl { token: Bytes::new() }).await?;
    let Response::Sasl { token: Some(challenge) } = first else { panic!("no challenge") };
    let nonce = str::from_utf8(&challenge).unwrap().split_once("nonce=\"").unwrap().1.split_once('"').unwrap().0;
    let secret = Md5::digest(format!("{name}:zk-sasl-md5:{password}"));
    let key = Md5::digest([&secret[..], format!(":{nonce}:c").as_bytes()].concat());
    let signed = |method: &str| {
        let request = Md5::digest(format!("{method}:zookeeper/zk-sasl-md5"));
        format!("{:x}", Md5::digest(format!("{key:x}:{nonce}:00000001:c:auth:{request:x}")))
    };
    let response = format!(
        r#"username="{name}",realm="zk-sasl-md5",nonce="{nonce}",nc=00000001,cnonce="c",digest-uri="zookeeper/zk-sasl-md5",response={}"#,
        signed("AUTHENTICATE")
    );
    let last = session.ask(Request::Sasl { token: response.into() }).await?;
    assert_eq!(last, Response::Sasl { token: Some(format!("rspauth={}", signed("")).into()) });
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_access_control_a_login_only_adds_an_identity() {
    let server = TestServer::single().await;
    let port = open(&server);
    let (mut owner, mut other) = (Session::of(&port, "super:test").await, Session::of(&port, "super:other").await);
    owner.ok(digest("super:test")).await;
    assert_eq!(owner.identities().await, ["ip:127.0.0.1", "digest:super"]);

    let nearby = Acl::new(permission::READ, "ip", "127.0.0.0/8");
    owner.ok(create_with("/a", &[Acl::new(permission::ALL, "auth", ""), nearby.clone()])).await;
    assert_eq!(acl_of(&mut owner, "/a").await, [Acl::new(permission::ALL, "digest", SUPER), nearby.clone()]);
    assert_eq!(acl_of(&mut other, "/a").await, [Acl::new(permission::ALL, "digest", "super:x"), nearby]);
    for request in
        [set("/a", "x"), create("/a/b"), Request::SetAcl { path: "/a".into(), acl: Acl::open(), aversion: 0 }]
    {
        assert_eq!(other.ask(request.clone()).await, Err(ErrorCode::NoAuth), "{request:?}");
        owner.ok(request).await;
    }

    // An ACL binds only this door, and a write of another door keeps it.
    owner.ok(create_with("/b", &[Acl::new(permission::ALL, "digest", SUPER)])).await;
    put(&server, "/b", "native").await;
    assert_eq!(other.ask(get("/b")).await, Err(ErrorCode::NoAuth));
    assert_eq!(owner.data("/b").await.0, Some("native".into()));

    let mut nobody = Session::new(&port).await;
    for acl in [&[][..], &[Acl::new(1, "auth", "")], &[Acl::new(1, "ip", "host")]] {
        assert_eq!(nobody.ask(create_with("/c", acl)).await, Err(ErrorCode::InvalidAcl), "{acl:?}");
    }
    let scheme = |scheme: &str| Request::Auth { scheme: scheme.to_owned(), credentials: Bytes::new() };
    nobody.ok(scheme("ip")).await;
    for login in [scheme("other"), scheme("x509"), digest(&"a".repeat(3_000)), Request::Sasl { token: Bytes::new() }] {
        assert!(is_refused_for_good(&port, login).await);
    }
    for nth in 1..16 {
        nobody.ok(digest(&format!("{nth}:x"))).await;
    }
    assert_eq!(nobody.ask(digest("16:x")).await, Err(ErrorCode::AuthFailed), "identities are bounded");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_is_a_user_or_a_token_and_leaves_no_secret_in_the_audit_log() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("audit.log");
    let config = Config { audit_log: AuditTarget::File(file.clone()), audit_reads: true, ..test_config() };
    let server = TestServer::single_with(config).await;
    let port = open(&server);
    secure(&server).await;
    add_user(&server, "team:a").await;
    let ((_, token), (_, of_root)) = (add_token(&server, "team:a", None).await, add_token(&server, ROOT, None).await);

    let wrong_token = format!("any:{}", &token[..token.len() - 2]);
    for wrong in ["team:a:guessed", "unknown:guessed", "root:", "root", &token, &wrong_token] {
        assert!(is_refused_for_good(&port, digest(wrong)).await, "{wrong}");
    }
    let mut program = Session::of(&port, &format!("any:{token}")).await;
    program.ok(create_with("/app", &[Acl::new(permission::ALL, "auth", "")])).await;

    // A request needs the role and the ACL. Each login adds its identity, but only one gives its roles.
    let mut user = Session::of(&port, "team:a:secret").await;
    assert_eq!(user.ask(get("/app")).await, Err(ErrorCode::NoAuth));
    user.ok(digest(&format!("any:{token}"))).await;
    user.ok(digest("root:root")).await;
    user.ok(set("/app", "new")).await;
    assert_eq!(user.ask(create("/other")).await, Err(ErrorCode::NoAuth));

    // The role root passes each ACL, and sees its hashes.
    let mut root = Session::of(&port, &format!("root:{of_root}")).await;
    let hash = acl_of(&mut root, "/app").await.remove(0).id.split_off("any:".len());
    assert_eq!(hash.len(), 28);
    root.ok(set("/app", "newer")).await;

    let log = until("the line of the last write", || async {
        let log = std::fs::read_to_string(&file).unwrap();
        if log.matches("/zookeeper/setData").count() == 2 { Ok(log) } else { Err(log) }
    })
    .await;
    let refusals = log.lines().filter(|line| !line.contains("/zookeeper/getData") && line.contains("\"refused\""));
    let refusals = refusals.filter(|line| !line.contains("/zookeeper/create2"));
    assert_eq!(refusals.map(|line| line.contains("/zookeeper/auth")).collect::<Vec<_>>(), [true; 6], "{log}");
    assert!(log.contains("log in as team:a"), "{log}");
    for secret in ["guessed", "secret", &token[20..40], &of_root[20..], &hash] {
        assert!(!log.contains(secret), "{secret} is in {log}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_lasts_as_long_as_its_password_its_user_or_its_token() {
    let server = TestServer::single().await;
    let session_ttl = Duration::from_secs(2);
    server.owner.use_key(SessionKey::temporary(), session_ttl);
    let port = open(&server);
    for name in ["alice", "bob"] {
        add_user(&server, name).await;
    }
    let (id, token) = add_token(&server, "alice", None).await;

    // These logins come before access control is enabled.
    let mut sessions = Vec::new();
    for login in ["alice:secret", "bob:secret", &format!("any:{token}"), "alice:wrong"] {
        let mut session = Session::of(&port, login).await;
        assert_eq!(session.ask(watch("/app/never")).await, Err(ErrorCode::NoNode));
        sessions.push(session);
    }
    let (listed, _) = server.call_as(Principal::Cluster).would_refuse().await.unwrap();
    assert_eq!(listed.iter().map(|caller| caller.reason.as_str()).collect::<Vec<_>>(), ["no credentials"]);
    secure(&server).await;
    assert!(sessions.pop().unwrap().is_refused(create("/app")).await);

    // A token that expires ends its connection by itself. Meanwhile the time of the other logins has run out.
    put(&server, "/app", "").await;
    let mut expiring = until("a login before the token expires", || async {
        let expires_ms = server.tasks.wall_ms() + 2 * i64::try_from(session_ttl.as_millis()).unwrap();
        let (_, token) = add_token(&server, "alice", Some(expires_ms)).await;
        let mut session = Session::new(&port).await;
        let answer = session.try_ask(digest(&format!("any:{token}"))).await;
        if matches!(answer, Ok(Ok(_))) { Ok(session) } else { Err(answer) }
    })
    .await;
    expiring.closes().await;
    change(&server, AccountChange::UserGrantRole { name: "bob".into(), role: "alice".into() }).await;

    let ends = [
        AccountChange::UserPassword { name: "alice".into(), password: None },
        AccountChange::UserDelete { name: "bob".into() },
        AccountChange::TokenDelete { id },
    ];
    for (mut session, end) in sessions.into_iter().zip(ends) {
        session.ok(set("/app", "before")).await;
        change(&server, end).await;
        session.closes().await;
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sasl_is_a_login_with_the_name_and_the_password_of_the_file() {
    let server = TestServer::single().await;
    add_user(&server, "alice").await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let (_, token) = add_token(&server, "alice", None).await;
    std::fs::write(&file, format!("alice=secret\nprogram={token}\nlocal=only here\n")).unwrap();
    let port = open_with(&server, None, SaslUsers::read(file.path()).unwrap());

    let mut local = Session::new(&port).await;
    sasl(&mut local, "local", "only here").await.unwrap();
    local
        .ok(create_with("/app", &[Acl::new(permission::ALL, "auth", ""), Acl::new(permission::READ, "sasl", "alice")]))
        .await;
    assert_eq!(acl_of(&mut local, "/app").await[0], Acl::new(permission::ALL, "sasl", "local"));
    assert!(is_refused_for_good(&port, Request::Sasl { token: "a ticket of Kerberos".into() }).await);

    secure(&server).await;
    for (name, password) in [("alice", "wrong"), ("root", "root"), ("local", "only here")] {
        let mut session = Session::new(&port).await;
        assert_eq!(sasl(&mut session, name, password).await, Err(ErrorCode::AuthFailed), "{name}");
        session.closes().await;
    }
    let (mut alice, mut program) = (Session::new(&port).await, Session::new(&port).await);
    sasl(&mut alice, "alice", "secret").await.unwrap();
    alice.ok(get("/app")).await;
    assert_eq!(alice.ask(get("/other")).await, Err(ErrorCode::NoAuth));
    sasl(&mut program, "program", &token).await.unwrap();
    assert_eq!(program.identities().await, ["ip:127.0.0.1", "sasl:program"]);
    assert_eq!(program.ask(get("/app/missing")).await, Err(ErrorCode::NoNode));
    assert_eq!(program.ask(get("/app")).await, Err(ErrorCode::NoAuth));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_resumes_its_session_from_a_network_of_guests() {
    let guests = Guests::parse("zookeeper@127.0.0.0/8=old").unwrap();
    let server = TestServer::single_with(Config { guests, ..test_config() }).await;
    let port = open(&server);
    add_user(&server, "alice").await;
    change(&server, AccountChange::UserAdd { name: "old".to_owned(), password: None }).await;
    secure(&server).await;
    assert!(is_refused_for_good(&port, digest("alice:wrong")).await, "a wrong login makes no guest");
    let mut first = Session::of(&port, "alice:secret").await;
    first.ok(ephemeral("/app")).await;
    assert!(first.resumed(&port).await.unwrap().is_refused(Request::Ping).await, "a guest does not get it");
    let mut second = first.resumed(&port).await.unwrap();
    second.ok(digest("alice:secret")).await;
    second.ok(set("/app", "still mine")).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_order_of_logins_does_not_matter() {
    let server = TestServer::single().await;
    let port = open(&server);
    Session::of(&port, "super:test").await.ok(create_with("/app", &[Acl::new(permission::ALL, "auth", "")])).await;
    add_role(&server, "app", &[below("/app", Access::ReadWrite)]).await;
    add_role(&server, "none", &[]).await;
    secure(&server).await;
    let (id, ending) = add_token(&server, "none", Some(server.tasks.wall_ms() + 86_000_000)).await;
    let (ending, lasting) = (format!("a:{ending}"), format!("b:{}", add_token(&server, "app", None).await.1));

    // The next token takes over a live connection.
    let mut session = Session::of(&port, &ending).await;
    assert!(has_alarm(&server, &format!("the API token {id}, which expires within a day")));
    session.ok(digest(&lasting)).await;
    assert!(!has_alarm(&server, "API token"));
    session.ok(digest("super:test")).await;
    session.ok(ephemeral("/app/held")).await;

    let mut logins = ["super:test", "root:root", &ending, &lasting];
    for _ in 0..logins.len() {
        session = session.resumed(&port).await.unwrap();
        for login in logins {
            session.ok(digest(login)).await;
        }
        session.ok(set("/app", "by the role and the ACL")).await;
        assert_eq!(session.ask(create("/other")).await, Err(ErrorCode::NoAuth));
        logins.rotate_left(1);
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn passwords_of_sasl_change_without_a_restart_and_super_matches_each_sasl_entry() {
    let (server, file) = (TestServer::single().await, tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&file, "ann=old").unwrap();
    let port = open_with(&server, None, SaslUsers::read(file.path()).unwrap());
    for (text, valid) in [("ann=old\nann=new", &["old", "new"][..]), ("ann=new\nsuper=x", &["new"]), ("cut", &["new"])]
    {
        std::fs::write(&file, text).unwrap();
        for password in ["old", "new"] {
            let is_valid = sasl(&mut Session::new(&port).await, "ann", password).await.is_ok();
            assert_eq!(is_valid, valid.contains(&password), "{password} in {text}");
        }
    }
    let mut admin = Session::new(&port).await;
    sasl(&mut admin, "super", "x").await.unwrap();
    for (path, scheme, id) in [("/sasl", "sasl", "ann"), ("/digest", "digest", SUPER), ("/own", "auth", "")] {
        admin.ok(create_with(path, &[Acl::new(permission::ALL, scheme, id)])).await;
        for request in [get(path), set(path, "new")] {
            assert_eq!(admin.ask(request).await.is_ok(), scheme != "digest", "{path}");
        }
    }
    assert_eq!(acl_of(&mut admin, "/own").await, [Acl::new(permission::ALL, "sasl", "super")]);
    server.stop().await;
}
