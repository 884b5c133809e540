//! A file in the archive, or beside the backups, by which a restored cluster sees that its original runs. It serves where the
//! original's nodes cannot be reached, as from another network.

use std::path::{Path, PathBuf};
use std::time::Duration;

use stratavore_model::{ClusterId, Millis};
use stratavore_raft::Handle;
use stratavore_store::{Error, Shelf};

use crate::backups::scratch::Scratch;
use crate::config::Config;
use crate::convert::id;
use crate::gate::Permit;

const FOLDER: &str = "heartbeats";
/// Each write to a bucket costs money.
const PERIOD: Duration = Duration::from_secs(60);
const LEADERSHIP_CHECK: Duration = Duration::from_secs(1);
/// Allows for one failed write.
pub(super) const FRESH_MS: u64 = 150_000;

#[derive(Clone)]
pub(crate) struct Heartbeat {
    shelf: Shelf,
    cluster: ClusterId,
    data_dir: PathBuf,
}

impl Heartbeat {
    /// `None` if the configuration names no place that two clusters could share.
    pub(crate) fn of(config: &Config, cluster: ClusterId, data_dir: &Path) -> Option<Self> {
        let archive = config.sessions.archive().map(Shelf::in_archive);
        let shelf = archive.or_else(|| config.backup.shelf(&config.sessions))?.folder(FOLDER);
        Some(Self { shelf, cluster, data_dir: data_dir.to_owned() })
    }

    /// Never returns.
    pub(crate) async fn keep_writing(self, permit: Permit, raft: Handle) {
        loop {
            let is_leader = raft.leadership().borrow().is_leader;
            // The archive and the backups have alarms of their own.
            if is_leader && let Err(error) = Box::pin(self.write(permit)).await {
                tracing::debug!(%error, "the heartbeat cannot be written");
            }
            tokio::time::sleep(if is_leader { PERIOD } else { LEADERSHIP_CHECK }).await;
        }
    }

    async fn write(&self, _: Permit) -> Result<(), Error> {
        let scratch = Scratch::create_in(&self.data_dir)?;
        let path = scratch.join(FOLDER);
        tokio::fs::write(&path, format!("{}\n", id::now().0)).await?;
        self.shelf.put(self.cluster.as_str(), &path).await
    }

    pub(crate) async fn read(&self) -> Result<Option<Millis>, Error> {
        if self.shelf.list().await?.iter().all(|(name, _)| name != self.cluster.as_str()) {
            return Ok(None);
        }
        let scratch = Scratch::create_in(&self.data_dir)?;
        let path = scratch.join(FOLDER);
        self.shelf.get(self.cluster.as_str(), &path).await?;
        let time = tokio::fs::read_to_string(&path).await?.trim().parse();
        time.map(|ms| Some(Millis(ms)))
            .map_err(|_| Error::Invalid(format!("its file in {} holds no time", self.shelf)))
    }
}
