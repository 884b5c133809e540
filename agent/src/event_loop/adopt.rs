//! Lets the host agent *adopt* runners: it reads each runner's state from disk and connects to its shim. This happens when
//! the agent starts, and whenever a shim stops responding.

use std::io;
use std::sync::Arc;

use futures::StreamExt;
use stratavore_proto::v1;
use stratavore_settings::format_error_chain;
use tracing::{info, warn};

use crate::data_dir::DataDir;
use crate::data_dir::ledger::read_unstarted_exit;
use crate::data_dir::watermarks::DurableCounters;
use crate::epoch::RunnerKey;
use crate::event_loop::registry::Registry;
use crate::runner::{Adoption, Client, Launcher};
use crate::supervisor::Inventory;

/// How many directories are checked concurrently. A check might have to wait for an unresponsive shim, so checking a thousand
/// directories one by one could take minutes.
const ADOPTIONS_MAX: usize = 32;

/// The state found in one directory.
pub(crate) enum DirectoryState {
    /// The runner is running. This holds the connection to its shim, and the latest report on the runner's state (an
    /// `Observation`).
    Live(Client, v1::Observation),
    /// The runner is running, but its shim is currently unreachable. The text says why.
    Unresponsive(v1::Observation, String),
    Ended(v1::Observation),
    /// The directory was created for a start, but no shim has run in it.
    NotStarted,
}

/// Determines the state of one epoch from its directory. If the epoch's shim has died, this kills the runner's remaining
/// processes.
pub(crate) async fn inspect(
    launcher: &Launcher,
    dir: &DataDir,
    key: &RunnerKey,
) -> Result<DirectoryState, String> {
    // A runner that ended without ever starting has no shim, so the agent itself has recorded its end.
    if let Some(report) = read_unstarted_exit(dir, key) {
        return Ok(DirectoryState::Ended(report));
    }
    match launcher.adopt(&dir.epoch_dir(key)).await {
        Ok(Adoption::Live(client)) => {
            let report = client.observation();
            Ok(DirectoryState::Live(client, report))
        }
        Ok(Adoption::Unresponsive { observation, cause }) => {
            Ok(DirectoryState::Unresponsive(observation, cause))
        }
        Ok(Adoption::Exited(report) | Adoption::ShimLost(report)) => Ok(DirectoryState::Ended(report)),
        Ok(Adoption::Empty) => Ok(DirectoryState::NotStarted),
        Err(error) => Err(format_error_chain(&error)),
    }
}

/// What [`adopt_all`] found.
pub(crate) struct Adopted {
    /// The epochs that were found, grouped by their state.
    pub(crate) inventory: Inventory,
    /// The directories to check again: their state is unknown, or their shim is unreachable.
    pub(crate) unresolved: Vec<RunnerKey>,
}

/// Adopts everything under `runners/`, many directories at a time. The connections to running shims go into `registry`.
///
/// # Errors
/// When `runners/` cannot be listed. A runner directory that cannot be read is returned in `unresolved` instead.
pub(crate) async fn adopt_all(
    launcher: &Launcher,
    registry: &Arc<Registry>,
    watermarks: DurableCounters,
) -> io::Result<Adopted> {
    // A shim's directory normally has a file that identifies the shim's process. A running shim without that file is *stray*.
    // Recreate the missing files first, so that stray shims are adopted too.
    launcher.recover_stray_shims(&registry.data_dir().runners());
    // Each request to start a runner has a position in the Raft log. The previous agent process saved in `watermarks` the
    // position up to which it had applied those requests. This process takes that position over as `seen`.
    let mut inventory = Inventory { seen: watermarks.applied_position, ..Inventory::default() };
    let mut unacknowledged = Vec::new();
    for key in list_epochs(registry.data_dir())? {
        // An epoch is settled once the cluster has acknowledged its end.
        let acknowledged_marker = registry.data_dir().acknowledged_marker(&key);
        if acknowledged_marker.exists() {
            inventory.settled.push(key);
        } else {
            unacknowledged.push(key);
        }
    }
    let mut inspections = futures::stream::iter(unacknowledged)
        .map(|key| async move {
            let found = inspect(launcher, registry.data_dir(), &key).await;
            (key, found)
        })
        .buffer_unordered(ADOPTIONS_MAX);
    let (mut live, mut unresponsive) = (0_usize, Vec::new());
    while let Some((key, found)) = inspections.next().await {
        match found {
            Ok(DirectoryState::Live(client, report)) => {
                live += 1;
                inventory.reports.push(report);
                registry.insert(key, client);
            }
            Ok(DirectoryState::Unresponsive(report, _)) => {
                live += 1;
                inventory.reports.push(report);
                unresponsive.push(key);
            }
            Ok(DirectoryState::Ended(report)) => inventory.reports.push(report),
            Ok(DirectoryState::NotStarted) => inventory.not_started.push(key),
            Err(error) => {
                warn!(runner = %key, error, "the state of a runner's directory cannot be determined yet");
                inventory.undetermined.push(key);
            }
        }
    }
    let ended = inventory.reports.len() - live;
    info!(
        live,
        ended,
        settled = inventory.settled.len(),
        intended = inventory.not_started.len(), // Their start was intended, but has not happened.
        "adopted the runners"
    );
    let unresolved = inventory.undetermined.iter().cloned().chain(unresponsive).collect();
    Ok(Adopted { inventory, unresolved })
}

/// The epochs that have a directory under `runners/`. Other entries are ignored with a warning.
pub(crate) fn list_epochs(dir: &DataDir) -> io::Result<Vec<RunnerKey>> {
    let mut keys = Vec::new();
    let with_path =
        |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", dir.runners().display()));
    for entry in std::fs::read_dir(dir.runners()).map_err(with_path)? {
        let name = entry?.file_name();
        match name.to_string_lossy().parse::<RunnerKey>() {
            Ok(key) => keys.push(key),
            Err(error) => {
                warn!(%error, "ignoring an entry of {} that is not a runner's directory", dir.runners().display())
            }
        }
    }
    Ok(keys)
}
