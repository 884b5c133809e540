//! Reads an epoch's state from its directory, and repairs the record where a shim died without writing one. Nothing that is running is
//! ended here: only a stop request does that (see [`Launcher::end`]).

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;
use stratavore_proto::v1;
use stratavore_settings::chain;

use super::client::{Client, ClientError};
use super::dead_shim::DeadShim;
use super::launch::Launcher;
use super::sweep::{self, lives, signal_exactly, sweep};
use super::{home, unresponsive};
use crate::epoch::RunnerKey;
use crate::lock;
use crate::shim::deadline;
use crate::shim::exit::{self, Reserved};
use crate::shim::identity::{Identity, lock_path};
use crate::shim::log::{
    self,
    writer::{Limits, LogWriter},
};
use crate::shim::wire::Record;

/// Attempts before a shim counts as unresponsive: its sockets may be a moment late.
const CONNECT_TRIES: u32 = 3;

/// Between the tries.
const CONNECT_PAUSE: Duration = Duration::from_millis(700);

/// Polls for the exit of a shim that has released its lock: two seconds.
const DYING_LOOKS_MAX: u32 = 100;

/// The state found in a directory.
#[derive(Debug)]
pub enum Adoption {
    Live(Client),
    /// The runner is running, but its shim is currently unreachable: holds what is known about it anyway.
    Silent {
        observation: v1::Observation,
        cause: String,
    },
    Exited(v1::Observation),
    /// The shim died before it could record the end; what it left has been killed, and the record written now.
    ShimLost(v1::Observation),
    /// Nothing ever ran here.
    Empty,
}

/// Why a directory's state could not be determined. It is then neither started nor removed.
#[derive(Debug, thiserror::Error)]
pub enum AdoptError {
    #[error("the runner's directory cannot be read")]
    Io(#[from] io::Error),
    #[error("the shim is starting or ending; look again")]
    Between,
    /// Nothing is touched: the running processes belong to the agent that is running.
    #[error(
        "the shim of this epoch (pid {pid}) belongs to another agent that runs: this directory is a copy"
    )]
    Copied { pid: i32 },
}

impl Launcher {
    /// Reads the actual state from a directory.
    ///
    /// # Errors
    /// When it cannot be read, or its shim is between its lock and its first line.
    pub async fn adopt(&self, dir: &Path) -> Result<Adoption, AdoptError> {
        let mut cause = String::new();
        for attempt in 0..CONNECT_TRIES {
            if attempt > 0 {
                tokio::time::sleep(CONNECT_PAUSE).await;
            }
            let lock = lock::take(&lock_path(dir))?;
            let Some(home) = self.home(dir, lock.is_some()).await? else {
                return self.without_shim(dir, lock).await;
            };
            // The lock's holder may still be starting.
            drop(lock);
            let Some(identity) = Identity::read(dir)? else { continue };
            match Client::connect(identity.socket_paths(&home)).await {
                Ok(client) => {
                    if !home::is_same(&home, dir) {
                        home::follow(dir, &home)?;
                    }
                    return Ok(Adoption::Live(client));
                }
                Err(error) => {
                    cause = chain(&error);
                    // The shim had the full request timeout; the host does not wait longer for it.
                    if matches!(error, ClientError::Mute) {
                        break;
                    }
                }
            }
        }
        let Some(identity) = Identity::read(dir)? else { return Err(AdoptError::Between) };
        if let Some(record) = exit::read(dir)? {
            // The shim is only waiting to be dismissed.
            signal_exactly(identity.pid, identity.start_ticks, Signal::KILL);
            return Ok(record.observation.map_or(Adoption::Empty, Adoption::Exited));
        }
        Ok(Adoption::Silent { observation: unresponsive::observation(&identity), cause })
    }

