//! `ForgeService`: connects projects to their forges, and lists and requests contributions. The leader does the rest.

use std::collections::BTreeMap;

use stratavore_contributions::warnings::Survey;
use stratavore_contributions::webhook_secret;
use stratavore_forge::{Access, Address, AddressRule, Error, Kind, SigningKey, WebhookProof};
use stratavore_model::command::{ConnectForge, DisconnectForge, RecordPoll};
use stratavore_model::forge::{ForgeLogin, ForgeRecord, ForgeRules, require_forge};
use stratavore_model::identity::role::{Roles, UserRole};
use stratavore_model::state::query::require_project;
use stratavore_model::{Actor, Command, Entry, Isolation, ProjectName, Rejected, SecretBytes, State};
use stratavore_proto::v1::{
    ConnectForgeRequest, ConnectForgeResponse, DisconnectForgeRequest, DisconnectForgeResponse,
    GetOutcomesRequest, GetOutcomesResponse, ListForgesRequest, ListForgesResponse, ListPullsRequest,
    ListPullsResponse,
};

use crate::api::Api;
use crate::api::caller::{Authorized, Manage, Operate};
use crate::convert::credentials::Run;
use crate::convert::repository::APPROVALS_VERSION;
use crate::convert::{forge, id};
use crate::error::ApiError;
use crate::forges::is_on_server_of;
use crate::gate::Permit;
use crate::outcomes;

const PAGE_MAX: usize = 500;
const SECRET_BYTES_MAX: usize = 16 << 10;

pub(super) fn alarm(forge: &ForgeRecord) -> Option<String> {
    let ForgeRecord { project, problem, .. } = forge;
    // A refused address is no outage that could pass, and a new login does not help.
    if problem.contains(&stratavore_outbound::AddressError::Private.to_string()) {
        return Some(format!("project {project} cannot read its forge: {problem}"));
    }
    forge.is_alarm.then(|| format!("project {project} cannot read its forge: {problem}; `stratavore forge connect {project}` takes a new login"))
}

pub(super) fn launch_note(spec: &stratavore_model::RunnerSpec) -> Option<String> {
    let guarded = "the session has read text from a forge, so it runs with committed settings only, and without your secrets, MCP servers and allow rules";
    let publishing =
        spec.publishing().map(|_| "its work goes into a pull request, which `stratavore pr` shows");
    spec.is_guarded().then_some(guarded).or(publishing).map(String::from)
}

fn refusal(error: Error) -> Rejected {
    let next = match error {
        Error::Login(_) => {
            "give a valid token of the bot's account, or a GitHub App's private key with --app-id"
        }
        Error::Gone(_) => "check the project's --repo, and give the bot's account write access there",
        Error::Limited { .. } | Error::Busy => "try again later",
        Error::Unavailable(_) | Error::Failed(_) | Error::Refused(_) => {
            "check that the nodes reach the forge; --kind and --api-url say what and where it is"
        }
    };
    Rejected::bad_argument("secret", error.to_string(), next)
}

fn change_list(list: &mut Vec<String>, changes: &BTreeMap<String, bool>, normal: impl Fn(&str) -> String) {
    for (name, is_wanted) in changes {
        let name = normal(name);
        list.retain(|known| !known.eq_ignore_ascii_case(&name));
        list.extend(is_wanted.then_some(name));
    }
}

fn signing_key(text: &str) -> Result<SecretBytes, Rejected> {
    let key = &text.as_bytes()[..text.len().min(SECRET_BYTES_MAX)];
    SigningKey::parse(key).map(|_| SecretBytes::new(key.into())).map_err(|error| {
        Rejected::bad_argument(
            "signing_key",
            error.to_string(),
            "make one: ssh-keygen -t ed25519 -N '' -f bot-key",
        )
    })
}

