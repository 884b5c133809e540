//! *Adopts* a runner: finds out its state from its directory, and connects to its shim if that is running. A *shim* is the process that
//! owns one runner's terminal and outlives the agent. Each directory belongs to one *epoch*, one start of a runner.
//!
//! A shim's *home* is the directory in which it writes its files. That is the runner's directory, unless the agent's data directory was
//! moved or replaced while the shim ran.
//!
//! If a shim died without writing an exit record, this module kills the remaining processes and writes the record. It never ends a
//! runner whose shim is alive: only a stop request does that (see [`Launcher::signal_shim`]).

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
use super::sweep::{self, is_alive, signal_process, sweep};
use super::{home, unresponsive};
use crate::epoch::RunnerKey;
use crate::lock;
use crate::shim::deadline;
use crate::shim::exit::{self, ExitFile};
use crate::shim::identity::{Identity, lock_path};
use crate::shim::log::{
    self,
    writer::{Limits, LogWriter},
};
use crate::shim::wire::Record;

/// The number of connection attempts before a shim counts as unresponsive. A starting shim may not be listening yet.
const CONNECT_TRIES: u32 = 3;

/// The pause between two connection attempts.
const CONNECT_PAUSE: Duration = Duration::from_millis(700);

/// How many times to poll for the exit of a shim that has released its lock. At `sweep::PAUSE` apart, that is two seconds in total.
const EXIT_POLLS_MAX: u32 = 100;

/// The state found in a directory.
#[derive(Debug)]
pub enum Adoption {
    /// The shim is running, and this client is connected to it.
    Live(Client),
    /// The runner is running, but its shim is unreachable. The observation is built from the files in the directory.
    Unresponsive { observation: v1::Observation, cause: String },
    /// The runner has ended, and its shim has recorded how.
    Exited(v1::Observation),
    /// The shim died before it could record the end. Its remaining processes have been killed, and the record has been written.
    ShimLost(v1::Observation),
    /// Nothing ever ran here.
    Empty,
}

/// Why a directory's state could not be determined. The runner is then not started, and the directory is not removed.
#[derive(Debug, thiserror::Error)]
pub enum AdoptError {
    #[error("the runner's directory cannot be read")]
    Io(#[from] io::Error),
    #[error("the shim is just starting or exiting; try again")]
    InTransition,
    /// The data directory is a copy, and the shim belongs to the agent of the original. Nothing is changed.
    #[error("the shim of this epoch (pid {pid}) belongs to another running agent: this directory is a copy")]
    Copied { pid: i32 },
}

impl Launcher {
    /// Reads the actual state from a directory.
    ///
    /// # Errors
    /// When the directory cannot be read, its shim is just starting or exiting, or the shim belongs to another agent.
    pub async fn adopt(&self, dir: &Path) -> Result<Adoption, AdoptError> {
        let mut cause = String::new();
        for attempt in 0..CONNECT_TRIES {
            if attempt > 0 {
                tokio::time::sleep(CONNECT_PAUSE).await;
            }
            // `None` means that another process holds the lock.
            let lock = lock::take(&lock_path(dir))?;
            let Some(home) = self.shim_home(dir, lock.is_some()).await? else {
                return self.without_shim(dir, lock).await;
            };
            // Release the lock, if it was taken above, because a shim may still be starting.
            drop(lock);
            let Some(identity) = Identity::read(dir)? else { continue };
            match Client::connect(identity.socket_paths(&home)).await {
                Ok(client) => {
                    if !home::is_same(&home, dir) {
                        home::link_log(dir, &home)?;
                    }
                    return Ok(Adoption::Live(client));
                }
                Err(error) => {
                    cause = chain(&error);
                    // The shim has already had the full request timeout; more attempts would only delay the agent.
                    if matches!(error, ClientError::Timeout) {
                        break;
                    }
                }
            }
        }
        let Some(identity) = Identity::read(dir)? else { return Err(AdoptError::InTransition) };
        if let Some(record) = exit::read(dir)? {
            // The runner has ended and its record is on disk, so the unreachable shim has nothing left to do.
            signal_process(identity.pid, identity.start_ticks, Signal::KILL);
            return Ok(record.observation.map_or(Adoption::Empty, Adoption::Exited));
        }
        Ok(Adoption::Unresponsive { observation: unresponsive::observation(&identity), cause })
    }

