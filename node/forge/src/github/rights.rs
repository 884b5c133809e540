//! What the login and other users may do, and what the repository demands.

use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::api::{Api, Identity, List, Request, if_allowed};
use crate::http::{self, Answer, escaped};
use crate::wire::{Key, Permission, Repository, User};
use crate::{Access, Account, BranchRules, Error, Limitation, Result, merging};

const APP_PERMISSIONS: [(&str, &str); 6] = [
    ("contents", "write"),
    ("issues", "write"),
    ("pull_requests", "write"),
    ("checks", "read"),
    ("statuses", "read"),
    ("actions", "read"),
];

#[derive(Deserialize)]
struct Rule {
    #[serde(rename = "type")]
    kind: String,
    parameters: Option<Parameters>,
}

#[derive(Default, Deserialize)]
struct Parameters {
    required_approving_review_count: Option<u64>,
    required_status_checks: Option<Vec<Check>>,
    operator: Option<String>,
    pattern: Option<String>,
    negate: Option<bool>,
    allowed_merge_methods: Option<Vec<String>>,
    /// Of a merge queue.
    merge_method: Option<String>,
}

#[derive(Deserialize)]
struct Check {
    context: String,
}

#[derive(Deserialize)]
struct Branch {
    protected: bool,
    protection: Protection,
}

#[derive(Deserialize)]
struct Protection {
    enabled: Option<bool>,
    required_status_checks: Option<Contexts>,
    required_pull_request_reviews: Option<Parameters>,
    required_signatures: Option<Switch>,
    required_linear_history: Option<Switch>,
}

#[derive(Deserialize)]
struct Contexts {
    contexts: Vec<String>,
}

#[derive(Deserialize)]
struct Switch {
    enabled: bool,
}

/// Only a classic token tells what it may do.
fn scopes(answer: &Answer) -> Option<Vec<&str>> {
    let header = answer.header("x-oauth-scopes").filter(|scopes| !scopes.is_empty())?;
    Some(header.split(',').map(str::trim).collect())
}

pub(super) async fn access(api: &Api) -> Result<Access> {
    let answer = api.ask("", &Request::Get).await?;
    let repository: Repository = answer.parse()?;
    let mut lacks = Vec::new();
    let login = if let Identity::App(app) = &api.identity {
        let installation = app.installation(api).await?;
        let missing = APP_PERMISSIONS.into_iter().filter(|(name, level)| !installation.may(name, level));
        lacks.extend(missing.map(|(name, level)| format!("{name}: {level}")));
        format!("{}[bot]", installation.app_slug)
    } else {
        let user = api.get_global("/user").await?;
        lacks.extend((!repository.may_push()).then(|| "write access".to_owned()));
        let suffices = |scope| scope == "repo" || (scope == "public_repo" && !repository.private);
        if scopes(&user).is_some_and(|scopes| !scopes.into_iter().any(suffices)) {
            lacks.push("the scope repo".into());
        }
        user.parse::<User>()?.login
    };
    Ok(repository.into_access(login, lacks, answer.now()))
}

pub(super) async fn account(api: &Api) -> Result<Account> {
    let path = match &api.identity {
        Identity::App(app) => {
            format!("/users/{}", escaped(&format!("{}[bot]", app.installation(api).await?.app_slug)))
        }
        Identity::Token(_) => "/user".into(),
    };
    let User { id, login, .. } = api.get_global(&path).await?.parse()?;
    Ok(Account {
        email: format!("{id}+{login}@users.noreply.{}", http::url(&api.site)?.host_str().unwrap_or_default()),
        name: login,
    })
}

pub(super) async fn limitations(api: &Api) -> Result<Vec<Limitation>> {
    if let Identity::App(app) = &api.identity {
        let installation = app.installation(api).await?;
        let all = [
            ("workflows", Limitation::PushWorkflows),
            ("actions", Limitation::RerunJobs),
            ("statuses", Limitation::SetStatuses),
        ];
        return Ok(all
            .into_iter()
            .filter(|(name, _)| !installation.may(name, "write"))
            .map(|(_, what)| what)
            .collect());
    }
    if let Some(scopes) = scopes(&api.get_global("/user").await?) {
        return Ok(Vec::from_iter((!scopes.contains(&"workflow")).then_some(Limitation::PushWorkflows)));
    }
    let mut all = vec![Limitation::Unknown];
    let checks = format!("/commits/{}/check-runs", escaped(&api.about().await?.default_branch));
    for (path, what) in [("/actions/runs", Limitation::ReadActions), (&checks, Limitation::ReadCheckRuns)] {
        all.extend(
            if_allowed(api.get::<IgnoredAny>(&format!("{path}?per_page=1")).await)?.is_none().then_some(what),
        );
    }
    Ok(all)
}

