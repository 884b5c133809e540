//! Reports the progress of several streams that are transferred at once as that of one.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use stratavore_proto::v1::{StoreRequest, StoreResponse};

use crate::remote::Remote;

pub(crate) struct Transfer<'a, R> {
    remote: &'a R,
    done: AtomicU64,
    total: AtomicU64,
    /// The bytes of the streams that are yet to be added.
    following: AtomicU64,
}

/// The connection for one of the streams.
pub(crate) struct Part<'a, R> {
    whole: &'a Transfer<'a, R>,
    done: AtomicU64,
    /// See [`StoreRequest::following`].
    following: u64,
}

impl<'a, R> Transfer<'a, R> {
    pub(crate) fn new(remote: &'a R) -> Self {
        Self { remote, done: 0.into(), total: 0.into(), following: 0.into() }
    }

    pub(crate) fn part(&'a self, bytes: u64, following: u64) -> Part<'a, R> {
        self.following.store(following, Relaxed);
        self.total.fetch_add(bytes, Relaxed);
        Part { whole: self, done: 0.into(), following }
    }
}

impl<R: Remote> Remote for Part<'_, R> {
    type Error = R::Error;

    fn call(&self, request: StoreRequest) -> impl Future<Output = Result<StoreResponse, R::Error>> {
        self.whole.remote.call(StoreRequest { following: self.following, ..request })
    }

    fn report_progress(&self, done: u64, _total: u64) {
        let step = done.saturating_sub(self.done.fetch_max(done, Relaxed));
        self.whole.remote.report_progress(
            self.whole.done.fetch_add(step, Relaxed) + step,
            self.whole.total.load(Relaxed) + self.whole.following.load(Relaxed),
        );
    }
}
