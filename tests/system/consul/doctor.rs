//! The advice of `quorate doctor` for clients of Consul.

use quorate_tests::cluster::Cluster;
use quorate_tests::web::Web;

use crate::support::run;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_names_a_key_that_an_export_of_consul_leaves_out() {
    let cluster = Cluster::start_with_consul(1, &[]).await;
    let (web, notes) = (Web::new(cluster.consul(0)), || run(&cluster, &["doctor"]).2);
    assert_eq!(web.text("PUT /v1/agent/service/register", r#"{"Name":"pay","Port":80}"#).await.0, 200);
    assert!(!notes().contains("consul-kv-root"));
    for name in ["services/pay/url", "services/pay/db/url", "services/pay"] {
        web.ok(&format!("PUT /v1/kv/{name}"), "text").await;
        let said = notes();
        assert!(said.contains(&format!("/{name} is no instance")) && said.contains("consul-kv-root"), "{said}");
    }
}
