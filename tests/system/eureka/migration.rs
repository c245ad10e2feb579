//! Moves two applications from Eureka with the commands of `docs/move/eureka.md`: one by a restart, and one as it runs.

use quorate_tests::address::loopback;
use quorate_tests::cluster::Cluster;
use quorate_tests::eureka::{self, Reference};

use super::clients::{python, until_answer, until_registered};
use crate::documents::root;
use crate::migration::{guide, shell};

const LEASE_SECONDS: u32 = 3_600;

fn script() -> String {
    let page = std::fs::read_to_string(root().join("docs/move/eureka.md")).unwrap();
    let section = page.split_once("\n## From Eureka to Quorate").unwrap().1;
    section.split_once("```bash\n").unwrap().1.split_once("```").unwrap().0.to_owned()
}

/// Both registries must be empty.
pub async fn follow_the_guide(reference: Reference, cluster: &Cluster) {
    let (old, new, dir) = (reference.address().to_owned(), cluster.eureka(0), cluster.dir());
    std::fs::write(dir.join("mirror.sh"), script()).unwrap();
    let [mirror, remaining] = <[_; 2]>::try_from(guide("Eureka")).unwrap();
    let run = async |command: &str| {
        let command = command.replace("eureka1:8761", &old).replace("quorate1:8761", new);
        // The test makes one turn of the loop at a time.
        let (code, said) = shell(cluster, dir, &command.replace("sleep 20", "break")).await;
        assert_eq!(code, 0, "{command}: {said}");
        said
    };
    let (first, second) = (loopback().to_string(), loopback().to_string());
    // The second URL stands for a name that leads to Quorate after Eureka has stopped.
    let mut billing = python("billing", &first, &[&old, new], LEASE_SECONDS, dir).await;
    let orders = python("orders", &second, &[&old], LEASE_SECONDS, dir).await;
    assert_eq!(eureka::register(&eureka::client(&old), &eureka::instance("ended", "a:b c")).await, 204);
    assert_eq!(run(&mirror.0).await, "");
    let copied = until_registered(cluster, "billing", 1).await;
    until_registered(cluster, "ended", 1).await;

    orders.finish().await;
    let mut orders = python("orders", &second, &[new], LEASE_SECONDS, dir).await;
    orders.expect("orders calls billing", "billing").await;
    // The library can register again while it stops. Eureka would remove that instance with its lease.
    eureka::client(&old).text(&format!("DELETE /eureka/apps/ORDERS/{second}:orders:8083"), "").await;
    until_answer(&mut billing, "billing lists orders", "").await;
    assert_eq!(eureka::client(&old).text("DELETE /eureka/apps/ENDED/a:b%20c", "").await.0, 200);
    assert_eq!(run(&mirror.0).await, "");
    until_answer(&mut billing, "billing calls orders", "orders").await;
    until_registered(cluster, "ended", 0).await;
    assert_eq!(run(&remaining.0).await.lines().collect::<Vec<_>>(), remaining.1);

    drop(reference);
    assert_eq!(eureka::register(&eureka::client(new), &eureka::instance("late", "late-1")).await, 204);
    until_answer(&mut billing, "billing lists late", "late-1").await;
    billing.expect("billing calls orders", "orders").await;
    orders.expect("orders calls billing", "billing").await;
    assert_eq!(until_registered(cluster, "billing", 1).await, copied, "the application has taken over its copy");
}
