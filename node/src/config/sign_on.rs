//! The `sign_on` section of a node's configuration: the identity provider, and the roles that its groups have.

use serde::{Deserialize, Serialize};
use stratavore_model::identity::role::{Roles, UserRole};
use stratavore_signon::{ClientSecret, Protocol, Registration};
use url::Url;

use crate::config::secret::Secret;
use crate::config::{Problem, Web};

pub(crate) const CALLBACK_PATH: &str = "/sign-in/callback";
const GRACE_SECONDS_MAX: u64 = 90 * 86_400;

/// It is in use when `issuer` is set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SignOn {
    pub issuer: Option<String>,
    /// By default it follows from the issuer.
    pub protocol: Option<Protocol>,
    pub client_id: String,
    pub client_secret: Secret,
    /// Empty for those that suit the provider.
    pub scopes: Vec<String>,
    pub groups_claim: String,
    pub roles: Vec<GroupRole>,
    pub check_seconds: u64,
    /// How long the provider's last word on a person holds while it gives no new one.
    pub grace_seconds: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupRole {
    pub group: String,
    pub role: String,
    /// `None` for the whole cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub projects: Option<Vec<String>>,
}

impl Default for SignOn {
    fn default() -> Self {
        Self {
            issuer: None,
            protocol: None,
            client_id: String::new(),
            client_secret: Secret::default(),
            scopes: Vec::new(),
            groups_claim: "groups".into(),
            roles: Vec::new(),
            check_seconds: 300,
            grace_seconds: 86_400,
        }
    }
}

impl GroupRole {
    fn roles(&self) -> Result<Roles, Problem> {
        let problem =
            |what: String| Problem::new("sign_on.roles", format!("for the group {:?}, {what}", self.group));
        if self.group.trim().is_empty() || self.group.contains('*') {
            return Err(problem("write the whole name of one group".into()));
        }
        let role =
            UserRole::ALL.into_iter().find(|role| role.as_str().eq_ignore_ascii_case(self.role.trim()));
        let role = role
            .ok_or_else(|| problem(format!("{:?} is not viewer, developer, operator or admin", self.role)))?;
        match self.projects.as_deref() {
            None => Ok(Roles::cluster_wide(role)),
            Some([]) => {
                Err(problem("the list of projects is empty; leave it out for the whole cluster".into()))
            }
            Some(names) => {
                let projects = names
                    .iter()
                    .map(|name| name.trim().to_lowercase().parse().map(|project| (project, role)));
                let projects = projects
                    .collect::<Result<_, stratavore_model::IdError>>()
                    .map_err(|error| problem(error.to_string()))?;
                Ok(Roles { global: None, projects })
            }
        }
    }
}

impl SignOn {
    /// In one spelling, since people are stored under it.
    fn normal_issuer(&self) -> Option<String> {
        let url =
            Url::parse(self.issuer.as_ref()?).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
        let path = url.path().trim_end_matches("/.well-known/openid-configuration").trim_end_matches('/');
        (url.username().is_empty() && url.query().is_none())
            .then(|| format!("{}{path}", url.origin().ascii_serialization()))
    }

    pub(crate) fn registration(&self, web: &Web) -> Option<Registration> {
        let issuer = self.normal_issuer()?;
        let usual = if issuer == "https://github.com" { Protocol::GitHub } else { Protocol::Oidc };
        Some(Registration {
            protocol: self.protocol.unwrap_or(usual),
            issuer,
            client_id: self.client_id.trim().into(),
            client_secret: (!self.client_secret.is_empty())
                .then(|| ClientSecret::new(self.client_secret.reveal().trim().into())),
            redirect_url: web.origin()? + CALLBACK_PATH,
            scopes: (!self.scopes.is_empty()).then(|| self.scopes.clone()),
            groups_claim: self.groups_claim.clone(),
        })
    }

    pub(crate) fn roles_of(&self, groups: &[String]) -> Roles {
        let rules = self
            .roles
            .iter()
            .filter(|rule| groups.iter().any(|group| group.eq_ignore_ascii_case(rule.group.trim())));
        let mut all = Roles::default();
        rules.flat_map(GroupRole::roles).for_each(|roles| all.include(&roles));
        all
    }

    pub(crate) fn validate(&self, web: &Web) -> Vec<Problem> {
        if *self == Self::default() {
            return Vec::new();
        }
        let checks = [
            (
                self.normal_issuer().is_some(),
                "sign_on.issuer",
                "set it to the provider's address, such as https://git.example.com",
            ),
            (
                !self.client_id.trim().is_empty(),
                "sign_on.client_id",
                "set it to the id that the provider shows for the application",
            ),
            (web.url.is_some(), "web.url", "set it: single sign-on sends people back to that address"),
            (
                !self.roles.is_empty(),
                "sign_on.roles",
                "nobody could sign in; add one like {group: NAME, role: developer}",
            ),
            (self.check_seconds > 0, "sign_on.check_seconds", "it must be at least 1"),
            (
                (self.check_seconds.saturating_mul(2)..=GRACE_SECONDS_MAX).contains(&self.grace_seconds),
                "sign_on.grace_seconds",
                "it must be at least twice sign_on.check_seconds, and at most 90 days",
            ),
        ];
        let failed = checks
            .into_iter()
            .filter(|(holds, ..)| !holds)
            .map(|(_, key, message)| Problem::new(key, message));
        failed.chain(self.roles.iter().filter_map(|rule| rule.roles().err())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_rules(rules: &str) -> SignOn {
        serde_saphyr::from_str(&format!(
            "{{issuer: 'HTTPS://Git.Example:443/', client_id: c, roles: [{rules}]}}"
        ))
        .unwrap()
    }

    #[test]
    fn groups_add_up_and_nobody_has_a_role_by_default() {
        let config = with_rules(
            "{group: Team, role: Viewer}, {group: 'team:web', role: developer, projects: [Web]}, {group: ops, role: admin}",
        );
        assert_eq!(config.normal_issuer().unwrap(), "https://git.example");
        for (groups, roles) in [
            ("", "none"),
            ("teams team:", "none"),
            ("team team:web", "viewer, developer in web"),
            ("ops team", "admin"),
        ] {
            assert_eq!(
                config.roles_of(&Vec::from_iter(groups.split(' ').map(String::from))).to_string(),
                roles
            );
        }
    }

    #[test]
    fn a_rule_that_could_be_misread_is_refused() {
        let web = Web { url: Some("https://farm.example".into()), ..Web::default() };
        for (rule, words) in [
            ("", "nobody could sign in"),
            ("{group: '*', role: viewer}", "whole name"),
            ("{group: a, role: dev}", "is not viewer"),
            ("{group: a, role: admin, projects: []}", "is empty"),
            ("{group: a, role: admin, projects: ['a, b']}", "is not valid"),
        ] {
            assert!(with_rules(rule).validate(&web)[0].message.contains(words), "{rule}");
        }
    }
}
