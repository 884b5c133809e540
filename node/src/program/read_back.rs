//! The part of `stratavored backup verify` that reads the sessions of a restored directory, as its node would.

use std::cmp::Reverse;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use stratavore_checkpoint::{Checkpoint, Vault};
use stratavore_journal::conversation::{self, Records};
use stratavore_journal::trees::Trees;
use stratavore_journal::{Record, Remote};
use stratavore_model::{SessionRecord, State};
use stratavore_proto::v1::store_request::Verb;
use stratavore_proto::v1::{StoreRequest, StoreResponse, StoreStream};
use stratavore_store::{Cluster, Error, Key, Store, StreamInfo};

use crate::backups::scratch::Scratch;
use crate::config::Config;
use crate::error::ApiError;
use crate::exit::{Code, Failure};
use crate::program::restored_sessions::some_of;
use crate::sessions::{STORE_DIR, archive_keys, has_stored_work, store_key_from_proto, with_live_key};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Checks that every session of the state has a conversation, and reads the newest one with its files. Returns the line to print.
pub(super) async fn read_back(
    data_dir: &Path,
    config: &Config,
    scratch: &Scratch,
) -> Result<String, Failure> {
    let (state, _) = stratavore_raft::read_applied_state(data_dir)
        .map_err(|error| Failure::generic("cannot read the restored state", &error))?;
    let options = stratavore_store::Config {
        dir: data_dir.join(STORE_DIR),
        bytes_max: u64::MAX,
        archive: config.sessions.archive(),
        searchable_text: |_| None,
    };
    let store = Store::open(options, Arc::new(SoleNode(archive_keys(&state))))
        .map_err(|error| unreadable(&error.into()))?;
    let reader = Reader(store.clone());
    tokio::select! {
        line = Box::pin(reader.check(&state, scratch)) => line,
        () = Box::pin(store.run()) => unreachable!("the store's loops do not end"),
    }
}

fn unreadable(error: &ApiError) -> Failure {
    let (code, next) = match error {
        ApiError::Store(error @ (Error::Unavailable(_) | Error::Io(_) | Error::Full(_)))
            if !error.is_damaged_archive() =>
        {
            (Code::Generic, "check sessions.archive, and that TMPDIR has room")
        }
        _ => (Code::Corrupt, "check sessions.archive if the cluster has one, and take a new backup"),
    };
    Failure::new(code, "the backup's sessions cannot be read", error.to_string(), next)
}

struct Reader(Store);

