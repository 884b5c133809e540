//! Builds the process for `stratavore exec`, which runs a user's command in the work tree of a coding-agent session. This file
//! chooses the process's Unix account and environment.
//!
//! The process can be made to send its model requests through the host's model proxy, so that it needs no real API keys. Its
//! environment then holds substitute keys. The proxy's settings for that process are called its *route*.

use std::fs::File;

use stratavore_proto::v1;
use tokio::process::Command;

use super::journal::SECRET_BYTES_MIN;
use super::proxy::Client;
use super::secrets::SecretValues;
use super::{Error, SessionRun, run_blocking, session_env_vars};
use crate::isolation;
use crate::runner::base_environment;

/// A command that is ready to be spawned.
#[derive(Debug)]
pub(crate) struct Exec {
    pub(crate) command: Command,
    /// The uid to run as, if the session is isolated, which means that it runs under one person's own Unix account.
    pub(crate) uid: Option<u32>,
    /// A locked file, if the command has a route. The route is valid only while this handle stays open.
    pub(crate) proxy_route_lock: Option<File>,
}

impl SessionRun {
    /// Prepares the process for `command_line`. `request` holds the caller's name, environment variables and secrets.
    pub(crate) async fn prepare_exec(
        &self,
        command_line: Vec<String>,
        request: v1::TunnelStream,
    ) -> Result<Exec, Error> {
        let v1::TunnelStream { mut env, secrets: mut secret_names, person: caller, .. } = request;
        // `plan` holds what was chosen for the session when it started, such as its Unix account and its network port.
        let account = self.plan.account.clone();
        // If the session runs under another person's account or in their sandbox, the caller's secrets are left out, because that person's
        // processes could read them. A later entry of the same name is the launch's.
        let sandbox = self.plan.sandbox.as_ref();
        if account.as_ref().is_some_and(|account| account.person != caller)
            || (sandbox.is_some() && self.plan.person != caller)
        {
            for name in std::mem::take(&mut secret_names) {
                if let Some(at) = env.iter().position(|var| var.name == name) {
                    env.remove(at);
                }
            }
        }
        let values = env
            .iter()
            .filter(|var| secret_names.contains(&var.name) && stratavore_proto::is_hidden_in_files(&var.name))
            .map(|var| var.value.clone());
        let new = Vec::from_iter(
            values.filter(|value| value.len() >= SECRET_BYTES_MIN && !self.secrets.has(value)),
        );
        if !new.is_empty() {
            let dir = self.session_dir.clone();
            let plan = self.plan.clone();
            let sessions = self.sessions.clone();
            let sorted =
                run_blocking(move || Ok(SecretValues::sort(&sessions, &dir, &plan, new, Vec::new()))).await?;
            self.sessions
                .exec_secrets
                .lock()
                .entry(self.session_dir.session.clone())
                .or_default()
                .extend(sorted.hidden);
        }

        let uid = account.as_ref().map(|account| account.uid);
        let mut command = Command::from(match sandbox {
            Some(_) => {
                isolation::sandboxed_exec_command(&self.session_dir.plan_path(self.plan.epoch), command_line)
            }
            None => isolation::exec_command(account.as_ref(), command_line),
        });
        let account_variables = account.iter().flat_map(|account| account.env_vars());
        let base_env: Vec<_> = base_environment().into_iter().chain(account_variables).collect();
        let proxy_client = Client {
            session: self.session_dir.session.clone(),
            epoch: self.plan.epoch,
            project: self.plan.project.clone(),
            // Budgets know a person without the kind of actor.
            payer: Some(v1::Payer {
                person: caller.trim_start_matches("user/").into(),
                runner: String::new(),
            }),
            account,
            confinement: sandbox.map(super::proxy::confinement),
            env,
            secrets: secret_names,
            ..Client::default()
        };
        let (env, proxy_route_lock) = self.sessions.point_exec_at_proxy(proxy_client).await;
        let mut env: Vec<_> =
            session_env_vars(&self.session_dir.session, self.plan.port).into_iter().chain(env).collect();
        if sandbox.is_some() {
            env = isolation::environment::for_outside(env, &self.sessions.config);
        } else {
            command.current_dir(self.plan.start.working_dir());
        }
        let inherited = |name: &str| {
            base_env.iter().chain(&env).rfind(|var| var.name == name).map(|var| var.value.clone())
        };
        let mut of_file = self.plan.variables_on_host(&inherited);
        of_file.retain(|name, _| name == "PATH" || env.iter().all(|var| var.name != *name));
        command.envs(base_env.into_iter().chain(env).map(|var| (var.name, var.value))).envs(of_file);
        Ok(Exec { command, uid, proxy_route_lock })
    }
}
