//! Secrets: environment variables given to the runners of one person or one project.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::cluster::SecretBytes;
use crate::id::ProjectName;
use crate::identity::Actor;
use crate::state::State;
use crate::time::Millis;

/// A secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SecretRecord {
    /// The owner, in the form that [`holder`] returns.
    pub holder: String,
    /// The name of the environment variable.
    pub name: String,
    pub secret_value: SecretBytes,
    pub set_at: Millis,
}

/// The owner of a secret: the project if one is named, else the person.
#[must_use]
pub fn holder(person: &Actor, project: Option<&ProjectName>) -> String {
    project.map_or_else(|| person.to_string(), |project| format!("project:{project}"))
}

/// The secrets that a person's runner in a project gets, by name. The person's take precedence over the project's.
#[must_use]
pub fn variables(state: &State, person: &Actor, project: &ProjectName) -> BTreeMap<String, String> {
    // The person's secrets come last, so they overwrite the project's in the map.
    let all = state.secrets_of(holder(person, Some(project))).chain(state.secrets_of(holder(person, None)));
    all.map(|secret| (secret.name.clone(), String::from_utf8_lossy(secret.secret_value.reveal()).into()))
        .collect()
}
