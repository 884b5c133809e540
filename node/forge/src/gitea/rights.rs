//! Who may write. Gitea tells a user's permission only to administrators, and leaves most teams out of it.
//!
//! The possible assignees are the writers, and also the members of any team that can read pull requests. Where there is such a team, an
//! assignee counts only with a second proof.

use std::collections::BTreeMap;

use reqwest::Method;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;

use crate::api::{Api, Request, if_allowed};
use crate::http::{escaped, escaped_ref};
use crate::wire::{Key, Permission, User, non_empty, null_as_empty};
use crate::{Access, Account, BranchRules, Error, Limitation, Result, merging};

#[derive(Deserialize)]
struct Team {
    id: u64,
    name: String,
    permission: String,
    units_map: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
struct Membership {
    is_owner: bool,
}

#[derive(Deserialize)]
struct Branch {
    protected: bool,
    required_approvals: u64,
    enable_status_check: bool,
    #[serde(deserialize_with = "null_as_empty")]
    status_check_contexts: Vec<String>,
}

#[derive(Deserialize)]
struct Protection {
    rule_name: String,
    enable_push: bool,
    enable_force_push: Option<bool>,
    require_signed_commits: bool,
}

impl Team {
    fn writes(&self) -> bool {
        self.units_map
            .as_ref()
            .and_then(|units| units.get("repo.code"))
            .is_some_and(|level| is_writing(level))
            || matches!(self.permission.as_str(), "admin" | "owner")
    }
}

pub(super) async fn access(api: &Api) -> Result<Access> {
    let user = api.get_global("/user").await?;
    let repository = api.about().await?;
    let mut lacks = Vec::new();
    lacks.extend((!repository.may_push()).then(|| "write access".to_owned()));
    lacks.extend((repository.has_pull_requests == Some(false)).then(|| "access to pull requests".to_owned()));
    // A token cannot read its scopes. These requests are invalid and create nothing, but the scope is checked first.
    for (path, scope) in [("/labels", "write:issue"), ("/pulls", "write:repository")] {
        match api.ask(path, &Request::Send(Method::POST, &json!({}))).await {
            Err(Error::Refused(why)) if why.contains("scope") => lacks.push(format!("the scope {scope}")),
            other => drop(if_allowed(other)?),
        }
    }
    for team in teams_if_some_only_read(api).await? {
        if team.writes()
            && team.permission != "owner"
            && about::<IgnoredAny>(api, &format!("/teams/{}/members", team.id)).await?.is_none()
        {
            lacks.push(format!("membership of the team {}, with the scope read:organization", team.name));
        }
    }
    Ok(repository.into_access(user.parse::<User>()?.login, lacks, user.now()))
}

pub(super) async fn account(api: &Api) -> Result<Account> {
    let User { login, email, .. } = api.get_global("/user").await?.parse()?;
    Ok(Account {
        name: login,
        email: non_empty(email)
            .ok_or_else(|| Error::Refused("the bot's account has no e-mail address".into()))?,
    })
}

pub(super) async fn limitations(api: &Api) -> Result<Vec<Limitation>> {
    let repository = api.about().await?;
    let mut has_workflows = false;
    for dir in [".gitea", ".forgejo", ".github"]
        .iter()
        .filter(|_| repository.private && repository.has_actions == Some(true))
    {
        has_workflows |=
            if_allowed(api.get::<IgnoredAny>(&format!("/contents/{dir}/workflows")).await)?.is_some();
    }
    let lacks_logs =
        has_workflows && if_allowed(api.get::<IgnoredAny>("/actions/runs?limit=1").await)?.is_none();
    Ok(Vec::from_iter(lacks_logs.then_some(Limitation::ReadLogs)))
}

pub(super) async fn signing_keys(api: &Api) -> Result<Vec<String>> {
    Ok(api
        .get_global("/user/keys?limit=50")
        .await?
        .parse::<Vec<Key>>()?
        .into_iter()
        .map(|key| key.key)
        .collect())
}

/// A branch tells its approvals and jobs to everybody. The other rules are for admins.
pub(super) async fn branch_rules(api: &Api, name: &str) -> Result<BranchRules> {
    let merging = api.get::<merging::Settings>("").await?.into();
    let mut rules = BranchRules { merging, ..BranchRules::default() };
    if let Some(branch) = if_allowed(api.get::<Branch>(&format!("/branches/{}", escaped_ref(name)?)).await)? {
        if !branch.protected {
            return Ok(rules);
        }
        rules.is_protected = true;
        rules.approvals = branch.required_approvals;
        rules
            .required_jobs
            .extend(branch.status_check_contexts.into_iter().filter(|_| branch.enable_status_check));
    }
    let protections = if_allowed(api.get::<Vec<Protection>>("/branch_protections").await)?;
    rules.is_incomplete = protections.is_none();
    let options = glob::MatchOptions { require_literal_separator: true, ..glob::MatchOptions::new() };
    let applies = |rule: &Protection| {
        glob::Pattern::new(&rule.rule_name).is_ok_and(|pattern| pattern.matches_with(name, options))
    };
    // They come in the order of their priority.
    if let Some(rule) = protections.into_iter().flatten().find(applies) {
        rules.is_protected = true;
        rules.refuses_pushes = !rule.enable_push;
        rules.refuses_rewrites = rule.enable_force_push != Some(true);
        rules.needs_signatures = rule.require_signed_commits;
    }
    Ok(rules)
}

pub(super) async fn may_write(api: &Api, login: &str) -> Result<bool> {
    if !api.get::<Vec<User>>("/assignees").await?.iter().any(|user| user.login.eq_ignore_ascii_case(login)) {
        return Ok(false);
    }
    let teams = teams_if_some_only_read(api).await?;
    if teams.is_empty() {
        return Ok(true);
    }
    let login = escaped(login);
    for team in teams.iter().filter(|team| team.writes()) {
        if about::<User>(api, &format!("/teams/{}/members/{login}", team.id)).await?.is_some() {
            return Ok(true);
        }
    }
    let repository = api.repository();
    let owner = repository.split('/').next().unwrap_or_default();
    let membership = about::<Membership>(api, &format!("/users/{login}/orgs/{owner}/permissions")).await?;
    let own = if_allowed(api.get::<Permission>(&format!("/collaborators/{login}/permission")).await)?;
    Ok(membership.is_some_and(|member| member.is_owner) || own.is_some_and(|own| is_writing(&own.permission)))
}

async fn teams_if_some_only_read(api: &Api) -> Result<Vec<Team>> {
    match api.get::<Vec<Team>>("/teams").await {
        Err(Error::Refused(why)) if why.contains("not owned by an organization") => Ok(Vec::new()),
        Ok(teams) if teams.iter().all(Team::writes) => Ok(Vec::new()),
        teams => teams,
    }
}

async fn about<T: DeserializeOwned>(api: &Api, path: &str) -> Result<Option<T>> {
    if_allowed(api.get_global(path).await.and_then(|answer| answer.parse()))
}

fn is_writing(permission: &str) -> bool {
    matches!(permission, "write" | "admin" | "owner")
}
