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
    /// Whether it was stored by release 0.5.0 or later. It decides nothing, but is part of the digest of every released version.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub is_scoped: bool,
    /// Makes this row a provider, not a variable. The value is then its key, which is empty if each person brings their own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub provider: Option<ProviderSettings>,
}

/// A model server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ProviderSettings {
    pub url: String,
    pub model: Option<String>,
    pub uses_bearer: bool,
    /// That of `model`, in tokens, if the server lists it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub context_window: Option<u64>,
}

/// The name of a provider's row is this prefix and its API. No variable can have such a name.
pub(crate) const PROVIDER_PREFIX: &str = "provider:";

impl SecretRecord {
    /// The name of the API, and the settings, if this row is a provider.
    #[must_use]
    pub fn as_provider(&self) -> Option<(&str, &ProviderSettings)> {
        self.name.strip_prefix(PROVIDER_PREFIX).zip(self.provider.as_ref())
    }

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

/// The variables and providers of `project`, and then those of `person`.
pub fn stored_for<'a>(
    state: &'a State,
    person: &Actor,
    project: &ProjectName,
) -> impl Iterator<Item = &'a SecretRecord> + use<'a> {
    state.secrets_of(holder_key(person, Some(project))).chain(state.secrets_of(holder_key(person, None)))
}

/// Returns the stored variables, by name, for a runner that `person` starts in `project`. If the person and the project have
/// a secret of the same name, the person's secret wins. The node decides which of the model keys the runner gets.
#[must_use]
pub fn variables_for_runner<'a>(
    state: &'a State,
    person: &Actor,
    project: &ProjectName,
) -> BTreeMap<String, &'a SecretRecord> {
    let variables = stored_for(state, person, project).filter(|secret| secret.provider.is_none());
    // The personal secrets come last, so they overwrite the project's secrets in the map.
    variables.map(|secret| (secret.name.clone(), secret)).collect()
}
