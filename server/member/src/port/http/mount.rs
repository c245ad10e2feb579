//! A door that another door's port serves below one path. So neither door depends on the other.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use tonic::body::Body;

use crate::Accepted;

/// Answers the requests of one connection. The responses are no streams.
pub type MountedAnswers = Box<dyn Fn(Request<Incoming>) -> BoxFuture<'static, Response<Body>> + Send>;

#[derive(Clone)]
pub struct MountedDoor {
    path: &'static str,
    connect: Arc<dyn Fn(&Accepted) -> MountedAnswers + Send + Sync>,
}

impl MountedDoor {
    /// `path` has no slash at its end.
    pub fn new(path: &'static str, connect: impl Fn(&Accepted) -> MountedAnswers + Send + Sync + 'static) -> Self {
        Self { path, connect: Arc::new(connect) }
    }

    pub fn serves(&self, path: &str) -> bool {
        path.strip_prefix(self.path).is_some_and(|rest| rest.starts_with('/'))
    }

    pub fn connect(&self, accepted: &Accepted) -> MountedAnswers {
        (self.connect)(accepted)
    }
}
