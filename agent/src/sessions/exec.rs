//! Builds the process for `stratavore exec`, which runs a user's command in a session's work tree. This file chooses the
//! process's Unix account and environment.

use std::fs::File;

use stratavore_proto::v1;
use tokio::process::Command;

use super::proxy::Client;
use super::{Error, SessionRun, entrypoint, variables};
use crate::runner::base_environment;

/// A command that is ready to be spawned.
#[derive(Debug)]
pub(crate) struct Exec {
    pub(crate) command: Command,
    /// The uid of the session's Unix account, if the session is isolated under one.
    pub(crate) uid: Option<u32>,
    /// The lock on the command's route through the host's proxy for model requests. The command's API keys work while this file is open.
    pub(crate) route: Option<File>,
}

impl SessionRun {
    /// Prepares the command line `words`. `caller` holds the name, environment variables and secrets of the person who runs it.
    pub(crate) async fn exec(&self, words: Vec<String>, caller: v1::TunnelStream) -> Result<Exec, Error> {
        let v1::TunnelStream { mut env, mut secrets, person, .. } = caller;
        let account = self.plan.account.clone();
        // If the session runs under another person's account, the caller's secrets are left out, because that person's runners
        // could read them. `secrets` holds only their names; the variables themselves come first in `env`.
        if account.as_ref().is_some_and(|account| account.person != person) {
            env.drain(..std::mem::take(&mut secrets).len().min(env.len()));
        }
        let uid = account.as_ref().map(|account| account.uid);
        let account_variables = account.iter().flat_map(|account| account.variables());
        let base: Vec<_> = base_environment()
            .into_iter()
            .chain(account_variables)
            .chain(variables(&self.session_dir.session, self.plan.port))
            .collect();
        let client =
            Client { session: self.session_dir.session.clone(), account, env, secrets, ..Client::default() };
        let (env, route) = self.sessions.point_exec_at_proxy(client).await;
        // The agent's own binary is started first, and then runs `words`.
        let mut command = Command::new(entrypoint::OWN_PROGRAM);
        // The uid must change before the exec, because the caller's environment can make the dynamic loader run any code.
        match uid {
            Some(uid) => command.uid(uid).gid(uid).arg(entrypoint::EXEC_ISOLATED),
            None => command.arg(entrypoint::EXEC),
        };
        command.args(words).current_dir(self.tree());
        command.env_clear().envs(base.into_iter().chain(env).map(|var| (var.name, var.value)));
        Ok(Exec { command, uid, route })
    }
}
