//! The files that make a role a service. A user's units are derived from the system's, so that there is one source.

use super::facts::Facts;
use super::{Role, Scope};

const NODE: [(&str, &str); 1] =
    [("stratavored.service", include_str!("../../../deploy/systemd/stratavored.service"))];

const HOST: [(&str, &str); 4] = [
    ("stratavore-agent.service", include_str!("../../../deploy/systemd/stratavore-agent.service")),
    ("stratavore-runners.socket", include_str!("../../../deploy/systemd/stratavore-runners.socket")),
    ("stratavore-runners@.service", include_str!("../../../deploy/systemd/stratavore-runners@.service")),
    ("stratavore-shutdown.service", include_str!("../../../deploy/systemd/stratavore-shutdown.service")),
];

const ACCOUNT: &str = include_str!("../../../deploy/systemd/stratavore-agent.sysusers.conf");

const SETUP: &str = include_str!("../../../deploy/isolation/setup-host.sh");

/// The settings that a user's systemd can apply. Accounts and sandboxes take root.
const USER_KEYS: &str = "Description Wants After ConditionPathExists StartLimitIntervalSec CollectMode Type ExecStart ExecStop \
    RemainAfterExit StandardInput StandardError KillMode Delegate OOMPolicy TasksMax LimitNOFILE Restart RestartSec \
    RestartPreventExitStatus TimeoutStopSec UMask ListenStream SocketMode Accept MaxConnections WantedBy";

/// Coding agents install themselves in `~/.local/bin`. `scripts/facts.sh` looks in the same places.
const USER_PATH: &str =
    "Environment=\"PATH=%h/.local/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin\"";

/// The paths and contents of the files to install. A package brings those of the system.
pub(super) fn files(facts: &Facts, role: Role) -> Vec<(String, String)> {
    let units: &[(&str, &str)] = if role == Role::Node { &NODE } else { &HOST };
    let is_packaged = facts.package_of(role).is_some();
    match facts.scope(role) {
        Scope::System if is_packaged => Vec::new(),
        Scope::System => {
            let bin = format!("{}/", facts.system.bin);
            let units = units.iter().map(|(name, text)| {
                (format!("/etc/systemd/system/{name}"), text.replace("/usr/local/bin/", &bin))
            });
            let account = (role == Role::Host)
                .then(|| ("/etc/sysusers.d/stratavore-agent.conf".to_owned(), ACCOUNT.to_owned()));
            units.chain(account).collect()
        }
        Scope::User => {
            let bin = if is_packaged { "/usr/bin/" } else { "%h/.local/bin/" };
            let directory = format!("{}/.config/systemd/user", facts.home);
            units.iter().map(|(name, text)| (format!("{directory}/{name}"), for_user(text, bin))).collect()
        }
    }
}

/// Where a host has the script that prepares it for sandboxes and containers.
pub(super) fn setup_path(facts: &Facts) -> String {
    format!("{}/stratavore-setup-host", facts.installation(facts.scope(Role::Host)).bin)
}

/// The path and contents of that script, unless a package brings it.
pub(super) fn setup_file(facts: &Facts, role: Role) -> Option<(String, String)> {
    (role == Role::Host && facts.package_of(role).is_none()).then(|| (setup_path(facts), SETUP.to_owned()))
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
