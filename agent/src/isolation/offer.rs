//! Finds out whether this host can provide sandboxes and containers, and why not. `stratavore doctor` turns the features into remedies.

use std::io::ErrorKind;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use tracing::info;

use super::bubblewrap::{ETC_COPIES, Mount, VERSION_MIN};
use super::docker::Docker;
use super::etc::ETC;
use super::redirection::Redirection;
use super::runtime::Runtime;
use super::sandbox::{BubblewrapSettings, OWN_PROGRAM};
use super::toolchains::{Host, Toolchains};
use super::{INIT, init, own_executable, wire};
use crate::config::AgentSection;
use crate::egress::Clients;

/// The cluster refuses a host with a much longer feature.
const TEXT_BYTES_MAX: usize = 500;

/// What this host offers.
#[derive(Debug, Clone)]
pub(crate) struct Offer {
    /// The error is the last word of the feature that names the cause.
    pub(crate) bubblewrap: Result<BubblewrapSettings, &'static str>,
    pub(crate) runtime: Result<Runtime, &'static str>,
    pub(crate) redirection: Result<Redirection, &'static str>,
    pub(crate) docker: Result<Docker, &'static str>,
    has_overlays: bool,
    /// What bubblewrap has said, if it has failed.
    bubblewrap_error: String,
    /// See [`Toolchains::hidden`].
    hidden_path: Vec<String>,
}

/// Why the trial of a sandbox has failed.
#[derive(Debug)]
struct Refusal {
    cause: &'static str,
    message: String,
}

impl Offer {
    /// Starts an empty sandbox, but no container, which would take a second. This blocks.
    pub(crate) fn probe(config: &AgentSection, data_dir: &Path, can_change_user: bool) -> Self {
        let private = [data_dir.into(), config.accounts_dir.clone(), "/etc/stratavore".into()];
        let bubblewrap = BubblewrapSettings {
            // No account gets this id.
            uid: can_change_user.then(|| config.uid_min - 1),
            listed: config
                .sandbox_paths
                .split(',')
                .map(str::trim)
                .filter(|dir| dir.starts_with('/'))
                .map(PathBuf::from)
                .collect(),
            compose: Runtime::find(&config.container_runtime)
                .ok()
                .and_then(|_| super::docker::find_compose()),
            shows_toolchains: config.sandbox_toolchains,
            project_dir: None,
            etc_copies: Some(data_dir.canonicalize().unwrap_or_else(|_| data_dir.into()).join(ETC_COPIES)),
            hidden: private
                .into_iter()
                .chain(std::env::home_dir())
                .filter_map(|dir| dir.canonicalize().ok())
                .collect(),
        };
        let (socket, bubblewrap_error) = match try_out(&bubblewrap) {
            Ok(socket) => (Ok(socket), String::new()),
            Err(Refusal { cause, message }) => {
                info!(cause, error = message.as_str(), "this host offers no sandboxes");
                (Err(cause), message)
            }
        };
        let redirection = socket.as_ref().map_err(|cause| *cause).and_then(try_redirection);
        let bubblewrap = socket.map(|_| bubblewrap);
        let toolchains =
            bubblewrap.as_ref().map(|settings| Toolchains::for_sandbox(&Host::current(), settings));
        let hidden_path = toolchains.map(|toolchains| toolchains.hidden).unwrap_or_default();
        let runtime = Runtime::find(&config.container_runtime)
            .and_then(|runtime| bubblewrap.as_ref().map(|_| runtime).map_err(|_| "sandbox"));
        let docker = match (&bubblewrap, &redirection) {
            _ if !config.sandbox_docker => Err("off"),
            (Ok(bubblewrap), Ok(redirection)) => {
                Docker::probe(bubblewrap, redirection, runtime.as_ref().ok())
            }
            _ => Err("sandbox"),
        };
        Self {
            docker,
            has_overlays: bubblewrap.is_ok() && super::bubblewrap::mounts_layers(),
            bubblewrap_error,
            hidden_path,
            redirection,
            bubblewrap,
            runtime,
        }
    }

    /// Whether a sandbox, or a container of `runtime`, can be asked for overlays.
    pub(crate) fn mounts_layers(&self, runtime: Option<&Runtime>) -> bool {
        runtime.map_or(self.has_overlays, |runtime| !runtime.is_docker)
    }

    pub(crate) fn features(&self) -> Vec<String> {
        let sandbox = self
            .bubblewrap
            .as_ref()
            .map_or_else(|cause| format!("no-sandbox:{cause}"), |_| "isolation:sandbox".into());
        let container = match &self.runtime {
            Err(cause) => vec![format!("no-container:{cause}")],
            Ok(runtime) => {
                let kind = if runtime.is_docker { "container:docker" } else { "container:podman" };
                let rootless = runtime.is_rootless().then_some("container:rootless");
                let features = super::find_program(super::container::features::PROGRAM)
                    .is_none()
                    .then_some("no-features:programs");
                ["isolation:container", kind]
                    .into_iter()
                    .chain(rootless)
                    .chain(features)
                    .map(Into::into)
                    .collect()
            }
        };
        let redirection = self.redirection.as_ref().err().filter(|_| self.bubblewrap.is_ok());
        let redirection = redirection.map(|cause| format!("no-redirection:{cause}"));
        [sandbox]
            .into_iter()
            .chain(container)
            .chain(redirection)
            .chain(text_feature("sandbox-error", &self.bubblewrap_error))
            .chain(text_feature("sandbox-hides", &self.hidden_path.join(":")))
            .chain(self.docker_features())
            .collect()
    }