fn changed_rules(mut rules: ForgeRules, request: &ConnectForgeRequest) -> Result<ForgeRules, Rejected> {
    let normal = |login: &str| login.trim().trim_start_matches('@').to_lowercase();
    rules.links.extend(
        request
            .links
            .iter()
            .map(|(login, person)| (normal(login), person.trim().trim_start_matches("user/").to_lowercase())),
    );
    rules.links.retain(|_, person| !person.is_empty());
    change_list(&mut rules.bots, &request.bots, normal);
    change_list(&mut rules.reviewers, &request.reviewers, normal);
    change_list(&mut rules.labels, &request.labels, |name| name.trim().into());
    change_list(&mut rules.ignored_jobs, &request.ignored_jobs, |name| name.trim().into());
    rules.micro_usd_limit.take_if(|_| request.token_limit.is_some());
    if let Some(text) = &request.signing_key {
        rules.signing_key = (!text.is_empty()).then(|| signing_key(text)).transpose()?;
    }
    let rules = ForgeRules {
        label: request.label.as_deref().map_or(rules.label, |label| label.trim().into()),
        poll_ms: request.poll_ms.unwrap_or(rules.poll_ms),
        ci_wait_ms: request.ci_wait_ms.unwrap_or(rules.ci_wait_ms),
        rounds: request.rounds.unwrap_or(rules.rounds),
        token_limit: request.token_limit.unwrap_or(rules.token_limit),
        linked_only: request.linked_only.unwrap_or(rules.linked_only),
        micro_usd_limit: request.micro_usd_limit.or(rules.micro_usd_limit),
        ci_timeout_ms: request.ci_timeout_ms.or(rules.ci_timeout_ms),
        merge_check_interval_ms: request
            .merge_check_interval_ms
            .or(rules.merge_check_interval_ms)
            .filter(|interval| *interval > 0),
        branch_prefix: request
            .branch_prefix
            .as_ref()
            .map(|prefix| format!("{}/", prefix.trim().trim_end_matches('/')))
            .or(rules.branch_prefix),
        open_max: request.open_max.or(rules.open_max).filter(|count| *count > 0),
        signs_off: request.signs_off.unwrap_or(rules.signs_off),
        skips_hooks: request.runs_hooks.map_or(rules.skips_hooks, |runs| !runs),
        pushes_to_author: request.pushes_to_author.unwrap_or(rules.pushes_to_author),
        wants_second_approval: request.wants_second_approval.unwrap_or(rules.wants_second_approval),
        ..rules
    };
    rules.check().map(|()| rules)
}

/// The login that a request brings, at the place where the project has been connected so far unless it names another.
async fn new_login(
    _: Permit,
    rule: AddressRule,
    request: &ConnectForgeRequest,
    secret: &str,
    url: &str,
    former: Option<&ForgeLogin>,
) -> Result<ForgeLogin, Rejected> {
    if secret.is_empty()
        || secret.len() > SECRET_BYTES_MAX
        || secret.contains("PRIVATE KEY") == request.app_id.is_empty()
    {
        return Err(Rejected::bad_argument(
            "secret",
            "a login is a token, or a private key together with --app-id",
            "give it again",
        ));
    }
    let kind = Some(&request.kind).filter(|kind| !kind.is_empty()).or_else(|| Some(&former?.kind));
    let unknown = || {
        Rejected::bad_argument(
            "kind",
            "that kind of forge is unknown",
            "use gitea, forgejo, github or gitlab",
        )
    };
    let kind = kind.map(|kind| Kind::parse(&kind.to_lowercase()).ok_or_else(unknown)).transpose()?;
    let api_url = Some(&request.api_url).filter(|url| !url.is_empty()).or_else(|| Some(&former?.api_url));
    let Address { kind, api_url, repository, git_url } =
        stratavore_forge::locate(url, kind, api_url.map(String::as_str), rule).await.map_err(refusal)?;
    let (app_id, secret_value) = (request.app_id.trim().into(), SecretBytes::new(secret.into()));
    Ok(ForgeLogin {
        kind: kind.name().into(),
        api_url,
        repository,
        git_url,
        default_branch: String::new(),
        name: String::new(),
        app_id,
        secret_value,
    })
}

async fn login_for(
    permit: Permit,
    rule: AddressRule,
    request: &ConnectForgeRequest,
    url: &str,
    former: Result<ForgeLogin, Rejected>,
) -> Result<ForgeLogin, Rejected> {
    match &request.secret {
        Some(secret) => new_login(permit, rule, request, secret.trim(), url, former.as_ref().ok()).await,
        None if [&request.kind, &request.api_url, &request.app_id].iter().all(|text| text.is_empty()) => {
            former
        }
        // Otherwise the stored token could be sent anywhere.
        None => {
            Err(Rejected::bad_argument("secret", "another address needs the login again", "add the token"))
        }
    }
}

