//! [`App`] holds the state of one run of the `stratavore` program: the global flags, the selected cluster and the client for it.
//! Every command receives the `App`. A cluster is selected by a context.
//!
//! A process inside a runner can call the cluster without a context, under the runner's identity. Such calls go through the host
//! agent.

use std::cell::{Cell, OnceCell};

use stratavore_proto::access::Access;

use crate::args::{Globals, Output};
use crate::client::{self, Client, Route};
use crate::context::{LOCAL, Target, resolve};
use crate::errors::Result;

/// The state that every command works with. It reads the context and connects only when a command first needs them.
#[derive(Debug)]
pub(crate) struct App {
    pub(crate) globals: Globals,
    /// The selected cluster.
    target: OnceCell<Target>,
    client: OnceCell<Client>,
    /// Set by [`Self::prefer_runner_access`].
    prefers_runner_access: Cell<bool>,
}

impl App {
    pub(crate) fn new(globals: Globals) -> Self {
        Self {
            globals,
            target: OnceCell::new(),
            client: OnceCell::new(),
            prefers_runner_access: Cell::new(false),
        }
    }

    /// Whether results are printed as tables or as JSON.
    pub(crate) fn output(&self) -> Output {
        self.globals.output()
    }

    /// Returns the selected cluster, and reads its context on the first call.
    ///
    /// # Errors
    /// Fails when there is no such context, or it cannot be read.
    pub(crate) fn target(&self) -> Result<&Target> {
        match self.target.get() {
            Some(target) => Ok(target),
            None => {
                let target = resolve(&self.globals)?;
                Ok(self.target.get_or_init(|| target))
            }
        }
    }

    /// Makes calls to the cluster prefer the runner's identity to the Unix user's context. This has no effect outside a runner.
    /// Call it before the first [`Self::client`].
    pub(crate) fn prefer_runner_access(&self) {
        self.prefers_runner_access.set(true);
    }

    /// Returns the runner's credentials if calls should go through the host agent under the runner's identity. That is the case
    /// when this process is inside a runner, no flag selects a cluster, and either there is no context or
    /// [`Self::prefer_runner_access`] was called.
    pub(crate) fn runner_access(&self) -> Option<Access> {
        let Globals { context, cluster, config, .. } = &self.globals;
        let has_no_context = || self.target().is_err_and(|failure| failure.is_no_context());
        let no_cluster_flag = context.is_none() && cluster.is_empty() && config.is_none();
        client::runner_access()
            .filter(|_| no_cluster_flag && (self.prefers_runner_access.get() || has_no_context()))
    }

    /// Returns the cluster and its client if the command has used both.
    pub(crate) fn target_and_client_if_used(&self) -> Option<(&Target, &Client)> {
        self.target.get().zip(self.client.get())
    }

    /// Nobody answers the node's pings while a prompt waits. The next request would find the connection broken, and could not tell
    /// whether it had taken effect.
    pub(crate) fn hang_up(&self) {
        if let Some(client) = self.client.get() {
            client.disconnect();
        }
    }

    /// See [`Client::accept_any_release`]. If there is no client, the command's first call reports why.
    pub(crate) fn accept_any_release(&self) {
        if let Ok(client) = self.client() {
            client.accept_any_release();
        }
    }

    /// Returns the client for the selected cluster. The client connects at its first call.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::target`], and when the context's certificates do not parse.
    pub(crate) fn client(&self) -> Result<&Client> {
        match self.client.get() {
            Some(client) => Ok(client),
            None => {
                if let Some(access) = self.runner_access() {
                    let client =
                        Client::new(Route::HostAgent(access), self.globals.timeout, self.globals.debug);
                    // A runner may not read the cluster's status.
                    client.accept_any_release();
                    return Ok(self.client.get_or_init(|| client));
                }
                let target = self.target()?;
                let client = Client::new(target.dialer()?, self.globals.timeout, self.globals.debug);
                // `LOCAL` is the context of the cluster that `stratavore up` starts on this machine.
                let suggested_command = if target.name == LOCAL { "stratavore up" } else { "" };
                Ok(self.client.get_or_init(|| client.with_unreachable_advice(suggested_command)))
            }
        }
    }
}
