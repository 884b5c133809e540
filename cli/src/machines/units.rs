//! The files that make a role a service. A user's units are derived from the system's, so that there is one source.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use sha2::{Digest, Sha256};

use super::facts::Facts;
use super::{Role, Scope};

const SETUP: &str = "stratavore-setup-host";
pub(super) const SETUP_SCRIPT: &str = include_str!("../../../deploy/isolation/setup-host.sh");

const BUILT_IN: [(&str, &str); 8] = [
    ("stratavore-agent.service", include_str!("../../../deploy/systemd/stratavore-agent.service")),
    (
        "stratavore-agent.sysusers.conf",
        include_str!("../../../deploy/systemd/stratavore-agent.sysusers.conf"),
    ),
    ("stratavore-node.sysusers.conf", include_str!("../../../deploy/systemd/stratavore-node.sysusers.conf")),
    ("stratavore-runners.socket", include_str!("../../../deploy/systemd/stratavore-runners.socket")),
    ("stratavore-runners@.service", include_str!("../../../deploy/systemd/stratavore-runners@.service")),
    ("stratavore-shutdown.service", include_str!("../../../deploy/systemd/stratavore-shutdown.service")),
    ("stratavored.service", include_str!("../../../deploy/systemd/stratavored.service")),
    (SETUP, SETUP_SCRIPT),
];

/// The settings that a user's systemd can apply. Accounts and sandboxes take root.
const USER_KEYS: &str = "Description Wants After ConditionPathExists StartLimitIntervalSec CollectMode Type ExecStart ExecStop \
    RemainAfterExit StandardInput StandardError KillMode Delegate OOMPolicy TasksMax LimitNOFILE Restart RestartSec \
    RestartPreventExitStatus TimeoutStopSec UMask ListenStream SocketMode Accept MaxConnections WantedBy";

/// Coding agents install themselves in `~/.local/bin`.
const USER_PATH: &str =
    "Environment=\"PATH=%h/.local/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin\"";

/// The units, accounts and setup script of one release, by their file names.
#[derive(Debug, Clone)]
pub(super) struct Units(BTreeMap<String, String>);

impl Units {
    /// Those of this program's release.
    pub(super) fn built_in() -> Self {
        Self(BUILT_IN.into_iter().map(|(name, text)| (name.to_owned(), text.to_owned())).collect())
    }

    /// Reads those of an unpacked archive. Returns `None` if it has none.
    pub(super) fn read(root: &Path) -> io::Result<Option<Self>> {
        let directory = root.join("share/stratavore/systemd");
        if !directory.exists() {
            return Ok(None);
        }
        let mut files = BTreeMap::new();
        for entry in directory.read_dir()? {
            let entry = entry?;
            files.insert(
                entry.file_name().to_string_lossy().into_owned(),
                std::fs::read_to_string(entry.path())?,
            );
        }
        let setup = root.join("bin").join(SETUP);
        if setup.exists() {
            files.insert(SETUP.to_owned(), std::fs::read_to_string(setup)?);
        }
        Ok(Some(Self(files)))
    }

    fn of(&self, role: Role) -> impl Iterator<Item = (&String, &String)> {
        let is_nodes =
            |name: &str| name.starts_with(Role::Node.program()) || name.starts_with(Role::Node.account());
        self.0.iter().filter(move |(name, _)| is_nodes(name) == (role == Role::Node))
    }

    pub(super) fn checksum(&self, role: Role) -> String {
        let hasher = self
            .of(role)
            .fold(Sha256::new(), |hasher, (name, text)| hasher.chain_update(name).chain_update(text));
        data_encoding::HEXLOWER.encode(&hasher.finalize())
    }

    /// The paths and contents of the files to install. A package brings those of the system.
    pub(super) fn files(&self, facts: &Facts, role: Role) -> Vec<(String, String)> {
        let is_packaged = facts.package_of(role).is_some();
        let place =
            |(name, text): (&String, &String)| match (facts.scope(role), name.strip_suffix(".sysusers.conf"))
            {
                _ if name == SETUP => (!is_packaged).then(|| (setup_path(facts), text.clone())),
                (Scope::System, _) if is_packaged => None,
                (Scope::System, Some(account)) => {
                    Some((format!("/etc/sysusers.d/{account}.conf"), text.clone()))
                }
                (Scope::System, None) => {
                    let bin = format!("{}/", facts.system.bin);
                    Some((format!("/etc/systemd/system/{name}"), text.replace("/usr/local/bin/", &bin)))
                }
                (Scope::User, Some(_)) => None,
                (Scope::User, None) => {
                    let bin = if is_packaged { "/usr/bin/" } else { "%h/.local/bin/" };
                    Some((format!("{}/.config/systemd/user/{name}", facts.home), for_user(text, bin)))
                }
            };
        self.of(role).filter_map(place).collect()
    }
}

/// Where a host has the script that prepares it for sandboxes and containers.
pub(super) fn setup_path(facts: &Facts) -> String {
    format!("{}/stratavore-setup-host", facts.installation(facts.scope(Role::Host)).bin)
}

fn for_user(unit: &str, bin: &str) -> String {
    let is_kept = |line: &str| {
        let key = line.split('=').next().unwrap_or_default();
        line.starts_with('[')
            || line.starts_with("Environment=STRATAVORE_")
            || USER_KEYS.split_whitespace().any(|kept| kept == key)
    };
    let mut text = String::new();
    for line in unit.lines().filter(|line| is_kept(line)) {
        text.extend([line, "\n"]);
        if line == "[Service]" {
            text.extend([USER_PATH, "\n"]);
        }
    }
    text.replace("=/usr/local/bin/", &format!("={bin}"))
        .replace("/var/lib/stratavore-agent", "%h/.local/state/stratavore/host")
        .replace("/var/lib/stratavore", "%h/.local/state/stratavore/node")
        .replace("=/run/", "=%t/")
        .replace("multi-user.target", "default.target")
}
