//! Points a runner at the model proxy, and defines what the proxy may know about runners.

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
use super::{Error, Owner, Plan, Sessions, blocking, locked};
use crate::account::Account;
use crate::config::ModelProxy;
use crate::epoch::RunnerKey;
use crate::membership::Membership;
use crate::runner::lives_elsewhere;
use crate::shim::{deadline, exit};

/// In the data directory.
pub(super) const DIRECTORY: &str = "proxy";
/// Beside it: a file for each variable, with the host's own keys.
const KEYS: &str = "keys";
/// Name prefix of an `exec`'s route, which lasts while the agent has its directory locked.
const EXEC: &str = "exec-";
const CA_BYTES_MAX: u64 = 4 << 20;

/// Held while the proxy is started, so that no caller reads the previous proxy's port.
static STARTING: Mutex<()> = Mutex::new(());

/// Entry of `stratavore-agent proxy`.
#[must_use]
pub fn main() -> ExitCode {
    watchdog::main(is_over)
}

/// S8: decided from the shim's files, so it needs no agent. A copied directory has a deadline that is never renewed.
fn is_over(dir: &Dir, runner: &str) -> bool {
    if runner.starts_with(EXEC) {
        return File::open(dir.of(runner)).map_or(true, |route| route.try_lock_shared().is_ok());
    }
    let dir = dir.0.join("../runners").join(runner);
    !dir.exists()
        || matches!(exit::read(&dir), Ok(Some(_)))
        || (deadline::has_passed(&dir) && !lives_elsewhere(&dir))
}

/// Restarts the proxy if all its processes were killed, and switches it to this agent's release.
pub(super) fn tend(dir: &Dir) -> io::Result<()> {
    let _alone = locked(&STARTING);
    if watchdog::is_needed(dir, is_over) { watchdog::ensure(dir, false).map(drop) } else { Ok(()) }
}

