//! Implements openraft's state machine traits by delegating to the [`StateStore`].

use std::io;
use std::sync::Arc;

use futures::{Stream, TryStreamExt};
use openraft::OptionalSend;
use openraft::alias::SnapshotOf;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};

use crate::metrics::Counters;
use crate::state::db::applied_index;
use crate::state::snapshot::{self, SnapshotDir};
use crate::state::store::StateStore;
use crate::types::{LogId, Response, SnapshotMeta, StoredMembership, TypeConfig};

/// openraft's handle to a snapshot. The snapshot's directory is not deleted while a handle exists.
pub(crate) type SnapshotData = Arc<SnapshotDir>;

#[derive(Clone)]
pub(crate) struct StateMachine {
    store: StateStore,
}

impl StateMachine {
    pub(crate) fn new(store: StateStore) -> Self {
        Self { store }
    }
}

/// Runs slow disk work on a blocking thread. If the work fails, the failure is reported as fatal, which stops the node.
/// `description` names the work in that report.
async fn run_blocking<T: Send + 'static>(
    store: &StateStore,
    description: &'static str,
    work: impl FnOnce(&StateStore) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let store_clone = store.clone();
    let result = tokio::task::spawn_blocking(move || work(&store_clone)).await.map_err(io::Error::other)?;
    result.inspect_err(|error| store.fatal().report_storage_failure(description, error))
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, SnapshotData>, io::Error> {
        let (meta, snapshot) = run_blocking(&self.store, "building a snapshot", snapshot::build).await?;
        Ok(SnapshotOf::<TypeConfig, SnapshotData> { meta, snapshot })
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        // The image is the in-memory copy of the replicated state. Its field `applied` is the id of the last applied log entry.
        let image = self.store.image();
        Ok((image.applied, image.membership.clone()))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        // The stream is finite: it holds the committed entries of one index range. Collect them, so that they are stored in one
        // database write.
        let batch: Vec<EntryResponder<TypeConfig>> = entries.try_collect().await?;
        let (entries, responders): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let send_responses = |responses: Vec<Response>| {
            for (responder, response) in responders.into_iter().zip(responses) {
                if let Some(responder) = responder {
                    responder.send(response);
                }
            }
        };
        self.store.apply(&entries, send_responses).await
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let meta = meta.clone();
        run_blocking(&self.store, "installing a snapshot", move |store| {
            snapshot::install(store, &meta, &snapshot)?;
            Counters::add(&store.counters().snapshots_installed, 1);
            tracing::info!(
                index = applied_index(meta.last_log_id.as_ref()),
                "installed a snapshot from the leader"
            );
            Ok(())
        })
        .await
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, SnapshotData>>, io::Error> {
        Ok(self.store.lock_newest_snapshot().clone().map(|(meta, snapshot)| SnapshotOf::<
            TypeConfig,
            SnapshotData,
        > {
            meta,
            snapshot,
        }))
    }
}