/// What the repository's rules would refuse later. `base` is empty for the default branch.
async fn survey(
    permit: Permit,
    rule: AddressRule,
    project: &ProjectName,
    login: &ForgeLogin,
    rules: &ForgeRules,
    base: &str,
) -> Vec<String> {
    let base = if base.is_empty() { &login.default_branch } else { base };
    let survey =
        async { Survey::take(&*crate::forges::connect(permit, login, rule)?, base, rules).await }.await;
    let mut notes = survey.map_or_else(
        |error| {
            vec![format!(
                "the repository's rules are not checked: {error}; next: stratavore forge set {project}"
            )]
        },
        |survey| survey.warnings(project.as_str(), rules),
    );
    if matches!(tokio::task::spawn_blocking(stratavore_checkpoint::has_git_lfs).await, Ok(false)) {
        notes.push("this node cannot publish Git LFS files; next: if the repository has any, install git-lfs on every node".into());
    }
    notes
}

/// Tries the login, completes it, and creates the label. Returns the forge's time, and whether the label is new.
async fn try_login(
    permit: Permit,
    rule: AddressRule,
    login: &mut ForgeLogin,
    label: &str,
) -> Result<(u64, bool), Rejected> {
    let client = crate::forges::connect(permit, login, rule).map_err(refusal)?;
    let Access { login: name, repository, default_branch, lacks, now } =
        client.access().await.map_err(refusal)?;
    if !lacks.is_empty() {
        let message = format!("{name} lacks these rights in {repository}: {}", lacks.join(", "));
        return Err(Rejected::bad_argument("secret", message, "grant them on the forge, and connect again"));
    }
    login.git_url = login.git_url.replace(&login.repository, &repository);
    (login.name, login.repository, login.default_branch) = (name, repository, default_branch);
    Ok((now.cast_unsigned(), client.ensure_label(label).await.map_err(refusal)?))
}

/// What would keep the first issue from being worked on.
fn warnings(state: &State, forge: &ForgeRecord) -> impl Iterator<Item = String> {
    let project = &forge.project;
    let has_key = Run::new(&Actor::System, project).credentials(state).has_model_key();
    let no_key = (!has_key && !forge.rules.linked_only)
        .then(|| format!("the project has no key for a model, and its bot has no other; next: stratavore secrets set ANTHROPIC_API_KEY --project {project}"));
    let no_sandbox = (!state.hosts().any(|host| Isolation::Sandbox.is_offered_by(host)))
        .then(|| "no host offers a sandbox, so issues will wait; next: stratavore doctor".into());
    no_key.into_iter().chain(no_sandbox)
}

/// Only the API's address proves that a login there is the provider's, so no other match may link people.
fn unlinked_warning(
    issuer: &str,
    project: &ProjectName,
    login: &ForgeLogin,
    rules: &ForgeRules,
) -> Option<String> {
    let effect =
        if rules.linked_only { "cannot start work" } else { "work as the bot, with the project's keys" };
    (!login.is_served_by(issuer)).then(|| {
        format!(
            "signing in links nobody to this forge, because its API {} is not at sign_on.issuer ({issuer}), so people without a link \
             {effect}; next: if both are one server, connect it by the issuer's address, or else run \
             `stratavore forge set {project} --link LOGIN=PERSON` for each person",
            login.api_url
        )
    })
}

impl Api {
    /// Whether a repository or forge that `caller` chooses now may have a private address.
    pub(super) async fn approves_addresses(&self, caller: &Actor) -> Result<bool, ApiError> {
        self.prepare_read(None).await?;
        Ok(self.raft.read(|state| {
            state.is_version_at_least(APPROVALS_VERSION)
                && Roles::of(state, caller).has(UserRole::Operator, None)
        }))
    }

    /// The login that the request asks for, and the rule for its addresses. An approval of the repository at `url` covers the forge on
    /// that server, and the one that is connected already.
    async fn find_forge(
        &self,
        permit: Permit,
        caller: &Actor,
        project: &ProjectName,
        request: &ConnectForgeRequest,
        (url, former): (&str, Result<ForgeRecord, Rejected>),
    ) -> Result<(ForgeLogin, AddressRule), ApiError> {
        // An operator who only changes a setting has not chosen the address.
        let approves = request.secret.is_some() && self.approves_addresses(caller).await?;
        let mut rule = self.sessions.forges.rule(project);
        let (is_current, can_record) = self.raft.read(|state| {
            let repository = state.project(project).and_then(|project| project.repository.as_ref());
            (
                repository.is_some_and(|repository| repository.url == url),
                state.is_version_at_least(APPROVALS_VERSION),
            )
        });
        rule.is_operator = approves || (rule.is_operator && is_current);
        let former_api = former.as_ref().ok().map(|forge| forge.login.api_url.clone());
        let login = login_for(permit, rule.clone(), request, url, former.map(|forge| forge.login)).await?;
        let is_covered = former_api.as_ref() == Some(&login.api_url) || is_on_server_of(&login.api_url, url);
        rule.is_operator &= approves || is_covered || !can_record;
        Ok((login, rule))
    }

