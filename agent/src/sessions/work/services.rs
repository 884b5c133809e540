//! Starts the containers of `workspace.services`, and waits until they are healthy. This runs inside the sandbox.
//!
//! Compose's own `--wait` fails for a service that has done its job and exited, such as a migration, and names no cause.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use serde::Deserialize;
use stratavore_adapter::Stopwatch;
use stratavore_checkpoint::Services;

use super::{Steward, checks};
use crate::isolation::docker::SESSION_DIRS;
use crate::isolation::say;
use crate::isolation::setup::{Recipe, compose_command};
use crate::sessions::core::verdict::Finding;
use crate::sessions::journal::redact;

/// Unless `workspace.timeout` is set.
const HEALTH_TIMEOUT: Duration = Duration::from_mins(5);
const QUERY_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A service may crash a few times while it waits for another.
const RESTARTS_MAX: u32 = 8;
/// A template of `docker inspect` for a [`Container`].
const FORMAT: &str = concat!(
    r#"{"id":"{{slice .Id 0 12}}","service":{{json (index .Config.Labels "com.docker.compose.service")}},"#,
    r#""is_one_off":{{eq (index .Config.Labels "com.docker.compose.oneoff") "True"}},"status":"{{.State.Status}}","#,
    r#""code":{{.State.ExitCode}},"restarts":{{.RestartCount}},"health":{{with index .State "Health"}}"{{.Status}}"{{else}}null{{end}},"#,
    r#""binds":[{{range .Mounts}}{{if eq .Type "bind"}}{{json .Source}},{{end}}{{end}}null]}"#,
);
/// What projects often mount, and what means the same in an engine's view as on a host.
const USUAL_MOUNTS: [&str; 4] =
    ["/var/run/docker.sock", "/run/docker.sock", "/etc/localtime", "/etc/timezone"];
/// The remedies for words in Compose's output.
const ADVICE: [(&str, &str); 5] = [
    ("setting rlimit", "a rootless engine cannot raise `ulimits`; reset them in a further Compose file"),
    ("Stratavore: registry-1.docker.io", "@docker-hub allows all destinations of Docker Hub"),
    (
        "mount source path",
        "a container can mount only the session's own directories, and nothing of the host",
    ),
    ("manifest unknown", "check the image's name and tag"),
    ("unknown shorthand flag", "the host lacks Compose; see `stratavore doctor`"),
];

#[derive(Debug)]
struct Failure {
    /// One line.
    cause: String,
    /// The end of what Compose or the service has printed.
    output: String,
}

#[derive(Debug, Deserialize)]
struct Container {
    id: String,
    service: String,
    /// From `docker compose run`.
    is_one_off: bool,
    status: String,
    code: i32,
    restarts: u32,
    health: Option<String>,
    binds: Vec<Option<String>>,
}

#[derive(Debug, PartialEq, Eq)]
enum Readiness {
    Ready,
    Starting,
    /// Continues "the service NAME …".
    Failed(String),
}

impl Container {
    fn readiness(&self) -> Readiness {
        match (self.status.as_str(), self.health.as_deref()) {
            ("running", Some("unhealthy")) => Readiness::Failed("is unhealthy".into()),
            ("running", Some("starting")) => Readiness::Starting,
            ("running", _) => Readiness::Ready,
            ("exited", None) if self.code == 0 => Readiness::Ready,
            ("exited" | "dead", _) => Readiness::Failed(format!("has exited with {}", self.code)),
            _ if self.restarts >= RESTARTS_MAX => {
                Readiness::Failed(format!("keeps exiting with {}", self.code))
            }
            _ => Readiness::Starting,
        }
    }

    fn warnings(&self) -> impl Iterator<Item = String> {
        let is_expected = |path: &str| {
            let real = Path::new(path).canonicalize().unwrap_or_else(|_| path.into());
            USUAL_MOUNTS.contains(&path) || SESSION_DIRS.iter().any(|dir| real.starts_with(dir))
        };
        self.binds.iter().flatten().filter(move |path| !is_expected(path)).map(|path| {
            format!("the service {:.60} mounts {path:.200}, and gets only what a sandbox has there, not the host's files", self.service)
        })
    }
}

