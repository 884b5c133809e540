//! Gives a container's programs the variables of its user's login shell, as `userEnvProbe` of the devcontainer specification asks.

use std::time::Duration;

use crate::isolation::INIT;
use crate::isolation::devcontainer::{DevContainer, with_image_variables};
use crate::isolation::environment::{self, DIRECT_NAMES, Variables};
use crate::isolation::init::{ENVIRONMENT_MARK, PRINT_ENVIRONMENT};
use crate::isolation::sandbox::{BIN, OWN_PROGRAM};
use crate::isolation::setup::variables::{self, Places};
use crate::isolation::start_log::StartLog;
use crate::isolation::started::Started;
use crate::isolation::toolchains::SAVED_PATH;
use crate::isolation::warden::Warden;
use crate::isolation::wire::Run;

const TIMEOUT: Duration = Duration::from_secs(30);
/// They describe only the shell that was asked.
const SHELL_VARIABLES: [&str; 6] = ["PWD", "OLDPWD", "SHLVL", "_", "TERM", SAVED_PATH];
const ENTRYPOINT_LOG: &str = "/tmp/entrypoint.log";

impl Warden<'_> {
    /// Starts what a devcontainer runs beside the session. Returns the variables that a launch can override.
    pub(in crate::isolation) fn begin(
        &self,
        started: &Started,
        file: &DevContainer,
        log: &mut StartLog,
    ) -> Variables {
        let mut env = self.log_in(started, file, log);
        let inherited = |name: &str| match name {
            "PATH" => env.get(name).or_else(|| started.ready.env.get(name)).cloned(),
            "SSL_CERT_FILE" => std::env::var(name).ok(),
            _ => environment::given(name),
        };
        let places = Places::in_sandbox(&crate::isolation::sandbox::workspace(&self.context.project));
        let of_file = variables::of(&self.context.recipe.settings, &places, &inherited);
        env.extend(of_file);
        env
    }

    fn log_in(&self, started: &Started, file: &DevContainer, log: &mut StartLog) -> Variables {
        let mut env = self.toolchains.variables.clone();
        let Some(account) = started.ready.account.as_ref().filter(|_| started.ready.has_shell) else {
            return env;
        };
        let home = account.home.display().to_string();
        let of_account = [
            ("HOME", &home),
            ("USER", &account.name),
            ("SHELL", started.ready.env.get("SHELL").unwrap_or(&account.shell)),
        ];
        env.extend(of_account.map(|(name, value)| (name.into(), value.clone())));
        let completed = |env: &Variables, more: &Variables| {
            let known = started.ready.env.clone().into_iter().chain(env.clone()).collect();
            Variables::from_iter(
                more.iter().map(|(name, value)| (name.clone(), with_image_variables(value, &known))),
            )
        };
        env.extend(completed(&env, &file.container_env));
        env.extend(file.sidecars.iter().map(|sidecars| (DIRECT_NAMES.into(), sidecars.names().join(","))));

        let given = environment::for_build(Variables::new(), env.clone(), &self.context.sandbox);
        if !file.entrypoints.is_empty() {
            let script = format!("(\n{}\n) >{ENTRYPOINT_LOG} 2>&1 &", file.entrypoints.join("\n"));
            let mut job = Run {
                is_root: file.has_root_entrypoints,
                ..self.job(vec!["/bin/sh".into(), "-c".into(), script], given.clone())
            };
            job.env.extend(job.is_root.then(|| ("HOME".into(), "/root".into())));
            if let Err(error) = self.run_alone(started, job, TIMEOUT) {
                log.warn(format!("the container's entry points cannot be started: {error}"));
            }
        }
        if let Some(options) = file.probe.shell_options() {
            match self.probe(started, &account.shell, options, &given) {
                Some(found) => env.extend(found),
                None => log.warn(format!(
                    "the variables of {}'s profile are missing, because `{} {options}` fails or hangs",
                    account.name, account.shell
                )),
            }
        }
        env.extend(completed(&env, &file.remote_env));
        env.extend(file.folder.iter().map(|folder| ("PWD".into(), folder.path.display().to_string())));
        env
    }

    /// Returns the variables that the shell adds or changes.
    fn probe(&self, started: &Started, shell: &str, options: &str, given: &Variables) -> Option<Variables> {
        // An interactive shell complains that it has no terminal.
        let script = format!("exec \"$0\" {options} '{OWN_PROGRAM} {INIT} {PRINT_ENVIRONMENT}' 2>/dev/null");
        let job = self.job(vec!["/bin/sh".into(), "-c".into(), script, shell.into()], given.clone());
        let (_, output) = self.run_alone(started, job, TIMEOUT).ok()?;
        let output = String::from_utf8_lossy(&output);
        let mut found: Variables =
            serde_json::from_str(output.rsplit_once(ENVIRONMENT_MARK)?.1.lines().next()?).ok()?;
        found.retain(|name, value| {
            given.get(name) != Some(value) && !SHELL_VARIABLES.contains(&name.as_str())
        });
        if let Some((path, before)) =
            found.get_mut("PATH").zip(given.get("PATH").or_else(|| started.ready.env.get("PATH")))
        {
            let mut seen = std::collections::BTreeSet::from([BIN]);
            *path = Vec::from_iter(path.split(':').chain(before.split(':')).filter(|dir| seen.insert(dir)))
                .join(":");
        }
        Some(found)
    }
}
