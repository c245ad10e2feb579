//! `quorate render` follows new keys, services and elections, fails in its template and its check, and reloads.

use quorate::Instance;
use quorate_tests::turn;
use rustix::process::{Pid, Signal, kill_process};

use super::Site;

const TEMPLATE: &str = "\
{% macro line(each) %} {{ each.id }}{% endmacro %}{% set name = key('/which') %}\
{{ key('/values/' ~ name) }} {{ tree('/values') | length }} {{ leader(name) is none }}\
{% for each in service(name) %}{{ line(each) }}{% endfor %}";
const CHECK: &str = r#"! grep -q bad "$1""#;
const RELOAD: &str = "echo reload $(cat file).";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: hundreds of reloads"]
async fn render_does_not_grow() {
    turn::half();
    let site = Site::start().await;
    let client = site.cluster.client().await;
    std::fs::write(site.cluster.dir().join("template"), TEMPLATE).unwrap();
    let mut render = site
        .spawn(&["render", "template", "--to", "file", "--settle", "0s", "--check", CHECK, "--", "sh", "-c", RELOAD]);
    render.says("/which does not exist").await;
    let id = render.id();
    let round = async |number: u32, _| {
        let (name, key) = (format!("n{number}"), format!("/values/n{number}"));
        client.put("/which", name.clone()).await.unwrap();
        render.says(&format!("{key} does not exist")).await;
        client.delete(format!("/values/n{}", number - 1)).await.unwrap();
        client.put(&key, "bad").await.unwrap();
        render.says("the check ended with code 1").await;
        let instance = client.register(Instance::new(&name, "a").address("127.0.0.1").port(1));
        let instance = instance.drain(std::time::Duration::ZERO).await.unwrap();
        client.put(&key, name.clone()).await.unwrap();
        render.says(&format!("reload {name} 1 true a.")).await;
        // The command reads its template again.
        kill_process(Pid::from_raw(id.cast_signed()).unwrap(), Signal::HUP).unwrap();
        instance.deregister().await.unwrap();
        render.says(&format!("reload {name} 1 true.")).await;
    };
    site.assert_level(&[("render", id)], round).await;
}
