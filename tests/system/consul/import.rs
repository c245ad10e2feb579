//! `quorate import consul`: the guide against Consul itself, and files and refusals without it.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use quorate::Health;
use quorate_tests::address::free;
use quorate_tests::certificates::{Authority, wanted};
use quorate_tests::cluster::Cluster;
use quorate_tests::consul::{self, Reference};
use quorate_tests::web::Web;
use serde_json::{Value as Json, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use crate::migration::{assert_ends, begins_as_shown, guide, shell};

async fn import(cluster: &Cluster, flags: &str) -> (i32, String) {
    shell(cluster, cluster.dir(), &format!("quorate import consul {flags}")).await
}

/// Windows PowerShell redirects output as UTF-16.
fn as_of_powershell(line: &str) -> Vec<u8> {
    format!("\u{feff}{line}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// The names, values and flags of all keys.
async fn keys(web: &Web) -> Vec<Json> {
    let entries = web.ok("GET /v1/kv/?recurse", "").await;
    entries.as_array().unwrap().iter().map(|entry| json!([entry["Key"], entry["Value"], entry["Flags"]])).collect()
}

/// Lets a new session with this behaviour acquire a key. Returns the request that destroys the session.
async fn lock(web: &Web, key: &str, behavior: &str) -> String {
    let session = web.ok("PUT /v1/session/create", json!({"Behavior": behavior}).to_string()).await;
    let id = session["ID"].as_str().unwrap();
    assert_eq!(web.ok(&format!("PUT /v1/kv/{key}?acquire={id}&flags=7"), "held").await, true);
    format!("PUT /v1/session/destroy/{id}")
}

async fn send(web: &Web, line: &str, body: &Json) {
    let (status, text) = web.text(line, body.to_string()).await;
    assert_eq!(status, 200, "{line}: {text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_is_checked_first_and_a_repetition_writes_only_the_differences() {
    let cluster = Cluster::start_with_consul(1, &["--value-bytes-max", "4096", "--txn-ops-max", "10"]).await;
    let (ours, client) = (Web::new(cluster.consul(0)), cluster.client().await);
    let write = |bytes: &[u8]| std::fs::write(cluster.dir().join("kv.json"), bytes).unwrap();
    let large = json!([{"key": "a"}, {"key": "large", "value": BASE64_STANDARD.encode([0; 4_097])}]).to_string();
    let long = json!([{"key": "k".repeat(4_083), "flags": 1}]).to_string();
    for (text, code, cause) in [
        ("\n", 2, "kv.json is empty"),
        ("[\n{\"key\": \"a\"},\n{\"key\": \"b\"", 2, "line 3"),
        (r#"{"key": "a"}"#, 2, "is not the output of `consul kv export`"),
        (r#"[{"value": "MQ=="}]"#, 2, "missing field `key`"),
        (r#"[{"key": "a", "value": "plain text"}]"#, 2, "`a`: its value is not base64"),
        (r#"[{"key": "a"}, {"key": "services/x"}]"#, 2, "--to /consul"),
        (&long, 2, "shorten it to 4083"),
        (&large, 1, "value-bytes-max"),
    ] {
        write(text.as_bytes());
        assert_ends(&import(&cluster, "--file kv.json").await, code, cause);
    }
    write(b" \r\n");
    assert_ends(&import(&cluster, &format!("--from {} --from-token-file kv.json", free())).await, 2, "has no token");
    assert_ends(&import(&cluster, "--file missing.json").await, 1, "cannot read missing.json");
    assert_ends(&import(&cluster, "--file kv.json --services").await, 2, "cannot be used with");
    assert_ends(&import(&cluster, &format!("--from {}", free())).await, 5, "check --from");
    assert_ends(&import(&cluster, &format!("--from {}", cluster.places[0].client)).await, 1, "Consul's HTTP port");

    let mut entries =
        vec![json!({"key": "dir/", "flags": 0, "value": null}), json!({"key": "ä b", "flags": u64::MAX, "value": ""})];
    entries.extend((0..30).map(|number| json!({"key": format!("many/{number:02}"), "flags": number, "value": "MQ=="})));
    entries.push(json!({"key": "contender", "flags": quorate_member::holds::LEASED_FLAGS}));
    write(format!("\u{feff}{}\r\n", json!(entries)).as_bytes());
    client.put("/services/web/a", r#"{"address":"10.0.0.1","port":80,"health":"passing"}"#).await.unwrap();
    assert_ends(&import(&cluster, "--file kv.json --dry-run").await, 0, "written: 32,");
    assert_eq!(ours.ok("GET /v1/kv/?keys", "").await, json!([]), "nothing has been written so far");
    assert_ends(&import(&cluster, "--file - < kv.json").await, 0, "32 keys of Consul copied to /,");
    let imported = keys(&ours).await;
    let expected = [json!(["dir/", null, 0]), json!(["many/29", "MQ==", 29]), json!(["ä b", null, u64::MAX])];
    assert_eq!([0, 30, 31].map(|at| imported[at].clone()), expected);

    // A trial changes a value and flags, adds a key, and takes a lock.
    for (line, value) in [("many/01?flags=1", "2"), ("many/00?flags=9", "1"), ("trial?flags=1", "")] {
        ours.ok(&format!("PUT /v1/kv/{line}"), value).await;
    }
    lock(&ours, "many/07", "release").await;
    assert_ends(&import(&cluster, "--file kv.json").await, 4, "--overwrite");
    assert_ends(
        &import(&cluster, &format!("--from {} --overwrite", cluster.consul(0))).await,
        2,
        "this cluster itself",
    );
    write(&as_of_powershell(&json!(entries).to_string()));
    assert_ends(&import(&cluster, "--file kv.json --merge").await, 4, "/many/07 belongs to the Consul session");
    let again = "--file kv.json --overwrite --include-leased";
    assert_ends(&import(&cluster, again).await, 4, "/many/00 was written here");
    assert_ends(&import(&cluster, &format!("{again} --accept-loss")).await, 0, "written: 3, deleted: 1,");
    assert_eq!(keys(&ours).await, imported);
    assert_eq!(ours.ok("GET /v1/kv/many/07", "").await[0]["Session"], Json::Null);
    assert_ends(&import(&cluster, "--file kv.json --overwrite -o json").await, 0, "\"written\": 0");

    assert_other_sources_delete_nothing(&cluster).await;
}

async fn assert_other_sources_delete_nothing(cluster: &Cluster) {
    let (ours, client) = (Web::new(cluster.consul(0)), cluster.client().await);
    let write = |bytes: &[u8]| std::fs::write(cluster.dir().join("kv.json"), bytes).unwrap();
    write(b"[]");
    assert_ends(&import(cluster, "--file kv.json --overwrite").await, 4, "the source has no keys");
    write(br#"[{"key": "services/x", "flags": 2, "value": "MQ=="}]"#);
    assert_ends(&import(cluster, "--file kv.json --root /consul --overwrite").await, 0, "written: 1, deleted: 0,");
    assert_eq!(ours.ok("GET /v1/kv/consul/services/x", "").await[0]["Flags"], 2);
    assert!(client.get("/services/web/a").await.unwrap().kv.is_some());
}

/// Puts 304 keys, of which two are locked, and registers six instances. Returns the requests that end the locks.
async fn fill(theirs: &Web) -> [String; 2] {
    for batch in 0..5 {
        let set = |number| json!({"KV": {"Verb": "set", "Key": format!("app/{batch}/{number}"), "Flags": number, "Value": "AP8="}});
        send(theirs, "PUT /v1/txn", &(0..60).map(set).collect()).await;
    }
    theirs.ok("PUT /v1/kv/app/", "").await;
    theirs.ok("PUT /v1/kv/%C3%A4%20b?flags=18446744073709551615", vec![b'x'; 512 << 10]).await;
    for (node, address) in [("db1", "10.0.0.1"), ("db2", "10.0.0.2")] {
        let instance = json!({"Node": node, "Address": address, "Service": {"Service": "db", "Port": 5432}});
        send(theirs, "PUT /v1/catalog/register", &instance).await;
    }
    let (service, check) = (json!({"Service": "db", "Port": 5432}), json!({"Name": "ping", "Status": "critical"}));
    let dead = json!({"Node": "dead", "Address": "10.0.0.9", "Service": service, "Check": check});
    send(theirs, "PUT /v1/catalog/register", &dead).await;
    let weights = json!({"Passing": 3, "Warning": 2});
    for instance in [
        json!({"Name": "Cache", "ID": "cache:1", "Address": "10.0.0.3", "Port": 6379, "Tags": ["a"], "Meta": {"zone": "z"}, "Weights": weights}),
        json!({"Name": "web", "Port": 80, "Check": {"TTL": "1h"}}),
        json!({"Name": "portless"}),
    ] {
        send(theirs, "PUT /v1/agent/service/register", &instance).await;
    }
    [lock(theirs, "leader", "release").await, lock(theirs, "member", "delete").await]
}

async fn assert_has_instances(ours: &Web) {
    let shown = async |service: &str, fields: &[&str]| {
        let instances = ours.ok(&format!("GET /v1/catalog/service/{service}"), "").await;
        let fields_of =
            |instance: &Json| fields.iter().map(|field| instance[format!("Service{field}")].clone()).collect::<Json>();
        let mut rows: Vec<Json> = instances.as_array().unwrap().iter().map(fields_of).collect();
        rows.sort_by_key(Json::to_string);
        Json::from(rows)
    };
    let weights = json!({"Passing": 1, "Warning": 1});
    let databases = json!([["db", "", weights], ["db", "", weights], ["db", "", weights]]);
    assert_eq!(ours.ok("GET /v1/health/service/db?passing", "").await.as_array().unwrap().len(), 2);
    assert_eq!(shown("db", &["ID", "Address", "Weights"]).await, databases);
    let cache = json!([["Cache", "cache:1", 6379, ["a"], {"zone": "z"}, {"Passing": 3, "Warning": 2}]]);
    assert_eq!(shown("cache", &["Name", "ID", "Port", "Tags", "Meta", "Weights"]).await, cache);
    assert_eq!(shown("web", &["ID"]).await, json!([["web"]]));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs Consul"]
async fn the_guide_leads_from_consul_to_quorate() {
    let cluster = Cluster::start_with_consul(1, &[]).await;
    let reference = Reference::start().await;
    let (ours, theirs) = (Web::new(cluster.consul(0)), Web::new(reference.address()));
    let holders = fill(&theirs).await;
    let web = json!({"service": {"name": "web", "address": "10.0.0.4", "port": 80, "check": {"ttl": "1h"}}});
    std::fs::write(cluster.dir().join("web.json"), web.to_string()).unwrap();
    let run = async |(command, shown): &(String, Vec<String>)| {
        let command =
            command.replace("10.0.0.5:8500", reference.address()).replace("quorate.example:8500", cluster.consul(0));
        let line = format!("consul() {{ CHECKPOINT_DISABLE=1 '{}' \"$@\"; }}; {command}", consul::program().display());
        let (code, said) = shell(&cluster, cluster.dir(), &line).await;
        assert!(code == 0 && begins_as_shown(&said, shown), "{command}: {said}");
        (code, said)
    };
    let [first, register, last, export, from_file] = &guide("Consul")[..] else {
        panic!("the guide has other commands")
    };
    let said = run(first).await;
    assert_ends(&said, 0, "written: 303, deleted: 0, unlocked: 1, left out because they end with a session: 1");
    for text in ["instances copied: 5, left out: 1", "hosts copied: 4", "web of web on n1: it has checks"] {
        assert_ends(&said, 0, text);
    }
    run(register).await;
    assert_has_instances(&ours).await;
    // A write that leaves a key equal to the source's is no loss.
    ours.ok(&lock(&ours, "leader", "release").await, "").await;

    for line in holders.iter().map(String::as_str).chain(["DELETE /v1/kv/app/4/?recurse", "PUT /v1/kv/app/0/1?flags=2"])
    {
        theirs.ok(line, "").await;
    }
    let said = run(last).await;
    assert_ends(&said, 0, "written: 1, deleted: 60, unlocked: 0,");
    assert_eq!(keys(&ours).await, keys(&theirs).await);
    assert_has_instances(&ours).await;
    run(export).await;
    let again = run(from_file).await;
    assert_ends(&again, 0, &format!("{}\nwritten: 0, deleted: 0,", said.1.lines().next().unwrap()));
    // An imported instance belongs to the agent, like a registered one.
    send(&ours, "PUT /v1/agent/service/deregister/cache:1", &Json::Null).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs Consul"]
async fn nodes_become_hosts_and_a_later_registration_replaces_the_copy() {
    let cluster = Cluster::start_with_consul(1, &[]).await;
    let (reference, client) = (Reference::start().await, cluster.client().await);
    let (ours, theirs) = (Web::new(cluster.consul(0)), Web::new(reference.address()));
    let register = async |node: &str, address: &str, status: &str| {
        let check = json!({"Name": "sql", "ServiceID": "db", "Status": status, "Output": "ä\n".repeat(1_000)});
        let (service, meta) = (json!({"ID": "db", "Service": "db", "Port": 5432}), json!({"rack": "7"}));
        let entry = json!({"Node": node, "Address": address, "NodeMeta": meta, "Service": service, "Check": check});
        send(&theirs, "PUT /v1/catalog/register", &entry).await;
    };
    for (node, address) in [("DB1", "10.0.0.1"), ("db2", "10.0.0.2"), ("db3", "10.0.0.2"), ("moved", "10.0.0.4")] {
        register(node, address, "warning").await;
    }
    send(&theirs, "PUT /v1/agent/service/register", &json!({"Name": "db", "Port": 1})).await;
    send(&theirs, "PUT /v1/agent/maintenance?enable=true&reason=fan", &Json::Null).await;
    assert_ends(&shell(&cluster, cluster.dir(), "quorate put /services/@hosts/moved/alive {} --ttl 1h").await, 0, "");
    let flags = format!("--from {} --services", reference.address());
    let said = import(&cluster, &flags).await;
    assert_ends(&said, 0, "instances copied: 4, left out: 1\nhosts copied: 4");
    assert_ends(&said, 0, "moved: it has an agent in this cluster");
    let host = async |name: &str| client.host(name).await.unwrap().unwrap();
    let first = host("db1").await;
    assert_eq!((&*first.host.name, &*first.host.metadata["rack"]), ("DB1", "7"));
    assert_eq!(first.host.aliases, ["10.0.0.1"]);
    assert_eq!(first.instances[0].health, Health::Warning);
    assert!(host("db2").await.host.aliases.is_empty(), "two nodes have its address");
    assert_eq!(host("n1").await.instances[0].health, Health::Maintenance);

    register("db2", "10.0.0.2", "passing").await;
    assert_ends(&import(&cluster, &flags).await, 0, "db on db2: another instance is registered here");
    let merge = format!("{flags} --merge");
    assert_ends(&import(&cluster, &merge).await, 0, "instances copied: 4,");
    assert_eq!(host("db2").await.instances[0].health, Health::Passing);
    assert_eq!(host("db1").await, first, "an equal instance is not written again");

    let own = json!({"Name": "db", "Address": "10.0.0.2", "Port": 5432, "Tags": ["own"], "Check": {"TTL": "1h"}});
    send(&ours.with_header("Quorate-Host", "db3"), "PUT /v1/agent/service/register", &own).await;
    assert_ends(&import(&cluster, &merge).await, 0, "db on db3: its program has registered it here");
    assert_eq!(host("db3").await.instances.iter().map(|it| it.tags.concat()).collect::<Vec<_>>(), ["own"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs Consul"]
async fn a_consul_with_tls_and_acls_needs_its_certificate_and_its_token() {
    let cluster = Cluster::start(1).await;
    let authority = Authority::new("CA");
    authority.sign(&wanted("consul", &["server.dc1.consul"])).write(cluster.dir(), &authority.certificate());
    let file = |name| cluster.dir().join(name).display().to_string();
    let settings = format!(
        "ports{{https=8501}} verify_incoming_https=true ca_file={:?} cert_file={:?} key_file={:?} primary_datacenter=\"dc1\" \
         acl{{enabled=true default_policy=\"allow\" tokens{{master=\"secret\"}}}}",
        file("ca.crt"),
        file("member.crt"),
        file("member.key")
    );
    let reference = Reference::start_with(&["-hcl", &settings]).await;
    Web::new(reference.address()).ok("PUT /v1/kv/a", "1").await;
    std::fs::write(file("consul.token"), as_of_powershell("secret")).unwrap();
    let (plain, secure) = (reference.address(), reference.address().replace(":8500", ":8501"));
    let with_ca = format!("--from https://{secure} --from-ca ca.crt");
    let with_name = format!("{with_ca} --from-server-name server.dc1.consul");
    let with_all = format!("{with_name} --from-cert member.crt --from-key member.key");
    for (flags, code, text) in [
        (format!("--from {secure}"), 5, "https://"),
        (format!("--from {plain} --from-ca ca.crt"), 5, "HTTPS port"),
        (format!("--from https://{secure} --from-ca missing.crt"), 2, "missing.crt"),
        (with_ca, 5, "--from-server-name"),
        (with_name, 5, "--from-cert"),
        (format!("{with_all} --from-token wrong"), 10, "ACL not found"),
    ] {
        assert_ends(&import(&cluster, &flags).await, code, text);
    }
    let with_variable = format!("CONSUL_HTTP_TOKEN=wrong quorate import consul {with_all}");
    assert_ends(&shell(&cluster, cluster.dir(), &with_variable).await, 10, "--from-token-file");
    let with_file = format!("{with_variable} --from-token-file consul.token");
    assert_ends(&shell(&cluster, cluster.dir(), &with_file).await, 4, "Consul has ACLs, but this cluster has no");
    assert_ends(
        &shell(&cluster, cluster.dir(), &format!("{with_file} --accept-open")).await,
        0,
        "1 key of Consul copied",
    );
}

/// The reference is older than named ports, so another cluster is the source.
#[tokio::test(flavor = "multi_thread")]
async fn named_ports_are_copied() {
    let (source, cluster) = tokio::join!(Cluster::start_with_consul(1, &[]), Cluster::start_with_consul(1, &[]));
    let ports = json!([{"Name": "http", "Port": 80, "Default": true}]);
    let entry = json!({"Node": "h", "Address": "10.0.0.7", "Service": {"Service": "web", "Ports": ports}});
    send(&Web::new(source.consul(0)), "PUT /v1/catalog/register", &entry).await;
    assert_ends(&import(&cluster, &format!("--from {} --services", source.consul(0))).await, 0, "");
    assert_eq!(Web::new(cluster.consul(0)).ok("GET /v1/catalog/service/web", "").await[0]["ServicePorts"], ports);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_behind_a_proxy_names_it() {
    let cluster = Cluster::start(1).await;
    for answer in ["403 Forbidden", "407 Login", "502 Bad Gateway"] {
        let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let variable = format!("HTTP_PROXY=http://ann:secret@{} NO_PROXY= no_proxy=", proxy.local_addr().unwrap());
        tokio::spawn(async move {
            let mut stream = BufReader::new(proxy.accept().await.unwrap().0);
            let mut line = String::new();
            while stream.read_line(&mut line).await.unwrap() > "\r\n".len() {}
            stream.write_all(format!("HTTP/1.1 {answer}\r\ncontent-length: 0\r\n\r\n").as_bytes()).await.unwrap();
        });
        let command = format!("{variable} quorate import consul --from http://consul.test:8500");
        let (code, said) = shell(&cluster, cluster.dir(), &command).await;
        assert!(code != 0 && said.contains("NO_PROXY") && !said.contains("secret"), "{answer}: {said}");
    }
}
