//! Reads the state of each epoch from the data directory, at startup and whenever a shim stops responding.

use std::io;
use std::sync::Arc;

use futures::StreamExt;
use stratavore_proto::v1;
use stratavore_settings::chain;
use tracing::{info, warn};

use crate::data_dir::DataDir;
use crate::epoch::RunnerKey;
use crate::ledger::unstarted;
use crate::registry::Registry;
use crate::runner::{Adoption, Client, Launcher};
use crate::supervisor::Inventory;
use crate::watermarks::Watermarks;

/// Directories checked concurrently: each may wait for an unresponsive shim, and a thousand must not take minutes.
const ADOPTIONS_MAX: usize = 32;

/// The state found in one directory.
pub(crate) enum Found {
    Live(Client, v1::Observation),
    /// The runner is running, but its shim is currently unreachable.
    Silent(v1::Observation, String),
    Ended(v1::Observation),
    /// Nothing ever ran.
    Intent,
}

/// Reads one directory. Kills what a dead shim left behind.
pub(crate) async fn look(launcher: &Launcher, dir: &DataDir, key: &RunnerKey) -> Result<Found, String> {
    if let Some(report) = unstarted(dir, key) {
        return Ok(Found::Ended(report));
    }
    match launcher.adopt(&dir.runner(key)).await {
        Ok(Adoption::Live(client)) => {
            let report = client.observation();
            Ok(Found::Live(client, report))
        }
        Ok(Adoption::Silent { observation, cause }) => Ok(Found::Silent(observation, cause)),
        Ok(Adoption::Exited(report) | Adoption::ShimLost(report)) => Ok(Found::Ended(report)),
        Ok(Adoption::Empty) => Ok(Found::Intent),
        Err(error) => Err(chain(&error)),
    }
}

/// What [`adopt_all`] found.
pub(crate) struct Adopted {
    pub(crate) inventory: Inventory,
    /// Directories to keep checking: those whose state is still undecided, and those whose shims are unreachable.
    pub(crate) open: Vec<RunnerKey>,
}

/// Adopts everything under `runners/`, many at a time. Running shims go into the registry.
///
/// # Errors
/// When the directory itself cannot be listed. A single one that cannot be read counts as unclear.
pub(crate) async fn adopt_all(
    launcher: &Launcher,
    registry: &Arc<Registry>,
    seen: Watermarks,
) -> io::Result<Adopted> {
    launcher.take_back(&registry.dir().runners());
    let mut inventory = Inventory { seen: seen.index, ..Inventory::default() };
    let mut open = Vec::new();
    for key in keys(registry.dir())? {
        if registry.dir().acknowledged(&key).exists() {
            inventory.settled.push(key);
        } else {
            open.push(key);
        }
    }
    let mut found = futures::stream::iter(open)
        .map(|key| async move {
            let found = look(launcher, registry.dir(), &key).await;
            (key, found)
        })
        .buffer_unordered(ADOPTIONS_MAX);
    let (mut live, mut silent) = (0_usize, Vec::new());
    while let Some((key, found)) = found.next().await {
        match found {
            Ok(Found::Live(client, report)) => {
                live += 1;
                inventory.observed.push(report);
                registry.insert(key, client);
            }
            Ok(Found::Silent(report, _)) => {
                live += 1;
                inventory.observed.push(report);
                silent.push(key);
            }
            Ok(Found::Ended(report)) => inventory.observed.push(report),
            Ok(Found::Intent) => inventory.intended.push(key),
            Err(error) => {
                warn!(runner = %key, error, "the state of a runner's directory cannot be determined yet");
                inventory.unclear.push(key);
            }
        }
    }
    let ended = inventory.observed.len() - live;
    info!(live, ended, settled = inventory.settled.len(), intended = inventory.intended.len(), "adopted");
    let open = inventory.unclear.iter().cloned().chain(silent).collect();
    Ok(Adopted { inventory, open })
}

/// Names under `runners/` that are epochs; other names are not ours.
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
