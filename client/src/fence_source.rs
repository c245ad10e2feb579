//! Fences all writes of keys that a client makes. The command line does so within `quorate lock`.
//!
//! Invariants:
//! - The source is asked before each write. Its check is the only one if the member ignores the metadata, as 0.6.0 does.
//! - The first fence also goes into the field `fence`, if the request has one. That is atomic at each state version.
//! - A write that a fence has refused is repeated only if the source then names fewer fences.

use std::fmt::Debug;
use std::sync::Arc;

use futures::future::BoxFuture;
use prost::Message as _;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::call::{Call, CallOptions};
use crate::client::Client;
use crate::error::{Error, Happened, Reason, Result};
use crate::fenced_write::Fence;

const METADATA: &str = "quorate-fence-bin";

/// Decides which holds the writes of a client need.
pub trait FenceSource: Debug + Send + Sync {
    /// The fences of the next write. Fails with [`Fence::refusal`] if a hold is lost. It must not write with `client`.
    fn fences<'a>(&'a self, client: &'a Client) -> BoxFuture<'a, Result<Vec<Fence>>>;
}

impl Fence {
    /// The error of a write that was not sent, because this hold is lost.
    #[doc(hidden)]
    pub fn refusal(&self, advice: &str) -> Error {
        let hold = self.label();
        let message =
            format!("a write was refused: the hold {hold} is lost, and another client may hold it now; {advice}");
        Error::refused(Reason::LockLost, Happened::No, &message, "")
    }
}

impl Client {
    /// Fails if the [`FenceSource`] would refuse a write now.
    #[doc(hidden)]
    pub async fn check_fences(&self) -> Result<()> {
        match &self.state().config.fences {
            Some(source) => source.fences(self).await.map(drop),
            None => Ok(()),
        }
    }

    pub(crate) async fn run_while_held<C: Call>(
        &self,
        mut call: C,
        options: CallOptions,
        source: &Arc<dyn FenceSource>,
    ) -> Result<C::Answer> {
        let mut fences = source.fences(self).await?;
        loop {
            if let Some(slot) = call.fence_slot() {
                *slot = Fence::mark(&fences);
            }
            let refusal = match self.run_with(call.clone(), options.clone(), Some(metadata(&fences))).await {
                Err(error) if error.reason() == Some(Reason::LockLost) => error,
                answer => return answer,
            };
            // The source may have given up a hold while the write was in flight.
            let remaining = source.fences(self).await?;
            if remaining.len() >= fences.len() {
                return Err(refusal);
            }
            fences = remaining;
        }
    }
}

fn metadata(fences: &[Fence]) -> Arc<http::HeaderMap> {
    let mut metadata = MetadataMap::new();
    for fence in fences {
        metadata.append_bin(METADATA, MetadataValue::from_bytes(&fence.wire().encode_to_vec()));
    }
    Arc::new(metadata.into_headers())
}
