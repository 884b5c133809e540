//! Converts a project's repository, and builds what hosts need to fetch it. URLs are checked here as well as in apply, so that a
//! password never reaches the Raft log.

use stratavore_model::identity::secret::holder_key;
use stratavore_model::repository::{ProjectRepository, RepositoryChange, SessionRepository, check_url};
use stratavore_model::{
    Actor, Isolation, ProjectName, ProjectRecord, Rejected, RunnerSpec, SecretRecord, State,
};
use stratavore_proto::v1;

use super::credentials::git_token::TokenServers;

/// Earlier cluster versions cannot record who has chosen a repository (rule P22).
pub(crate) const APPROVALS_VERSION: u32 = 11;

pub(crate) fn to_proto(repository: &ProjectRepository) -> v1::ProjectRepository {
    let ProjectRepository { url, branch, keep_warm, is_approved: _ } = repository.clone();
    v1::ProjectRepository { url, branch, keep_warm }
}

pub(crate) fn from_proto(message: v1::ProjectRepository) -> Result<Box<ProjectRepository>, Rejected> {
    let v1::ProjectRepository { url, branch, keep_warm } = message;
    check_url(&url)?;
    Ok(Box::new(ProjectRepository { url, branch, keep_warm, is_approved: false }))
}

pub(crate) fn change_from_proto(message: v1::RepositoryChange) -> Result<Box<RepositoryChange>, Rejected> {
    let v1::RepositoryChange { url, branch, keep_warm } = message;
    url.as_deref().filter(|url| !url.is_empty()).map_or(Ok(()), check_url)?;
    Ok(Box::new(RepositoryChange { url, branch, keep_warm, is_approved: false }))
}

pub(crate) fn of_session_to_proto(repository: &SessionRepository) -> v1::SessionRepository {
    let SessionRepository { url, branch, base_branch, is_named: _ } = repository.clone();
    v1::SessionRepository { url, branch, base_branch }
}

pub(crate) fn of_session_from_proto(
    message: v1::SessionRepository,
) -> Result<Box<SessionRepository>, Rejected> {
    let v1::SessionRepository { url, branch, base_branch } = message;
    if !url.is_empty() {
        check_url(&url)?;
    }
    Ok(Box::new(SessionRepository { url, branch, base_branch, is_named: false }))
}

/// The project's login, or else the launcher's if its server may get that. A name is never paired with the other one's token.
pub(crate) fn git_login(
    state: &State,
    launcher: &Actor,
    project: &ProjectName,
    spec: Option<&RunnerSpec>,
) -> v1::GitLogin {
    let is_withheld = TokenServers::of(state, launcher, project, spec).withholds(stratavore_proto::GIT_TOKEN);
    let mut holders = [Some(project)].into_iter().chain((!is_withheld).then_some(None));
    let login = holders.find_map(|project| {
        let value = |name: &str| {
            state
                .secrets_of(holder_key(launcher, project))
                .find(|secret| secret.name == name)
                .map(SecretRecord::text)
        };
        let token = value("GIT_TOKEN").filter(|token| !token.is_empty())?;
        Some(v1::GitLogin { username: value("GIT_USERNAME").unwrap_or_default(), token })
    });
    login.unwrap_or_default()
}

/// Asks a host for the environment of the project's base branch. It has nothing of any person, since it serves everybody.
pub(crate) fn warm_request(state: &State, project: &ProjectRecord, level: Isolation) -> v1::WarmStream {
    let (rules, is_container) = (project.sandbox_rules(), level == Isolation::Container);
    let stored = |is_plain: bool| {
        let all = state.secrets_of(holder_key(&Actor::System, Some(&project.name)));
        all.filter(|variable| variable.is_plain == is_plain && variable.provider.is_none())
            .map(super::runner::variable_to_proto)
            .collect()
    };
    v1::WarmStream {
        project: project.name.to_string(),
        repository: project.repository.as_ref().map(|repository| v1::SessionRepository {
            url: repository.url.clone(),
            branch: repository.branch.clone(),
            base_branch: repository.branch.clone(),
        }),
        secrets: stored(false),
        variables: stored(true),
        stored_setup: state
            .setup(&project.name)
            .and_then(|setup| setup.stored.as_deref())
            .map(super::setup::stored_to_proto),
        sandbox: Some(v1::SandboxStart {
            is_container,
            has_docker: rules.allows(stratavore_model::runner::sandbox::DOCKER),
            rules: Some(super::sandbox::egress_rules_of(&rules, &[])),
            image: if is_container { rules.image } else { String::new() },
            ..Default::default()
        }),
    }
}
