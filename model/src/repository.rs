//! A project's git repository: which URLs and branches it can have, and which launches start from it.
//!
//! Apply decides the latter, so that it is the same for every client, and a schedule gets the project as it is when it fires.

use serde::Serialize;

use crate::apply::reply::Rejected;
use crate::event::audit::Arguments;
use crate::limits::{TEXT_BYTES_MAX, check_path, truncate_text};
use crate::migration::OldRule;
use crate::project::ProjectRecord;
use crate::runner::RunnerSpec;
use crate::session::{SessionSpec, Workspace};
use crate::state::State;

/// With the project's name, the `workdir` of a session that has no directory on the hosts. An empty one would mean the home.
pub(crate) const NO_DIRECTORY: &str = "/nonexistent/";
const KEEP_WARM_MAX: u32 = 100;
const BRANCH_BYTES_MAX: usize = 255;

/// The repository from which a project's sessions start.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct ProjectRepository {
    pub url: String,
    /// The base branch. Empty for the remote's default branch.
    pub branch: String,
    /// On how many hosts the base branch's environment is kept ready.
    pub keep_warm: u32,
    /// An operator of the cluster has chosen the URL and the forge's address, so the nodes call them even in a private network. Nodes
    /// set it only from cluster version 11 on.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub is_approved: bool,
}

/// A change of a [`ProjectRepository`]. What is `None` stays as it is.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct RepositoryChange {
    /// An empty one removes the repository.
    pub url: Option<String>,
    pub branch: Option<String>,
    pub keep_warm: Option<u32>,
    /// `url` comes from an operator of the cluster. Otherwise another URL ends [`ProjectRepository::is_approved`].
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub is_approved: bool,
}

/// The branch from which a session's first tree is made. A request has only `branch`, or repeats that of its source.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct SessionRepository {
    pub url: String,
    pub branch: String,
    pub base_branch: String,
    /// The session is a successor whose own launch has named `branch`.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub is_named: bool,
}

impl ProjectRepository {
    fn check(&self) -> Result<(), Rejected> {
        check_url(&self.url)?;
        check_branch("repository.branch", &self.branch)?;
        if self.keep_warm > KEEP_WARM_MAX {
            let message = format!("an environment is kept ready on at most {KEEP_WARM_MAX} hosts");
            return Err(Rejected::bad_argument("repository.keep_warm", message, "give a smaller number"));
        }
        Ok(())
    }

    pub(crate) fn audit_arguments(&self, audit: &mut Arguments) {
        let Self { url, branch, keep_warm, is_approved } = self.clone();
        RepositoryChange { url: Some(url), branch: Some(branch), keep_warm: Some(keep_warm), is_approved }
            .audit_arguments(audit);
    }
}

impl RepositoryChange {
    pub(crate) fn audit_arguments(&self, audit: &mut Arguments) {
        // Refused commands are audited too, and their URL might hold a password.
        audit.add_quoted(
            "repository",
            self.url.as_ref().filter(|url| url.is_empty() || check_url(url).is_ok()),
        );
        audit.add_quoted("branch", &self.branch);
        self.keep_warm.iter().for_each(|hosts| audit.add("keep_warm", hosts));
    }

    pub(crate) fn apply_to(&self, project: &mut ProjectRecord) -> Result<(), Rejected> {
        let former =
            project.repository.take().filter(|_| self.url.as_deref() != Some("")).unwrap_or_default();
        let is_approved = match &self.url {
            Some(url) if self.is_approved => !url.is_empty(),
            Some(url) => former.is_approved && *url == former.url,
            None => former.is_approved,
        };
        let changed = ProjectRepository {
            is_approved,
            url: self.url.clone().unwrap_or(former.url),
            branch: self.branch.clone().unwrap_or(former.branch),
            keep_warm: self.keep_warm.unwrap_or(former.keep_warm),
        };
        let name = &project.name;
        if !changed.url.is_empty() {
            changed.check()?;
            project.repository = Some(Box::new(changed));
        } else if changed != ProjectRepository::default() {
            let message =
                format!("--branch and --keep-warm need a repository, and project {name} would have none");
            return Err(Rejected::bad_argument("repository.url", message, "add --repo URL"));
        } else if project.path.is_empty() {
            let message = format!("project {name} would have neither a repository nor a directory");
            return Err(Rejected::bad_argument("path", message, "add --path DIR"));
        }
        Ok(())
    }
}

