//! How a session gets its pull, and what a resume or fork keeps of it.

use std::sync::Arc;

use serde::Serialize;

use super::{ContributionRecord, require_forge};
use crate::apply::reply::Rejected;
use crate::apply::tx::Tx;
use crate::id::{ProjectName, RunnerName};
use crate::identity::Actor;
use crate::migration::OldRule;
use crate::runner::RunnerSpec;
use crate::session::{SessionRecord, SessionSpec, Workspace};
use crate::state::State;

/// A schedule adds one with every launch.
const SESSIONS_MAX: usize = 1000;

/// What a session's host needs to know so that the cluster can publish the work. The API's message of this name describes the fields.
/// A launch with an empty `pull` asks for a new one.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Publishing {
    pub pull: String,
    pub url: String,
    pub branch: String,
    pub base: String,
    pub pushed: String,
    pub subject: String,
    pub requester: String,
    pub merges_base: bool,
    pub woken: bool,
    pub settings_branch: String,
}

/// The title and description that a person has chosen for a pull request, in place of the agent's.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Wording {
    pub title: Option<String>,
    pub description: Option<String>,
}

impl Wording {
    const TITLE_BYTES_MAX: usize = 255;
    const DESCRIPTION_BYTES_MAX: usize = 32 << 10;

    pub(crate) fn check(&self) -> Result<(), Rejected> {
        for (field, text, bytes_max) in [
            ("title", &self.title, Self::TITLE_BYTES_MAX),
            ("description", &self.description, Self::DESCRIPTION_BYTES_MAX),
        ] {
            if text.as_ref().is_some_and(|text| text.len() > bytes_max) {
                return Err(Rejected::bad_argument(
                    field,
                    format!("the {field} is longer than {bytes_max} bytes"),
                    "shorten it",
                ));
            }
        }
        Ok(())
    }

    /// Returns `None` if no text is left.
    pub(crate) fn updated(self, later: &Self) -> Option<Self> {
        let choose = |old: Option<String>, new: &Option<String>| {
            new.clone().or(old).filter(|text| !text.trim().is_empty())
        };
        let wording = Self {
            title: choose(self.title, &later.title),
            description: choose(self.description, &later.description),
        };
        (wording != Self::default()).then_some(wording)
    }
}

impl Publishing {
    /// Fills in what follows from the pull and its project.
    #[must_use]
    pub fn completed(self, state: &State, pull: &ContributionRecord, person: &Actor) -> Self {
        let (status, repository) =
            (&pull.status, state.project(&pull.project).and_then(|row| row.repository.as_ref()));
        Self {
            pull: pull.id.clone(),
            url: repository.map(|repository| repository.url.clone()).unwrap_or_default(),
            branch: status.branch.clone(),
            base: status.base.clone(),
            pushed: status.pushed.clone(),
            requester: if self.requester.is_empty() { person.to_string() } else { self.requester },
            settings_branch: state.forge(&pull.project).map_or("", |forge| forge.base_branch(state)).into(),
            ..self
        }
    }
}

impl RunnerSpec {
    #[must_use]
    pub fn publishing(&self) -> Option<&Publishing> {
        self.session.as_ref()?.publishing.as_deref()
    }

    /// See [`SessionSpec::guarded`].
    #[must_use]
    pub fn is_guarded(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.guarded)
    }
}

