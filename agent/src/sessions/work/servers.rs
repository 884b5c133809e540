//! Gives the checks of a session their database servers. A server that is missing or has died says nothing about the files, so its
//! failure stands in for the checks.

use std::cell::{Cell, RefCell};

use super::{Steward, checks};
use crate::isolation::say;
use crate::isolation::setup::Recipe;
use crate::isolation::setup::servers::{Failure, Servers};
use crate::isolation::setup::variables::Places;
use crate::isolation::start_log::{Phase, StartLog};
use crate::sessions::core::verdict::Finding;
use crate::sessions::journal::redact;

const KEY: &str = "workspace.services";
/// Completes a sentence about [`KEY`].
const NO_PRIVATE_NETWORK: &str = "is not started without a sandbox, because the usual ports could belong to real databases on the \
    host; use --isolation sandbox or container";

/// The servers of a sandbox, and the state of their data.
#[derive(Debug)]
pub(super) struct Databases<'a> {
    servers: RefCell<Servers>,
    recipe: &'a Recipe,
    /// They have failed at the session's start, which the model cannot have caused.
    has_never_run: bool,
    /// Nothing has used them since `workspace.refresh`.
    is_fresh: Cell<bool>,
}

fn show_log(failure: &Failure, secrets: &[String]) -> String {
    let log = redact(secrets, failure.log.clone());
    log.lines().for_each(|line| say(&format!("  {line:.500}")));
    log
}

impl<'a> Steward<'a> {
    /// For a session's start. Returns whether `workspace.refresh` may run.
    pub(in crate::sessions) fn start_servers(&mut self, recipe: &'a Recipe, log: &mut StartLog) -> bool {
        if recipe.settings.servers.is_empty() {
            return true;
        } else if self.work.lacks_private_network {
            log.warn_of_shortfall(format!(
                "`{KEY}` {NO_PRIVATE_NETWORK}; `workspace.refresh` and the checks do not run either"
            ));
            return false;
        }
        let mut servers = Servers::new(&recipe.settings.servers, &Places::in_sandbox(&self.start.tree));
        let result = log.time(Phase::Services, |_| servers.start());
        let has_never_run = result.is_err();
        match result {
            Ok(notes) => notes.into_iter().for_each(|text| log.warn(text)),
            Err(failure) => {
                let output = show_log(&failure, &self.secrets);
                log.warn(failure.to_string());
                if log.setup_failure.is_none() {
                    log.setup_failure = Some(failure.to_string());
                    log.setup_output = Some(output);
                }
            }
        }
        // The checks of a plain command may look at what it has stored.
        let is_fresh = self.work.purpose != super::Purpose::Session
            || self.start.kind == stratavore_adapter::Kind::Command;
        self.databases = Some(Databases {
            servers: servers.into(),
            recipe,
            has_never_run,
            is_fresh: (is_fresh && !has_never_run).into(),
        });
        !has_never_run
    }

    /// Empties the servers before a run of the checks, as CI does. Otherwise the agent's rows or migrations could decide it.
    pub(super) fn renew_servers(&self) -> Result<(), Box<Finding>> {
        if self.work.lacks_private_network {
            return Err(Finding::new(KEY, NO_PRIVATE_NETWORK.into(), None).into());
        }
        let Some(databases) = self.databases.as_ref().filter(|databases| !databases.is_fresh.replace(false))
        else {
            return Ok(());
        };
        say("starting the database servers again, with empty data");
        databases.servers.borrow_mut().start().map_err(|failure| {
            let log = show_log(&failure, &self.secrets);
            Finding::new(KEY, format!("is not ready: {failure}"), (!databases.has_never_run).then_some(log))
        })?;
        let Some(command) = &databases.recipe.settings.refresh else { return Ok(()) };
        // As at the start, only the script's last command decides.
        let found = checks::run(
            &format!("set +e\n{command}"),
            &self.start.tree,
            databases.recipe.timeout(),
            &self.secrets,
        );
        if found.has_failed() {
            return Err(Finding::new("workspace.refresh", found.result.failure, found.output).into());
        }
        Ok(())
    }

    /// Call it after the check with this label.
    pub(super) fn find_dead_server(&self, label: &str) -> Option<Finding> {
        let failure = self.databases.as_ref()?.servers.borrow_mut().find_dead()?;
        let log = show_log(&failure, &self.secrets);
        Some(Finding::new(KEY, format!("failed during `{label:.80}`: {failure}"), Some(log)))
    }
}
