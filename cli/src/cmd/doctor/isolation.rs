//! The checks of isolation: which levels each host offers, why it lacks the others, and the remedy. None of them fails, since a
//! cluster works without these levels.

use std::collections::BTreeMap;

use stratavore_proto::v1::{Host, HostState};

use crate::check::Check;
use crate::remedy::{Manager, Remedy, Site, Sites};

/// A check names at most this many hosts. Each host's own line says what it offers.
const NAMES_MAX: usize = 10;

/// Why a host lacks a level.
struct Cause {
    /// As the host agent reports it.
    feature: &'static str,
    reason: &'static str,
    remedy: Remedy,
}

/// Many hosts are not meant to run containers, so these are no warnings.
const NO_RUNTIME: &str = "no-container:runtime";
pub(crate) const DOCKER_OFF: &str = "no-docker:off";
const NO_FEATURES: &str = "no-features:programs";

static CAUSES: [Cause; 20] = [
    Cause {
        feature: "no-sandbox:bubblewrap",
        reason: "bubblewrap was not installed when the host agent started",
        remedy: Remedy::SetUp,
    },
    Cause {
        feature: "no-sandbox:version",
        reason: "bubblewrap must have version 0.5 or later",
        remedy: Remedy::UpgradeBubblewrap,
    },
    Cause {
        feature: "no-sandbox:apparmor",
        reason: "AppArmor forbids user namespaces to programs without a profile, as on Ubuntu 24.04, and bwrap has none",
        remedy: Remedy::SetUp,
    },
    Cause {
        feature: "no-sandbox:namespaces",
        reason: "user namespaces are forbidden",
        remedy: Remedy::AllowNamespaces,
    },
    Cause {
        feature: "no-sandbox:proc",
        reason: "a new /proc cannot be mounted, because parts of the host agent's /proc are covered",
        remedy: Remedy::UncoverProc,
    },
    Cause {
        feature: NO_RUNTIME,
        reason: "there is neither podman nor a Docker socket that the host agent may use",
        remedy: Remedy::SetUpContainers,
    },
    Cause {
        feature: "no-container:subuids",
        reason: "rootless podman needs newuidmap, and a range for the host agent's user in /etc/subuid and /etc/subgid",
        remedy: Remedy::SetUpContainers,
    },
    Cause {
        feature: "no-container:privileges",
        reason: "the host agent may not gain privileges (no_new_privs), so rootless podman cannot run newuidmap",
        remedy: Remedy::SetUpContainers,
    },
    Cause {
        feature: "no-container:sandbox",
        reason: "containers need a working sandbox, in which their checkpoints are taken",
        remedy: Remedy::MendSandboxFirst,
    },
    Cause {
        feature: "no-redirection:programs",
        reason: "nft or ip is not installed, so in sandboxes only programs that follow proxy variables reach listed destinations",
        remedy: Remedy::SetUp,
    },
    Cause {
        feature: "no-redirection:refused",
        reason: "the system refuses the rules, so in sandboxes only programs that follow proxy variables reach listed destinations",
        remedy: Remedy::LoadModules,
    },
    Cause {
        feature: NO_FEATURES,
        reason: "the program devcontainer is not installed, so containers lack the features of a devcontainer.json",
        remedy: Remedy::SetUpFeatures,
    },
    Cause {
        feature: DOCKER_OFF,
        reason: "agent.sandbox_docker is off, so sandboxes of a project with @docker do not run there",
        remedy: Remedy::OfferDocker,
    },
    Cause {
        feature: "no-docker:programs",
        reason: "one of docker, dockerd, docker-proxy, containerd, runc, iptables and util-linux is not installed",
        remedy: Remedy::SetUpDocker,
    },
    Cause {
        feature: "no-docker:subuids",
        reason: "rootless Docker needs newuidmap, and a range for the host agent's user in /etc/subuid and /etc/subgid",
        remedy: Remedy::SetUpDocker,
    },
    Cause {
        feature: "no-docker:privileges",
        reason: "the host agent may not gain privileges (no_new_privs), so it cannot run newuidmap",
        remedy: Remedy::SetUpDocker,
    },
    Cause {
        feature: "no-docker:sandbox",
        reason: "an engine needs a working sandbox whose connections are redirected",
        remedy: Remedy::MendSandboxFirst,
    },
    Cause {
        feature: "no-docker:namespaces",
        reason: "the system refuses an engine's namespaces",
        remedy: Remedy::AllowEngineNamespaces,
    },
    Cause {
        feature: "no-docker:rootful",
        reason: "sandboxes get an engine, but containers do not, because their runtime has root's rights",
        remedy: Remedy::UseRootlessPodman,
    },
    Cause {
        feature: "no-compose:programs",
        reason: "Compose 2 or later is not installed, so `docker compose` and `workspace.services` fail",
        remedy: Remedy::SetUpDocker,
    },
];

