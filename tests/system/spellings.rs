//! Keys whose spelling a shell or a URL could mistake: a leading dash, and an empty segment.

use quorate_tests::cluster::Cluster;
use quorate_tests::web::Web;

use crate::support::run;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_dashes_end_the_flags_of_each_verb() {
    let cluster = Cluster::start(1).await;
    for (typed, said) in [
        ("put -- -key -1", ""),
        ("get -- -key", "-1"),
        ("watch --from 1 --count 1 -- -key", "-key = -1"),
        ("delete -- -key", ""),
        ("put -- /a/b 2", ""),
        ("watch --subtree --from 1 --count 1 -- /a", "/a/b = 2"),
        ("watch /a/b --from 1 --count 1 -- printenv QUORATE_WATCH_KEY", "/a/b"),
        ("cp -- /a /c", ""),
        ("mv -- /c /d", ""),
        ("ls -- /d", "b"),
        ("tree -- /d", "b"),
        ("stat -- /d/b", "/d/b"),
    ] {
        let (code, stdout, stderr) = run(&cluster, &typed.split(' ').collect::<Vec<_>>());
        assert!(code == 0 && stdout.contains(said), "{typed}: exit code {code}\n{stdout}{stderr}");
    }
}

/// Version 0.2.0 dropped empty segments. Its users must still find their keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_refusal_of_an_empty_segment_names_the_key_that_was_stored() {
    let cluster = Cluster::start(1).await;
    let web = Web::new(&cluster.places[0].client);
    for (request, key, path) in [
        ("GET /v1/keys/url/http://x", "/url/http:/x", "/v1/keys/url/http:/x"),
        ("PUT /v1/keys/a%20b/", "/a b", "/v1/keys/a%20b"),
        ("DELETE /v1/keys//c", "/c", "/v1/keys/c"),
        ("GET /v1/keys/d//?watch", "/d", "/v1/keys/d/"),
    ] {
        cluster
            .client()
            .await
            .put(format!("{key}{}", if path.ends_with('/') { "/child" } else { "" }), "")
            .await
            .unwrap();
        let (status, text) = web.text(request, "").await;
        assert!(status == 400 && text.contains(&format!("the key {key}, which is at {path};")), "{request}: {text}");
        web.ok(&format!("GET {path}"), "").await;
    }
    web.ok("PUT /v1/keys/url/http:%2F/x", "whole").await;
    assert_eq!(cluster.client().await.get("/url/http://x").await.unwrap().into_value().unwrap(), "whole");
}
