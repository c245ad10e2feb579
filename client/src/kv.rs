//! Calls on keys. Each verb has a builder, and awaiting the builder sends the call.
//!
//! Invariants:
//! - A builder sends nothing until it is awaited, or until its stream is polled.

mod apply;
mod history;
mod inspect;
mod log;
mod point;
mod range;
mod tree;
mod verbs;

pub use apply::{Apply, KeyEdit};
pub use history::{History, HistoryPage, KeyVersion};
pub use inspect::{Attributes, InspectResponse, InspectedKey, KeyOwner, OwnerKind};
pub use log::{Author, ChangeKind, Log, LogEntry, LogPage};
pub use point::{Delete, DeleteResponse, Get, GetResponse, Put, PutResponse};
pub use range::{KeyValues, Range, RangeResponse};
pub use tree::{
    Child, Compact, CompactResponse, CopyTree, CopyTreeResponse, Cursor, Directory, List, ListChildren, ListResponse,
    Stat, StatResponse,
};

/// Implements `deadline` and `IntoFuture` for the builder of a call. The builder's `run` sends the call.
macro_rules! awaited {
    ($builder:ty => $answer:ty) => {
        impl $builder {
            /// Limits the time of the whole call, with its retries. The default is that of the client.
            pub fn deadline(mut self, deadline: std::time::Duration) -> Self {
                self.options.deadline = Some(deadline);
                self
            }
        }

        $crate::kv::into_future!($builder => $answer);
    };
}

/// Implements `IntoFuture` for a builder with a method `run`.
macro_rules! into_future {
    ($builder:ty => $answer:ty) => {
        impl IntoFuture for $builder {
            type Output = $crate::Result<$answer>;
            type IntoFuture = futures::future::BoxFuture<'static, Self::Output>;

            fn into_future(self) -> Self::IntoFuture {
                Box::pin(self.run())
            }
        }
    };
}

/// Like [`awaited`], for a call that is a single request. Its response is converted into the answer.
macro_rules! single_request {
    ($builder:ty => $answer:ty) => {
        $crate::kv::awaited!($builder => $answer);

        impl $builder {
            async fn run(self) -> $crate::Result<$answer> {
                Ok(self.client.run(self.request, self.options).await?.into())
            }
        }
    };
}

/// Implements the option that repeats a write.
macro_rules! repeatable {
    ($builder:ty) => {
        impl $builder {
            /// Repeats a write whose outcome is unknown, under the id from [`Error::write_id`](crate::Error::write_id).
            /// The rest of the request must be the same as in the first attempt.
            pub fn write_id(mut self, id: $crate::WriteId) -> Self {
                self.options.write_id = Some(id);
                self
            }
        }
    };
}

/// Implements the option that gives a write a note.
macro_rules! noted {
    ($builder:ty) => {
        impl $builder {
            /// Says why the change is made, in at most 256 bytes. [`Client::log`](crate::Client::log) shows the note to all
            /// who may read a changed key. Members older than 0.5.0 ignore it.
            pub fn note(mut self, note: impl Into<String>) -> Self {
                self.request.note = note.into();
                self
            }

            /// With `true`, the change passes the rules of its subtree. That needs a note, and the right `cluster`.
            pub fn override_rules(mut self, overrides: bool) -> Self {
                self.request.override_rules = overrides;
                self
            }
        }
    };
}

/// Implements the options of a write that depends on the current state of its key.
macro_rules! conditional {
    ($builder:ty) => {
        impl $builder {
            /// Succeeds only if the key exists.
            pub fn expect_present(self) -> Self {
                self.expect(v1::expect::What::Present(true))
            }

            /// Succeeds only if the last change of the key was made at this revision.
            pub fn expect_revision(self, revision: quorate_proto::Revision) -> Self {
                self.expect(v1::expect::What::ModRevision(revision.get()))
            }

            /// Returns what the call has replaced or deleted. A repeated write does not return it again.
            pub fn previous(mut self) -> Self {
                self.request.return_previous = true;
                self
            }

            fn expect(mut self, what: v1::expect::What) -> Self {
                self.request.expect = Some(v1::Expect { what: Some(what) });
                self
            }
        }
    };
}

/// Implements the freshness options for the builder of a read.
macro_rules! fresh {
    ($builder:ty) => {
        impl $builder {
            /// Lets the member answer from its own state. This is faster and works without a quorum, but the answer may
            /// be old.
            pub fn serializable(mut self) -> Self {
                self.request.read.get_or_insert_default().serializable = true;
                self
            }

            /// The member answers only when it has reached this revision. Together with
            /// [`serializable`](Self::serializable), this is a cheap way to read your own writes.
            pub fn min_revision(mut self, revision: quorate_proto::Revision) -> Self {
                self.request.read.get_or_insert_default().min_revision = revision.get();
                self
            }
        }
    };
}

/// Implements the options of a listing that comes in pages.
macro_rules! paged {
    ($builder:ty) => {
        impl $builder {
            /// Fetches at most this many entries in a page: up to 10 000, by default 1 000.
            pub fn page_size(mut self, entries: u32) -> Self {
                self.request.page_size = entries;
                self
            }

            /// Continues after an earlier page.
            pub fn after(mut self, cursor: $crate::Cursor) -> Self {
                self.request.cursor = cursor.0;
                self
            }
        }
    };
}

/// Implements `Stream` for a struct that wraps a boxed stream.
macro_rules! boxed_stream {
    ($stream:ident => $item:ty) => {
        impl futures::Stream for $stream {
            type Item = $crate::Result<$item>;

            fn poll_next(
                mut self: std::pin::Pin<&mut Self>,
                context: &mut std::task::Context<'_>,
            ) -> std::task::Poll<Option<Self::Item>> {
                futures::Stream::poll_next(self.0.as_mut(), context)
            }
        }

        impl std::fmt::Debug for $stream {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(stringify!($stream))
            }
        }
    };
}

pub(crate) use {awaited, boxed_stream, conditional, fresh, into_future, noted, paged, repeatable, single_request};
