//! *Adopts* runners: reads the state of each from its directory and connects to its shim, at agent startup and whenever a shim stops
//! responding. A *shim* is the process that owns one runner's terminal and outlives the agent. An *epoch* is one start of a runner, and
//! each epoch has its own directory.

use std::io;
use std::sync::Arc;

use futures::StreamExt;
use stratavore_proto::v1;
use stratavore_settings::chain;
use tracing::{info, warn};

use crate::data_dir::DataDir;
use crate::epoch::RunnerKey;
use crate::ledger::read_unstarted_exit;
use crate::registry::Registry;
use crate::runner::{Adoption, Client, Launcher};
use crate::supervisor::Inventory;
use crate::watermarks::Watermarks;

/// How many directories are checked concurrently. Each may wait for an unresponsive shim, and a thousand must not take minutes.
const ADOPTIONS_MAX: usize = 32;

/// The state found in one directory.
pub(crate) enum Found {
    /// The runner is running. This holds the connection to its shim, and the latest report.
    Live(Client, v1::Observation),
    /// The runner is running, but its shim is currently unreachable. The text says why.
    Unresponsive(v1::Observation, String),
    Ended(v1::Observation),
    /// The directory was created for a start, but no shim has run in it.
    NotStarted,
}

/// Reads one directory. If its shim has died, this kills the runner's remaining processes.
pub(crate) async fn inspect(launcher: &Launcher, dir: &DataDir, key: &RunnerKey) -> Result<Found, String> {
    if let Some(report) = read_unstarted_exit(dir, key) {
        return Ok(Found::Ended(report));
    }
    match launcher.adopt(&dir.runner(key)).await {
        Ok(Adoption::Live(client)) => {
            let report = client.observation();
            Ok(Found::Live(client, report))
        }
        Ok(Adoption::Unresponsive { observation, cause }) => Ok(Found::Unresponsive(observation, cause)),
        Ok(Adoption::Exited(report) | Adoption::ShimLost(report)) => Ok(Found::Ended(report)),
        Ok(Adoption::Empty) => Ok(Found::NotStarted),
        Err(error) => Err(chain(&error)),
    }
}

/// What [`adopt_all`] found.
pub(crate) struct Adopted {
    pub(crate) inventory: Inventory,
    /// The directories to check again: their state is unknown, or their shim is unreachable.
    pub(crate) unresolved: Vec<RunnerKey>,
}

/// Adopts everything under `runners/`, many at a time. The connections to running shims go into the registry. `seen` holds the
/// Raft index that the previous agent process had synced to disk.
///
/// # Errors
/// When `runners/` cannot be listed. A runner directory that cannot be read is returned in `unresolved` instead.
pub(crate) async fn adopt_all(
    launcher: &Launcher,
    registry: &Arc<Registry>,
    seen: Watermarks,
) -> io::Result<Adopted> {
    // A running shim may have lost the file that identifies it. Write that again first.
    launcher.recover_stray_shims(&registry.dir().runners());
    let mut inventory = Inventory { seen: seen.index, ..Inventory::default() };
    let mut unacknowledged = Vec::new();
    for key in keys(registry.dir())? {
        // An epoch is settled once the cluster has acknowledged its end.
        let acknowledged_marker = registry.dir().acknowledged(&key);
        if acknowledged_marker.exists() {
            inventory.settled.push(key);
        } else {
            unacknowledged.push(key);
        }
    }
    let mut inspections = futures::stream::iter(unacknowledged)
        .map(|key| async move {
            let found = inspect(launcher, registry.dir(), &key).await;
            (key, found)
        })
        .buffer_unordered(ADOPTIONS_MAX);
    let (mut live, mut unresponsive) = (0_usize, Vec::new());
    while let Some((key, found)) = inspections.next().await {
        match found {
            Ok(Found::Live(client, report)) => {
                live += 1;
                inventory.observed.push(report);
                registry.insert(key, client);
            }
            Ok(Found::Unresponsive(report, _)) => {
                live += 1;
                inventory.observed.push(report);
                unresponsive.push(key);
            }
            Ok(Found::Ended(report)) => inventory.observed.push(report),
            Ok(Found::NotStarted) => inventory.intended.push(key),
            Err(error) => {
                warn!(runner = %key, error, "the state of a runner's directory cannot be determined yet");
                inventory.undetermined.push(key);
            }
        }
    }
    let ended = inventory.observed.len() - live;
    info!(live, ended, settled = inventory.settled.len(), intended = inventory.intended.len(), "adopted");
    let unresolved = inventory.undetermined.iter().cloned().chain(unresponsive).collect();
    Ok(Adopted { inventory, unresolved })
}

/// The epochs that have a directory under `runners/`. Other entries are ignored with a warning.
pub(crate) fn keys(dir: &DataDir) -> io::Result<Vec<RunnerKey>> {
    let mut keys = Vec::new();
    for entry in std::fs::read_dir(dir.runners())? {
        let name = entry?.file_name();
        match name.to_string_lossy().parse::<RunnerKey>() {
            Ok(key) => keys.push(key),
            Err(error) => warn!(%error, "ignored in {}", dir.runners().display()),
        }
    }
    Ok(keys)
}
