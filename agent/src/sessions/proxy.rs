//! Points runners at the model proxy. The proxy is a process on this host that forwards their requests to a model provider. It counts
//! the usage, and keeps the real API keys from the runners. Each runner gets a route, which is a directory with the proxy's settings for
//! that runner. A route is metered if its usage is counted, and proxied if its requests pass through the proxy. This file also tells the
//! proxy when a runner has ended.
//!
//! A login is an environment variable with a provider's credentials. A pool is a set of logins for one provider, of which each
//! session uses one.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::{Arc, Mutex};

use stratavore_adapter::Kind;
use stratavore_journal::names;
use stratavore_proto::v1;
pub use stratavore_proxy::watchdog::ARGUMENT;
use stratavore_proxy::{Dir, Provider, Route, Variables, choose_accounts, is_login, set_aside, watchdog};

use super::owner::Access;
use super::{Error, Owner, RunPlan, Sessions, blocking, locked};
use crate::account::Account;
use crate::config::ModelProxy;
use crate::epoch::RunnerKey;
use crate::membership::Membership;
use crate::runner::lives_elsewhere;
use crate::shim::{deadline, exit};

/// The proxy's directory within the agent's data directory.
pub(super) const DIRECTORY: &str = "proxy";
/// A directory within the agent's data directory that holds the host's own API keys, in one file for each variable.
const KEYS: &str = "keys";
/// The prefix of the name of a route for `stratavore exec`. Such a route is valid while the agent holds a lock on its directory.
const EXEC: &str = "exec-";
const CA_BYTES_MAX: u64 = 4 << 20;

/// Held while the proxy is started, so that no caller reads the previous proxy's port.
static STARTING: Mutex<()> = Mutex::new(());

/// Entry of `stratavore-agent proxy`.
#[must_use]
pub fn main() -> ExitCode {
    watchdog::main(has_ended)
}

/// Whether the proxy must refuse the requests of a runner: it has ended, or its deadline for running without contact to the cluster
/// has passed (rule S8 in docs/protocol.md). This reads the files of the runner's shim (its supervising process), so it works while
/// the agent is down. The deadline is ignored if the data directory is a copy and the shim renews the original.
fn has_ended(dir: &Dir, runner: &str) -> bool {
    if runner.starts_with(EXEC) {
        return File::open(dir.of(runner)).map_or(true, |route| route.try_lock_shared().is_ok());
    }
    let runner_dir = dir.0.join("../runners").join(runner);
    !runner_dir.exists()
        || matches!(exit::read(&runner_dir), Ok(Some(_)))
        || (deadline::has_passed(&runner_dir) && !lives_elsewhere(&runner_dir))
}

/// Restarts the proxy if all its processes were killed, and switches it to this agent's release.
pub(super) fn ensure_running(dir: &Dir) -> io::Result<()> {
    let _guard = locked(&STARTING);
    let may_move_port = false;
    if watchdog::is_needed(dir, has_ended) { watchdog::ensure(dir, may_move_port).map(drop) } else { Ok(()) }
}

/// Removes the routes of ended runners whose usage is not counted, since they need no last report. Returns whether any such route
/// remains.
pub(super) fn remove_ended_routes(dir: &Dir) -> bool {
    let is_gone = |name: &str| {
        // A passed deadline is not enough here, because it may still be renewed.
        let runner = dir.0.join("../runners").join(name);
        has_ended(dir, name) && (!runner.exists() || matches!(exit::read(&runner), Ok(Some(_))))
    };
    let mut names = dir.runners();
    names.retain(|name| dir.route(name).is_some_and(|route| !route.is_metered()));
    names.retain(|name| !is_gone(name) || fs::remove_dir_all(dir.of(name)).is_err());
    !names.is_empty()
}

const fn provider(kind: Kind) -> Option<Provider> {
    match kind {
        Kind::Claude => Some(Provider::ANTHROPIC),
        Kind::Codex => Some(Provider::OPENAI),
        Kind::Acp | Kind::Command => None,
    }
}

