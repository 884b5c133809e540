//! Prints join tokens and API tokens as a table or as JSON. A token's secret is shown only once, when the token is created.

use std::collections::BTreeMap;

use serde::Serialize;
use stratavore_proto::v1;

use super::json::non_empty;
use super::style::{GOOD, QUIET};
use super::table::{Cell, Table};
use super::time;
use super::user::RolesJson;
use crate::args::Output;
use crate::errors::Result;

/// The JSON form of a token. The fields `token` and `join` are present only in the output of `stratavore token create`.
#[derive(Debug, Serialize)]
pub(crate) struct TokenJson {
    id: String,
    /// The kind of token: `node`, `host` or `user` for a join token, or `api`. This is unrelated to `roles`.
    role: &'static str,
    /// Whether the token can still be used, for example `unused`, `active` or `expired`.
    state: String,
    created_at: Option<String>,
    expires_at: Option<String>,
    created_by: Option<String>,
    used_by: Option<String>,
    /// The labels that a host gets when it joins with this token.
    labels: BTreeMap<String, String>,
    /// The access roles, such as viewer or admin, that the token gives to its user.
    #[serde(skip_serializing_if = "Option::is_none")]
    roles: Option<RolesJson>,
    /// How many hosts a token for a fleet admits.
    #[serde(skip_serializing_if = "Option::is_none")]
    uses: Option<u32>,
    /// How many of them have joined.
    #[serde(skip_serializing_if = "Option::is_none")]
    uses_taken: Option<u32>,
    /// The full text of the token, including its secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    /// The command that joins the cluster with this token.
    #[serde(skip_serializing_if = "Option::is_none")]
    join: Option<String>,
}

impl TokenJson {
    /// Adds the full text of a newly created token, and the command that joins the cluster with it. `join_command` is empty for
    /// an API token.
    #[must_use]
    pub(crate) fn with_secret(mut self, token_text: &str, join_command: &str) -> Self {
        self.token = Some(token_text.to_owned());
        self.join = non_empty(join_command);
        self
    }
}

impl From<&v1::TokenInfo> for TokenJson {
    fn from(token: &v1::TokenInfo) -> Self {
        Self {
            id: token.id.clone(),
            role: token_kind_name(token.role()),
            state: token.state.clone(),
            created_at: time::format_rfc3339(token.created_at_unix_ms),
            expires_at: time::format_rfc3339(token.expires_at_unix_ms),
            created_by: non_empty(&token.created_by),
            used_by: non_empty(&token.used_by),
            labels: token.labels.clone().into_iter().collect(),
            roles: token.roles.as_ref().map(RolesJson::from),
            uses: token.uses,
            uses_taken: token.uses.map(|_| token.uses_taken),
            token: None,
            join: None,
        }
    }
}

/// Prints a list of tokens, without their secrets.
pub(crate) fn print(output: Output, tokens: &[v1::TokenInfo]) -> Result<()> {
    super::print_list(output, "TokenList", tokens.iter().map(TokenJson::from).collect(), || {
        let mut table = Table::new(&["TOKEN", "ROLE", "STATE", "CREATED", "EXPIRES", "BY", "USED BY"])
            .optional_columns(&["CREATED"]);
        for token in tokens {
            let is_usable = matches!(token.state.as_str(), "unused" | "active");
            let style = if is_usable { GOOD } else { QUIET };
            table.add_row(vec![
                token.id.as_str().into(),
                token_kind_name(token.role()).into(),
                Cell::styled(style, &token.state),
                time::format_rfc3339(token.created_at_unix_ms).unwrap_or_default().into(),
                time::format_rfc3339(token.expires_at_unix_ms).unwrap_or_default().into(),
                token.created_by.as_str().into(),
                match token.uses {
                    Some(uses) => format!("{} of {uses} hosts", token.uses_taken).into(),
                    None => token.used_by.as_str().into(),
                },
            ]);
        }
        table
    })
}

/// Returns the name of a kind of token, as tables and JSON show it. In the API, the type for these kinds is named `Role`.
pub(crate) fn token_kind_name(role: v1::Role) -> &'static str {
    match role {
        v1::Role::Node => "node",
        v1::Role::Host => "host",
        v1::Role::User => "user",
        v1::Role::Api => "api",
        v1::Role::Unspecified => "unknown",
    }
}

#[cfg(test)]
mod tests {
    use super::super::json::tests::to_compact_json;
    use super::*;

    #[test]
    fn the_json_has_the_secret_only_if_it_was_added() {
        let token = v1::TokenInfo {
            id: "t123456789".to_owned(),
            role: v1::Role::Host.into(),
            created_at_unix_ms: 1_700_000_000_000,
            expires_at_unix_ms: 1_700_000_300_000,
            state: "unused".to_owned(),
            created_by: "admin".to_owned(),
            ..Default::default()
        };
        let common_prefix = concat!(
            r#"{"id":"t123456789","role":"host","state":"unused","created_at":"2023-11-14T22:13:20.000Z","#,
            r#""expires_at":"2023-11-14T22:18:20.000Z","created_by":"admin","used_by":null,"labels":{}"#
        );
        assert_eq!(to_compact_json(&TokenJson::from(&token)), format!("{common_prefix}}}"));
        assert_eq!(
            to_compact_json(&TokenJson::from(&token).with_secret("svt1.x", "join me")),
            format!(r#"{common_prefix},"token":"svt1.x","join":"join me"}}"#)
        );
    }
}
