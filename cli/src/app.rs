//! One invocation: its global flags, its cluster and the connection to that.

use std::cell::OnceCell;

use crate::args::{Globals, Output};
use crate::client::Client;
use crate::context::{LOCAL, Target, resolve};
use crate::errors::Result;

/// What every command works with; nothing is read or dialled before it is needed.
#[derive(Debug)]
pub(crate) struct App {
    pub(crate) globals: Globals,
    target: OnceCell<Target>,
    client: OnceCell<Client>,
}

impl App {
    /// An invocation with these global flags.
    pub(crate) fn new(globals: Globals) -> Self {
        Self { globals, target: OnceCell::new(), client: OnceCell::new() }
    }

    /// How to print.
    pub(crate) fn output(&self) -> Output {
        self.globals.output()
    }

    /// The cluster that is meant.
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
                let target = self.target()?;
                let client = Client::new(target.dialer()?, self.globals.timeout, self.globals.debug);
                let next = if target.name == LOCAL { "stratavore up" } else { "" };
                Ok(self.client.get_or_init(|| client.with_unreached_next(next)))
            }
        }
    }
}