/// Stands for `no-sandbox:other`, and for the causes that only a newer host agent knows.
const OTHER_CAUSE: Cause =
    Cause { feature: "", reason: "the host agent's trial at its start has failed", remedy: Remedy::ReadLog };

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
pub(super) fn checks(hosts: &[Host], sites: &Sites) -> Vec<Check> {
    let ready: Vec<&Host> = hosts.iter().filter(|host| host.state() == HostState::Ready).collect();
    let mut checks: Vec<Check> = check_process(&ready).into_iter().collect();
    for level in ["sandbox", "container", "redirection", "features", "docker", "compose"] {
        checks.extend(check_level(&ready, level, sites));
    }
    checks.extend(check_hidden_path(&ready, sites));
    checks.extend(check_rootless_limits(&ready));
    checks
}

/// Explains the risk of `--isolation process`, unless every host enforces `user` isolation.
fn check_process(hosts: &[&Host]) -> Option<Check> {
    let next = if hosts.iter().all(|host| has(host, "isolation:user")) {
        Remedy::EnforceAccounts
    } else {
        Remedy::SetUpAccounts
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

fn reported_text<'a>(host: &'a Host, prefix: &str) -> Option<&'a str> {
    host.features.iter().find_map(|feature| feature.strip_prefix(prefix))
}

pub(crate) fn check_level(hosts: &[&Host], level: &str, sites: &Sites) -> Vec<Check> {
    let groups = group(hosts, |host| {
        let error = reported_text(host, "sandbox-error:").filter(|_| level == "sandbox");
        Some((reported_cause(host, level)?, error, sites.site(host)))
    });
    let mut checks = Vec::new();
    for ((feature, error, site), names) in groups {
        let cause = CAUSES.iter().find(|cause| cause.feature == feature).unwrap_or(&OTHER_CAUSE);
        let error = error.map(|text| format!(" ({})", text.replace(char::is_control, "?").replace('`', "'")));
        let detail = format!("not offered by {names}: {}{}", cause.reason, error.unwrap_or_default());
        // The set-up lifts only the restriction of our own unit.
        let is_foreign_limit = feature.ends_with(":privileges") && site.manager != Manager::SystemService;
        let next = if is_foreign_limit { Remedy::AllowPrivileges } else { cause.remedy }.at(&site);
        checks.push(if [NO_RUNTIME, NO_FEATURES, DOCKER_OFF].contains(&feature) {
            Check { next: Some(next), ..Check::ok(level, detail) }
        } else {
            Check::warn(level, detail, next)
        });
    }
    checks
}

/// Most people have something on their `PATH` that no session needs, so this is no warning.
fn check_hidden_path(hosts: &[&Host], sites: &Sites) -> Vec<Check> {
    let groups = group(hosts, |host| Some((reported_text(host, "sandbox-hides:")?, sites.site(host))));
    let check = |((dirs, site), names): ((&str, Site), String)| {
        let detail = format!("sandboxes on {names} lack programs of {}", dirs.replace(':', ", "));
        Check { next: Some(Remedy::ListSandboxPaths.at(&site)), ..Check::ok("sandbox PATH", detail) }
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
        Check::warn("container limits", detail, Remedy::RunAsService)
    };
    groups.into_iter().map(check).collect()
}

/// Each finding that some hosts have, with their names.
pub(super) fn group<'a, T: Ord>(
    hosts: &[&'a Host],
    finding: impl Fn(&'a Host) -> Option<T>,
) -> Vec<(T, String)> {
    let mut groups: BTreeMap<T, Vec<&str>> = BTreeMap::new();
    for &host in hosts {
        if let Some(found) = finding(host) {
            groups.entry(found).or_default().push(&host.name);
        }
    }
    groups.into_iter().map(|(found, names)| (found, list(&names))).collect()
}

fn list(names: &[&str]) -> String {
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
            features: features
                .split_whitespace()
                .chain(["cli:/usr/bin/stratavore"])
                .map(str::to_owned)
                .collect(),
            ..Default::default()
        }
    }

    /// The checks except the one about `process`.
    fn findings(hosts: &[Host]) -> Vec<Check> {
        checks(hosts, &Sites::default()).into_iter().filter(|check| check.name != "isolation").collect()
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
            assert!(check.next.as_ref().unwrap().contains("`/usr/bin/stratavore hosts setup"), "{check:?}");
        }
    }

    #[test]
    fn every_cause_has_a_remedy_and_none_fails() {
        let others = ["no-sandbox:other", "no-container:of-a-later-release"];
        for feature in CAUSES.iter().map(|cause| cause.feature).chain(others) {
            let found = findings(&[host("a", &format!("isolation:sandbox {feature}"))]);
            assert_eq!(found.len(), 1, "{feature}: {found:?}");
            assert_ne!(found[0].verdict, CheckVerdict::Fail);
            assert!(found[0].next.is_some(), "{found:?}");
            assert_eq!(found[0].detail.ends_with(OTHER_CAUSE.reason), others.contains(&feature));
        }
    }

    #[test]
    fn bubblewraps_own_error_is_shown_for_each_host() {
        let found = findings(&[
            host("a", "no-sandbox:other no-container:sandbox sandbox-error:first\u{1b}"),
            host("b", "no-sandbox:other sandbox-error:second"),
        ]);
        let ends = Vec::from_iter(found.iter().map(|check| check.detail.rsplit(' ').next().unwrap()));
        assert_eq!(ends, ["(first?)", "(second)", "taken"]);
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
        assert!(next("isolation:sandbox").unwrap().contains("for accounts"));
    }
}
