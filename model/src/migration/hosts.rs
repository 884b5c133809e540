//! The features that hosts gained up to release 0.6.0. Every host that can connect has them all. But an entry of cluster version
//! 10 or earlier might concern a host that lacked one.

use super::OldRule;
use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::host::HostRecord;
use crate::identity::secret;
use crate::project::ProjectRecord;
use crate::session::change::{ChangeAction, PUSHES_FEATURE};
use crate::session::checks::CheckReport;
use crate::session::run::Conversation;
use crate::session::{SessionRecord, SessionSpec, mailbox};

/// The version that the agents of the first two releases report. They raise their connection number only by one with each attempt.
const FIRST_AGENT_VERSION: &str = "0.1.0";

/// The features in the order of [`RequiredFeatures`]. Hosts of release 0.6.0 lack the last.
const FEATURES: [&str; 7] = [
    "repositories",
    "test-reports",
    "check-port",
    "services",
    "changes",
    "fresh-conversations",
    PUSHES_FEATURE,
];

/// The features that a launch or its project has asked for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OldNeeds {
    pub test_reports: bool,
    pub check_port: bool,
    pub services: bool,
}

/// Which of those features a session needs of its host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequiredFeatures([bool; 7]);

impl RequiredFeatures {
    pub(crate) fn of(session: &SessionSpec) -> Self {
        let uses_repository = session.repository.is_some()
            || session.publishing.is_some()
            || session.checks.is_some()
            || session.has_predecessors
            || !session.instructions.is_empty();
        Self([
            uses_repository,
            session.old_needs.test_reports,
            session.old_needs.check_port,
            session.old_needs.services,
            session.run.action.is_some(),
            session.run.conversation == Conversation::Fresh,
            matches!(session.run.action.as_deref(), Some(ChangeAction::Push { .. })),
        ])
    }

    pub(crate) fn are_offered_by(self, host: &HostRecord) -> bool {
        FEATURES.into_iter().zip(self.0).all(|(feature, is_required)| !is_required || has(host, feature))
    }
}

fn has(host: &HostRecord, feature: &str) -> bool {
    host.features.iter().any(|own| own == feature)
}

pub(crate) fn fetches_messages(host: &HostRecord) -> bool {
    has(host, "messages")
}

/// Whether an agent whose disk was restored soon gets past its host's newest connection number.
pub(crate) fn catches_up_with_connections(agent_version: &str) -> bool {
    agent_version != FIRST_AGENT_VERSION
}

pub(crate) fn check_can_pause(host: &HostRecord) -> Result<(), Rejected> {
    if has(host, "pause") {
        return Ok(());
    }
    let message = format!("the agent of host {} is too old to pause runners", host.name);
    Err(Rejected::new(Code::VersionTooOld, message, "update stratavore-agent on that host"))
}

/// An agent that fetches no messages sends the launch's message from the spec, and would never confirm it.
pub(crate) fn withdraw_launch_message(tx: &mut Tx<'_>, session: &mut SessionRecord, host: crate::HostId) {
    if tx.state().host(host).is_some_and(|host| !fetches_messages(host))
        && let Some(runner) = session.runner
    {
        session.summary.takes_messages = false;
        mailbox::remove(tx, session.id, runner.as_str());
    }
}

/// Adds to a launch the features that its project, its plan and its providers need.
pub(crate) fn add_needs_to_launch(tx: &Tx<'_>, project: &ProjectRecord, session: &mut SessionSpec) {
    if !tx.state().has_old_rule(OldRule::SessionsNeedFeatures) {
        return;
    }
    if !session.resumes {
        session.old_needs.test_reports |= project.needs_test_reports;
        session.old_needs.check_port |= project.needs_check_port;
        session.old_needs.services |= project.needs_services;
    }
    // Hosts learned about plans, providers and test reports in the same release.
    session.old_needs.test_reports |= session.is_planning()
        || secret::stored_for(tx.state(), tx.actor, &project.name).any(|row| row.provider.is_some());
}

/// Records in the project which features its file has turned out to need.
pub(crate) fn add_needs_to_project(tx: &mut Tx<'_>, session: &SessionRecord) {
    let Some(project) = tx.state().project(&session.project) else { return };
    if !tx.state().has_old_rule(OldRule::SessionsNeedFeatures) {
        return;
    }
    let mut updated = project.clone();
    updated.needs_test_reports |= session.summary.checks.as_deref().is_some_and(uses_test_reports);
    if let Some(spec) = &session.spec.session {
        updated.needs_test_reports |= spec.old_needs.test_reports;
        updated.needs_check_port |= spec.old_needs.check_port;
        updated.needs_services |= spec.old_needs.services;
    }
    if updated != *project {
        tx.put(updated.into());
    }
}

fn uses_test_reports(checks: &CheckReport) -> bool {
    checks.known_failures() > 0
        || !checks.skipped.is_empty()
        || checks.results.iter().any(|result| result.name.is_some())
}
