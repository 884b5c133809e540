//! The checks of isolation: which levels each host offers, why it lacks the others, and the remedy. None of them fails, since a
//! cluster works without these levels.

use std::collections::BTreeMap;

use stratavore_proto::v1::{Host, HostState};

use crate::app::App;
use crate::check::Check;
use crate::context::LOCAL;

/// A check names at most this many hosts. Each host's own line says what it offers.
const NAMES_MAX: usize = 10;

/// A host agent probes only when it starts, so this ends every remedy.
const RESTART: &str = "then restart the host agent (`sudo systemctl restart stratavore-agent`), which leaves its runners running";

/// Why a host lacks a level.
struct Cause {
    /// As the host agent reports it.
    feature: &'static str,
    reason: &'static str,
    remedy: &'static str,
}

/// Many hosts are not meant to run containers, so these are no warnings.
const NO_RUNTIME: &str = "no-container:runtime";
pub(crate) const DOCKER_OFF: &str = "no-docker:off";
const DOCKER_REMEDY: &str =
    "to offer it, run `sudo stratavore-setup-host --docker` there, or set agent.sandbox_docker to true";
const NO_FEATURES: &str = "no-features:programs";

static CAUSES: [Cause; 19] = [
    Cause {
        feature: "no-sandbox:bubblewrap",
        reason: "bubblewrap is not installed",
        remedy: "install the package bubblewrap there, and run `sudo stratavore-setup-host`",
    },
    Cause {
        feature: "no-sandbox:apparmor",
        reason: "AppArmor forbids user namespaces to programs without a profile, as on Ubuntu 24.04, and bwrap has none",
        remedy: "run `sudo stratavore-setup-host` there, which installs a profile",
    },
    Cause {
        feature: "no-sandbox:namespaces",
        reason: "user namespaces are forbidden",
        remedy: "set the sysctl user.max_user_namespaces above 0 there, and kernel.unprivileged_userns_clone to 1 where it \
                 exists; if the host agent runs in a container, let that container make user namespaces",
    },
    Cause {
        feature: "no-sandbox:proc",
        reason: "a new /proc cannot be mounted, because parts of the host agent's /proc are covered",
        remedy: "remove ProtectKernelTunables, ProtectKernelLogs and ProtectHostname from the host agent's unit, and run \
                 `sudo systemctl daemon-reload`; if it runs in a container, start that without masked paths",
    },
    Cause {
        feature: NO_RUNTIME,
        reason: "there is neither podman nor a Docker socket that the host agent may use",
        remedy: "to run containers, install podman there, and run `sudo stratavore-setup-host`",
    },
    Cause {
        feature: "no-container:subuids",
        reason: "rootless podman needs newuidmap, and a range for the host agent's user in /etc/subuid and /etc/subgid",
        remedy: "install the package uidmap or shadow-utils there, and run `sudo stratavore-setup-host`; for another user than \
                 stratavore-agent, add the ranges with usermod",
    },
    Cause {
        feature: "no-container:privileges",
        reason: "the host agent may not gain privileges (no_new_privs), so rootless podman cannot run newuidmap",
        remedy: "run `sudo stratavore-setup-host` there, which allows that in the host agent's unit",
    },
    Cause {
        feature: "no-container:sandbox",
        reason: "containers need a working sandbox, in which their checkpoints are taken",
        remedy: "do what the check `sandbox` says for these hosts",
    },
    Cause {
        feature: "no-redirection:programs",
        reason: "nft or ip is not installed, so in sandboxes only programs that follow proxy variables reach listed destinations",
        remedy: "install the packages nftables and iproute2 (or iproute) there",
    },
    Cause {
        feature: "no-redirection:refused",
        reason: "the system refuses the rules, so in sandboxes only programs that follow proxy variables reach listed destinations",
        remedy: "load the kernel modules nft_chain_nat and nft_redir there, or find the reason in the host agent's log",
    },
    Cause {
        feature: NO_FEATURES,
        reason: "the program devcontainer is not installed, so containers lack the features of a devcontainer.json",
        remedy: "if projects use features, run `npm install -g @devcontainers/cli` there",
    },
    Cause {
        feature: DOCKER_OFF,
        reason: "agent.sandbox_docker is off, so sandboxes of a project with @docker do not run there",
        remedy: DOCKER_REMEDY,
    },
    Cause {
        feature: "no-docker:programs",
        reason: "one of docker, dockerd, docker-proxy, containerd, runc, iptables and util-linux is not installed",
        remedy: "install Docker there, such as the package docker.io; its own service can stay off",
    },
    Cause {
        feature: "no-docker:subuids",
        reason: "rootless Docker needs newuidmap, and a range for the host agent's user in /etc/subuid and /etc/subgid",
        remedy: "install the package uidmap or shadow-utils there, and run `sudo stratavore-setup-host --docker`; for another user \
                 than stratavore-agent, such as root, add the ranges with usermod",
    },
    Cause {
        feature: "no-docker:privileges",
        reason: "the host agent may not gain privileges (no_new_privs), so it cannot run newuidmap",
        remedy: "run `sudo stratavore-setup-host --docker` there, which allows that in the host agent's unit",
    },
    Cause {
        feature: "no-docker:sandbox",
        reason: "an engine needs a working sandbox whose connections are redirected",
        remedy: "do what the checks `sandbox` and `redirection` say for these hosts",
    },
    Cause {
        feature: "no-docker:namespaces",
        reason: "the system refuses an engine's namespaces",
        remedy: "find the reason in the host agent's log; where AppArmor restricts user namespaces, install podman, which may make them",
    },
    Cause {
        feature: "no-docker:rootful",
        reason: "sandboxes get an engine, but containers do not, because their runtime has root's rights",
        remedy: "for containers, run the host agent as an ordinary user with podman",
    },
    Cause {
        feature: "no-compose:programs",
        reason: "Compose 2 or later is not installed, so `docker compose` and `workspace.services` fail",
        remedy: "install the package docker-compose-plugin or docker-compose-v2 there, or put its program on the host agent's PATH",
    },
];