/// Checks where the files of a new project are. With a repository it needs no directory.
pub(crate) fn check_sources(path: &str, repository: Option<&ProjectRepository>) -> Result<(), Rejected> {
    repository.map_or(Ok(()), ProjectRepository::check)?;
    if path.is_empty() && repository.is_some() { Ok(()) } else { check_path("path", path) }
}

/// Checks that hosts can give `url` to git, and that everybody who sees the project may read it.
///
/// # Errors
/// The refusal never quotes the URL, which might hold a password.
pub fn check_url(url: &str) -> Result<(), Rejected> {
    let refuse = |why: &str| {
        let next = "write it like https://example.com/team/web.git, git@example.com:team/web.git or /srv/git/web.git";
        Err(Rejected::bad_argument("repository.url", format!("the repository's URL {why}"), next))
    };
    if url.len() > TEXT_BYTES_MAX || url.contains(char::is_control) {
        return refuse(&format!("is longer than {TEXT_BYTES_MAX} bytes, or has a control character"));
    }
    if url.starts_with('/') || url.starts_with("file:///") {
        return Ok(());
    }
    if url.split_once("::").is_some_and(|(helper, _)| !helper.contains(['/', '['])) {
        return refuse("names a remote helper, which would run a program on the hosts");
    }
    let (is_ssh, parts) = match url.split_once("://") {
        Some((scheme @ ("https" | "http" | "ssh" | "git"), rest)) => {
            (scheme == "ssh", Some(rest.split_once('/').unwrap_or((rest, ""))))
        }
        Some(_) => return refuse("does not begin with https://, http://, ssh://, git:// or file:///"),
        None => (true, split_like_scp(url)),
    };
    let Some((authority, path)) = parts else { return refuse("has no host, and is not an absolute path") };
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    // Over HTTP, a token is often given as the user's name.
    if user.contains(':') || (!is_ssh && !user.is_empty()) || path.contains('?') {
        return Err(Rejected::bad_argument(
            "repository.url",
            "the repository's URL has a login or a query, which everybody who sees the project could read",
            "leave that out, and run `stratavore secrets set GIT_TOKEN --project PROJECT`; GIT_USERNAME sets the user's name",
        ));
    }
    if [user, host, path].iter().any(|part| part.starts_with('-')) {
        return refuse("has a part that begins with a hyphen, which git or ssh would read as an option");
    }
    let is_plain_user = user.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-+@".contains(&byte));
    if !is_plain_user || !crate::runner::sandbox::is_host(&host.to_ascii_lowercase()) || path.is_empty() {
        return refuse("lacks a valid host or a path");
    }
    Ok(())
}

/// Splits `[USER@]HOST:PATH` at the colon after the host, so that a password stays with the user.
fn split_like_scp(url: &str) -> Option<(&str, &str)> {
    let colon_after = |start: usize| Some(start + url[start..].find(':')?);
    let at = url.find(']').or_else(|| url.find('@')).map_or_else(|| colon_after(0), colon_after)?;
    Some((&url[..at], &url[at + 1..]))
}

/// Follows `git check-ref-format --branch`. An empty name stands for the default.
pub(crate) fn check_branch(field: &str, branch: &str) -> Result<(), Rejected> {
    let is_bad = branch.len() > BRANCH_BYTES_MAX
        || branch.starts_with('-')
        || branch.ends_with('.')
        || ["@", "HEAD"].contains(&branch)
        || branch.contains("..")
        || branch.contains("@{")
        || branch.contains(|c: char| c.is_control() || " ~^:?*[\\".contains(c))
        || branch.split('/').any(|part| part.is_empty() || part.starts_with('.') || part.ends_with(".lock"));
    if is_bad && !branch.is_empty() {
        let message = format!("{:?} is not a name that git allows for a branch", truncate_text(branch));
        return Err(Rejected::bad_argument(field, message, "write it like main or fix/login"));
    }
    Ok(())
}

/// Where the files of a launch come from, if it does not leave that to its project.
fn own_files(requested: &RunnerSpec) -> Option<&'static str> {
    match requested.session.as_deref() {
        Some(session) if session.resumes => Some("a resumed session has its files already"),
        Some(session) if session.origin.is_some() => Some("the session starts from uploaded or forked files"),
        Some(session) if session.workspace == Workspace::Scratch => {
            Some("the session starts in an empty directory")
        }
        Some(session) if session.workspace == Workspace::Path => {
            Some("--workspace path works in a directory on the host")
        }
        _ => (!requested.workdir.is_empty()).then_some("--workdir names a directory on the host"),
    }
}