/// Gives a resume or fork what it inherits, whatever its client has sent back, and refuses what cannot be published or guarded.
pub(crate) fn complete(state: &State, spec: &mut RunnerSpec, project: &ProjectName) -> Result<(), Rejected> {
    let Some(session) = spec.session.as_deref_mut() else { return Ok(()) };
    if let Some(source) = session.source(state) {
        session.guarded |= source.spec.is_guarded();
        if session.resumes && session.publishing.is_some() {
            crate::workflow::attempts::check_may_publish(source)?;
        }
        let pull =
            state.contribution_of(source).filter(|pull| session.resumes && pull.is_continued_by(source.id));
        if let Some(pull) = pull {
            session.publishing.get_or_insert_default().pull.clone_from(&pull.id);
        }
    }
    session.guarded |= !session.threads.is_empty();
    session.checks.iter().try_for_each(|checks| checks.check())?;
    if session.guarded && !spec.isolation.is_sandboxed() {
        let message = "the session has read text from a forge, so it runs only in a sandbox or container";
        return Err(Rejected::bad_argument("spec.isolation", message, "use --isolation sandbox"));
    }
    if session.guarded && state.has_old_rule(OldRule::GuardedLoseSettings) {
        session.home.clear();
    }
    if session.publishing.is_some() {
        require_forge(state, project)?;
        if session.workspace == Workspace::Auto && !session.resumes {
            session.workspace = Workspace::Worktree;
        }
    }
    Ok(())
}

/// Makes the session the one that works on the pull in its spec, which is created if need be. A new one goes into `branch`, or
/// else into the branch that the session was cloned from.
pub(crate) fn attach(
    tx: &mut Tx<'_>,
    session: &mut SessionSpec,
    branch: Option<&str>,
    project: &ProjectName,
    name: &RunnerName,
    person: &Actor,
) {
    let Some(asked) = session.publishing.take() else { return };
    let state = tx.state();
    let mut pull = state.contribution(&asked.pull).cloned().unwrap_or_else(|| {
        let cause = format!("{} {}", session.id, tx.epoch());
        let mut pull =
            ContributionRecord::new(ContributionRecord::id_for(project.as_str(), &cause), project.clone());
        let cloned = session.repository.as_ref().map(|from| from.branch.as_str());
        let start = branch.or(cloned).filter(|name| !name.is_empty());
        pull.status.base =
            start.or_else(|| Some(state.forge(project)?.base_branch(state))).unwrap_or_default().into();
        pull
    });
    if pull.status.branch.is_empty() {
        pull.status.branch = format!("stratavore/{name}");
    }
    if pull.sessions.last() != Some(&session.id) {
        pull.sessions.drain(..pull.sessions.len().saturating_sub(SESSIONS_MAX));
        pull.sessions.push(session.id);
    }
    session.publishing = Some(Box::new(asked.completed(state, &pull, person)));
    pull.store(tx);
}

/// [`attach`] for a session that exists. Returns the pull's id.
pub(crate) fn attach_later(tx: &mut Tx<'_>, mut session: SessionRecord, pull: String) -> String {
    let person = session.person(tx.state()).clone();
    let before = Arc::clone(&session.spec);
    if let Some(spec) = Arc::make_mut(&mut session.spec).session.as_deref_mut() {
        spec.publishing.get_or_insert_default().pull = pull;
        attach(tx, spec, session.task.branch.as_deref(), &session.project, &session.name, &person);
    }
    session.task.keep_pull(tx.state(), &before, &session.spec);
    let id = session.spec.publishing().map(|publishing| publishing.pull.clone()).unwrap_or_default();
    tx.put(session.into());
    id
}

/// Creates again the pull that a session's launch had asked for, if a restore has lost it before it had anything on the forge. The
/// others come back from their memos, which know more than a spec does.
pub(crate) fn restore(tx: &mut Tx<'_>, session: &SessionRecord) {
    let Some(publishing) = session.spec.publishing() else { return };
    // A session that a person has launched for an issue is guarded too, and has left nothing on the forge.
    let has_threads = session.spec.session.as_ref().is_some_and(|spec| !spec.threads.is_empty());
    let is_on_forge =
        publishing.woken || (session.spec.is_guarded() && !has_threads) || !publishing.pushed.is_empty();
    let state = tx.state();
    if is_on_forge
        || state.contribution(&publishing.pull).is_some()
        || state.forge(&session.project).is_none()
    {
        return;
    }
    let mut pull = ContributionRecord::new(publishing.pull.clone(), session.project.clone());
    pull.status.branch.clone_from(&publishing.branch);
    pull.status.base.clone_from(&publishing.base);
    pull.sessions.push(session.id);
    pull.store(tx);
}