    fn docker_features(&self) -> Vec<String> {
        let docker = match &self.docker {
            Ok(docker) => docker,
            Err(cause) => return vec![format!("no-docker:{cause}")],
        };
        let container = self
            .runtime
            .iter()
            .map(|runtime| docker.beside(runtime).map_or("no-docker:rootful", |_| "docker:container"));
        let compose = (!docker.has_compose()).then_some("no-compose:programs");
        ["docker:sandbox"].into_iter().chain(container).chain(compose).map(Into::into).collect()
    }
}

fn try_redirection(socket: &OwnedFd) -> Result<Redirection, &'static str> {
    let redirection = Redirection::find().ok_or("programs")?;
    redirection.set_up(socket.as_fd(), &[], Clients::Sandbox).map(|_| redirection).map_err(|error| {
        info!(cause = %error, "this host cannot redirect the connections of sandboxes");
        "refused"
    })
}

/// `None` for an empty text.
fn text_feature(name: &str, text: &str) -> Option<String> {
    let text = text.replace(char::is_control, "?");
    let (kept, rest) = text.split_at(text.floor_char_boundary(TEXT_BYTES_MAX));
    (!text.is_empty()).then(|| format!("{name}:{kept}{}", if rest.is_empty() { "" } else { "…" }))
}

/// Returns a socket of the sandbox, which keeps its network namespace alive.
fn try_out(bubblewrap: &BubblewrapSettings) -> Result<OwnedFd, Refusal> {
    if let Some(found) = super::bubblewrap::version().filter(|found| found[..] < VERSION_MIN[..]) {
        let found = Vec::from_iter(found.iter().map(u32::to_string)).join(".");
        return Err(Refusal { cause: "version", message: format!("bubblewrap {found}") });
    }
    let other = |error: std::io::Error| Refusal { cause: "other", message: error.to_string() };
    let (channel, inner_end) = UnixStream::pair().map_err(other)?;
    channel.set_nonblocking(true).map_err(other)?;
    let uid = bubblewrap.uid.map(|uid| uid.to_string()).unwrap_or_default();
    // Only this program runs inside, so a host that never starts a sandbox needs no copy of `/etc`.
    let mounts = [Mount::read_only(own_executable(), OWN_PROGRAM), Mount::read_only(ETC, ETC)];
    let mut command =
        bubblewrap.sandbox_command(&mounts, &[], &[], &[INIT, init::PROBE, &uid]).map_err(other)?;
    let message = match command.stdin(OwnedFd::from(inner_end)).output() {
        Ok(output) if output.status.success() => {
            let (_, mut sockets) = wire::receive::<()>(&channel).map_err(other)?;
            return sockets
                .pop()
                .ok_or_else(|| other(std::io::Error::other("no socket came out of the sandbox")));
        }
        Ok(output) if output.stderr.trim_ascii().is_empty() => {
            format!("bwrap has ended with {}", output.status)
        }
        Ok(output) => Vec::from_iter(String::from_utf8_lossy(&output.stderr).split_whitespace()).join(" "),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return Err(Refusal { cause: "bubblewrap", message: String::new() });
        }
        Err(error) => error.to_string(),
    };
    let setting = std::fs::read_to_string("/proc/sys/kernel/apparmor_restrict_unprivileged_userns");
    let does_apparmor_restrict = setting.is_ok_and(|value| value.trim() == "1") && bubblewrap.uid.is_none();
    Err(Refusal { cause: classify(&message, does_apparmor_restrict), message })
}

fn classify(message: &str, does_apparmor_restrict: bool) -> &'static str {
    let mentions = |words: &[&str]| words.iter().any(|word| message.contains(word));
    if mentions(&["mount proc"]) {
        "proc"
    } else if !mentions(&["namespace", "uid map", "RTM_NEWADDR", "make / slave"]) {
        "other"
    } else if does_apparmor_restrict {
        "apparmor"
    } else {
        "namespaces"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_messages_of_bubblewrap_name_a_cause() {
        for (message, does_apparmor_restrict, cause) in [
            ("bwrap: setting up uid map: Permission denied", true, "apparmor"),
            ("bwrap: loopback: Failed RTM_NEWADDR: Operation not permitted", true, "apparmor"),
            ("bwrap: No permissions to create new namespace, likely because…", false, "namespaces"),
            ("bwrap: Can't mount proc on /newroot/proc: Operation not permitted", true, "proc"),
            ("bwrap: Unknown option --perms", true, "other"),
        ] {
            assert_eq!(classify(message, does_apparmor_restrict), cause, "{message}");
        }
    }
}
