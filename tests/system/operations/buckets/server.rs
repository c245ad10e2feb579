//! A real S3 server, `weed`, with the bucket `backups`. It has a network namespace, because it also listens on 127.0.0.1.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use quorate_tests::address::free;
use quorate_tests::certificates::Authority;
use quorate_tests::chaos::Forwarder;
use quorate_tests::foreign;
use quorate_tests::netns::Network;
use quorate_tests::process::{Process, binary};
use quorate_tests::wait::until;
use serde_json::{Value as Json, json};

use super::super::{Ran, run};

pub const URL: &str = "s3://backups/teams/a";
pub const SECRET: &str = "the-secret-key";

pub struct S3 {
    /// The way of members and commands to the server.
    pub link: Forwarder,
    /// Has the files `credentials`, `identity` and `ca.crt`.
    dir: tempfile::TempDir,
    /// The public key of `identity`.
    pub recipient: String,
    _process: Process,
    network: Network,
    /// The server has sockets with fixed names in `/tmp`, so only one may run.
    _only: std::fs::File,
}

pub fn age(program: &str) -> PathBuf {
    foreign::installed().join("age/bin").join(program)
}

impl S3 {
    /// `disk` is the directory for the objects. `None`: a temporary one.
    pub async fn start(disk: Option<&Path>) -> Self {
        foreign::install_only("s3").await;
        let only = std::fs::File::create(foreign::installed().join("seaweedfs.lock")).unwrap();
        only.lock().unwrap();
        let (dir, network) = (tempfile::tempdir().unwrap(), Network::new(1));
        let (at, host) = (dir.path().display(), network.address(0));
        let user =
            json!({"name": "a", "credentials": [{"accessKey": "id", "secretKey": SECRET}], "actions": ["Admin"]});
        std::fs::write(dir.path().join("users"), json!({"identities": [user]}).to_string()).unwrap();
        Authority::new("s3").write_member(dir.path(), &[&host]);
        let arguments = format!(
            "netns exec {} {} server -dir={} -ip={host} -master.telemetry=false -volume.max=100 -volume.minFreeSpace=1MiB -s3 \
             -s3.config={at}/users -s3.port.https=8443 -s3.cert.file={at}/member.crt -s3.key.file={at}/member.key \
             -s3.localSocket={at}/s3.sock -filer.localSocket={at}/filer.sock -master.volumeSizeLimitMB=1024",
            network.namespace(0),
            foreign::installed().join("seaweedfs/bin/weed").display(),
            disk.unwrap_or(dir.path()).display(),
        );
        let arguments: Vec<String> = arguments.split_whitespace().map(str::to_owned).collect();
        let process = Process::start_program("ip".as_ref(), &arguments, &dir.path().join("log"));
        let server: SocketAddr = format!("{host}:8333").parse().unwrap();
        let link = Forwarder::direct(free().into(), server).await.unwrap();
        run(age("age-keygen"), &format!("-o {at}/identity")).await.ok();
        let recipient = run(age("age-keygen"), &format!("-y {at}/identity")).await.ok().trim().to_owned();
        let this = Self { link, dir, recipient, _process: process, network, _only: only };
        this.write_credentials(SECRET);
        until("the bucket", || async { Some(this.curl("-X PUT", "").await).filter(|ran| ran.code == 0).ok_or(()) })
            .await;
        this
    }

    pub fn file(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    pub fn host(&self) -> String {
        self.network.address(0)
    }

    pub fn write_credentials(&self, secret: &str) {
        let text = format!(
            "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY={secret}\nAWS_ENDPOINT_URL=http://{}",
            self.link.address()
        );
        // A member may read the file at any time.
        std::fs::write(self.file("next"), text).unwrap();
        std::fs::rename(self.file("next"), self.file("credentials")).unwrap();
    }

    /// The flags of a member that uploads encrypted backups at this interval, and keeps two.
    pub fn flags(&self, interval: &str) -> Vec<String> {
        let settings = [
            ("url", URL),
            ("credentials", &self.file("credentials")),
            ("recipients", &self.recipient),
            ("interval-s", interval),
            ("keep", "2"),
        ];
        settings.map(|(name, value)| format!("--backup-{name}={value}")).into()
    }

    /// Sends a request to the bucket, without Quorate's code.
    pub async fn curl(&self, flags: &str, path: &str) -> Ran {
        let signed =
            format!("--aws-sigv4 aws:amz:us-east-1:s3 -u id:{SECRET} -H x-amz-content-sha256:UNSIGNED-PAYLOAD");
        run("curl", &format!("-fsS {signed} {flags} http://{}:8333/backups{path}", self.host())).await
    }

    /// Runs `quorate snapshot` with the usual variables, over TLS, and without the disturbed link.
    pub async fn snapshot(&self, arguments: &str) -> Ran {
        let keys = format!("AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY={SECRET} AWS_CA_BUNDLE={}", self.file("ca.crt"));
        run(
            "env",
            &format!(
                "{keys} AWS_ENDPOINT_URL=https://{}:8443 {} snapshot {arguments}",
                self.host(),
                binary().display()
            ),
        )
        .await
    }

    /// The URLs of the scheduled backups, the oldest first.
    pub async fn backups(&self) -> Vec<String> {
        let found: Json = serde_json::from_str(&self.snapshot(&format!("list {URL} -o json")).await.ok()).unwrap();
        found["backups"].as_array().unwrap().iter().map(|backup| backup["url"].as_str().unwrap().to_owned()).collect()
    }

    pub async fn verify(&self, url: &str) -> Ran {
        self.snapshot(&format!("verify {url} --identity {}", self.file("identity"))).await
    }
}
