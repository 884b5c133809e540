//! One file configures node and agent: each reads its own sections and skips the other's.

use std::collections::BTreeSet;

/// Top-level sections of all programs. A name that is neither here nor in the caller's type is a mistake.
pub const SECTIONS: [&str; 17] = [
    "agent",
    "backup",
    "cli",
    "daemon",
    "database",
    "embeddings",
    "history",
    "lease",
    "log",
    "messaging",
    "metrics",
    "notifications",
    "quotas",
    "raft",
    "sessions",
    "sign_on",
    "web",
];

/// True for a section that another program reads and the caller, whose sections are `own`, does not.
pub(crate) fn is_foreign(section: &str, own: &BTreeSet<String>) -> bool {
    !own.contains(section) && SECTIONS.contains(&section)
}

/// Old section names that are still accepted, and their current names.
const RENAMED: [(&str, &str); 2] =
    [("docker.rabbitmq", "messaging.rabbitmq"), ("docker.prometheus", "metrics.prometheus")];

/// The old and the new name of the section that contains `path`, if it was renamed.
pub(crate) fn renamed(path: &str) -> Option<(&'static str, &'static str)> {
    RENAMED.into_iter().find(|(old, _)| is_within(path, old))
}

/// If `path` is an old key that no longer has any effect, returns the warning for it.
pub(crate) fn retired(path: &str) -> Option<&'static str> {
    if path == "docker" {
        return Some("the section docker has no effect; remove it");
    }
    (path == "security" || is_within(path, "security.mtls")).then_some(
        "security.mtls has no effect: mutual TLS is always on, with the cluster's own CA; remove it",
    )
}

fn is_within(path: &str, section: &str) -> bool {
    path.strip_prefix(section).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}
