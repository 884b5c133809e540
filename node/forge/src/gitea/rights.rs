//! Who may write. Gitea tells a user's permission only to administrators, and leaves most teams out of it.
//!
//! The possible assignees are the writers, and also the members of any team that can read pull requests. Where there is such a team, an
//! assignee counts only with a second proof.

use reqwest::Method;
use serde_json::{Value, json};

use crate::api::{Api, Request, if_allowed};
use crate::http::escaped;
use crate::json::{self, Fields};
use crate::{Access, Error, Result};

pub(super) async fn access(api: &Api) -> Result<Access> {
    let user = api.own_user().await?;
    let (login, repository) = (user.json()?.name("login")?, api.get("").await?);
    let mut lacks = Vec::new();
    lacks.extend((repository["permissions"]["push"] != true).then(|| "write access".to_owned()));
    lacks.extend((repository["has_pull_requests"] == false).then(|| "access to pull requests".to_owned()));
    // A token cannot read its scopes. These requests are invalid and create nothing, but the scope is checked first.
    for (path, scope) in [("/labels", "write:issue"), ("/pulls", "write:repository")] {
        match api.ask(path, &Request::Send(Method::POST, &json!({}))).await {
            Err(Error::Refused(why)) if why.contains("scope") => lacks.push(format!("the scope {scope}")),
            other => drop(if_allowed(other)?),
        }
    }
    for team in teams_if_some_only_read(api).await? {
        if writes(&team) && team["permission"] != "owner" && about(api, &members(&team)?).await?.is_none() {
            lacks.push(format!(
                "membership of the team {}, with the scope read:organization",
                team.text("name")
            ));
        }
    }
    json::access(&repository, login, lacks, user.now())
}

pub(super) async fn may_write(api: &Api, login: &str) -> Result<bool> {
    if !api.get("/assignees").await?.items().iter().any(|user| user.text("login").eq_ignore_ascii_case(login))
    {
        return Ok(false);
    }
    let (teams, login) = (teams_if_some_only_read(api).await?, escaped(login));
    if teams.is_empty() {
        return Ok(true);
    }
    for team in teams.iter().filter(|team| writes(team)) {
        if about(api, &format!("{}/{login}", members(team)?)).await?.is_some() {
            return Ok(true);
        }
    }
    let repository = api.repository();
    let owner = repository.split('/').next().unwrap_or_default();
    let in_organization =
        about(api, &format!("/users/{login}/orgs/{owner}/permissions")).await?.unwrap_or_default();
    let own = if_allowed(api.get(&format!("/collaborators/{login}/permission")).await)?.unwrap_or_default();
    Ok(in_organization["is_owner"] == true || is_writing(&own["permission"]))
}

async fn teams_if_some_only_read(api: &Api) -> Result<Vec<Value>> {
    match api.get("/teams").await {
        Err(Error::Refused(why)) if why.contains("not owned by an organization") => Ok(Vec::new()),
        Ok(teams) if teams.items().iter().all(writes) => Ok(Vec::new()),
        teams => Ok(teams?.items().to_vec()),
    }
}

async fn about(api: &Api, path: &str) -> Result<Option<Value>> {
    if_allowed(api.logged_in(api.url(path)?, &Request::Get).await?.ok().and_then(|answer| answer.json()))
}

fn members(team: &Value) -> Result<String> {
    Ok(format!("/teams/{}/members", team.number("id")?))
}

fn writes(team: &Value) -> bool {
    is_writing(&team["units_map"]["repo.code"])
        || matches!(team["permission"].as_str(), Some("admin" | "owner"))
}

fn is_writing(permission: &Value) -> bool {
    matches!(permission.as_str(), Some("write" | "admin" | "owner"))
}