/// Stands for `no-sandbox:other`, and for the causes that only a newer host agent knows.
const OTHER_CAUSE: Cause = Cause {
    feature: "",
    reason: "the host agent's trial at its start has failed",
    remedy: "find the reason in the host agent's log (`journalctl --unit stratavore-agent`), and remove it",
};

fn has(host: &Host, feature: &str) -> bool {
    host.features.iter().any(|reported| reported == feature)
}

/// Lists the levels that a host offers. With `process`, a runner runs as the host agent's Unix user. With `user`, it runs under a
/// separate Unix account for the person who launched it.
pub(super) fn offered_levels(host: &Host) -> String {
    let runtime = match (has(host, "container:docker"), has(host, "container:rootless")) {
        (true, _) => "Docker",
        (false, true) if has(host, "docker:container") => "rootless podman, with Docker",
        (false, true) => "rootless podman",
        (false, false) => "podman",
    };
    let sandbox = match (has(host, "isolation:sandbox"), has(host, "docker:sandbox")) {
        (true, true) => ", sandbox (with Docker)",
        (true, false) => ", sandbox",
        (false, _) => "",
    };
    let container =
        if has(host, "isolation:container") { format!(", container ({runtime})") } else { String::new() };
    let others = format!("{sandbox}{container}");
    match (has(host, "isolation:user"), has(host, "isolation:always")) {
        (false, _) if others.is_empty() => "process only".to_owned(),
        (false, _) => format!("process{others}"),
        (true, false) => format!("user{others}, or process (which runs as root)"),
        (true, true) => format!("user (enforced for every runner){others}"),
    }
}

/// Checks the ready hosts. Those with the same finding share one check.
pub(super) fn checks(hosts: &[Host]) -> Vec<Check> {
    let ready: Vec<&Host> = hosts.iter().filter(|host| host.state() == HostState::Ready).collect();
    let mut checks: Vec<Check> = check_process(&ready).into_iter().collect();
    checks.extend(check_level(&ready, "sandbox"));
    checks.extend(check_level(&ready, "container"));
    checks.extend(check_level(&ready, "redirection"));
    checks.extend(check_level(&ready, "features"));
    checks.extend(check_level(&ready, "docker"));
    checks.extend(check_level(&ready, "compose"));
    checks.extend(check_hidden_path(&ready));
    checks.extend(check_rootless_limits(&ready));
    checks
}

