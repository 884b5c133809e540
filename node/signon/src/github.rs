//! GitHub's OAuth. A person's groups are their organizations, and their teams as `ORGANIZATION:TEAM`, which is how Gitea writes them.

use openidconnect::AccessToken;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::http::Http;
use crate::{Error, Person, Result};

pub(crate) const SCOPE: &str = "read:org";
const PAGE_SIZE: usize = 100;
const PAGES_MAX: usize = 30;

#[derive(Deserialize)]
struct User {
    id: u64,
    login: String,
    email: Option<String>,
}

#[derive(Deserialize)]
struct Organization {
    login: String,
}

#[derive(Deserialize)]
struct Membership {
    /// An invitation is `pending`.
    state: String,
    /// A `billing_manager` is no member.
    role: String,
    organization: Organization,
}

#[derive(Deserialize)]
struct Team {
    slug: String,
    organization: Organization,
}

/// For authorization, and for tokens.
pub(crate) fn endpoints(site: &str) -> [String; 2] {
    ["authorize", "access_token"].map(|name| format!("{site}/login/oauth/{name}"))
}

pub(crate) async fn person(http: &Http, site: &str, token: &AccessToken) -> Result<Person> {
    let is_cloud = site == "https://github.com" || site.ends_with(".ghe.com");
    let api = if is_cloud { site.replacen("://", "://api.", 1) } else { format!("{site}/api/v3") };
    let user: User = http.get(&format!("{api}/user"), Some(token)).await?;
    let memberships: Vec<Membership> = list(http, &format!("{api}/user/memberships/orgs"), token).await?;
    let teams: Vec<Team> = list(http, &format!("{api}/user/teams"), token).await?;
    let groups = memberships
        .into_iter()
        .filter(|membership| {
            membership.state == "active" && matches!(membership.role.as_str(), "member" | "admin")
        })
        .map(|membership| membership.organization.login)
        .chain(teams.into_iter().map(|team| format!("{}:{}", team.organization.login, team.slug)));
    Ok(Person {
        subject: user.id.to_string(),
        login: Some(user.login),
        email: user.email,
        groups: groups.collect(),
        other_claims: None,
    })
}

async fn list<T: DeserializeOwned>(http: &Http, url: &str, token: &AccessToken) -> Result<Vec<T>> {
    let mut all = Vec::new();
    for number in 1..=PAGES_MAX {
        let page: Vec<T> =
            http.get(&format!("{url}?per_page={PAGE_SIZE}&page={number}"), Some(token)).await?;
        let is_last = page.len() < PAGE_SIZE;
        all.extend(page);
        if is_last {
            return Ok(all);
        }
    }
    Err(Error::Invalid(format!("{url} lists {} entries or more", all.len())))
}
