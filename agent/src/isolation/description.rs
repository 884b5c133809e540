//! Tells a model where it is. The text has nothing that differs between turns or forks, such as a time or a name, so the provider's cache of
//! the conversation stays valid.

use std::path::{Path, PathBuf};

use stratavore_checkpoint::Settings;

use super::container::root::Account;
use super::devcontainer::DevContainer;
use super::docker::SESSION_DIRS;
use super::sandbox::{EGRESS_PORT, Sandbox, workspace};
use super::setup::{compose_command, servers};
use super::toolchains::Toolchains;
use crate::egress::rules::Rules;

const NAMED_MAX: usize = 60;

/// What is true of a sandbox that has started.
pub(super) struct Description<'a> {
    pub(super) project: &'a str,
    pub(super) sandbox: &'a Sandbox,
    pub(super) rules: Rules,
    pub(super) toolchains: &'a Toolchains,
    pub(super) is_redirected: bool,
    /// In a setup task, only a try does.
    pub(super) starts_servers: bool,
    /// The mount points of the environment.
    pub(super) layers: Vec<PathBuf>,
    pub(super) file: &'a DevContainer,
    /// Set for a container.
    pub(super) account: Option<&'a Account>,
    pub(super) settings: &'a Settings,
}

/// A stranger may have chosen some of the names, so they are short and on one line.
fn list<T: std::fmt::Display>(items: impl IntoIterator<Item = T>) -> String {
    let mut names = Vec::new();
    for name in items.into_iter().map(|item| format!("{item:.120}").replace(char::is_control, "?")) {
        if names.len() == NAMED_MAX {
            return names.join(", ") + " and more";
        } else if !names.contains(&name) {
            names.push(name);
        }
    }
    names.join(", ")
}

impl Description<'_> {
    pub(super) fn text(&self) -> String {
        let place = if self.sandbox.runtime.is_some() { "a container" } else { "a sandbox" };
        let topics = [self.files(), self.network(), self.tools(), self.docker()]
            .into_iter()
            .chain(self.servers())
            .chain(self.git());
        format!("You work in {place} on a Stratavore host.\n- {}", Vec::from_iter(topics).join("\n- "))
    }

    fn files(&self) -> String {
        let tree = workspace(self.project);
        if let Some(dir) = &self.sandbox.bubblewrap.project_dir {
            let mut text = format!(
                "Files: {} is the person's own directory {:.300}, so they see your edits at once. The rest of /workspace and your home \
                 stay on this host. /tmp is lost when the session stops.",
                tree.display(),
                dir.path.to_string_lossy().replace(char::is_control, "?")
            );
            if dir.has_git || !dir.surroundings.is_empty() {
                text += " Its repository is read-only, so leave staging, commits and branches to the person.";
            }
            if !dir.has_git && !dir.surroundings.is_empty() {
                text += " Git finds the repository only under the second path.";
            }
            return text;
        }
        let mut text = format!(
            "Files: {} and its git worktrees below /workspace are saved, and move with the session, apart from what git ignores. Ignored \
             files, the rest of /workspace and your home stay on this host. /tmp is lost when the session stops.",
            tree.display()
        );
        if !self.layers.is_empty() {
            let dirs = list(self.layers.iter().map(PathBuf::as_path).map(Path::display));
            text +=
                &format!(" These are mount points, which you can empty but not remove or rename: {dirs}.");
        }
        text
    }

    fn network(&self) -> String {
        let asking = "A connection to any other destination asks a person, and waits a minute for the answer. A refusal is the status 403, \
            the TLS alert \"access denied\" or a closed connection. Then say which destination you need and why, and do not look for a way around it.";
        let hosts = match self.rules.network.as_str() {
            "open" => "you can reach all public destinations over TCP.".into(),
            "listed" if self.rules.hosts.is_empty() => format!("you can reach localhost. {asking}"),
            "listed" => format!("over TCP you can reach localhost, {}. {asking}", list(&self.rules.hosts)),
            _ => {
                return "Network: there is none but localhost. If you need a destination, say which and why."
                    .into();
            }
        };
        match self.is_redirected {
            true => format!("Network: {hosts} Programs need no proxy settings."),
            false => format!(
                "Network: {hosts} Programs must use the proxy 127.0.0.1:{EGRESS_PORT}, which HTTPS_PROXY names."
            ),
        }
    }

    fn tools(&self) -> String {
        let mut text = match &self.sandbox.runtime {
            Some(runtime) if runtime.is_docker && !rustix::process::geteuid().is_root() => {
                "Tools: you have those of the image, and are not root. Install others into your home."
            }
            Some(_) if self.account.is_some_and(|account| account.ids.uid != 0) => {
                "Tools: you are the image's user. If it has sudo, you can install system packages, which stay on this host."
            }
            Some(_) => "Tools: you are root, and can install system packages, which stay on this host.",
            None => {
                "Tools: the host's are read-only, and there is no sudo. `npm install -g`, `pip install --user`, `cargo install` and \
                 `go install` go to your home and PATH. For system packages, a person must use --isolation container."
            }
        }
        .to_owned();
        let Toolchains { managers, hidden, .. } = self.toolchains;
        if !managers.is_empty() {
            text +=
                &format!(" You have the host's toolchains from {}, without their logins.", list(managers));
        }
        if !hidden.is_empty() {
            text += &format!(" The host's programs in {} are hidden.", list(hidden));
        }
        if !self.file.left_out.is_empty() {
            text += &format!(" Of devcontainer.json, this is left out: {}.", list(&self.file.left_out));
        }
        text
    }

    fn docker(&self) -> String {
        let Some(docker) = &self.sandbox.docker else {
            return "Docker: there is none. A person can give the project one with `stratavore projects set --allow @docker`.".into();
        };
        let mut text = format!(
            "Docker: you have a rootless engine of your own, {} `docker compose`. Published ports are on localhost. Pulls and containers \
             reach the same destinations as you. Containers can mount only {}. Their root is you, so remove the files of their other users from a \
             container. They stop with the session, and images and volumes stay on this host.",
            if docker.has_compose() { "with" } else { "without" },
            list(SESSION_DIRS)
        );
        if let Some(sidecars) = &self.file.sidecars {
            text +=
                &format!(" The devcontainer's services run under these names: {}.", list(sidecars.names()));
        }
        if let Some(services) = &self.settings.services {
            let command = compose_command(services, "up -d").replace(char::is_control, "?");
            text += &format!(" The project's services are started for you, as by `{command:.500}`.");
        }
        text
    }

    fn servers(&self) -> Option<String> {
        if !self.starts_servers {
            return None;
        }
        let all = Vec::from_iter(
            self.settings.servers.iter().map(|(engine, server)| servers::describe(*engine, server)),
        );
        (!all.is_empty()).then(|| {
            format!(
                "Servers: these are started for you: {}. They are emptied, and `workspace.refresh` runs, whenever the session starts \
                 again and before the checks. Their logs are in {}.",
                all.join("; "),
                servers::DATA_DIR
            )
        })
    }

    fn git(&self) -> Option<String> {
        let remotes = self.sandbox.remotes();
        (!remotes.is_empty() && self.rules.network != "none").then(|| {
            format!(
                "Git: a proxy adds the login for {}, so you need no token. It lets a push change only the session's own branch.",
                list(remotes.iter().map(|remote| remote.location()))
            )
        })
    }
}
