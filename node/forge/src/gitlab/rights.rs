//! Who may write, and what a project demands of its branches.

use serde::Deserialize;

use super::wire::{Feature, Project, User};
use crate::api::{Api, if_allowed};
use crate::http::escaped;
use crate::wire::{Label, non_empty};
use crate::{Access, Account, BranchRules, Error, Limitation, Merging, Result};

/// The lowest access level that may push. A reporter can set labels too.
const DEVELOPER: u64 = 30;

#[derive(Deserialize)]
struct OwnUser {
    id: u64,
    username: String,
    email: Option<String>,
    commit_email: Option<String>,
}

#[derive(Deserialize)]
struct Member {
    access_level: u64,
    state: String,
    membership_state: Option<String>,
}

#[derive(Deserialize)]
struct Token {
    scopes: Vec<String>,
}

#[derive(Deserialize)]
struct Key {
    key: String,
    usage_type: String,
}

#[derive(Deserialize)]
struct Protection {
    name: String,
    allow_force_push: bool,
    push_access_levels: Vec<Grant>,
}

#[derive(Deserialize)]
struct Grant {
    access_level: Option<u64>,
}

#[derive(Default, Deserialize)]
struct PushRule {
    reject_unsigned_commits: Option<bool>,
    commit_message_regex: Option<String>,
    commit_message_negative_regex: Option<String>,
    branch_name_regex: Option<String>,
    author_email_regex: Option<String>,
}

#[derive(Deserialize)]
struct ApprovalRule {
    approvals_required: u64,
    /// Empty for all branches.
    #[serde(default)]
    protected_branches: Vec<Label>,
}

pub(super) async fn user_id(api: &Api, login: &str) -> Result<Option<u64>> {
    let users: Vec<User> = api.get_global(&format!("/users?username={}", escaped(login))).await?.parse()?;
    Ok(users.iter().find(|user| user.username.eq_ignore_ascii_case(login)).map(|user| user.id))
}

/// `members/all` has those of the groups above the project too, and of invited groups.
async fn is_writer(api: &Api, user: u64) -> Result<bool> {
    match api.get::<Member>(&format!("/members/all/{user}")).await {
        Err(Error::Gone(_)) => Ok(false),
        member => member.map(|member| {
            member.access_level >= DEVELOPER
                && member.state == "active"
                && member.membership_state.is_none_or(|state| state == "active")
        }),
    }
}

pub(super) async fn may_write(api: &Api, login: &str) -> Result<bool> {
    match user_id(api, login).await? {
        Some(user) => is_writer(api, user).await,
        None => Ok(false),
    }
}

pub(super) async fn access(api: &Api) -> Result<Access> {
    let answer = api.get_global("/user").await?;
    let user: OwnUser = answer.parse()?;
    let project: Project = api.get("").await?;
    let token = if_allowed(
        api.get_global("/personal_access_tokens/self").await.and_then(|answer| answer.parse::<Token>()),
    )?;
    let needs = [
        (is_writer(api, user.id).await?, "the role Developer"),
        (token.is_none_or(|token| token.scopes.iter().any(|scope| scope == "api")), "the scope api"),
        (project.merge_requests_access_level != Feature::Disabled, "access to merge requests"),
        (!project.archived, "a repository that is not archived"),
    ];
    Ok(Access {
        login: user.username,
        repository: project.path_with_namespace,
        default_branch: project.default_branch.unwrap_or_else(|| "main".into()),
        lacks: needs.into_iter().filter(|(has, _)| !has).map(|(_, right)| right.into()).collect(),
        now: answer.now(),
    })
}

pub(super) async fn account(api: &Api) -> Result<Account> {
    let user: OwnUser = api.get_global("/user").await?.parse()?;
    let email = [user.commit_email, user.email].into_iter().flatten().find(|address| address.contains('@'));
    let email = email.ok_or_else(|| Error::Refused("the bot's account has no e-mail address".into()))?;
    Ok(Account { name: user.username, email })
}