    pub(crate) async fn connect_forge(
        &self,
        caller: Authorized<Manage>,
        request: ConnectForgeRequest,
    ) -> Result<ConnectForgeResponse, ApiError> {
        let project: ProjectName = id::parse("project", &request.project)?;
        self.prepare_read(None).await?;
        let (repository, former) = self.raft.read(|state| {
            caller.require_permission(state, Some(&project))?;
            Ok::<_, Rejected>((
                require_project(state, &project)?.repository.clone(),
                require_forge(state, &project).cloned(),
            ))
        })?;
        let permit = self.gate.permit()?;
        let repository = repository.ok_or_else(|| {
            Rejected::bad_argument(
                "project",
                format!("project {project} has no repository"),
                format!("stratavore projects set {project} --repo URL"),
            )
        })?;
        let rules =
            changed_rules(former.as_ref().map(|forge| forge.rules.clone()).unwrap_or_default(), &request)?;
        let is_first = former.is_err();
        let can_record = self.raft.read(|state| state.is_version_at_least(APPROVALS_VERSION));
        let (mut login, rule) =
            Box::pin(self.find_forge(permit, caller.actor(), &project, &request, (&repository.url, former)))
                .await?;
        let approved_url = (rule.is_operator && can_record).then(|| repository.url.clone());
        let (since, is_label_new) =
            Box::pin(try_login(permit, rule.clone(), &mut login, &rules.label)).await?;
        let label_note = match is_label_new {
            true => Some(format!("the label {:?} has been created", rules.label)),
            false => is_first.then(|| {
                format!("the label {:?} exists; an issue that has it already needs it set again", rules.label)
            }),
        };
        let of_rules = Box::pin(survey(permit, rule, &project, &login, &rules, &repository.branch)).await;
        let key = id::random::<32>().map_err(|error| ApiError::Internal(error.to_string()))?;
        let connect = ConnectForge {
            project: project.clone(),
            login,
            rules,
            secret_key: SecretBytes::new(key.into()),
            since,
            approved_url,
        };
        let respond = |state: &State, _: &_| {
            let row = state.forge(&project)?;
            let unlinked = self
                .sign_on
                .issuer()
                .and_then(|issuer| unlinked_warning(issuer, &project, &row.login, &row.rules));
            Some(ConnectForgeResponse {
                forge: Some(forge::to_proto(&row.with_current_links(state))),
                notes: label_note
                    .into_iter()
                    .chain(warnings(state, row))
                    .chain(unlinked)
                    .chain(of_rules)
                    .collect(),
                webhook_url: self
                    .web_origin
                    .as_ref()
                    .map(|origin| format!("{origin}/forge/{project}"))
                    .unwrap_or_default(),
                webhook_secret: webhook_secret(row),
            })
        };
        Box::pin(self.propose_and_respond(
            &caller,
            &request.request_id,
            Ok(Command::ConnectForge(Box::new(connect))),
            respond,
        ))
        .await
    }

    pub(crate) async fn disconnect_forge(
        &self,
        caller: Authorized<Manage>,
        request: DisconnectForgeRequest,
    ) -> Result<DisconnectForgeResponse, ApiError> {
        let command = id::parse("project", &request.project)
            .map(|project| Command::DisconnectForge(DisconnectForge { project }));
        self.propose_and_respond(&caller, &request.request_id, command, |_, _| {
            Some(DisconnectForgeResponse {})
        })
        .await
    }

    pub(crate) async fn list_forges(
        &self,
        caller: Authorized<Operate>,
        _: ListForgesRequest,
    ) -> Result<ListForgesResponse, ApiError> {
        self.prepare_read(None).await?;
        let list = |state: &State| {
            state
                .forges()
                .filter(|row| caller.is_allowed(state, Some(&row.project)))
                .map(|row| forge::to_proto(&row.with_current_links(state)))
                .collect()
        };
        Ok(ListForgesResponse { forges: self.raft.read(list) })
    }