impl Reader {
    async fn check(&self, state: &State, scratch: &Scratch) -> Result<String, Failure> {
        let mut sessions = Vec::from_iter(state.sessions().filter(|session| has_stored_work(session)));
        while !sessions.is_empty() && !self.0.status().is_caught_up {
            if let Some(error) = self.0.status().archive_error {
                return Err(unreadable(&Error::Unavailable(error).into()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        sessions.retain(|session| !self.0.is_deleted(&session.id.to_string()));
        sessions.sort_by_key(|session| {
            (session.summary.checkpoint.is_empty(), session.summary.turns == 0, Reverse(session.active_at))
        });
        let mut missing = Vec::new();
        for session in &sessions {
            let journals = conversation::journal_ends(self, &session.id.to_string())
                .await
                .map_err(|error| unreadable(&error))?;
            missing.extend(journals.is_empty().then(|| session.name.to_string()));
        }
        if !missing.is_empty() {
            return Err(Failure::new(
                Code::Corrupt,
                "the backup would bring back the cluster, but not all of its sessions",
                format!("it lacks the conversations and files of {}", some_of(&missing)),
                "if the cluster has an archive, pass its configuration with --config; otherwise take a new backup, without --state-only",
            ));
        }
        let Some(newest) = sessions.first() else {
            return Ok("read back: nothing, since no listed session has stored any work".into());
        };
        let (messages, checkpoint) =
            self.read_conversation(newest).await.map_err(|error| unreadable(&error))?;
        let files = match checkpoint {
            Some(checkpoint) => format!("{} file(s)", self.write_files(newest, &checkpoint, scratch).await?),
            None => "no checkpoint".into(),
        };
        Ok(format!("read back: session {}, with {messages} message(s) and {files}", newest.name))
    }

    /// Returns the number of messages, and the last checkpoint.
    async fn read_conversation(
        &self,
        session: &SessionRecord,
    ) -> Result<(usize, Option<Checkpoint>), ApiError> {
        let scope = session.id.to_string();
        let mut records =
            Records::until(self, &scope, conversation::journal_ends(self, &scope).await?.pop()).await?;
        let mut messages = 0;
        let mut checkpoint = None;
        while let Some(record) = records.next(self).await? {
            match record {
                Record::Said { .. } => messages += 1,
                Record::Checkpoint(record) => checkpoint = Some(record.checkpoint),
                _ => {}
            }
        }
        Ok((messages, checkpoint))
    }

    /// Returns how many there are.
    async fn write_files(
        &self,
        session: &SessionRecord,
        checkpoint: &Checkpoint,
        scratch: &Scratch,
    ) -> Result<usize, Failure> {
        use stratavore_checkpoint::Error::{Damaged, MissingPack};
        let failed = |error: stratavore_checkpoint::Error| {
            let code = if matches!(error, Damaged { .. } | MissingPack { .. }) {
                Code::Corrupt
            } else {
                Code::Generic
            };
            Failure::new(
                code,
                format!("the files of session {} cannot be read back", session.name),
                error.to_string(),
                "remove the cause, and verify again",
            )
        };
        let vault = Vault::open(&scratch.join("vault")).map_err(failed)?;
        let trees = Trees { scope: &session.id.to_string(), project: session.project.as_str() };
        Box::pin(trees.fetch(self, &vault, &checkpoint.packs)).await.map_err(|error| unreadable(&error))?;
        let tree = scratch.join("tree");
        vault.restore(checkpoint, &tree, &|_| ()).map_err(failed)?;
        Ok(count_files(&tree))
    }
}

fn count_files(dir: &Path) -> usize {
    let entries = dir.read_dir().into_iter().flatten().flatten().filter(|entry| entry.file_name() != ".git");
    entries
        .map(
            |entry| {
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) { count_files(&entry.path()) } else { 1 }
            },
        )
        .sum()
}

impl Remote for Reader {
    type Error = ApiError;

    async fn call(
        &self,
        StoreRequest { key, offset, verb, .. }: StoreRequest,
    ) -> Result<StoreResponse, ApiError> {
        let key = store_key_from_proto(key.unwrap_or_default());
        match verb {
            Some(Verb::Read(limit)) => {
                let read = |key: Key| async move { self.0.read(&key, offset, limit as usize).await };
                Ok(StoreResponse {
                    data: with_live_key(&self.0, key, read).await?,
                    ..StoreResponse::default()
                })
            }
            Some(Verb::List(_)) => {
                let streams = self
                    .0
                    .list(&key.scope)
                    .await?
                    .into_iter()
                    .filter(|stream| stream.key.file.starts_with(&key.file));
                let streams = Vec::from_iter(streams.map(|StreamInfo { key, length }| StoreStream {
                    epoch: key.epoch,
                    file: key.file,
                    length,
                }));
                Ok(StoreResponse { length: streams.len() as u64, streams, ..StoreResponse::default() })
            }
            _ => Err(ApiError::Internal("a verification writes nothing".into())),
        }
    }
}

/// A cluster that has only the keys of its archive.
struct SoleNode(Vec<[u8; 32]>);

impl Cluster for SoleNode {
    fn own_node_id(&self) -> u64 {
        1
    }

    fn voters(&self) -> Vec<Vec<u64>> {
        vec![vec![self.own_node_id()]]
    }

    fn is_leader(&self) -> bool {
        false
    }

    fn is_unused(&self) -> bool {
        false
    }

    fn archive_keys(&self) -> Vec<[u8; 32]> {
        self.0.clone()
    }

    fn may_write_archive(&self) -> bool {
        false
    }

    fn call(&self, node: u64, _: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        std::future::ready(Err(format!("there is no node {node}"))).boxed()
    }
}