/// Explains the risk of `--isolation process`, unless every host enforces `user` isolation.
fn check_process(hosts: &[&Host]) -> Option<Check> {
    let next = if hosts.iter().all(|host| has(host, "isolation:user")) {
        "to isolate users from each other, set agent.isolation to user on the hosts"
    } else {
        "to isolate users from each other, run `make install ISOLATION=user` on the hosts"
    };
    let risk = "with --isolation process, a runner runs as the host agent's Unix user: it can read the files and environment \
                variables of all runners on its host. It can also read the keys of the host, including its \
                API keys for model providers";
    hosts
        .iter()
        .any(|host| !has(host, "isolation:user") || !has(host, "isolation:always"))
        .then(|| Check { next: Some(next.into()), ..Check::ok("isolation", risk) })
}

/// The feature with which a host says why it lacks `level`.
fn reported_cause<'a>(host: &'a Host, level: &str) -> Option<&'a str> {
    let prefix = format!("no-{level}:");
    host.features.iter().map(String::as_str).find(|feature| feature.starts_with(&prefix))
}

/// The hosts of the local cluster are no services, so they are restarted in another way.
pub(crate) fn adapt_remedy(app: &App, remedy: &str) -> String {
    if app.target().is_ok_and(|target| target.name == LOCAL) {
        remedy
            .replace(&format!("{DOCKER_REMEDY}; {RESTART}"), "to offer it, run `stratavore up --docker`")
            .replace(RESTART, "then run `stratavore down` and `stratavore up`")
    } else {
        remedy.into()
    }
}

pub(crate) fn check_level(hosts: &[&Host], level: &str) -> Vec<Check> {
    let check = |(feature, names): (&str, String)| {
        let cause = CAUSES.iter().find(|cause| cause.feature == feature).unwrap_or(&OTHER_CAUSE);
        let detail = format!("not offered by {names}: {}", cause.reason);
        let next = format!("{}; {RESTART}", cause.remedy);
        if [NO_RUNTIME, NO_FEATURES, DOCKER_OFF].contains(&feature) {
            Check { next: Some(next), ..Check::ok(level, detail) }
        } else {
            Check::warn(level, detail, next)
        }
    };
    group(hosts, |host| reported_cause(host, level)).into_iter().map(check).collect()
}

/// Most people have something on their `PATH` that no session needs, so this is no warning.
fn check_hidden_path(hosts: &[&Host]) -> Vec<Check> {
    let groups =
        group(hosts, |host| host.features.iter().find_map(|feature| feature.strip_prefix("sandbox-hides:")));
    let check = |(dirs, names): (&str, String)| {
        let detail = format!("sandboxes on {names} lack programs of {}", dirs.replace(':', ", "));
        let next = format!("if sessions need them, list the directories in agent.sandbox_paths; {RESTART}");
        Check { next: Some(next), ..Check::ok("sandbox PATH", detail) }
    };
    groups.into_iter().map(check).collect()
}

/// Rootless podman is given no limits, so only the runner's own cgroup can enforce them.
fn check_rootless_limits(hosts: &[&Host]) -> Vec<Check> {
    let groups = group(hosts, |host| {
        let ignored = match (has(host, "limit-cpu"), has(host, "limit-memory")) {
            (true, true) => None,
            (true, false) => Some("--memory"),
            (false, true) => Some("--cpu"),
            (false, false) => Some("--cpu and --memory"),
        };
        ignored.filter(|_| has(host, "container:rootless"))
    });
    let check = |(options, names): (&str, String)| {
        let detail = format!(
            "containers on {names} ignore {options}: rootless podman sets no limits, and the runner's cgroup cannot"
        );
        Check::warn("container limits", detail, format!("{}; {RESTART}", super::LIMITS_ADVICE))
    };
    groups.into_iter().map(check).collect()
}

/// Each finding that some hosts have, with their names.
fn group<'a, T: Ord>(hosts: &[&'a Host], finding: impl Fn(&'a Host) -> Option<T>) -> Vec<(T, String)> {
    let mut groups: BTreeMap<T, Vec<&str>> = BTreeMap::new();
    for &host in hosts {
        if let Some(found) = finding(host) {
            groups.entry(found).or_default().push(&host.name);
        }
    }
    groups.into_iter().map(|(found, names)| (found, list(&names))).collect()
}