    pub(crate) async fn list_pulls(
        &self,
        caller: Authorized<Operate>,
        request: ListPullsRequest,
    ) -> Result<ListPullsResponse, ApiError> {
        self.prepare_read(None).await?;
        self.check_project_permission(&caller, &request.project)?;
        let project: Option<ProjectName> = id::parse_optional("project", &request.project)?;
        self.raft.read(|state| {
            project.iter().try_for_each(|project| require_project(state, project).map(drop))?;
            let mut rows = state.contributions().filter(|row| {
                row.id >= request.page_token
                    && project.as_ref().is_none_or(|project| *project == row.project)
                    && (request.all || row.status.state.is_open())
                    && caller.is_allowed(state, Some(&row.project))
            });
            let pulls = rows.by_ref().take(PAGE_MAX).map(|row| forge::pull_to_proto(row, state)).collect();
            Ok(ListPullsResponse {
                pulls,
                next_page_token: rows.next().map(|row| row.id.clone()).unwrap_or_default(),
            })
        })
    }

    pub(crate) async fn get_outcomes(
        &self,
        caller: Authorized<Operate>,
        request: GetOutcomesRequest,
    ) -> Result<GetOutcomesResponse, ApiError> {
        self.prepare_read(None).await?;
        self.check_project_permission(&caller, &request.project)?;
        let wanted: Option<ProjectName> = id::parse_optional("project", &request.project)?;
        let by = outcomes::Dimension::parse_all(&request.by)?;
        let projects = self.raft.read(|state| {
            wanted.iter().try_for_each(|project| require_project(state, project).map(drop))?;
            let counts = |name: &ProjectName| {
                wanted.as_ref().is_none_or(|wanted| wanted == name) && caller.is_allowed(state, Some(name))
            };
            Ok::<_, ApiError>(Vec::from_iter(
                state.projects().map(|project| project.name.clone()).filter(counts),
            ))
        })?;
        Ok(outcomes::count(&self.raft, &projects, &by, outcomes::since(self.clock.now(), request.weeks)))
    }

    /// A webhook only makes the leader poll now, so nothing in its body is read (rule G7).
    pub(crate) async fn take_webhook(
        &self,
        project: &str,
        body: &[u8],
        proof: WebhookProof<'_>,
    ) -> Result<(), ApiError> {
        let row = self.raft.read(|state| state.forge(&project.parse().ok()?).cloned());
        let row = row.filter(|row| proof.is_valid(webhook_secret(row).as_bytes(), body));
        let denied = || {
            ApiError::Denied("the signature is not that of this project's webhook; `stratavore forge set PROJECT` shows its secret".into())
        };
        self.record_poll(RecordPoll { is_poke: true, ..RecordPoll::new(row.ok_or_else(denied)?.project) })
            .await
    }

    pub(super) async fn record_poll(&self, poll: RecordPoll) -> Result<(), ApiError> {
        let entry = Entry {
            actor: Actor::Node(self.node),
            request_id: None,
            at: id::now(),
            term: None,
            command: Command::RecordPoll(poll),
        };
        Ok(Box::pin(self.raft.propose(entry)).await.map(drop)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forge_that_is_not_the_issuer_says_what_happens_to_unlinked_people() {
        let login = ForgeLogin {
            kind: "gitea".into(),
            api_url: "https://git.invalid/api/v1".into(),
            repository: "o/web".into(),
            git_url: "https://git.invalid/o/web.git".into(),
            default_branch: "main".into(),
            name: "bot".into(),
            app_id: String::new(),
            secret_value: SecretBytes::new(Vec::new()),
        };
        for (issuer, linked_only, words) in [
            ("https://git.invalid", false, None),
            ("https://sso.invalid", false, Some("work as the bot")),
            ("https://sso.invalid", true, Some("cannot start work")),
        ] {
            let rules = ForgeRules { linked_only, ..ForgeRules::default() };
            let warning = unlinked_warning(issuer, &"web".parse().unwrap(), &login, &rules);
            assert_eq!(warning.is_some(), words.is_some(), "{issuer}");
            assert!(warning.zip(words).is_none_or(|(warning, words)| warning.contains(words)));
        }
    }
}
