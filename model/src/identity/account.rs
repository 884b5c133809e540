//! Who may give input to a program that runs under another person's Unix account.
//!
//! With [`Isolation::User`], one account holds a person's runners of all projects on a host. Commands, keys, messages and answers all act
//! under it, so they are taken only from a colleague who is a developer wherever that person works.

use super::Actor;
use super::role::{Roles, UserRole};
use crate::apply::reply::{Code, Rejected};
use crate::host::HostRecord;
use crate::id::{HostId, ProjectName, RunnerName};
use crate::inbox::QuestionRecord;
use crate::migration::OldRule;
use crate::runner::isolation::{FORCED_ISOLATION_FEATURE, Isolation};
use crate::runner::{RunnerRecord, RunnerSpec};
use crate::session::SessionRecord;
use crate::state::State;

/// A runner or session that is to get input.
#[derive(Debug, Clone, Copy)]
pub struct Recipient<'a> {
    name: &'a RunnerName,
    person: &'a Actor,
    spec: &'a RunnerSpec,
    host: Option<HostId>,
}

impl<'a> Recipient<'a> {
    #[must_use]
    pub fn runner(runner: &'a RunnerRecord) -> Self {
        Self { name: &runner.name, person: &runner.created_by, spec: &runner.spec, host: runner.host }
    }

    #[must_use]
    pub fn session(session: &'a SessionRecord, state: &'a State) -> Self {
        let host = session.resume_point.map(|point| point.host);
        Self { name: &session.name, person: session.person(state), spec: &session.spec, host }
    }

    fn has_own_account(self, state: &State) -> bool {
        let forces =
            |host: &HostRecord| host.features.iter().any(|feature| feature == FORCED_ISOLATION_FEATURE);
        match (self.spec.isolation, self.host) {
            (Isolation::Process, Some(host)) => state.host(host).is_some_and(forces),
            // A message waits for whichever host is chosen.
            (Isolation::Process, None) => state.placeable_hosts().any(|(host, _)| forces(host)),
            (level, _) => level == Isolation::User,
        }
    }

    /// # Errors
    /// Fails if the input would let `caller` reach a project in which they are no developer.
    pub fn check_input_from(self, state: &State, caller: &Actor) -> Result<(), Rejected> {
        let Self { name, person, .. } = self;
        let is_developer = |who: &Actor, project: &ProjectName| {
            Roles::of(state, who).has(UserRole::Developer, Some(project))
        };
        // Runners outlast their person's role.
        let works_in = |project: &ProjectName| {
            is_developer(person, project)
                || state.live_runners_of(project).any(|runner| runner.created_by == *person)
        };
        if caller == person
            || !self.has_own_account(state)
            || state.projects().all(|project| is_developer(caller, &project.name) || !works_in(&project.name))
        {
            return Ok(());
        }
        let message = format!(
            "{name} runs under the account of {person}, who also works in projects that are closed to you"
        );
        let mut advice = format!("watch it with `stratavore attach --observe {name}`");
        if self.spec.session.is_some() {
            advice = format!("{advice}, or work in a copy of your own with `stratavore fork {name}`");
        }
        Err(Rejected::new(Code::NotAllowed, message, advice))
    }
}

/// A live runner keeps the keys of a person who has lost access, so nobody may give it more work.
///
/// # Errors
/// Says how to go on with one's own keys.
pub fn check_owner_has_access(state: &State, runner: &RunnerRecord) -> Result<(), Rejected> {
    let Actor::User(name) = &runner.created_by else { return Ok(()) };
    let has_left = state
        .user(name)
        .is_some_and(|user| user.suspension.is_some() || (user.removed && user.sign_on.is_some()));
    if !has_left || !runner.is_live() {
        return Ok(());
    }
    let message = format!("{} runs with the keys of {name}, who has lost access", runner.name);
    Err(Rejected::new(Code::NotAllowed, message, "stop it and resume it, so that it runs with yours"))
}

/// [`check_owner_has_access`] for replicated commands.
pub(crate) fn check_may_drive(state: &State, runner: Option<&RunnerRecord>) -> Result<(), Rejected> {
    let runner = runner.filter(|_| !state.has_old_rule(OldRule::SuspendedUsersRun));
    runner.map_or(Ok(()), |runner| check_owner_has_access(state, runner))
}

/// Checks an answer, whether a person gives it or their policy does.
pub(crate) fn check_answer(state: &State, caller: &Actor, question: &QuestionRecord) -> Result<(), Rejected> {
    let session = state.session(question.session).filter(|_| !state.has_old_rule(OldRule::UncheckedAnswers));
    session.map_or(Ok(()), |session| Recipient::session(session, state).check_input_from(state, caller))
}