impl ProjectRecord {
    /// The repository from which a launch starts. `requested` does not have the project's defaults yet.
    #[must_use]
    pub fn repository_for(&self, requested: &RunnerSpec) -> Option<&ProjectRepository> {
        self.repository.as_deref().filter(|_| own_files(requested).is_none())
    }
}

/// Gives a launch the place of its files: the project's repository, or a working directory.
pub(crate) fn complete(
    state: &State,
    spec: &mut RunnerSpec,
    project: &ProjectRecord,
) -> Result<(), Rejected> {
    let asked = spec.session.as_mut().and_then(|session| session.repository.take()).unwrap_or_default();
    check_asked(&asked, spec, project)?;
    if let Some(session) = &mut spec.session {
        if state.has_old_rule(OldRule::RequestsAndTargetsAreLost) {
            (session.target, session.includes_commits) = (None, false);
        }
        check_branch("spec.session.target", session.target.as_deref().unwrap_or_default())?;
    }
    let repository = match project.repository_for(spec) {
        Some(ProjectRepository { url, branch, .. }) => Some(Box::new(SessionRepository {
            url: url.clone(),
            branch: if asked.branch.is_empty() { branch.clone() } else { asked.branch },
            base_branch: branch.clone(),
            is_named: asked.is_named,
        })),
        None => {
            let resumed = spec.session.as_ref().filter(|session| session.resumes);
            resumed.and_then(|resumed| state.session(resumed.id)?.spec.session.as_ref()?.repository.clone())
        }
    };
    let name = &project.name;
    if repository.is_some() {
        let session = spec.session.get_or_insert_with(SessionSpec::for_plain_command);
        (session.repository, session.workspace) = (repository, Workspace::Worktree);
        spec.workdir = format!("{NO_DIRECTORY}{name}");
    } else if spec.workdir.is_empty() && project.path.is_empty() && project.repository.is_some() {
        if spec.session.as_ref().is_some_and(|session| session.workspace == Workspace::Path) {
            let message =
                format!("--workspace path needs a directory, and project {name} has only a repository");
            return Err(Rejected::bad_argument(
                "spec.session.workspace",
                message,
                "leave out --workspace, or add --workdir DIR",
            ));
        }
        spec.workdir = format!("{NO_DIRECTORY}{name}");
    } else if spec.workdir.is_empty() {
        spec.workdir.clone_from(&project.path);
    }
    Ok(())
}

/// Gives an imported conversation the place of its files, if its project has no directory. Without files of its own, it starts from
/// the project's repository.
pub fn place_imported(spec: &mut RunnerSpec, project: &ProjectRecord, has_files: bool) {
    let Some(repository) = project.repository.as_deref().filter(|_| spec.workdir.is_empty()) else { return };
    spec.workdir = format!("{NO_DIRECTORY}{}", project.name);
    if let Some(session) = spec.session.as_mut().filter(|_| !has_files) {
        session.repository = Some(Box::new(SessionRepository {
            url: repository.url.clone(),
            branch: repository.branch.clone(),
            base_branch: repository.branch.clone(),
            ..SessionRepository::default()
        }));
    }
}

/// Refuses what a request says about the repository, if that would have no effect.
fn check_asked(
    asked: &SessionRepository,
    spec: &RunnerSpec,
    project: &ProjectRecord,
) -> Result<(), Rejected> {
    const FIELD: &str = "spec.session.repository";
    let name = &project.name;
    if !asked.url.is_empty() || !asked.base_branch.is_empty() {
        // A resume or fork sends the spec of its source back.
        if spec.session.as_ref().is_some_and(|session| session.resumes || session.origin.is_some()) {
            return Ok(());
        }
        let message = "a launch can choose only the branch, because the repository is its project's";
        return Err(Rejected::bad_argument(FIELD, message, "leave out url and base_branch"));
    }
    if asked.branch.is_empty() {
        return Ok(());
    }
    if project.repository.is_none() {
        let next = format!("leave out --branch, or run `stratavore projects set {name} --repo URL`");
        return Err(Rejected::bad_argument(
            FIELD,
            format!("--branch cannot be used: project {name} has no repository"),
            next,
        ));
    }
    match own_files(spec) {
        Some(why) => Err(Rejected::bad_argument(
            FIELD,
            format!("--branch cannot be used: {why}"),
            "leave out --branch",
        )),
        None => check_branch(FIELD, &asked.branch),
    }
}

#[cfg(test)]
mod tests;
