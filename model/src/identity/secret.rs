//! Secrets are environment variables that the cluster stores for one person or one project, and sets for that person's or
//! project's runners. A *plain* variable is stored and set in the same way, but its value is hidden nowhere.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::cluster::SecretBytes;
use crate::id::ProjectName;
use crate::identity::Actor;
use crate::state::State;
use crate::time::Millis;

/// Stands for the value of a launch's variable wherever other people can read it.
pub const HIDDEN: &str = "[hidden]";

/// A secret or a plain variable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SecretRecord {
    /// The person or project that the secret belongs to, in the form that [`holder_key`] returns.
    pub holder: String,
    /// The name of the environment variable.
    pub name: String,
    pub secret_value: SecretBytes,
    pub set_at: Millis,
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub is_plain: bool,
}

impl SecretRecord {
    /// The value.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(self.secret_value.reveal()).into()
    }
}

/// Returns the key under which secrets are stored: that of `project` if one is given, and otherwise that of `person`.
#[must_use]
pub fn holder_key(person: &Actor, project: Option<&ProjectName>) -> String {
    project.map_or_else(|| person.to_string(), |project| format!("project:{project}"))
}

/// Returns the stored variables, by name, for a runner that `person` starts in `project`. If the person and the project have
/// a secret of the same name, the person's secret wins.
#[must_use]
pub fn variables_for_runner<'a>(
    state: &'a State,
    person: &Actor,
    project: &ProjectName,
) -> BTreeMap<String, &'a SecretRecord> {
    let project_secrets = state.secrets_of(holder_key(person, Some(project)));
    let personal_secrets = state.secrets_of(holder_key(person, None));
    // The personal secrets come last, so they overwrite the project's secrets in the map.
    project_secrets.chain(personal_secrets).map(|secret| (secret.name.clone(), secret)).collect()
}
