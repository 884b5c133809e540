//! Collects the failures that must stop the node. For example, after a failed write nobody knows what is on disk, so the node
//! must not continue.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::watch;

use crate::cluster::reserve;

/// Remembers the first fatal failure, and wakes the tasks that wait for one. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct FatalFailures {
    reason: Arc<watch::Sender<Option<String>>>,
    /// A file whose only purpose is to occupy disk space. It is deleted when the disk is full, so that the node has room to open
    /// its databases at its next start (rule P26 in docs/internals/protocol.md).
    reserve_file: PathBuf,
}

impl FatalFailures {
    pub(crate) fn new(reserve_file: PathBuf) -> Self {
        Self { reason: Arc::new(watch::Sender::new(None)), reserve_file }
    }

    /// Reports that the storage operation described by `operation` failed. If the disk is full, this also deletes the reserve
    /// file.
    pub(crate) fn report_storage_failure(&self, operation: &str, error: &io::Error) {
        let mut reason = format!("{operation} failed: {error}");
        if error.kind() == io::ErrorKind::StorageFull {
            reason.push_str(if reserve::delete(&self.reserve_file) {
                "; the reserve file was deleted so that the node can start again; now free more disk space"
            } else {
                "; free disk space, then start the node again"
            });
        }
        self.report(reason);
    }

    /// Logs a failure, and remembers it if it is the first.
    pub(crate) fn report(&self, reason: String) {
        tracing::error!(%reason, "fatal");
        self.reason.send_if_modified(|first| {
            let is_first = first.is_none();
            if is_first {
                *first = Some(reason);
            }
            is_first
        });
    }

    /// The reason of the first failure, if there was one.
    pub(crate) fn first_reason(&self) -> Option<String> {
        self.reason.borrow().clone()
    }

    /// Waits for the first failure, and returns its reason.
    pub(crate) async fn wait(&self) -> String {
        let mut receiver = self.reason.subscribe();
        let reason = receiver.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        match reason {
            Some(reason) => reason,
            // This cannot happen: `wait_for` fails only if the sender is dropped, and `self` holds the sender.
            None => std::future::pending().await,
        }
    }
}
