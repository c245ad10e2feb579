//! The bucket `backups` in memory, for rules of Amazon and for faults that the real servers of the tests do not have. It
//! checks no signatures, and takes uploads of one part.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use http::request::Parts;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use quorate_tests::address::free;
use quorate_tests::process::binary;
use tempfile::NamedTempFile;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::super::{Ran, run};
use super::server::URL;

/// Small, so that some pages of a list have only foreign names.
const PAGE: usize = 2;

pub struct MockS3 {
    pub bucket: Arc<Mutex<MockBucket>>,
    credentials: NamedTempFile,
    _server: JoinSet<()>,
}

#[derive(Default)]
pub struct MockBucket {
    /// By name, as XML has it.
    pub objects: BTreeMap<String, Bytes>,
    /// The object that cannot be deleted.
    pub locked: Option<String>,
    /// The status of each list. `None`: lists work.
    pub list_failure: Option<u16>,
    /// This many further downloads get 503.
    pub busy_downloads: usize,
    parts: BTreeMap<String, Bytes>,
}

impl MockS3 {
    pub async fn start() -> Self {
        let address = free();
        let (listener, endpoint) = (TcpListener::bind(address).await.unwrap(), format!("http://{address}"));
        let (bucket, mut server) = (Arc::default(), JoinSet::new());
        let shared = Arc::clone(&bucket);
        server.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let shared = Arc::clone(&shared);
                let service = service_fn(move |request| receive(request, Arc::clone(&shared)));
                connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        let credentials = NamedTempFile::new().unwrap();
        let keys = format!("AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=key\nAWS_ENDPOINT_URL={endpoint}");
        std::fs::write(&credentials, keys).unwrap();
        Self { bucket, credentials, _server: server }
    }

    /// The flags of a member that uploads to [`URL`]. `more` are separated by spaces.
    pub fn flags(&self, more: &str) -> Vec<String> {
        let flags = format!("--backup-url={URL} --backup-credentials={} {more}", self.credentials.path().display());
        flags.split_whitespace().map(str::to_owned).collect()
    }

    pub async fn snapshot(&self, arguments: &str) -> Ran {
        self.snapshot_with("", arguments).await
    }

    pub async fn snapshot_with(&self, variables: &str, arguments: &str) -> Ran {
        let (program, keys) = (binary(), self.credentials.path().display());
        run("env", &format!("{variables} {} snapshot {arguments} --credentials {keys}", program.display())).await
    }

    pub fn names(&self) -> Vec<String> {
        self.bucket.lock().objects.keys().cloned().collect()
    }

    pub fn copy(&self, from: &str, to: &str) {
        let objects = &mut self.bucket.lock().objects;
        objects.insert(to.to_owned(), objects[from].clone());
    }
}

async fn receive(request: Request<Incoming>, bucket: Arc<Mutex<MockBucket>>) -> hyper::Result<Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    let (status, body) = bucket.lock().answer(&head, body);
    let mut answer = Response::builder().status(status).header("etag", "1").header("content-length", body.len());
    if status == 206 {
        answer = answer.header("content-range", format!("bytes 0-{}/{}", body.len() - 1, body.len()));
    }
    Ok(answer.body(Full::new(body)).unwrap())
}

impl MockBucket {
    fn answer(&mut self, head: &Parts, body: Bytes) -> (u16, Bytes) {
        let name = head.uri.path().strip_prefix("/backups/").unwrap_or_default().to_owned();
        let query = |name: &str| {
            let value = head.uri.query()?.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
            Some(percent_decode_str(value).decode_utf8_lossy().into_owned())
        };
        let error = |status, code: &str| (status, format!("<Error><Code>{code}</Code></Error>").into());
        let object = |status| self.objects.get(&name).map_or(error(404, "NoSuchKey"), |bytes| (status, bytes.clone()));
        match head.method.as_str() {
            "GET" if name.is_empty() => match self.list_failure {
                Some(status) => error(status, "NoList"),
                None => (200, self.page(&query("prefix").unwrap_or_default(), query("continuation-token")).into()),
            },
            "GET" if self.busy_downloads > 0 => {
                self.busy_downloads -= 1;
                error(503, "SlowDown")
            }
            "GET" => object(206),
            "HEAD" => object(200),
            "POST" if query("uploadId").is_none() => (200, "<Result><UploadId>1</UploadId></Result>".into()),
            "POST" => {
                self.objects.extend(self.parts.remove_entry(&name));
                (200, "<Result><ETag>1</ETag></Result>".into())
            }
            // Amazon's rule for a bucket with Object Lock.
            "PUT" if !head.headers.contains_key("x-amz-checksum-sha256") => error(400, "ChecksumRequired"),
            "PUT" => {
                self.parts.insert(name, body);
                (200, Bytes::new())
            }
            _ if self.locked.as_ref() == Some(&name) => error(403, "AccessDenied"),
            _ => {
                if query("uploadId").is_some() { &mut self.parts } else { &mut self.objects }.remove(&name);
                (204, Bytes::new())
            }
        }
    }

    fn page(&self, prefix: &str, token: Option<String>) -> String {
        let first: usize = token.map_or(0, |token| token.parse().unwrap());
        let mut objects = self.objects.iter().filter(|(name, _)| name.starts_with(prefix)).skip(first);
        let (mut page, time) = (String::new(), "<LastModified>2020-01-01T00:00:00Z</LastModified>");
        for (name, bytes) in objects.by_ref().take(PAGE) {
            write!(page, "<Contents><Key>{name}</Key><Size>{}</Size>{time}</Contents>", bytes.len()).unwrap();
        }
        let next = objects.next().map(|_| format!("<NextContinuationToken>{}</NextContinuationToken>", first + PAGE));
        format!("<ListBucketResult>{}{page}</ListBucketResult>", next.unwrap_or_default())
    }
}
