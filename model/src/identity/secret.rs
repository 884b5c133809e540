//! Secrets are environment variables that the cluster stores for one person or one project, and sets for that person's or
//! project's runners.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::cluster::SecretBytes;
use crate::id::ProjectName;
use crate::identity::Actor;
use crate::state::State;
use crate::time::Millis;

/// Stands for the value of a launch's variable wherever other people can read it.
pub const HIDDEN: &str = "[hidden]";

/// A secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SecretRecord {
    /// The person or project that the secret belongs to, in the form that [`holder_key`] returns.
    pub holder: String,
    /// The name of the environment variable.
    pub name: String,
    pub secret_value: SecretBytes,
    pub set_at: Millis,
}

/// Returns the key under which secrets are stored: that of `project` if one is given, and otherwise that of `person`.
#[must_use]
pub fn holder_key(person: &Actor, project: Option<&ProjectName>) -> String {
    project.map_or_else(|| person.to_string(), |project| format!("project:{project}"))
}

/// Returns the names and values of the secrets for a runner that `person` starts in `project`. If the person and the project have
/// a secret of the same name, the person's secret wins.
#[must_use]
pub fn variables_for_runner(
    state: &State,
    person: &Actor,
    project: &ProjectName,
) -> BTreeMap<String, String> {
    let project_secrets = state.secrets_of(holder_key(person, Some(project)));
    let personal_secrets = state.secrets_of(holder_key(person, None));
    // The personal secrets come last, so they overwrite the project's secrets in the map.
    project_secrets
        .chain(personal_secrets)
        .map(|secret| (secret.name.clone(), String::from_utf8_lossy(secret.secret_value.reveal()).into()))
        .collect()
}
