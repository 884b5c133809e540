//! One invocation: its global flags, its cluster and the connection to that cluster.

use std::cell::{Cell, OnceCell};

use stratavore_proto::access::Access;

use crate::args::{Globals, Output};
use crate::client::{self, Client, Route};
use crate::context::{LOCAL, Target, resolve};
use crate::errors::Result;

/// The state that every command works with; nothing is read or dialled before it is needed.
#[derive(Debug)]
pub(crate) struct App {
    pub(crate) globals: Globals,
    target: OnceCell<Target>,
    client: OnceCell<Client>,
    prefers_runner_access: Cell<bool>,
}

impl App {
    /// An invocation with these global flags.
    pub(crate) fn new(globals: Globals) -> Self {
        Self {
            globals,
            target: OnceCell::new(),
            client: OnceCell::new(),
            prefers_runner_access: Cell::new(false),
        }
    }

    /// How to print.
    pub(crate) fn output(&self) -> Output {
        self.globals.output()
    }

    /// The selected cluster.
    ///
    /// # Errors
    /// When there is no such context, or it cannot be read.
    pub(crate) fn target(&self) -> Result<&Target> {
        match self.target.get() {
            Some(target) => Ok(target),
            None => {
                let target = resolve(&self.globals)?;
                Ok(self.target.get_or_init(|| target))
            }
        }
    }

    /// Inside a runner, act as that runner even if the host's user has a login. Before the first call.
    pub(crate) fn prefer_runner_access(&self) {
        self.prefers_runner_access.set(true);
    }

    /// The access of the runner that calls are made as: used inside a runner, when no cluster is named and there is no login.
    pub(crate) fn runner_access(&self) -> Option<Access> {
        let Globals { context, cluster, config, .. } = &self.globals;
        let has_no_login = || self.target().is_err_and(|failure| failure.is_no_context());
        let is_unnamed = context.is_none() && cluster.is_empty() && config.is_none();
        client::runner_access().filter(|_| is_unnamed && (self.prefers_runner_access.get() || has_no_login()))
    }

    /// The cluster and the connection to it, if the command needed them.
    pub(crate) fn used(&self) -> Option<(&Target, &Client)> {
        self.target.get().zip(self.client.get())
    }

    /// The connection to it, not dialled before its first call.
    ///
    /// # Errors
    /// As [`Self::target`], or when its certificates do not parse.
    pub(crate) fn client(&self) -> Result<&Client> {
        match self.client.get() {
            Some(client) => Ok(client),
            None => {
                if let Some(access) = self.runner_access() {
                    let client = Client::new(Route::Agent(access), self.globals.timeout, self.globals.debug);
                    return Ok(self.client.get_or_init(|| client));
                }
                let target = self.target()?;
                let client = Client::new(target.dialer()?, self.globals.timeout, self.globals.debug);
                let next = if target.name == LOCAL { "stratavore up" } else { "" };
                Ok(self.client.get_or_init(|| client.with_unreached_next(next)))
            }
        }
    }
}