pub(super) async fn limitations(api: &Api) -> Result<Vec<Limitation>> {
    let project: Project = api.get("").await?;
    let shows_images = project.is_private() && project.enforce_auth_checks_on_uploads == Some(false);
    Ok([Limitation::KeepStatuses].into_iter().chain(shows_images.then_some(Limitation::HideImages)).collect())
}

pub(super) async fn signing_keys(api: &Api) -> Result<Vec<String>> {
    let keys: Vec<Key> = api.get_global("/user/keys?per_page=100").await?.parse()?;
    Ok(keys.into_iter().filter(|key| key.usage_type != "auth").map(|key| key.key).collect())
}

/// Only `*` is special, and it matches slashes too.
fn matches(pattern: &str, branch: &str) -> bool {
    let mut parts = Vec::from_iter(pattern.split('*').map(glob::Pattern::escape)).join("*");
    while parts.contains("**") {
        parts = parts.replace("**", "*");
    }
    glob::Pattern::new(&parts).is_ok_and(|pattern| pattern.matches(branch))
}

/// Of several protections, the most permissive counts. The free plan has no rules for pushes and approvals.
pub(super) async fn branch_rules(api: &Api, branch: &str) -> Result<BranchRules> {
    let project: Project = api.get("").await?;
    let protections = if_allowed(api.list::<Protection>("/protected_branches").await)?;
    let push_rule = api.get::<Option<PushRule>>("/push_rule").await;
    let approval_rules = if_allowed(api.list::<ApprovalRule>("/approval_rules").await)?.unwrap_or_default();
    let is_incomplete = protections.is_none() || matches!(push_rule, Err(Error::Refused(_)));
    let push_rule = if_allowed(push_rule)?.flatten().unwrap_or_default();
    let protections =
        Vec::from_iter(protections.into_iter().flatten().filter(|rule| matches(&rule.name, branch)));
    let is_protected = !protections.is_empty();
    let mut grants = protections.iter().flat_map(|rule| &rule.push_access_levels);
    let applies = |rule: &&ApprovalRule| {
        rule.protected_branches.is_empty()
            || rule.protected_branches.iter().any(|one| matches(&one.name, branch))
    };
    let is_default = project.default_branch.as_deref() == Some(branch);
    let patterns = [
        ("a commit message must match", push_rule.commit_message_regex),
        ("a commit message must not match", push_rule.commit_message_negative_regex),
        ("the branch's name must match", push_rule.branch_name_regex.filter(|_| !is_default)),
        ("the author's address must match", push_rule.author_email_regex),
    ];
    let patterns =
        patterns.into_iter().filter_map(|(words, pattern)| Some(format!("{words} {}", non_empty(pattern)?)));
    let merging = merging(&project);
    let needs_rebase = is_default && merging.by_rebase == Some(true);
    Ok(BranchRules {
        is_protected,
        is_incomplete,
        refuses_pushes: is_protected && !grants.any(|grant| grant.access_level == Some(DEVELOPER)),
        refuses_rewrites: is_protected && !protections.iter().any(|rule| rule.allow_force_push),
        needs_signatures: push_rule.reject_unsigned_commits == Some(true),
        approvals: approval_rules
            .iter()
            .filter(applies)
            .map(|rule| rule.approvals_required)
            .max()
            .unwrap_or(0),
        required_jobs: Vec::new(),
        requires_all_jobs: project.requires_pipeline,
        patterns: patterns.chain(needs_rebase.then(|| "whoever merges must rebase first".into())).collect(),
        merging,
    })
}

/// The methods `ff` and `rebase_merge` are there to keep the history linear. Squashing counts only if it is the default, since the
/// branch's merge commits would otherwise get into the target unnoticed.
fn merging(project: &Project) -> Merging {
    let method = project.merge_method.as_deref();
    Merging {
        by_merge_commit: method.map(|method| method == "merge"),
        by_squash: project.squash_option.as_deref().map(|option| matches!(option, "always" | "default_on")),
        by_rebase: method.map(|method| method != "merge"),
        needs_linear_history: Some(false),
    }
}