/// The services of one tree.
#[derive(Debug)]
pub(crate) struct Compose<'a> {
    pub(crate) services: &'a Services,
    pub(crate) recipe: &'a Recipe,
    pub(crate) tree: &'a Path,
    pub(crate) secrets: &'a [String],
    /// As of the last time that all were ready.
    pub(crate) container_ids: RefCell<BTreeSet<String>>,
}

impl Steward<'_> {
    /// The finding stands in for the checks, which would say nothing about the files.
    pub(super) fn ensure_services(&self) -> Result<(), Box<Finding>> {
        let mut refresh = None;
        for compose in &self.services {
            let before = compose.container_ids.borrow().clone();
            compose.up().map_err(|Failure { cause, output }| {
                Finding::new("workspace.services", format!("is not ready: {cause}"), Some(output))
            })?;
            // A new container can have an empty database.
            if before != *compose.container_ids.borrow() {
                refresh = compose
                    .recipe
                    .settings
                    .refresh
                    .as_ref()
                    .map(|command| (command, compose.recipe.timeout()));
            }
        }
        if let Some((command, timeout)) = refresh {
            let failure = checks::run(command, &self.start.tree, timeout, &self.secrets).result.failure;
            say(&format!(
                "a service is new, so `workspace.refresh` has run again{}{failure}",
                if failure.is_empty() { "" } else { ", and " }
            ));
        }
        Ok(())
    }
}

