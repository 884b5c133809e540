//! How a session's runner is pointed at the model proxy, and what that may know of runners.

use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Mutex;

use stratavore_adapter::Kind;
use stratavore_journal::names;
use stratavore_proto::v1;
pub use stratavore_proxy::keeper::ARGUMENT;
use stratavore_proxy::{Dir, Provider, Route, Variables, choose_accounts, keeper};

use super::{Plan, Sessions, locked};
use crate::config::ModelProxy;
use crate::membership::Membership;
use crate::runner::lives_elsewhere;
use crate::shim::{deadline, exit};

/// In the data directory.
pub(super) const DIRECTORY: &str = "proxy";
/// Beside it: a file for each variable, with the host's own keys.
const KEYS: &str = "keys";

/// Held while the proxy is started, so that nobody reads the port of the one before.
static STARTING: Mutex<()> = Mutex::new(());

/// Entry of `stratavore-agent proxy`.
#[must_use]
pub fn main() -> ExitCode {
    keeper::main(is_over)
}

/// S8: by what the shim writes, so it needs no agent. The copy of a directory has a deadline that nobody renews.
fn is_over(dir: &Dir, runner: &str) -> bool {
    let dir = dir.0.join("../runners").join(runner);
    !dir.exists()
        || matches!(exit::read(&dir), Ok(Some(_)))
        || (deadline::has_passed(&dir) && !lives_elsewhere(&dir))
}

/// Starts the proxy again if all of it was killed, and has it change to this agent's release.
pub(super) fn tend(dir: &Dir) -> io::Result<()> {
    let _alone = locked(&STARTING);
    if keeper::is_needed(dir, is_over) { keeper::ensure(dir, false).map(drop) } else { Ok(()) }
}

const fn provider(kind: Kind) -> Option<Provider> {
    match kind {
        Kind::Claude => Some(Provider::ANTHROPIC),
        Kind::Codex => Some(Provider::OPENAI),
        Kind::Acp | Kind::Command => None,
    }
}

/// The environment of an agent program. May be repeated; blocks.
pub(super) fn environment(
    sessions: &Sessions,
    plan: &mut Plan,
    env: Vec<v1::EnvVar>,
) -> io::Result<Vec<v1::EnvVar>> {
    let (data, dir) = (sessions.registry.dir(), &sessions.meter.dir);
    let mut env: Variables = env.into_iter().map(|var| (var.name, var.value)).collect();
    let (members, of_host) = (choose_accounts(&mut env, &plan.start.session), keys(&data.root().join(KEYS))?);
    plan.start.secrets.extend(members.keys().cloned());
    let route = match dir.route(&plan.runner) {
        Some(route) => route,
        None => {
            let host = Membership::load(data).map_err(io::Error::other)?.name;
            let mut route = Route::new(&plan.start.session, names::epoch(plan.epoch), &plan.project, &host)?;
            if let Some(own) = provider(plan.start.kind) {
                route.plan(
                    own,
                    &env,
                    &members,
                    (sessions.config.model_proxy == ModelProxy::On).then_some(&of_host),
                );
            }
            dir.save(&plan.runner, &route)?;
            route
        }
    };
    if route.is_proxied() {
        let _alone = locked(&STARTING);
        route.apply(&plan.runner, keeper::ensure(dir, true)?, &mut env, &of_host)?;
    }
    Ok(env.into_iter().map(|(name, value)| v1::EnvVar { name, value }).collect())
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

/// Within the runner, when the person's settings are there: the environment without the proxy, if they lead past it.
pub(super) fn bypass(plan: &Plan) -> Option<Variables> {
    let data = plan.start.dir.ancestors().nth(3)?;
    let (route, own) = (Dir(data.join(DIRECTORY)).route(&plan.runner)?, provider(plan.start.kind)?);
    stratavore_adapter::has_own_route(&plan.start, route.has_given_url(own)?).then(|| {
        let mut env = std::env::vars().collect();
        route.undo(own, &mut env);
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
        [&dir.0, &runner].into_iter().for_each(|path| std::fs::create_dir_all(path).unwrap());
        assert!(!is_over(&dir, "r") && is_over(&dir, "gone"));
        for (deadline, wanted) in [(u64::MAX, false), (crate::clock::boottime_ns(), true)] {
            std::fs::write(runner.join("deadline"), deadline.to_string()).unwrap();
            assert_eq!(is_over(&dir, "r"), wanted);
        }
    }
}
