//! The presets of sandboxes that earlier cluster versions knew.

use super::OldRule;
use crate::apply::reply::Rejected;
use crate::runner::sandbox::{DETECTED, DOCKER, SandboxChange, SandboxRules};
use crate::state::State;

/// What a project from before version 8 allows. It stores no rules, and a migration gives it no further preset.
pub(crate) const UNSTORED: [&str; 4] = ["@npm", "@pypi", "@cargo", "@apt"];

/// What a new project allows under [`OldRule::EveryRegistry`], as far as its cluster version knows them.
const EVERY_REGISTRY: &str = "@npm @pypi @cargo @apt @go @maven @rubygems @nuget @composer @hex @conda";

fn is_unknown(state: &State, name: &str) -> bool {
    match name {
        "@nuget" | "@composer" | "@hex" | "@docker-hub" | "@storage" | DOCKER => {
            !state.is_version_at_least(8)
        }
        "@conda" => !state.is_version_at_least(9),
        DETECTED => state.has_old_rule(OldRule::EveryRegistry),
        _ => false,
    }
}

/// What a new project stores under [`OldRule::EveryRegistry`].
pub(crate) fn every_registry(state: &State) -> Option<Box<SandboxRules>> {
    let allowed =
        EVERY_REGISTRY.split(' ').filter(|name| !is_unknown(state, name)).map(String::from).collect();
    let rules = SandboxRules { allowed, ..SandboxRules::default() };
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
