//! Finds out whether a task is waiting for the model provider or a registry.

use std::io::{BufReader, Read};
use std::time::Duration;

use stratavore_adapter::retry::{FIRST_DELAY, OUTAGE_FILE, Outage, RetryPolicy, Service};
use stratavore_proto::v1;
use stratavore_settings::agent::AgentSection;
use stratavore_settings::timer::Timer;

use super::journal::redact;
use super::owner::Access;
use super::session_run::SessionRun;
use crate::isolation::sandbox::RunDir;

const FILE_BYTES_MAX: u64 = 16 << 10;

pub(super) fn retry_policy(config: &AgentSection) -> RetryPolicy {
    RetryPolicy {
        limit: Duration::from_secs(config.retry_seconds.into()),
        first_delay: Timer::FirstRetry.length(FIRST_DELAY),
    }
}

/// The wait can be in the session itself, in the build of its environment, or in a fresh sandbox. This blocks.
pub(super) fn read(run: &SessionRun, secrets: &[String]) -> Option<v1::Outage> {
    let inside = || {
        let path = run.session_dir.coding_agent_home().join(OUTAGE_FILE);
        let file = run.session_dir.owner.open(&path, Access::Read).ok()?;
        serde_json::from_reader(BufReader::new(file.take(FILE_BYTES_MAX))).ok()
    };
    let outside = || {
        let dir = run.run_dir()?;
        let trials = dir.trials().read_dir().into_iter().flatten().flatten();
        trials
            .map(|trial| RunDir(trial.path().join("run")))
            .chain([dir])
            .find_map(|dir| dir.read_json(OUTAGE_FILE))
    };
    let Outage { service, error, failures, retry_at_ms, deadline_ms } = inside().or_else(outside)?;
    let service = match service {
        Service::Provider => v1::OutageService::Provider,
        Service::Registry => v1::OutageService::Registry,
    };
    let error = without_url_secrets(&redact(secrets, error));
    Some(v1::Outage { service: service.into(), error, failures, retry_at_ms, deadline_ms })
}

/// Shortens each URL to its host. The error is shown on the forge, and the model proxy's URL has the session's secret.
fn without_url_secrets(error: &str) -> String {
    let words = error.split_whitespace().map(|word| {
        let authority = word.split_once("://").and_then(|(_, rest)| rest.split(['/', '?']).next());
        authority.and_then(|authority| authority.rsplit('@').next()).unwrap_or(word)
    });
    Vec::from_iter(words).join(" ")
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_host_of_a_url_is_kept() {
        let error = "503, url: http://127.0.0.1:9/r/a_secret/openai\nGET https://me:token@npm.test?key=1";
        assert_eq!(super::without_url_secrets(error), "503, url: 127.0.0.1:9 GET npm.test");
    }
}