/// A runner, or a command of `stratavore exec`, that is to be pointed at the proxy.
#[derive(Debug, Default)]
pub(super) struct Client {
    /// The name of its route.
    pub(super) name: String,
    /// Which coding agent it runs, if any.
    pub(super) kind: Kind,
    /// The session's id, which also decides which login of a pool is used.
    pub(super) session: String,
    /// The runner's epoch, which identifies one start of it, packed into a number.
    pub(super) epoch: u64,
    pub(super) project: String,
    /// The Unix account under which it runs, if it is isolated.
    pub(super) account: Option<Account>,
    /// The environment: first the secrets that the cluster stores, then the variables that the user gave with `-e`.
    pub(super) env: Vec<v1::EnvVar>,
    /// The names of the secrets in `env`.
    pub(super) secrets: Vec<String>,
}

impl Client {
    /// The logins that the user gave with `-e`.
    fn explicit_logins(&self) -> Variables {
        // Secrets come first in `env`, so a later variable with a secret's name is one that the user gave.
        let is_secret = |at: usize, name: &String| {
            self.secrets.contains(name) && self.env[..at].iter().all(|earlier| earlier.name != *name)
        };
        let explicit_logins =
            self.env.iter().enumerate().filter(|(at, var)| is_login(&var.name) && !is_secret(*at, &var.name));
        explicit_logins.map(|(_, var)| (var.name.clone(), var.value.clone())).collect()
    }
}

/// An environment without real keys, and the names of the logins in it that were taken from pools.
type ProxiedEnv = (Vec<v1::EnvVar>, Vec<String>);

impl Sessions {
    /// Replaces the real keys in a runner's start request. Returns the names of the variables that now hold a login from a pool.
    /// The call is idempotent.
    pub(super) async fn point_at_proxy(
        self: &Arc<Self>,
        key: &RunnerKey,
        start: &mut v1::RunnerStart,
        account: Option<&Account>,
    ) -> Result<Vec<String>, Error> {
        let session = start.session.as_ref();
        let client = Client {
            name: key.to_string(),
            kind: session.and_then(|spec| Kind::parse(&spec.agent)).unwrap_or_default(),
            session: session.map_or_else(|| key.runner().into(), |spec| spec.id.clone()),
            epoch: names::number(key.epoch().into()),
            project: start.project.clone(),
            account: account.cloned(),
            env: std::mem::take(&mut start.env),
            secrets: start.secrets.clone(),
        };
        if !self.needs_route(&client) {
            start.env = client.env;
            return Ok(Vec::new());
        }
        let sessions = Arc::clone(self);
        let (env, logins) = blocking(move || Ok(sessions.route(client)?)).await?;
        start.env = env;
        Ok(logins)
    }

    /// Returns the environment without real keys for `stratavore exec`, and a file that keeps the route valid while it is open.
    pub(super) async fn point_exec_at_proxy(
        self: &Arc<Self>,
        client: Client,
    ) -> (Vec<v1::EnvVar>, Option<File>) {
        if !self.needs_route(&client) {
            return (client.env, None);
        }
        let (sessions, name) = (Arc::clone(self), format!("{EXEC}{}", uuid::Uuid::new_v4().simple()));
        let keyless = client.env.iter().filter(|var| !is_login(&var.name)).cloned().collect();
        let routed = blocking(move || {
            let path = sessions.meter.dir.of(&name);
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
            let lock = File::open(&path)?;
            lock.lock()?;
            let routed = sessions.route(Client { name: name.clone(), ..client });
            if sessions.meter.dir.route(&name).is_none() {
                fs::remove_dir_all(path).ok();
            }
            Ok((routed?.0, Some(lock)))
        });
        // The command runs even without a route, because users need `exec` to free space on a full disk.
        routed.await.unwrap_or_else(|error| {
            tracing::warn!(%error, "an exec cannot be given a route to the model proxy, and runs without logins");
            (keyless, None)
        })
    }

    /// A runner that is isolated under a Unix account never gets a real key, even if the host has the proxy switched off.
    fn has_proxy(&self, client: &Client) -> bool {
        self.config.model_proxy == ModelProxy::On || client.account.is_some()
    }

    fn needs_route(&self, client: &Client) -> bool {
        client.kind != Kind::Command
            || (self.has_proxy(client) && client.env.iter().any(|var| is_login(&var.name)))
    }

