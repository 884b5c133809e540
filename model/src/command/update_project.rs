//! The replicated command `UpdateProject`, behind `stratavore projects set`.

use serde::Serialize;

use crate::audit::Arguments;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::event::EventKind;
use crate::id::ProjectName;
use crate::limits::{check_command, check_path, truncate_text};
use crate::project::WEIGHT_MAX;
use crate::query::known_project;
use crate::reply::Rejected;
use crate::spending;
use crate::tx::Tx;

/// Changes the defaults of later launches. Runners and sessions keep what they were launched with. A field that is `None`
/// leaves its setting unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UpdateProject {
    pub project: ProjectName,
    /// The project's directory on the hosts.
    pub path: Option<String>,
    /// Whether to set `command` and `agent`. An empty command cannot mean "unchanged", because it means the host's shell.
    pub sets_command: bool,
    pub command: Vec<String>,
    /// The name of the adapter, which is the code that drives the coding agent. If empty, it is inferred from the command.
    pub agent: String,
    /// The project's share of a fully used cluster, relative to other projects.
    pub weight: Option<u32>,
    /// The default time zone of the project's budgets and schedules. An empty string clears it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// Whether the project's runners get a separate Unix account.
    pub isolation: Option<crate::Isolation>,
}

impl CommandHandler for UpdateProject {
    const NAME: &'static str = "update_project";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn project(&self) -> Option<&ProjectName> {
        Some(&self.project)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("project", &self.project);
        audit.add_quoted("path", &self.path);
        self.weight.iter().for_each(|weight| audit.add("weight", weight));
        audit.add_quoted("time_zone", &self.time_zone);
        audit.add_quoted("isolation", self.isolation.map(crate::Isolation::as_str));
        audit.add_quoted("command", &self.command);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let mut project = known_project(tx.state(), &self.project)?.clone();
        if let Some(path) = &self.path {
            check_path("path", path)?;
            project.path.clone_from(path);
        }
        if self.weight.is_some_and(|weight| !(1..=WEIGHT_MAX).contains(&weight)) {
            return Err(Rejected::bad_argument(
                "weight",
                format!("a weight is between 1 and {WEIGHT_MAX}"),
                "choose one between",
            ));
        }
        project.weight = self.weight.unwrap_or(project.weight);
        project.isolation = self.isolation.unwrap_or(project.isolation);
        if self.sets_command {
            check_command(tx.state(), "command", &self.command)?;
            (project.command, project.agent) = (self.command.clone(), truncate_text(&self.agent));
        }
        let former_zone = spending::time_zone_of(tx.state(), &self.project).to_owned();
        if let Some(zone) = &self.time_zone {
            project.time_zone = truncate_text(zone);
        }
        tx.put(project.into());
        spending::update_budget_time_zones(tx, &self.project, &former_zone);
        tx.project_event(EventKind::ProjectUpdated, &self.project, "");
        Ok(Success::project(self.project.clone()))
    }
}