/// Removes the routes that need no last report, once their runner is gone; whether any is left.
pub(super) fn sweep(dir: &Dir) -> bool {
    let is_gone = |name: &str| {
        // A deadline may still be renewed.
        let runner = dir.0.join("../runners").join(name);
        is_over(dir, name) && (!runner.exists() || matches!(exit::read(&runner), Ok(Some(_))))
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

/// A client that is to be pointed at the proxy.
#[derive(Debug, Default)]
pub(super) struct Client {
    /// Of its route.
    pub(super) name: String,
    pub(super) kind: Kind,
    /// Chooses the member of a pool.
    pub(super) session: String,
    pub(super) epoch: u64,
    pub(super) project: String,
    pub(super) account: Option<Account>,
    /// First the secrets, then what the person has typed.
    pub(super) env: Vec<v1::EnvVar>,
    /// The names of the former.
    pub(super) secrets: Vec<String>,
}

impl Client {
    fn typed(&self) -> Variables {
        let is_secret = |at: usize, name: &String| {
            self.secrets.contains(name) && self.env[..at].iter().all(|earlier| earlier.name != *name)
        };
        let typed =
            self.env.iter().enumerate().filter(|(at, var)| is_login(&var.name) && !is_secret(*at, &var.name));
        typed.map(|(_, var)| (var.name.clone(), var.value.clone())).collect()
    }
}

/// An environment without real keys, and the logins in it that are members of pools.
type ProxiedEnv = (Vec<v1::EnvVar>, Vec<String>);

impl Sessions {
    /// Removes the keys from a runner's start request; returns the variables that now hold a secret under another name. May be repeated.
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
        let own = Arc::clone(self);
        let (env, logins) = blocking(move || Ok(own.route(client)?)).await?;
        start.env = env;
        Ok(logins)
    }

    /// The same for an `exec`, whose route lasts as long as the file is open.
    pub(super) async fn point_exec_at_proxy(
        self: &Arc<Self>,
        client: Client,
    ) -> (Vec<v1::EnvVar>, Option<File>) {
        if !self.needs_route(&client) {
            return (client.env, None);
        }
        let (own, name) = (Arc::clone(self), format!("{EXEC}{}", uuid::Uuid::new_v4().simple()));
        let keyless = client.env.iter().filter(|var| !is_login(&var.name)).cloned().collect();
        let routed = blocking(move || {
            let path = own.meter.dir.of(&name);
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
            let held = File::open(&path)?;
            held.lock()?;
            let routed = own.route(Client { name: name.clone(), ..client });
            if own.meter.dir.route(&name).is_none() {
                fs::remove_dir_all(path).ok();
            }
            Ok((routed?.0, Some(held)))
        });
        // On a full disk, users need `exec` to free space.
        routed.await.unwrap_or_else(|error| {
            tracing::warn!(%error, "an exec cannot be given a route to the model proxy, and runs without logins");
            (keyless, None)
        })
    }

    /// An account never has a real key, whatever the host's setting.
    fn has_proxy(&self, client: &Client) -> bool {
        self.config.model_proxy == ModelProxy::On || client.account.is_some()
    }

    fn needs_route(&self, client: &Client) -> bool {
        client.kind != Kind::Command
            || (self.has_proxy(client) && client.env.iter().any(|var| is_login(&var.name)))
    }

    /// Blocks.
    fn route(&self, client: Client) -> io::Result<ProxiedEnv> {
        let (data, dir, own) = (self.registry.dir(), &self.meter.dir, provider(client.kind));
        let mut env: Variables = client.env.iter().map(|var| (var.name.clone(), var.value.clone())).collect();
        // Other programs may not honour the proxy's URL, so `-e` is the way to give them a key.
        let typed = match (own, &client.account) {
            (None, None) => set_aside(&mut env, client.typed()),
            _ => Variables::new(),
        };
        let members = choose_accounts(&mut env, &client.session);
        let of_host = if own.is_some() { keys(&data.root().join(KEYS))? } else { Variables::new() };
        let route = match dir.route(&client.name) {
            Some(route) => route,
            None => {
                let host = Membership::load(data).map_err(io::Error::other)?.name;
                let metered = if client.kind == Kind::Command { "" } else { &client.session };
                let mut route = Route::new(metered, names::epoch(client.epoch), &client.project, &host)?;
                route.plan(own, &env, &members, self.has_proxy(&client).then_some(&of_host));
                if client.account.is_some() {
                    route.read_certificates(|path| certificates(&Owner::of(client.account.as_ref()), path));
                }
                if route.is_metered() || route.is_proxied() {
                    dir.save(&client.name, &route)?;
                }
                route
            }
        };
        self.meter.wake.notify_one();
        if route.is_proxied() {
            let _alone = locked(&STARTING);
            route.apply(&client.name, watchdog::ensure(dir, true)?, &mut env, &of_host)?;
        }
        env.extend(typed);
        Ok((
            env.into_iter().map(|(name, value)| v1::EnvVar { name, value }).collect(),
            members.into_keys().collect(),
        ))
    }
}

/// The programs also ignore a file that they cannot read.
fn certificates(owner: &Owner, path: &str) -> Vec<u8> {
    let mut bundle = Vec::new();
    owner
        .open(path.as_ref(), Access::Read)
        .and_then(|file| file.take(CA_BYTES_MAX).read_to_end(&mut bundle))
        .ok();
    bundle
}

fn keys(dir: &Path) -> io::Result<Variables> {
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

/// Called inside the runner, once the user's settings are in place: the environment without the proxy, if those settings bypass it.
pub(super) fn bypass(plan: &Plan) -> Option<Variables> {
    let own = provider(plan.start.kind)?;
    let mut env = std::env::vars().collect();
    stratavore_adapter::has_own_route(&plan.start, own.had_url(&env)?).then(|| {
        own.bypass(&mut env);
        env
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn s8_the_proxy_has_the_deadline_of_the_shim() {
        let data = tempfile::tempdir().unwrap();
        let (dir, runner) = (Dir(data.path().join(DIRECTORY)), data.path().join("runners/r"));
        [&dir.0, &runner].into_iter().for_each(|path| fs::create_dir_all(path).unwrap());
        assert!(!is_over(&dir, "r") && is_over(&dir, "gone"));
        for (deadline, wanted) in [(u64::MAX, false), (crate::clock::boottime_ns(), true)] {
            fs::write(runner.join("deadline"), deadline.to_string()).unwrap();
            assert_eq!(is_over(&dir, "r"), wanted);
        }
    }
}