    /// Creates the client's route unless it exists, and starts the proxy if the route needs it. It blocks.
    fn route(&self, client: Client) -> io::Result<ProxiedEnv> {
        let (data, dir, own_provider) = (self.registry.dir(), &self.meter.dir, provider(client.kind));
        let mut env: Variables = client.env.iter().map(|var| (var.name.clone(), var.value.clone())).collect();
        // A program that Stratavore does not know may ignore the proxy's URL, so a key that the user gave with `-e` reaches it
        // unchanged.
        let explicit_logins = match (own_provider, &client.account) {
            (None, None) => set_aside(&mut env, client.explicit_logins()),
            _ => Variables::new(),
        };
        // This replaces each pool in `env` by one of its logins. The accounts meant here are a provider's, not Unix accounts.
        let pool_logins = choose_accounts(&mut env, &client.session);
        let host_keys =
            if own_provider.is_some() { read_host_keys(&data.root().join(KEYS))? } else { Variables::new() };
        let route = match dir.route(&client.name) {
            Some(route) => route,
            None => {
                let host = Membership::load(data).map_err(io::Error::other)?.name;
                // The usage of a route without a session is not counted.
                let session = if client.kind == Kind::Command { "" } else { &client.session };
                let mut route = Route::new(session, names::epoch(client.epoch), &client.project, &host)?;
                route.plan(own_provider, &env, &pool_logins, self.has_proxy(&client).then_some(&host_keys));
                if client.account.is_some() {
                    route.read_certificates(|path| certificates(&Owner::of(client.account.as_ref()), path));
                }
                if route.is_metered() || route.is_proxied() {
                    dir.save(&client.name, &route)?;
                }
                route
            }
        };
        // Wake the task that reports usage, which may have a new route to watch.
        self.meter.wake.notify_one();
        if route.is_proxied() {
            let _guard = locked(&STARTING);
            let may_move_port = true;
            let port = watchdog::ensure(dir, may_move_port)?;
            route.apply(&client.name, port, &mut env, &host_keys)?;
        }
        env.extend(explicit_logins);
        Ok((
            env.into_iter().map(|(name, value)| v1::EnvVar { name, value }).collect(),
            pool_logins.into_keys().collect(),
        ))
    }
}

/// Reads a bundle of CA certificates. An unreadable file counts as empty, as it does for the agent programs.
fn certificates(owner: &Owner, path: &str) -> Vec<u8> {
    let mut bundle = Vec::new();
    owner
        .open(path.as_ref(), Access::Read)
        .and_then(|file| file.take(CA_BYTES_MAX).read_to_end(&mut bundle))
        .ok();
    bundle
}

fn read_host_keys(dir: &Path) -> io::Result<Variables> {
    let files = dir.read_dir().into_iter().flatten().flatten();
    let named =
        files.filter_map(|file| file.file_name().into_string().ok()).filter(|name| !name.contains('.'));
    named
        .map(|name| match stratavore_settings::file::read(&dir.join(&name)) {
            Ok(text) => Ok((name, text.unwrap_or_default())),
            Err(error) => Err(io::Error::other(format!("{}: {error}", dir.join(name).display()))),
        })
        .collect()
}

/// Returns the environment without the proxy, if the user's settings for the coding agent choose their own way to the model. It is called
/// inside the runner, once those settings are in place.
pub(super) fn bypass(plan: &RunPlan) -> Option<Variables> {
    let own_provider = provider(plan.start.kind)?;
    let mut env = std::env::vars().collect();
    stratavore_adapter::has_own_route(&plan.start, own_provider.had_url(&env)?).then(|| {
        own_provider.bypass(&mut env);
        env
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn s8_the_proxy_refuses_a_runner_whose_deadline_has_passed() {
        let data = tempfile::tempdir().unwrap();
        let (dir, runner) = (Dir(data.path().join(DIRECTORY)), data.path().join("runners/r"));
        [&dir.0, &runner].into_iter().for_each(|path| fs::create_dir_all(path).unwrap());
        assert!(!has_ended(&dir, "r") && has_ended(&dir, "gone"));
        for (deadline, wanted) in [(u64::MAX, false), (crate::clock::boottime_ns(), true)] {
            fs::write(runner.join("deadline"), deadline.to_string()).unwrap();
            assert_eq!(has_ended(&dir, "r"), wanted);
        }
    }
}