    /// Where the running shim of `dir` keeps its files; `None` when there is none. `free`: `dir` is not locked.
    async fn home(&self, dir: &Path, free: bool) -> Result<Option<PathBuf>, AdoptError> {
        if !free {
            return Ok(Some(dir.to_owned()));
        }
        let Some(identity) = Identity::read(dir)?.filter(|identity| identity.boot_id == self.boot_id())
        else {
            return Ok(None);
        };
        for _ in 0..DYING_LOOKS_MAX {
            if !lives(identity.pid, identity.start_ticks) {
                return Ok(None);
            }
            if let Some(home) = home::of(identity.pid) {
                let ours = home::is_same(&home, dir) || !home::is_supervised(&home);
                return if ours { Ok(Some(home)) } else { Err(AdoptError::Copied { pid: identity.pid }) };
            }
            // A dying shim releases its lock a moment before it exits.
            tokio::time::sleep(sweep::PAUSE).await;
        }
        Err(AdoptError::Between)
    }

    /// No shim is running: returns the record, or what is known without one. `lock` keeps a new shim out meanwhile.
    async fn without_shim(&self, dir: &Path, lock: Option<File>) -> Result<Adoption, AdoptError> {
        let record = match exit::read(dir)? {
            None => home::bring(dir, None)?,
            record => record,
        };
        if let Some(record) = record {
            return Ok(record.observation.map_or(Adoption::Empty, Adoption::Exited));
        }
        let Some(identity) = Identity::read(dir)? else { return Ok(Adoption::Empty) };
        let observation = self.lost(dir, &identity).await?;
        drop(lock);
        Ok(Adoption::ShimLost(observation))
    }

    /// Ends what may be left of an epoch whose shim is dead, and writes its record.
    async fn lost(&self, dir: &Path, identity: &Identity) -> io::Result<v1::Observation> {
        let rebooted = identity.boot_id != self.boot_id();
        let leftovers = if rebooted { Vec::new() } else { sweep(identity).await };
        let log = LogWriter::open(&log::dir(dir), Limits::default());
        let log_end = log.map_or(0, |mut log| {
            log.end_of_output();
            log.end()
        });
        let gone = DeadShim {
            rebooted,
            deadline_passed: deadline::has_passed(dir),
            leftovers,
            fence: identity.fence.clone(),
            started_at_unix_ms: identity.started_at_unix_ms,
        };
        let epoch = v1::Epoch { incarnation: identity.incarnation, index: identity.index };
        let observation = gone.observation(&identity.runner, epoch, log_end, now_unix_ms());
        match persist(dir, &observation) {
            // Nothing can be recorded any more, and the runner has ended all the same.
            Err(error) if error.kind() != io::ErrorKind::ReadOnlyFilesystem => return Err(error),
            Ok(()) | Err(_) => {}
        }
        drop(fs::remove_file(&identity.socket));
        Ok(observation)
    }

    /// The end of an epoch that ran here but is unknown to the data directory, as after restoring a backup: its remaining processes are
    /// ended first.
    ///
    /// # Errors
    /// File system errors.
    pub async fn lose(&self, dir: &Path, key: &RunnerKey) -> io::Result<v1::Observation> {
        fs::create_dir_all(dir)?;
        self.lost(dir, &Identity::unknown(key, self.boot_id())).await
    }
}

/// Keeps the end of a runner in `dir` when its shim recorded it elsewhere: see [`home`].
///
/// # Errors
/// File system errors.
pub fn settle(dir: &Path, ended: &v1::Observation) -> io::Result<()> {
    let told = Record { observation: Some(ended.clone()), ..Default::default() };
    let here = home::bring(dir, Some(&told))?.is_some() || exit::read(dir)?.is_some();
    if here { Ok(()) } else { persist(dir, ended) }
}

fn persist(dir: &Path, observation: &v1::Observation) -> io::Result<()> {
    let record = Record { observation: Some(observation.clone()), ..Default::default() };
    let reserved = Reserved::create(dir)?;
    reserved.write(&record)?;
    reserved.sync()
}

/// Removes an ended directory, logs included.
///
/// # Errors
/// File system errors.
pub fn forget(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

fn now_unix_ms() -> i64 {
    i64::try_from(log::wall_ms()).unwrap_or(i64::MAX)
}
