//! A user's command in a session's tree: the account it runs under, and its environment.

use std::fs::File;

use stratavore_proto::v1;
use tokio::process::Command;

use super::proxy::Client;
use super::{Error, SessionRun, entrypoint, variables};
use crate::runner::base_environment;

/// Ready to be spawned.
#[derive(Debug)]
pub(crate) struct Exec {
    pub(crate) command: Command,
    /// The uid of the session's account.
    pub(crate) uid: Option<u32>,
    /// Its keys work for as long as this is open.
    pub(crate) route: Option<File>,
}

impl SessionRun {
    pub(crate) async fn exec(&self, words: Vec<String>, caller: v1::TunnelStream) -> Result<Exec, Error> {
        let v1::TunnelStream { mut env, mut secrets, person, .. } = caller;
        let account = self.plan.account.clone();
        // The runners of a colleague's account could read them.
        if account.as_ref().is_some_and(|account| account.person != person) {
            env.drain(..std::mem::take(&mut secrets).len().min(env.len()));
        }
        let uid = account.as_ref().map(|account| account.uid);
        let own = account.iter().flat_map(|account| account.variables());
        let base: Vec<_> = base_environment()
            .into_iter()
            .chain(own)
            .chain(variables(&self.session_dir.session, self.plan.port))
            .collect();
        let client =
            Client { session: self.session_dir.session.clone(), account, env, secrets, ..Client::default() };
        let (env, route) = self.sessions.point_exec_at_proxy(client).await;
        let mut command = Command::new(entrypoint::OWN_PROGRAM);
        // Before the exec, since the environment can choose what the loader runs.
        match uid {
            Some(uid) => command.uid(uid).gid(uid).arg(entrypoint::EXEC_ISOLATED),
            None => command.arg(entrypoint::EXEC),
        };
        command.args(words).current_dir(self.tree());
        command.env_clear().envs(base.into_iter().chain(env).map(|var| (var.name, var.value)));
        Ok(Exec { command, uid, route })
    }
}