pub(super) async fn signing_keys(api: &Api) -> Result<Vec<String>> {
    let path = format!("/users/{}/ssh_signing_keys?per_page=100", escaped(&account(api).await?.name));
    Ok(api.get_global(&path).await?.parse::<Vec<Key>>()?.into_iter().map(|key| key.key).collect())
}

pub(super) async fn may_write(api: &Api, login: &str) -> Result<bool> {
    if login.trim_matches('.').is_empty() {
        return Ok(false);
    }
    match api.get::<Permission>(&format!("/collaborators/{}/permission", escaped(login))).await {
        // It may be the repository that is missing, which says nothing about the user.
        Err(Error::Gone(_)) => api.about().await.map(|_| false),
        answer => Ok(matches!(answer?.permission.as_str(), "admin" | "write")),
    }
}

/// Everybody may read rulesets. Of the older protections, only an admin gets more than the required jobs.
pub(super) async fn branch_rules(api: &Api, branch: &str) -> Result<BranchRules> {
    let path = format!("/branches/{}", escaped(branch));
    let merging = api.get::<merging::Settings>("").await?.into();
    let mut rules = BranchRules { merging, ..BranchRules::default() };
    if let Some(Branch { protected, protection }) = if_allowed(api.get(&path).await)? {
        rules.is_protected = protected;
        rules
            .required_jobs
            .extend(protection.required_status_checks.into_iter().flat_map(|checks| checks.contexts));
        if protection.enabled == Some(true) {
            let whole = if_allowed(api.get::<Protection>(&format!("{path}/protection")).await)?;
            rules.is_incomplete = whole.is_none();
            rules.merging.needs_linear_history = whole
                .as_ref()
                .map(|whole| whole.required_linear_history.as_ref().is_some_and(|switch| switch.enabled));
            if let Some(whole) = whole {
                rules.needs_signatures = whole.required_signatures.is_some_and(|switch| switch.enabled);
                rules.approvals = whole
                    .required_pull_request_reviews
                    .and_then(|reviews| reviews.required_approving_review_count)
                    .unwrap_or(0);
            }
        }
    }
    let path = format!("/rules{path}");
    // A plan without rulesets refuses.
    let listed = if_allowed(
        api.read_list::<Rule>(&List { path: &path, is_unnumbered: true, ..List::default() }).await,
    )?;
    for Rule { kind, parameters } in listed.into_iter().flat_map(|(_, rules)| rules) {
        let parameters = parameters.unwrap_or_default();
        rules.needs_signatures |= kind == "required_signatures";
        rules.refuses_rewrites |= kind == "non_fast_forward";
        if kind == "required_linear_history" {
            rules.merging.needs_linear_history = Some(true);
        }
        let of_queue = parameters.merge_method.map(|method| vec![method]);
        if let Some(methods) = parameters.allowed_merge_methods.or(of_queue) {
            rules.merging.restrict_to(&methods);
        }
        rules.refuses_pushes |=
            ["creation", "update", "pull_request", "required_status_checks"].contains(&kind.as_str());
        rules.approvals = rules.approvals.max(parameters.required_approving_review_count.unwrap_or(0));
        rules
            .required_jobs
            .extend(parameters.required_status_checks.into_iter().flatten().map(|check| check.context));
        if let Some((subject, pattern)) = kind.strip_suffix("_pattern").zip(parameters.pattern) {
            let verb = match parameters.operator.as_deref() {
                Some("starts_with") => "start with",
                Some("ends_with") => "end with",
                Some("contains") => "contain",
                _ => "match",
            };
            let must = if parameters.negate == Some(true) { "must not" } else { "must" };
            rules.patterns.push(format!("each {} {must} {verb} {pattern}", subject.replace('_', " ")));
        }
    }
    rules.is_protected |= rules.refuses_pushes;
    Ok(rules)
}
