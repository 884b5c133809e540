//! *Adopts* a runner: determines the runner's state from its directory, and connects to its shim if the shim is running. The
//! host agent does this for runners that it is not connected to, for example after a restart.
//!
//! - Each epoch has its own directory, and its shim holds a lock on a file there.
//! - An *observation* is a report of a runner's state. The *exit record* is the file that holds the last observation of an epoch.
//!
//! A shim's *home* is the directory in which it writes its files. Normally that is the epoch's directory, which is called `dir`
//! below and lies in the agent's data directory. But while the shim runs, the agent might be restarted on a copy of the data
//! directory, after a move to another disk or a restore from a backup. Then `dir` is only a copy. The shim still has its files
//! open in the original directory, even if that was renamed or deleted, so the original remains its home.
//!
//! If a shim died without writing an exit record, this module kills the runner's remaining processes and writes the record.
//! Adoption never ends a runner whose shim is alive: only a stop request does that (see [`Launcher::signal_shim`]).

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;
use stratavore_proto::v1;
use stratavore_settings::clock::signed_unix_ms;
use stratavore_settings::format_error_chain;

use super::client::{Client, ClientError};
use super::dead_shim::DeadShim;
use super::launch::Launcher;
use super::sweep::{self, is_alive, kill_remaining_processes, signal_process};
use super::{home, unresponsive};
use crate::data_dir::lock;
use crate::epoch::RunnerKey;
use crate::shim::deadline;
use crate::shim::exit::{self, ExitFile};
use crate::shim::identity::{Identity, lock_path};
use crate::shim::log::{
    self,
    writer::{Limits, LogWriter},
};
use crate::shim::wire::EpochStatus;

/// The number of connection attempts before a shim counts as unresponsive. A shim that is starting might not be listening yet.
const CONNECT_TRIES: u32 = 3;

/// The pause between two connection attempts.
const CONNECT_PAUSE: Duration = Duration::from_millis(700);

/// How many times to poll for the exit of a shim that has released its lock. With `sweep::POLL_INTERVAL` between polls, that is
/// two seconds in total.
const EXIT_POLLS_MAX: u32 = 100;

/// The runner's state, as found in an epoch's directory.
#[derive(Debug)]
pub enum Adoption {
    /// The shim is running, and this client is connected to it.
    Live(Client),
    /// The runner is running, but its shim is unreachable. The observation is built from the files in the directory.
    Unresponsive { observation: v1::Observation, cause: String },
    /// The runner has ended, and its shim has recorded how.
    Exited(v1::Observation),
    /// The shim died without writing an exit record. The runner's remaining processes have been killed, and the record has been
    /// written.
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
    /// This agent's data directory is a copy of another data directory. The shim belongs to the agent that is running on the
    /// original, so it is left alone.
    #[error("the shim of this epoch (pid {pid}) belongs to another running agent: this directory is a copy")]
    Copied { pid: i32 },
}

