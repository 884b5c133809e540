//! The presets of sandboxes that earlier cluster versions knew.

use crate::apply::reply::Rejected;
use crate::runner::sandbox::{DOCKER, SandboxChange, SandboxRules};
use crate::state::State;

/// What a project from before version 8 allows. It stores no rules, and a migration gives it no further preset.
pub(crate) const UNSTORED: [&str; 4] = ["@npm", "@pypi", "@cargo", "@apt"];

fn is_unknown(state: &State, name: &str) -> bool {
    match name {
        "@nuget" | "@composer" | "@hex" | "@docker-hub" | "@storage" | DOCKER => {
            !state.is_version_at_least(8)
        }
        "@conda" => !state.is_version_at_least(9),
        _ => false,
    }
}

/// What a new project stores of today's default `rules`.
pub(crate) fn stored(state: &State, mut rules: SandboxRules) -> Option<Box<SandboxRules>> {
    rules.allowed.retain(|name| !is_unknown(state, name));
    state.is_version_at_least(8).then(|| rules.into())
}

pub(crate) fn check_known(state: &State, change: &SandboxChange) -> Result<(), Rejected> {
    for typed in change.allow.iter().chain(&change.disallow) {
        let name = typed.trim().to_ascii_lowercase();
        if is_unknown(state, &name) {
            return Err(Rejected::bad_argument("allow", format!("{name:?} is not a preset"), ""));
        }
    }
    Ok(())
}
