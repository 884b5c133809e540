//! The host agent's connections to all reachable shims.
//!
//! The tasks that supervise runners add and remove connections; the tasks that serve users' requests look them up.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::data_dir::DataDir;
use crate::epoch::RunnerKey;
use crate::runner::Client;

/// The connections to running shims. A `Client` is one connection.
#[derive(Debug)]
pub(crate) struct Registry {
    dir: DataDir,
    clients: Mutex<BTreeMap<RunnerKey, Client>>,
}

impl Registry {
    pub(crate) fn new(dir: DataDir) -> Self {
        Self { dir, clients: Mutex::new(BTreeMap::new()) }
    }

    /// The host agent's data directory.
    pub(crate) fn data_dir(&self) -> &DataDir {
        &self.dir
    }

    pub(crate) fn insert(&self, key: RunnerKey, client: Client) {
        self.clients.lock().insert(key, client);
    }

    pub(crate) fn remove(&self, key: &RunnerKey) -> Option<Client> {
        self.clients.lock().remove(key)
    }

    pub(crate) fn client(&self, key: &RunnerKey) -> Option<Client> {
        self.clients.lock().get(key).cloned()
    }

    pub(crate) fn shim_clients(&self) -> Vec<(RunnerKey, Client)> {
        self.clients.lock().iter().map(|(key, client)| (key.clone(), client.clone())).collect()
    }

    /// Removes and returns every client.
    pub(crate) fn drain(&self) -> Vec<(RunnerKey, Client)> {
        std::mem::take(&mut *self.clients.lock()).into_iter().collect()
    }
}