impl Launcher {
    /// Determines the runner's state from the epoch's directory `dir`, and connects to the shim if it is running.
    ///
    /// # Errors
    /// Fails if the directory cannot be read, its shim is just starting or exiting, or the shim belongs to another agent.
    pub async fn adopt(&self, dir: &Path) -> Result<Adoption, AdoptError> {
        let mut cause = String::new();
        for attempt in 0..CONNECT_TRIES {
            if attempt > 0 {
                tokio::time::sleep(CONNECT_PAUSE).await;
            }
            // `None` means that another process holds the lock.
            let lock = lock::try_acquire(&lock_path(dir))?;
            let Some(home) = self.find_shim_home(dir, lock.is_some()).await? else {
                return self.adopt_without_shim(dir, lock).await;
            };
            // If this agent acquired the lock above, release it, because a shim that is still starting needs it.
            drop(lock);
            // The identity file names the shim's socket and its process (by pid and start time, since pids are reused). A shim
            // that is just starting has not written the file yet.
            let Some(identity) = Identity::read(dir)? else { continue };
            match Client::connect(identity.socket_paths(&home)).await {
                Ok(client) => {
                    // If the shim writes its output log elsewhere, link to that log from `dir`.
                    if !home::is_same_dir(&home, dir) {
                        home::link_log(dir, &home)?;
                    }
                    return Ok(Adoption::Live(client));
                }
                Err(error) => {
                    cause = format_error_chain(&error);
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
        Ok(Adoption::Unresponsive { observation: unresponsive::build_running_report(&identity), cause })
    }

    /// Returns the home of this epoch's shim, or `None` if the shim is not running. `lock_was_free` says that no other process
    /// held the lock in `dir`. Even then the shim might be running: if `dir` is a copy, the shim holds the lock in the original.
    async fn find_shim_home(&self, dir: &Path, lock_was_free: bool) -> Result<Option<PathBuf>, AdoptError> {
        if !lock_was_free {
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
            if let Some(home) = home::find_for_shim(identity.pid) {
                // If the home is not `dir`, it lies in another data directory. The shim still belongs to this agent, unless
                // another agent is using that data directory.
                let is_ours = home::is_same_dir(&home, dir) || !home::is_used_by_an_agent(&home);
                return if is_ours { Ok(Some(home)) } else { Err(AdoptError::Copied { pid: identity.pid }) };
            }
            // A dying shim releases its lock a moment before it exits.
            tokio::time::sleep(sweep::POLL_INTERVAL).await;
        }
        Err(AdoptError::InTransition)
    }

    /// Determines the runner's state when no shim is running. Holding `lock` prevents a new shim from starting in `dir`
    /// meanwhile.
    async fn adopt_without_shim(&self, dir: &Path, lock: Option<File>) -> Result<Adoption, AdoptError> {
        let record = match exit::read(dir)? {
            // If the shim's home is not `dir`, the record might be there. Copy it and the output log into `dir`.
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
        let unkillable_processes =
            if rebooted { Vec::new() } else { kill_remaining_processes(identity).await };
        // Mark the end of the runner's output log, which the dead shim could not do.
        let log = LogWriter::open(&log::dir(dir), Limits::default());
        let log_end = log.map_or(0, |mut log| {
            log.record_end();
            log.end_offset()
        });
        let dead_shim = DeadShim {
            rebooted,
            deadline_passed: deadline::has_passed(dir),
            leftovers: unkillable_processes,
            // How this host kills all processes of a runner, for example through a cgroup.
            kill_mechanism: identity.fence.clone(),
            started_at_unix_ms: identity.started_at_unix_ms,
        };
        // These two numbers together identify the epoch.
        let epoch = v1::Epoch { incarnation: identity.incarnation, index: identity.index };
        let observation = dead_shim.into_exit_record(&identity.runner, epoch, log_end, signed_unix_ms());
        match write_exit_record(dir, &observation) {
            // A read-only file system is tolerated: the end is reported even though it cannot be stored.
            Err(error) if error.kind() != io::ErrorKind::ReadOnlyFilesystem => return Err(error),
            Ok(()) | Err(_) => {}
        }
        drop(fs::remove_file(&identity.socket));
        Ok(observation)
    }

    /// Records the end of an epoch that ran on this host but has no directory, for example because the data directory was
    /// restored from a backup. The epoch's remaining processes are killed first.
    pub async fn record_unknown_end(&self, dir: &Path, key: &RunnerKey) -> io::Result<v1::Observation> {
        fs::create_dir_all(dir)?;
        self.record_dead_shim(dir, &Identity::placeholder(key, self.boot_id())).await
    }
}

/// Makes sure that `dir` has the exit record of an ended runner. The record might be missing because the shim's home, where
/// the shim wrote it, is not `dir` (see [`home`]). `ended` is the runner's last observation.
pub fn store_exit_record(dir: &Path, ended: &v1::Observation) -> io::Result<()> {
    let record = EpochStatus { observation: Some(ended.clone()), ..Default::default() };
    let is_stored = home::import_files(dir, Some(&record))?.is_some() || exit::read(dir)?.is_some();
    if is_stored { Ok(()) } else { write_exit_record(dir, ended) }
}

fn write_exit_record(dir: &Path, observation: &v1::Observation) -> io::Result<()> {
    let record = EpochStatus { observation: Some(observation.clone()), ..Default::default() };
    let exit_file = ExitFile::create(dir)?;
    exit_file.write(&record)?;
    exit_file.sync()
}

/// Removes a directory with all its contents. A missing directory is not an error.
pub fn remove_dir(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