pub(super) fn list(names: &[&str]) -> String {
    crate::view::name_first(names, NAMES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::CheckVerdict;

    const ROOTLESS: &str = "isolation:sandbox isolation:container container:podman container:rootless";

    fn host(name: &str, features: &str) -> Host {
        Host {
            name: name.to_owned(),
            state: HostState::Ready.into(),
            features: features.split_whitespace().map(str::to_owned).collect(),
            ..Default::default()
        }
    }

    /// The checks except the one about `process`.
    fn findings(hosts: &[Host]) -> Vec<Check> {
        checks(hosts).into_iter().filter(|check| check.name != "isolation").collect()
    }

    #[test]
    fn a_hosts_line_has_every_level_that_it_offers() {
        for (features, line) in [
            ("", "process only"),
            ("no-sandbox:proc no-container:sandbox", "process only"),
            (ROOTLESS, "process, sandbox, container (rootless podman)"),
            ("isolation:user", "user, or process (which runs as root)"),
            (
                "isolation:user isolation:sandbox isolation:container container:docker",
                "user, sandbox, container (Docker), or process (which runs as root)",
            ),
            (
                "isolation:user isolation:always isolation:sandbox",
                "user (enforced for every runner), sandbox",
            ),
        ] {
            assert_eq!(offered_levels(&host("a", features)), line);
        }
    }

    #[test]
    fn hosts_with_one_cause_share_a_check() {
        let away = Host { state: HostState::Unreachable.into(), ..host("d", "no-sandbox:apparmor") };
        let found = findings(&[
            host("a", "no-sandbox:apparmor no-container:runtime"),
            host("b", "no-sandbox:bubblewrap no-container:runtime"),
            host("c", "no-sandbox:apparmor no-container:runtime"),
            away,
        ]);
        let expected = [
            ("sandbox", CheckVerdict::Warn, "not offered by a, c: AppArmor"),
            ("sandbox", CheckVerdict::Warn, "not offered by b: bubblewrap"),
            ("container", CheckVerdict::Ok, "not offered by a, b, c: there is neither"),
        ];
        assert_eq!(found.len(), expected.len(), "{found:?}");
        for (check, (name, verdict, start)) in found.iter().zip(expected) {
            assert_eq!((check.name.as_str(), check.verdict), (name, verdict));
            assert!(check.detail.starts_with(start), "{check:?}");
            assert!(check.next.as_ref().unwrap().contains("stratavore-setup-host"), "{check:?}");
        }
    }

    #[test]
    fn every_cause_has_a_remedy_and_none_fails() {
        let others = ["no-sandbox:other", "no-container:of-a-later-release"];
        for feature in CAUSES.iter().map(|cause| cause.feature).chain(others) {
            let found = findings(&[host("a", &format!("isolation:sandbox {feature}"))]);
            assert_eq!(found.len(), 1, "{feature}: {found:?}");
            assert_ne!(found[0].verdict, CheckVerdict::Fail);
            assert!(found[0].next.as_ref().unwrap().ends_with(RESTART), "{found:?}");
            assert_eq!(found[0].detail.ends_with(OTHER_CAUSE.reason), others.contains(&feature));
        }
    }

    #[test]
    fn only_rootless_podman_without_a_cgroup_ignores_limits() {
        let found = findings(&[
            host("a", &format!("{ROOTLESS} limit-cpu limit-memory")),
            host("b", &format!("{ROOTLESS} limit-memory")),
            host("c", ROOTLESS),
            host("d", "isolation:sandbox isolation:container container:podman"),
        ]);
        let found: Vec<_> = found.iter().map(|check| check.detail.split(':').next().unwrap()).collect();
        assert_eq!(found, ["containers on b ignore --cpu", "containers on c ignore --cpu and --memory"]);
    }

    #[test]
    fn many_hosts_share_one_check_of_bounded_length() {
        let features = "no-sandbox:bubblewrap";
        let hosts: Vec<Host> = (0..25).map(|number| host(&format!("h{number}"), features)).collect();
        let found = findings(&hosts);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].detail.contains("h9 and 15 more"), "{found:?}");
    }

    #[test]
    fn the_risk_of_process_is_named_unless_every_host_prevents_it() {
        let enforcing = host("a", "isolation:user isolation:always");
        let next = |other: &str| check_process(&[&enforcing, &host("b", other)]).and_then(|check| check.next);
        assert_eq!(next("isolation:user isolation:always"), None);
        assert!(next("isolation:user").unwrap().contains("agent.isolation"));
        assert!(next("isolation:sandbox").unwrap().contains("ISOLATION=user"));
    }
}
