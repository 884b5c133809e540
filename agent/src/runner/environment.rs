//! Builds the environment variables of a runner. There are three groups: a few base variables, the variables that the launch
//! request sets, and the variables that identify the runner. The last group includes the epoch.

use std::collections::BTreeMap;

use stratavore_proto::v1;

use crate::epoch::Epoch;

/// The `PATH` of commands when the host agent itself was started without one.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The terminal type that the host agent emulates for commands. It is supported by all the terminals that users connect from.
const TERM: &str = "xterm-256color";

/// One user's line of `/etc/passwd`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct UnixAccount {
    name: String,
    home: String,
    shell: String,
}

/// The part of the host agent's own environment that commands inherit.
#[derive(Debug, Clone)]
pub(super) struct BaseEnvironment {
    path: String,
    home: String,
    user: String,
    shell: String,
    lang: String,
}

impl BaseEnvironment {
    /// Reads the values from the host agent's environment. If `HOME`, `USER` or `SHELL` is not set, the value comes from
    /// `/etc/passwd`. No other variable of the host agent is passed on to commands.
    pub(super) fn from_host_agent() -> Self {
        let uid = rustix::process::getuid().as_raw();
        let passwd = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
        let account = find_account(&passwd, uid).unwrap_or_else(|| UnixAccount {
            name: uid.to_string(),
            home: "/".into(),
            shell: "/bin/sh".into(),
        });
        let env_or_default = |name: &str, default: &str| {
            std::env::var(name).ok().filter(|value| !value.is_empty()).unwrap_or_else(|| default.to_owned())
        };
        Self {
            path: env_or_default("PATH", DEFAULT_PATH),
            home: env_or_default("HOME", &account.home),
            user: env_or_default("USER", &account.name),
            shell: env_or_default("SHELL", &account.shell),
            lang: env_or_default("LANG", "C.UTF-8"),
        }
    }

    /// The whole environment of one command, sorted by name. The variables of the launch request (`start.env`) override the base
    /// variables, and the variables that identify the runner override both.
    pub(super) fn full_environment(
        &self,
        start: &v1::RunnerStart,
        runner_id: &str,
        epoch: Epoch,
    ) -> Vec<v1::EnvVar> {
        let mut variables = self.variables();
        // The default `COLORTERM` describes the default terminal, so it is dropped if the launch request sets `TERM`.
        if start.env.iter().any(|var| var.name == "TERM") {
            variables.remove("COLORTERM");
        }
        variables.extend(start.env.iter().map(|var| (var.name.clone(), var.value.clone())));
        variables.insert("STRATAVORE_RUNNER_ID".into(), runner_id.into());
        variables.insert("STRATAVORE_EPOCH".into(), epoch.to_string());
        variables.insert("STRATAVORE_PROJECT".into(), start.project.clone());
        variables.into_iter().map(|(name, value)| v1::EnvVar { name, value }).collect()
    }

    fn variables(&self) -> BTreeMap<String, String> {
        let mut variables = BTreeMap::new();
        let base = [
            ("PATH", &self.path),
            ("HOME", &self.home),
            ("USER", &self.user),
            ("SHELL", &self.shell),
            ("LANG", &self.lang),
        ];
        variables.extend(base.map(|(name, value)| (name.to_owned(), value.clone())));
        variables.insert("TERM".into(), TERM.into());
        variables.insert("COLORTERM".into(), "truecolor".into());
        variables
    }

    /// The command's argv. If `start.command` is empty, the shell from `SHELL` is run.
    pub(super) fn command(&self, start: &v1::RunnerStart) -> Vec<String> {
        if start.command.is_empty() { vec![self.shell.clone()] } else { start.command.clone() }
    }

    /// The command's working directory. If `start.workdir` is empty, the home directory is used.
    pub(super) fn workdir(&self, start: &v1::RunnerStart) -> String {
        if start.workdir.is_empty() { self.home.clone() } else { start.workdir.clone() }
    }
}

/// The base variables, with which the environment of every command on this host begins.
pub(crate) fn base_environment() -> Vec<v1::EnvVar> {
    BaseEnvironment::from_host_agent()
        .variables()
        .into_iter()
        .map(|(name, value)| v1::EnvVar { name, value })
        .collect()
}

/// The `PATH` that commands get.
pub(crate) fn search_path() -> String {
    BaseEnvironment::from_host_agent().path
}

fn find_account(passwd: &str, uid: u32) -> Option<UnixAccount> {
    passwd.lines().find_map(|line| {
        let fields: Vec<&str> = line.split(':').collect();
        let [name, _, id, _, _, home, shell] = fields.as_slice() else { return None };
        let shell = if shell.is_empty() { "/bin/sh" } else { shell };
        (id.parse() == Ok(uid)).then(|| UnixAccount {
            name: (*name).to_owned(),
            home: (*home).to_owned(),
            shell: shell.to_owned(),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn base() -> BaseEnvironment {
        BaseEnvironment {
            path: "/bin".into(),
            home: "/home/x".into(),
            user: "x".into(),
            shell: "/bin/zsh".into(),
            lang: "C".into(),
        }
    }

    #[test]
    fn the_launch_request_overrides_base_variables_but_not_the_runner_id() {
        let var = |name: &str, value: &str| v1::EnvVar { name: name.into(), value: value.into() };
        let start = v1::RunnerStart {
            env: vec![var("LANG", "de"), var("STRATAVORE_RUNNER_ID", "forged"), var("A", "1"), var("A", "2")],
            project: "p".into(),
            ..Default::default()
        };
        let env = base().full_environment(&start, "0123456789", Epoch::new(1, 42));
        let get = |name: &str| env.iter().find(|var| var.name == name).map(|var| var.value.as_str());
        assert_eq!(get("LANG"), Some("de"));
        assert_eq!(get("A"), Some("2"));
        assert_eq!(get("STRATAVORE_RUNNER_ID"), Some("0123456789"));
        assert_eq!(get("STRATAVORE_EPOCH"), Some("1.42"));
        assert_eq!(get("TERM"), Some("xterm-256color"));
        assert_eq!(base().command(&start), ["/bin/zsh"]);
        assert_eq!(base().workdir(&start), "/home/x");
    }

    #[test]
    fn accounts_are_found_by_uid() {
        let table = "root:x:0:0:root:/root:/bin/bash\nbroken\nu:x:1000:1000::/home/u:\n";
        assert_eq!(find_account(table, 0).unwrap().shell, "/bin/bash");
        assert_eq!(find_account(table, 1000).unwrap().shell, "/bin/sh");
        assert_eq!(find_account(table, 7), None);
    }
}
