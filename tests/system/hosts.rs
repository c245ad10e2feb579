//! Hosts through the command line, JSON and the client, and the tools that meet their keys below `/services`.

use std::time::Duration;

use quorate::{AgentState, Client, Health, Instance, Op, Txn};
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::{PATIENCE, until};
use quorate_tests::web::Web;
use serde_json::json;

use crate::migration::{assert_ends, shell};

/// Runs each command, and checks its exit code and a part of its output.
async fn assert_commands(cluster: &Cluster, commands: &[(&str, i32, &str)]) {
    for (line, code, text) in commands {
        let (ended, said) = shell(cluster, cluster.dir(), &format!("quorate {line}")).await;
        let words = said.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(ended == *code && words.contains(text), "{line}: expected {code} and `{text}`, got {ended}:\n{said}");
    }
}

async fn await_health(client: &Client, host: &str, agent: Option<AgentState>, health: Health) {
    until("the health of a host in its instances", || async {
        let found = client.host(host).await.unwrap().unwrap();
        let is_copied = found.instances.iter().all(|instance| instance.health == health);
        if is_copied && (found.host.agent, found.host.health) == (agent, health) { Ok(()) } else { Err(found) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_takes_its_instances_out_of_service_and_with_it() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let register = |rest| format!("service register {rest} --address 10.0.0.7 --port 80 --permanent");
    let first = [
        (&*register("web a --host Web-1"), 0, "registered"),
        (&register("db a --host Web-1"), 0, "registered"),
        (&register("web b --host web-2"), 0, "registered"),
        (&register("web c --host a/b"), 2, "host"),
        ("host list", 0, "NOTE Web-1 none passing 2 2 web-2 none passing 1 1"),
        ("service list web", 0, "HOST NOTE a 10.0.0.7:80 passing 100 Web-1 b"),
        ("host maintenance on typo", 3, "there is no host typo"),
        ("host show typo", 3, "quorate host list"),
        ("host remove typo", 3, "there is no host typo"),
        ("host maintenance on web-1 --note disk", 0, "is in maintenance"),
    ];
    assert_commands(&cluster, &first).await;
    await_health(&client, "web-1", None, Health::Maintenance).await;
    let second = [
        ("host show WEB-1", 0, "db a 10.0.0.7:80 maintenance"),
        ("host list --unhealthy", 0, "none maintenance 2 0 disk"),
        ("service resolve db", 3, "no instance"),
        ("service maintenance off db a", 0, "quorate host maintenance off"),
        ("host maintenance off web-1", 0, "is over"),
    ];
    assert_commands(&cluster, &second).await;
    await_health(&client, "web-1", None, Health::Passing).await;
    let last =
        [("host remove web-1", 0, "removed"), ("host show web-1", 3, ""), ("service list", 0, "HEALTHY web 1 1")];
    assert_commands(&cluster, &last).await;

    let web = Web::new(&cluster.places[0].client);
    web.ok("PUT /v1/hosts/web-2/maintenance?note=fan", "").await;
    assert_eq!(web.ok("GET /v1/hosts", "").await["hosts"][0]["health_note"], "fan");
    web.ok("DELETE /v1/hosts/web-2/maintenance", "").await;
    assert_eq!(web.ok("GET /v1/hosts/web-2", "").await["instances"][0]["host"], "web-2");
    assert_eq!(web.ok("GET /v1/prometheus/targets", "").await[0]["labels"]["__meta_quorate_host"], "web-2");
    assert_eq!(web.ok("DELETE /v1/hosts/web-2", "").await["removed"], true);
    for line in ["GET /v1/hosts/web-2", "PUT /v1/hosts/web-2/maintenance"] {
        assert_eq!(web.text(line, "").await.0, 404, "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tools_cope_with_the_keys_of_hosts() {
    let cluster = Cluster::start_with_consul(1, &[]).await;
    let client = cluster.client().await;
    let (service, check) = (json!({"Service": "web", "Port": 80}), json!({"Name": "disk", "Status": "passing"}));
    let node = json!({"Node": "h", "Address": "10.0.0.7", "Service": service, "Check": check});
    Web::new(cluster.consul(0)).ok("PUT /v1/catalog/register", node.to_string()).await;
    assert_commands(&cluster, &[("put /services/@hosts/h/alive {} --ttl 1h", 0, "")]).await;
    await_health(&client, "h", Some(AgentState::Alive), Health::Passing).await;
    let commands = [
        ("host alias 10.0.0.8 h", 0, "belong to h"),
        ("host alias 10.0.0.9 h", 0, ""),
        ("host alias 10.0.0.9 --remove", 0, "no alias"),
        ("host alias h 10.0.0.8", 2, "IP address"),
        ("host alias 10.0.0.8", 2, "NAME"),
        ("host configure --proxies '10.0.9.0/24, ::1'", 0, "proxies = 10.0.9.0/24,::1"),
        ("host configure --proxies balancer", 2, "balancer"),
        ("host configure", 0, "proxies = 10.0.9.0/24,::1"),
        ("host list", 0, "NOTE h 10.0.0.7 alive passing 1 1"),
        ("host show h", 0, "aliases 10.0.0.8 agent alive health passing CHECK NAME HEALTH NOTE disk disk passing"),
        ("service list", 0, "SERVICE INSTANCES HEALTHY web 1 1"),
        ("service list @hosts", 2, "@hosts"),
        ("service configure @hosts --dns-ttl 1s", 2, "@hosts"),
        ("export /services --to plain.json", 0, "left out 4 keys"),
        ("export /services --to saved.json --include-leased", 0, "5 keys"),
        ("mv /services/@hosts /away", 4, "cannot move"),
        ("cp /services /copy", 0, ""),
        ("diff /services /copy --exit-code", 0, ""),
    ];
    assert_commands(&cluster, &commands).await;
    let examined = shell(&cluster, cluster.dir(), "quorate doctor").await;
    assert!(!examined.1.contains("@hosts"), "{examined:?}");

    // An import drops the lease of the agent's key. Such a key must not keep a dead host alive.
    let again = "quorate host remove h && quorate import file saved.json --to /services --yes";
    assert_ends(&shell(&cluster, cluster.dir(), again).await, 0, "");
    await_health(&client, "h", Some(AgentState::Failed), Health::Critical).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_collects_all_pages_of_hosts_and_of_their_instances() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    // Hosts are ordered without case, and `a-b/…` is the smaller key although `a` is the smaller name.
    let names: Vec<String> = (0..1_050).map(|n| format!("{}{n:04}", ["h", "H"][n % 2])).collect();
    let document = |host: &str| json!({"address": "10.0.0.7", "port": 80, "on_host": {"name": host}}).to_string();
    for part in names.chunks(30) {
        let puts = part.iter().flat_map(|name| {
            [("own", name.as_str()), ("a", "large"), ("a-b", "large")]
                .map(|(service, host)| Op::put(format!("/services/{service}/{name}"), document(host)))
        });
        client.txn(puts.fold(Txn::when(Vec::new()), Txn::then)).await.unwrap();
    }
    let listed: Vec<String> = client.hosts().await.unwrap().into_iter().map(|host| host.name).collect();
    assert_eq!(listed.split_last().unwrap(), (&"large".to_owned(), &names[..]));
    let instances = client.host("large").await.unwrap().unwrap().instances;
    assert_eq!(instances.len(), 2 * names.len());
    assert!(instances.is_sorted_by(|a, b| (&a.service, &a.id) < (&b.service, &b.id)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_has_the_dns_ttl_and_the_warning_weights() {
    let cluster = Cluster::start_with_consul(1, &[]).await;
    let client = cluster.client().await;
    let service = json!({"Service": "web", "Port": 80, "Weights": {"Passing": 7, "Warning": 0}});
    let node = json!({"Node": "h", "Address": "10.0.0.7", "Service": service});
    Web::new(cluster.consul(0)).ok("PUT /v1/catalog/register", node.to_string()).await;
    let _native = client.register(Instance::new("web", "a").address("10.0.0.8").port(80)).permanent().await.unwrap();
    let web = client.service("web").instances().await.unwrap();
    assert_eq!(web.now().instances.iter().map(|it| it.warning_weight).collect::<Vec<_>>(), [None, Some(0)]);
    assert_eq!(web.now().dns_ttl, Some(Duration::from_secs(5)));
    let mut sets = web.subscribe();
    for (line, seconds) in [("service configure web --dns-ttl 0s", 0), ("delete /services/web", 5)] {
        assert_commands(&cluster, &[(line, 0, "")]).await;
        let changed = sets.wait_for(|set| set.dns_ttl == Some(Duration::from_secs(seconds)));
        assert_eq!(tokio::time::timeout(PATIENCE, changed).await.unwrap().unwrap().instances.len(), 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_names_the_proxies_if_reports_come_from_another_address() {
    let cluster = Cluster::start_with_consul(1, &[]).await;
    let consul = Web::new(cluster.consul(0));
    let instance = json!({"Name": "web", "Address": "10.0.0.7", "Port": 80, "Check": {"TTL": "1h"}}).to_string();
    let balancer = consul.with_header("Quorate-Host", "10.0.9.1");
    assert_eq!(balancer.text("PUT /v1/agent/service/register", instance).await.0, 200);
    // A few reports could be those of an operator.
    for _ in 0..20 {
        assert_eq!(consul.text("PUT /v1/agent/check/pass/service:web", "").await.0, 200);
    }
    assert_commands(&cluster, &[("doctor", 1, "quorate host configure --proxies")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_weight_of_an_operator_outlasts_each_kind_of_registration() {
    let cluster = Cluster::start_with_consul(1, &[]).await;
    let (client, consul) = (cluster.client().await, Web::new(cluster.consul(0)));
    let register = async |port: u16| {
        let native = Instance::new("web", "a").address("10.0.0.8").port(port).weight(300);
        drop(client.register(native).permanent().await.unwrap());
        let definition = json!({"Name": "web", "ID": "b", "Address": "10.0.0.9", "Port": port});
        assert_eq!(consul.text("PUT /v1/agent/service/register", definition.to_string()).await.0, 200);
        let found = client.service("web").resolve().await.unwrap();
        found.instances.iter().map(|instance| instance.weight).collect::<Vec<_>>()
    };
    assert_eq!(register(80).await, [300, 100]);
    let commands = [
        ("service weight web a 99", 0, "has the weight 99"),
        ("service weight web b 1", 0, "has the weight 1"),
        ("service weight web b 0", 2, "service maintenance on"),
        ("service weight web c 1", 3, "is not registered"),
        ("service configure web --dns-ttl 1s", 0, "weights.a = 99 weights.b-"),
        ("service deregister web a", 0, ""),
        ("service deregister web b", 0, ""),
    ];
    assert_commands(&cluster, &commands).await;
    assert_eq!(register(81).await, [99, 1]);
    let listed = consul.ok("GET /v1/health/service/web", "").await;
    assert_eq!([0, 1].map(|nth| listed[nth]["Service"]["Weights"]["Passing"].clone()), [99, 1].map(|it| json!(it)));
    // A program that compares must find its own registration.
    assert_eq!(consul.ok("GET /v1/agent/service/b", "").await["Weights"], json!({"Passing": 1, "Warning": 1}));

    assert_commands(&cluster, &[("service weight web a --reset", 0, "has the weight 300")]).await;
    assert_eq!(register(82).await, [300, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_weight_stays_with_its_host_if_several_use_one_id() {
    let cluster = Cluster::start_with_consul(1, &[]).await;
    let (client, consul) = (cluster.client().await, Web::new(cluster.consul(0)));
    let register = async |hosts: [u8; 2]| {
        for host in hosts {
            consul.ok("PUT /v1/catalog/deregister", json!({"Node": format!("h{host}")}).to_string()).await;
        }
        for host in hosts {
            let (name, address) = (format!("h{host}"), format!("10.0.0.{host}"));
            let node = json!({"Node": name, "Address": address, "Service": {"Service": "api", "Port": 80}});
            consul.ok("PUT /v1/catalog/register", node.to_string()).await;
        }
        let mut found = client.service("api").resolve().await.unwrap().instances;
        found.sort_by(|one, other| one.address.cmp(&other.address));
        found.iter().map(|instance| instance.weight).collect::<Vec<_>>()
    };
    assert_eq!(register([1, 2]).await, [100, 100]);
    client.put("/services/api", r#"{"timeout": 5}"#).await.unwrap();
    assert_commands(&cluster, &[("service weight api api 1", 1, "timeout is no setting")]).await;
    client.delete("/services/api").await.unwrap();
    assert_commands(&cluster, &[("service weight api api 1", 0, "")]).await;
    for hosts in [[2, 1], [1, 2]] {
        assert_eq!(register(hosts).await, [1, 100]);
    }
}
