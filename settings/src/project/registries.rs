//! The package mirrors under `workspace.registries`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use url::Url;

use super::document::normalize;
use super::is_settable_variable;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RegistryKind {
    Npm,
    Pypi,
    PypiExtra,
    Cargo,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Registry {
    /// The public registry that it replaces: `npm`, `pypi` or `cargo`. `pypi-extra` adds a Python index instead.
    #[serde(rename = "type")]
    #[schemars(example = &"npm")]
    pub kind: RegistryKind,
    /// The registry's URL, without a login.
    #[schemars(example = &"https://npm.example.com/")]
    pub url: String,
    /// Use it only for this npm scope, or for the cargo registry with this name.
    #[schemars(example = &"@acme")]
    pub scope: Option<String>,
    /// The name of the secret that holds its token or password.
    #[schemars(example = &"NPM_TOKEN")]
    pub secret: Option<String>,
    /// The user name, if the secret is a password. An npm password is in Base64, as in `.npmrc`.
    #[schemars(example = &"ci")]
    pub user: Option<String>,
}

impl Registry {
    pub(super) fn parse(value: &Value) -> Result<Self, String> {
        let keys = value.as_object().ok_or("write a registry as `- {type: npm, url: URL}`")?;
        let keys = keys.iter().map(|(key, value)| (normalize(key), value.clone()));
        let registry: Self = serde_json::from_value(keys.collect())
            .map_err(|error| format!("a registry is invalid: {:.200}", error.to_string()))?;
        registry.validate().map(|()| registry).map_err(String::from)
    }

    /// The URL without cargo's `sparse+`.
    #[must_use]
    pub fn address(&self) -> Option<Url> {
        let url = Url::parse(self.url.trim_start_matches("sparse+")).ok();
        url.filter(|url| ["http", "https"].contains(&url.scheme()))
    }

    /// The values end up in the package managers' configuration files, so they must be single words.
    pub fn validate(&self) -> Result<(), &'static str> {
        let is_word = |text: &String| text.chars().all(|c| c.is_ascii_graphic() && !"\"'\\$;#".contains(c));
        let address = self.address().filter(|_| is_word(&self.url));
        let address = address.ok_or("a registry's url must be a plain HTTP or HTTPS URL")?;
        let is_scope = |scope: &String| {
            let name = match self.kind {
                RegistryKind::Npm => scope.strip_prefix('@'),
                RegistryKind::Cargo => Some(scope.as_str()),
                RegistryKind::Pypi | RegistryKind::PypiExtra => None,
            };
            name.is_some_and(|name| {
                !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
            })
        };
        if !address.username().is_empty() || address.password().is_some() {
            Err(
                "a registry's url must not contain a login; store it as a secret, and name that under `secret`",
            )
        } else if !self.scope.iter().all(is_scope) {
            Err("a registry's scope must be an npm scope such as \"@acme\", or the name of a cargo registry")
        } else if !self.secret.as_deref().is_none_or(is_settable_variable) {
            Err("a registry's secret must be the name of a secret, such as NPM_TOKEN")
        } else {
            Ok(())
        }
    }
}