impl Compose<'_> {
    /// For a session's start. Returns what the person and the model must know.
    pub(crate) fn start(&self) -> Vec<String> {
        self.up().unwrap_or_else(|failure| {
            vec![format!("the services are not ready: {}; the session starts anyway", failure.cause)]
        })
    }

    /// Leaves alone what runs already, unless its files have changed. Returns warnings.
    fn up(&self) -> Result<Vec<String>, Failure> {
        say(&format!("starting the services of {}", self.services.files.join(", ")));
        self.start_and_wait().map_err(|Failure { cause, output }| {
            let output = redact(self.secrets, output);
            let lines = Vec::from_iter(output.lines().filter(|line| !line.trim().is_empty()));
            let output = lines[lines.len().saturating_sub(20)..].join("\n");
            output.lines().for_each(|line| say(&format!("  {line:.500}")));
            Failure { cause: redact(self.secrets, cause), output }
        })
    }

    fn start_and_wait(&self) -> Result<Vec<String>, Failure> {
        let names = self.run(&compose_command(self.services, "config --services"), QUERY_TIMEOUT)?;
        let started = self
            .run(&compose_command(self.services, "up --detach --build --quiet-pull"), self.recipe.timeout());
        // In this one case the cause is in a service's own output.
        let blocked = match started {
            Err(failure)
                if !["dependency failed", "didn't complete"]
                    .iter()
                    .any(|words| failure.output.contains(words)) =>
            {
                return Err(failure);
            }
            other => other.err(),
        };
        let all = Services { only: Vec::new(), ..self.services.clone() };
        let ids = self.run(&compose_command(&all, "ps --all --quiet"), QUERY_TIMEOUT)?;
        let ids =
            Vec::from_iter(ids.lines().filter(|line| line.bytes().all(|byte| byte.is_ascii_hexdigit())))
                .join(" ");
        let timeout = self.recipe.settings.timeout.unwrap_or(HEALTH_TIMEOUT);
        let mut began = Stopwatch::start();
        loop {
            let mut containers = self.inspect(&ids)?;
            containers.retain(|container| {
                !container.is_one_off && names.lines().any(|name| name == container.service)
            });
            for container in &containers {
                if let Readiness::Failed(what) = container.readiness() {
                    return Err(self.failure_of(container, &what));
                }
            }
            if let Some(failure) = blocked {
                return Err(failure);
            }
            let Some(late) = containers.iter().find(|container| container.readiness() == Readiness::Starting)
            else {
                self.container_ids.replace(containers.iter().map(|container| container.id.clone()).collect());
                return Ok(containers.iter().flat_map(Container::warnings).collect());
            };
            if began.elapsed() > timeout {
                let what = format!(
                    "is not healthy after {} (workspace.timeout)",
                    humantime::format_duration(timeout)
                );
                return Err(self.failure_of(late, &what));
            }
            std::thread::sleep(POLL_INTERVAL + began.elapsed() / 50);
        }
    }

    fn inspect(&self, ids: &str) -> Result<Vec<Container>, Failure> {
        let output =
            self.run(&format!("docker container inspect --format '{FORMAT}' {ids}"), QUERY_TIMEOUT)?;
        let containers = Vec::from_iter(output.lines().filter_map(|line| serde_json::from_str(line).ok()));
        if containers.len() < ids.split_whitespace().count() {
            return Err(Failure { cause: "Docker's report on the containers cannot be read".into(), output });
        }
        Ok(containers)
    }

    fn failure_of(&self, Container { id, service, .. }: &Container, what: &str) -> Failure {
        const HEALTH_LOG: &str = "{{with .State.Health}}{{range .Log}}health check, exit code {{.ExitCode}}: {{println .Output}}{{end}}{{end}}";
        let command =
            format!("docker logs --tail 15 {id}; docker container inspect --format '{HEALTH_LOG}' {id}");
        let output = self.run(&command, QUERY_TIMEOUT).unwrap_or_else(|failure| failure.output);
        Failure { cause: format!("the service {service:.60} {what}"), output }
    }

    /// Returns stdout and stderr together.
    fn run(&self, command: &str, timeout: Duration) -> Result<String, Failure> {
        let mut tail = Vec::new();
        let exit = checks::wait_for(
            command,
            self.tree,
            &checks::Variables::default(),
            timeout,
            &mut tail,
            checks::TAIL_BYTES,
        );
        let output = String::from_utf8_lossy(&tail).into_owned();
        let cause = match exit {
            Ok(Some(exit)) if exit.success() => return Ok(output),
            Ok(Some(_)) => cause_in(&redact(self.secrets, output.clone())),
            Ok(None) => format!("Docker has not finished within {}", humantime::format_duration(timeout)),
            Err(error) => format!("Docker cannot be run ({error})"),
        };
        Err(Failure { cause, output })
    }
}

fn cause_in(output: &str) -> String {
    let last_line = output.trim().lines().next_back().unwrap_or("Docker has failed without a word").trim();
    let advice = ADVICE.iter().find(|(words, _)| output.contains(words));
    format!("{last_line:.400}{}", advice.map(|(_, advice)| format!(" ({advice})")).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_is_ready_when_it_is_healthy_or_has_done_its_job() {
        let failed = |what: &str| Readiness::Failed(what.into());
        for (status, health, code, restarts, readiness) in [
            ("running", None, 0, 0, Readiness::Ready),
            ("running", Some("healthy"), 0, 20, Readiness::Ready),
            ("running", Some("starting"), 0, 0, Readiness::Starting),
            ("running", Some("unhealthy"), 0, 0, failed("is unhealthy")),
            ("created", None, 0, 0, Readiness::Starting),
            ("exited", None, 0, 0, Readiness::Ready),
            ("exited", Some("unhealthy"), 0, 0, failed("has exited with 0")),
            ("exited", None, 3, 0, failed("has exited with 3")),
            ("restarting", Some("unhealthy"), 1, 2, Readiness::Starting),
            ("restarting", None, 1, 8, failed("keeps exiting with 1")),
        ] {
            let json = serde_json::json!({
                "id": "a", "service": "db", "is_one_off": false, "binds": [], "status": status, "health": health, "code": code, "restarts": restarts,
            });
            assert_eq!(Container::deserialize(&json).unwrap().readiness(), readiness, "{json}");
        }
    }
}
