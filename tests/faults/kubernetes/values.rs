//! What the chart makes of its values, and which ones it refuses.

use quorate_tests::foreign;

use super::control_plane::ControlPlane;

fn render(values: &str) -> String {
    format!("echo '{{{values}}}' | helm template q deploy/helm --set image=q,openAccess=true --values -")
}

pub async fn check(plane: &ControlPlane) {
    check_validity(plane).await;
    check_results(plane).await;
    check_refusals(plane).await;
}

async fn check_validity(plane: &ControlPlane) {
    plane
        .run(&format!("{}/scripts/manifest 2> /dev/null | diff - deploy/kubernetes.yaml", foreign::root().display()))
        .await;
    let key = "age1example";
    let all = format!(
        "image=quorate,replicas=5,domain=a.svc,tlsSecret=t,ports.zookeeper=true,ports.consul=true,ports.eureka=true,ports.dns=true,\
         backups.url=s3://b/p,backups.recipients={{{key}}},backups.credentialsSecret=s,backups.keep=all,placement.required=true,\
         agent.enabled=true,agent.tokenSecret=t,agent.defaultTokenSecret=d,monitoring.dashboard=true,storage.class=fast,\
         commonLabels.a=b,podLabels.c=d,service.annotations.e=f,headlessService.annotations.g=h,extraEnv[0].name=I,\
         extraEnvFrom[0].secretRef.name=j,agent.podLabels.k=l,agent.service.annotations.m=n,agent.extraEnv[0].name=O,\
         serviceAccountAudience=quorate,rootPasswordSecret=r,networkPolicy.enabled=true,\
         networkPolicy.extraPeers[0].ipBlock.cidr=10.0.0.0/8"
    );
    plane
        .run(&format!("helm lint --strict deploy/helm --set '{all},monitoring.rules=true,monitoring.podMonitor=true'"))
        .await;
    let apply = "kubectl apply --dry-run=server --validate=strict --filename -";
    plane.run(&format!("helm template other deploy/helm --set '{all}' | {apply}")).await;
}

async fn check_results(plane: &ControlPlane) {
    // The values, texts of the result, and a text that it must not have.
    let cases: [(&str, &[&str], &str); 12] = [
        (
            "settings: {quota-bytes: 4000000000, audit-log: off, console: on, backup-dir: /b/c}, backups: {keep: 100}, \
             extraVolumeMounts: [{name: b, mountPath: /b/}], extraVolumes: [{name: b, nfs: {server: s, path: /}}]",
            &[r#"BYTES, value: "4000000000""#, r#"LOG, value: "off""#, r#"SOLE, value: "on""#, r#"KEEP, value: "100""#],
            "FOUND_BEFORE",
        ),
        ("settings: {audit-log: true, quota-bytes: null}", &[r#"AUDIT_LOG, value: "stderr""#], "QUOTA"),
        ("backups: {url: s3://b/p}", &[r#"MEMORY_BYTES, value: "256MiB""#], "RECIPIENTS"),
        ("settings: {backup-url: s3://b/p}, backups: {keep: 500}", &[r#"KEEP, value: "500""#], "RECIPIENTS"),
        ("resources: {requests: {memory: 1.5Gi}}, rolloutGuard: false", &["768MiB"], "AdmissionPolicy"),
        ("resources: {limits: {memory: 1Gi}}, nameOverride: x", &["q-x-0.q-x-members"], "MEMORY_BYTES"),
        ("agent: {enabled: true, services: [{name: a, token: hidden}]}", &["kind: Secret"], "hidden"),
        ("tlsSecret: t, clientTls: false, agent: {enabled: true}", &["QUORATE_PEER_TLS_DIR"], "ca.crt"),
        (
            "rootPasswordSecret: r, agent: {enabled: true, passwordSecret: p, services: [{name: a}, {name: own, token: t}]}",
            &["--user=q-agent", r#""add-agent","q-agent","a"]"#],
            "helm.sh/hook",
        ),
        (
            "networkPolicy: {enabled: true}, ports: {consul: true}",
            &["- {port: 8500}", "[{port: 2380}]"],
            "- {port: 2380}",
        ),
        ("fullnameOverride: x, agent: {enabled: true}", &["--endpoints=x-0.x-members"], "q-"),
        (
            "podLabels: {a: pod}, service: {annotations: {a: service}}, extraEnv: [{name: QUORATE_MEMORY_BYTES, value: 1GiB}]",
            &["a: pod", "a: service", "value: 1GiB"],
            "256MiB",
        ),
    ];
    for (values, wanted, unwanted) in cases {
        let made = plane.run(&format!("{} 2> /dev/null", render(values))).await;
        assert!(wanted.iter().all(|text| made.contains(text)) && !made.contains(unwanted), "{values}: {made}");
    }
    assert!(!plane.run(&format!("{} --kube-version 1.29.0", render(""))).await.contains("AdmissionPolicy"));
}

async fn check_refusals(plane: &ControlPlane) {
    let wrong = [
        "image=",
        "replicas=2",
        "replica=3",
        "enabled=false",
        "ports.etcd=true",
        "podLabels.app=other",
        "serviceAccountAudience=$(A)",
        "settings.cluster-state=new",
        "settings.root-password-file=/a",
        "settings.found-before=2027-13-01T00:00:00Z",
        "settings.backup-dir=/var/lib/quorate-backups",
        "settings.backup-dir=/b,extraVolumeMounts[0].name=b,extraVolumeMounts[0].mountPath=/b,extraVolumes[0].name=b,\
         extraVolumes[0].emptyDir.sizeLimit=1Gi",
        "settings.backup-recipients=",
        "backups.recipients={AGE-SECRET}",
        &format!("fullnameOverride={}", "a".repeat(53)),
    ];
    for value in wrong {
        let name = value.split_once('=').unwrap().0.rsplit('.').next().unwrap();
        plane.refuses(&format!("helm template q deploy/helm --set 'image=q,openAccess=true,{value}'"), name).await;
    }
    plane.refuses(&render("extraEnv: [{name: QUORATE_CLUSTER_STATE, value: new}]"), "the chart sets").await;
}
