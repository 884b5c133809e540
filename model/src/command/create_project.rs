//! The replicated command `CreateProject`, behind `stratavore new`.

use serde::Serialize;

use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::id::ProjectName;
use crate::limits::{PROJECTS_MAX, check_command, truncate_text};
use crate::migration::OldRule;
use crate::project::{MAX_RUNNERS_DEFAULT, MAX_RUNNERS_LIMIT, ProjectRecord};
use crate::repository::{ProjectRepository, check_sources};
use crate::state::canonical::Format;
use crate::state::row::Row;

/// Creates a project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CreateProject {
    pub name: ProjectName,
    /// The project's directory on the hosts.
    pub path: String,
    /// The command line that a runner executes by default. If it is empty, the runner executes the host's `$SHELL`.
    pub command: Vec<String>,
    /// The limit on the project's live runners. 0 means [`crate::project::MAX_RUNNERS_DEFAULT`].
    pub max_runners: u32,
    /// The kind of coding agent that the project uses, such as `claude` for Claude Code. If empty, it is inferred from
    /// `command`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub agent: String,
    /// The memory quota, or 0 for none.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub max_memory_bytes: u64,
    /// The time zone of the project's spending budgets and scheduled launches.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub time_zone: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repository: Option<Box<ProjectRepository>>,
}

impl CommandHandler for CreateProject {
    const NAME: &'static str = "create_project";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    /// Each change is recorded as an event, which the cluster keeps until it has been exported. This command is refused when that
    /// backlog of events is full.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn project(&self) -> Option<&ProjectName> {
        Some(&self.name)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("project", &self.name);
        audit.add_quoted("path", [&self.path]);
        audit.add("max_runners", self.max_runners);
        if self.max_memory_bytes > 0 {
            audit.add("max_memory", self.max_memory_bytes);
        }
        audit.add_quoted("time_zone", Some(&self.time_zone).filter(|zone| !zone.is_empty()));
        self.repository.iter().for_each(|repository| repository.audit_arguments(audit));
        audit.add_quoted("command", &self.command);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if tx.state().project(&self.name).is_some() {
            let message = format!("project {} exists", self.name);
            let next = format!("launch in it with `stratavore {}`, or choose another name", self.name);
            return Err(Rejected::new(Code::ProjectExists, message, next).with_field("name"));
        }
        if tx.state().projects().len() >= PROJECTS_MAX {
            let message = format!("there are {PROJECTS_MAX} projects, the most that a cluster holds");
            return Err(Rejected::new(Code::TooMany, message, "use one of them"));
        }
        check_sources(&self.path, self.repository.as_deref())?;
        check_command(tx.state(), "command", &self.command)?;
        let max_runners = if self.max_runners == 0 { MAX_RUNNERS_DEFAULT } else { self.max_runners };
        check_max_runners(max_runners)?;
        crate::quota::check_amount(crate::quota::Resource::Memory, self.max_memory_bytes)?;
        let created_at = tx.now();
        let names_given = crate::session::restored::namesakes::first_name_count(tx.state(), created_at);
        let gathers_evidence = !tx.state().has_old_rule(OldRule::NoEvidence);
        let sandbox = crate::runner::sandbox::SandboxRules::of_new_project(tx.state());
        tx.put(Row::from(ProjectRecord {
            name: self.name.clone(),
            path: self.path.clone(),
            command: self.command.clone(),
            max_runners,
            created_at,
            names_given,
            tells_overlaps: false,
            gathers_evidence,
            needs_test_reports: false,
            needs_check_port: false,
            needs_services: false,
            reviewer: None,
            unsandboxed_tasks: false,
            setup: None,
            // The project's share of a busy cluster, relative to other projects. 0 counts as 1.
            weight: 0,
            // The weakest isolation: runners use the same Unix user as the host agent.
            isolation: crate::Isolation::Process,
            sandbox,
            // When one of the project's runners was last assigned to a host; 0 means never.
            served_at: crate::Millis(0),
            max_cpu_milli: 0,
            max_memory_bytes: self.max_memory_bytes,
            time_zone: truncate_text(&self.time_zone),
            // The content of the project's `.stratavore.yaml`, which is stored when a runner is launched.
            file: None,
            agent: if tx.state().has_old_rule(OldRule::FirstFields) {
                String::new()
            } else {
                truncate_text(&self.agent)
            },
            repository: self.repository.clone(),
        }));
        tx.emit_project_event(EventKind::ProjectCreated, &self.name, "");
        Ok(Success::with_project_name(self.name.clone()))
    }
}

/// Checks that a project's limit on live runners is in the allowed range.
pub(super) fn check_max_runners(max_runners: u32) -> Result<(), Rejected> {
    if (1..=MAX_RUNNERS_LIMIT).contains(&max_runners) {
        return Ok(());
    }
    let message = format!("{max_runners} is not between 1 and {MAX_RUNNERS_LIMIT}");
    Err(Rejected::bad_argument("max_runners", message, "give a number of runners"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::Lab;

    #[test]
    fn max_runners_defaults_to_five() {
        let mut lab = Lab::new();
        lab.create_project("web", 0).unwrap();
        assert_eq!(lab.project("web").max_runners, 5);
    }

    #[test]
    fn refuses_a_duplicate_name_a_relative_path_and_an_excessive_quota() {
        let mut lab = Lab::new();
        lab.create_project("web", 1).unwrap();
        assert_eq!(lab.create_project("web", 1).unwrap_err().code, Code::ProjectExists);
        let rejected = lab.create_project("big", MAX_RUNNERS_LIMIT + 1).unwrap_err();
        assert_eq!(rejected.field.as_deref(), Some("max_runners"));
        let with_relative_path = CreateProject {
            name: "rel".parse().unwrap(),
            path: "srv".into(),
            command: vec![],
            max_runners: 1,
            agent: String::new(),
            max_memory_bytes: 0,
            time_zone: String::new(),
            repository: None,
        };
        let rejected = lab.apply_as_admin(crate::Command::CreateProject(with_relative_path)).unwrap_err();
        assert_eq!(rejected.field.as_deref(), Some("path"));
    }
}
