//! Collects the failures that must stop the node. After a failed write nobody knows what is on disk, so the node may not continue as if
//! the write had not happened.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::watch;

use crate::cluster::reserve;

/// Remembers the first failure and notifies the waiters. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Fatal {
    reason: Arc<watch::Sender<Option<String>>>,
    /// The path of a file that only holds disk space in reserve. It is deleted on a full disk, so that the restarted process has space
    /// to open its databases (rule P26 in docs/protocol.md).
    reserve: PathBuf,
}

impl Fatal {
    pub(crate) fn new(reserve: PathBuf) -> Self {
        Self { reason: Arc::new(watch::Sender::new(None)), reserve }
    }

    /// Reports that a storage operation failed; `doing` names it. If the disk is full, this also deletes the reserve file.
    pub(crate) fn storage(&self, doing: &str, error: &io::Error) {
        let mut reason = format!("{doing} failed: {error}");
        if error.kind() == io::ErrorKind::StorageFull {
            reason.push_str(if reserve::free(&self.reserve) {
                "; the reserve file was freed so that the node can start again: free disk space"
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
    pub(crate) fn get(&self) -> Option<String> {
        self.reason.borrow().clone()
    }

    /// Waits for the first failure, and returns its reason.
    pub(crate) async fn wait(&self) -> String {
        let mut receiver = self.reason.subscribe();
        let reason = receiver.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        match reason {
            Some(reason) => reason,
            // Unreachable, because `self` holds the sender. Without a failure there is nothing to return.
            None => std::future::pending().await,
        }
    }
}
