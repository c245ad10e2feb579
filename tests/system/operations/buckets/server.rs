//! A real S3 server, `weed` or `minio`, with the bucket `backups`. It has a network namespace without a route to other
//! networks. `weed` also listens on 127.0.0.1.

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
const ID: &str = "the-id";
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
    /// The URL of the server without the link.
    endpoint: String,
    /// `weed` has sockets with fixed names in `/tmp`, so only one may run.
    _only: Option<std::fs::File>,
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
        let user = json!({"name": "a", "credentials": [{"accessKey": ID, "secretKey": SECRET}], "actions": ["Admin"]});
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
        let this = Self::run(&arguments, dir, network, format!("https://{host}:8443"), Some(only)).await;
        this.until_accepted("-X PUT", "").await;
        this
    }

    /// The bucket keeps each object for a day, in the compliance mode of Object Lock.
    pub async fn start_minio_with_lock() -> Self {
        foreign::install_only("s3").await;
        let (dir, network) = (tempfile::tempdir().unwrap(), Network::new(1));
        let (at, host) = (dir.path().display(), network.address(0));
        let arguments = format!(
            "netns exec {} env -i HOME={at} MINIO_UPDATE=off MINIO_BROWSER=off MINIO_ROOT_USER={ID} \
             MINIO_ROOT_PASSWORD={SECRET} {} server --address {host}:8333 {at}/data",
            network.namespace(0),
            foreign::installed().join("minio-server/bin/minio").display(),
        );
        let this = Self::run(&arguments, dir, network, format!("http://{host}:8333"), None).await;
        this.until_accepted("-X PUT -H x-amz-bucket-object-lock-enabled:true", "").await;
        let rule = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
                    <Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
        this.until_accepted(&format!("-X PUT -H content-type:text/xml -d {rule}"), "?object-lock=").await;
        this
    }

    /// Runs `ip` with these arguments.
    async fn run(
        arguments: &str,
        dir: tempfile::TempDir,
        network: Network,
        endpoint: String,
        only: Option<std::fs::File>,
    ) -> Self {
        let (at, host) = (dir.path().display(), network.address(0));
        let arguments: Vec<String> = arguments.split_whitespace().map(str::to_owned).collect();
        let process = Process::start_program("ip".as_ref(), &arguments, &dir.path().join("log"));
        let server: SocketAddr = format!("{host}:8333").parse().unwrap();
        let link = Forwarder::direct(free().into(), server).await.unwrap();
        run(age("age-keygen"), &format!("-o {at}/identity")).await.ok();
        let recipient = run(age("age-keygen"), &format!("-y {at}/identity")).await.ok().trim().to_owned();
        let this = Self { link, dir, recipient, _process: process, network, endpoint, _only: only };
        this.write_credentials(SECRET);
        this
    }

    async fn until_accepted(&self, flags: &str, path: &str) {
        until("the bucket", || async {
            let ran = self.curl(flags, path).await;
            if ran.code == 0 { Ok(()) } else { Err(ran) }
        })
        .await;
    }

    pub fn file(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    pub fn host(&self) -> String {
        self.network.address(0)
    }

    pub fn write_credentials(&self, secret: &str) {
        let text = format!(
            "AWS_ACCESS_KEY_ID={ID}\nAWS_SECRET_ACCESS_KEY={secret}\nAWS_ENDPOINT_URL=http://{}",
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
            format!("--aws-sigv4 aws:amz:us-east-1:s3 -u {ID}:{SECRET} -H x-amz-content-sha256:UNSIGNED-PAYLOAD");
        run("curl", &format!("-fsS {signed} {flags} http://{}:8333/backups{path}", self.host())).await
    }

    /// Runs `quorate snapshot` with the usual variables, and without the disturbed link. `weed` is reached over TLS.
    pub async fn snapshot(&self, arguments: &str) -> Ran {
        let keys =
            format!("AWS_ACCESS_KEY_ID={ID} AWS_SECRET_ACCESS_KEY={SECRET} AWS_CA_BUNDLE={}", self.file("ca.crt"));
        run("env", &format!("{keys} AWS_ENDPOINT_URL={} {} snapshot {arguments}", self.endpoint, binary().display()))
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