    /// The home of the running shim of `dir`; `None` when no shim runs. `unlocked` says that no other process holds the lock in `dir`.
    async fn shim_home(&self, dir: &Path, unlocked: bool) -> Result<Option<PathBuf>, AdoptError> {
        if !unlocked {
            return Ok(Some(dir.to_owned()));
        }
        let Some(identity) = Identity::read(dir)?.filter(|identity| identity.boot_id == self.boot_id())
        else {
            return Ok(None);
        };
        for _ in 0..EXIT_POLLS_MAX {
            if !is_alive(identity.pid, identity.start_ticks) {
                return Ok(None);
            }
            if let Some(home) = home::of_shim(identity.pid) {
                // A home elsewhere is ours too, unless another agent runs on the data directory that contains it.
                let ours = home::is_same(&home, dir) || !home::is_supervised(&home);
                return if ours { Ok(Some(home)) } else { Err(AdoptError::Copied { pid: identity.pid }) };
            }
            // A dying shim releases its lock a moment before it exits.
            tokio::time::sleep(sweep::PAUSE).await;
        }
        Err(AdoptError::InTransition)
    }

    /// Reads a directory whose shim is not running. `lock` keeps a new shim out meanwhile.
    async fn without_shim(&self, dir: &Path, lock: Option<File>) -> Result<Adoption, AdoptError> {
        let record = match exit::read(dir)? {
            // The shim may have written the record in a home elsewhere.
            None => home::import_files(dir, None)?,
            record => record,
        };
        if let Some(record) = record {
            return Ok(record.observation.map_or(Adoption::Empty, Adoption::Exited));
        }
        let Some(identity) = Identity::read(dir)? else { return Ok(Adoption::Empty) };
        let observation = self.record_dead_shim(dir, &identity).await?;
        drop(lock);
        Ok(Adoption::ShimLost(observation))
    }

    /// Kills the remaining processes of an epoch whose shim is dead, and writes its exit record.
    async fn record_dead_shim(&self, dir: &Path, identity: &Identity) -> io::Result<v1::Observation> {
        let rebooted = identity.boot_id != self.boot_id();
        let leftovers = if rebooted { Vec::new() } else { sweep(identity).await };
        let log = LogWriter::open(&log::dir(dir), Limits::default());
        let log_end = log.map_or(0, |mut log| {
            log.end_of_output();
            log.end()
        });
        let dead_shim = DeadShim {
            rebooted,
            deadline_passed: deadline::has_passed(dir),
            leftovers,
            fence: identity.fence.clone(),
            started_at_unix_ms: identity.started_at_unix_ms,
        };
        let epoch = v1::Epoch { incarnation: identity.incarnation, index: identity.index };
        let observation = dead_shim.observation(&identity.runner, epoch, log_end, now_unix_ms());
        match persist(dir, &observation) {
            // A read-only file system is tolerated: the end is reported even though it cannot be stored.
            Err(error) if error.kind() != io::ErrorKind::ReadOnlyFilesystem => return Err(error),
            Ok(()) | Err(_) => {}
        }
        drop(fs::remove_file(&identity.socket));
        Ok(observation)
    }

    /// Records the end of an epoch that ran here but is missing from the data directory, as after restoring a backup. Its remaining
    /// processes are killed first.
    ///
    /// # Errors
    /// File system errors.
    pub async fn record_unknown_end(&self, dir: &Path, key: &RunnerKey) -> io::Result<v1::Observation> {
        fs::create_dir_all(dir)?;
        self.record_dead_shim(dir, &Identity::unknown(key, self.boot_id())).await
    }
}

/// Makes sure that `dir` has the exit record of an ended runner. Its shim may have written the record elsewhere: see [`home`].
///
/// # Errors
/// File system errors.
pub fn store_exit_record(dir: &Path, ended: &v1::Observation) -> io::Result<()> {
    let record = Record { observation: Some(ended.clone()), ..Default::default() };
    let is_stored = home::import_files(dir, Some(&record))?.is_some() || exit::read(dir)?.is_some();
    if is_stored { Ok(()) } else { persist(dir, ended) }
}

fn persist(dir: &Path, observation: &v1::Observation) -> io::Result<()> {
    let record = Record { observation: Some(observation.clone()), ..Default::default() };
    let exit_file = ExitFile::create(dir)?;
    exit_file.write(&record)?;
    exit_file.sync()
}

/// Removes a directory with all its contents. A missing directory is no error.
///
/// # Errors
/// File system errors.
pub fn remove_dir(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

fn now_unix_ms() -> i64 {
    i64::try_from(log::wall_ms()).unwrap_or(i64::MAX)
}
