//! The replicated command `UpdateProject`, which `stratavore projects set` sends.

use serde::Serialize;

use crate::apply::reply::Rejected;
use crate::apply::tx::Tx;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::id::ProjectName;
use crate::limits::{check_command, check_path, truncate_text};
use crate::project::WEIGHT_MAX;
use crate::spending;
use crate::state::canonical::Format;
use crate::state::query::require_project;

/// Changes a project's settings. Existing runners and sessions keep the settings that they were started with. A field that is
/// `None` leaves its setting unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UpdateProject {
    pub project: ProjectName,
    /// The project's directory on the hosts.
    pub path: Option<String>,
    /// Whether to set `command` and `agent`. This flag is needed because an empty `command` does not mean "unchanged": it means
    /// that runners start a shell.
    pub sets_command: bool,
    /// The default command line of the project's runners.
    pub command: Vec<String>,
    /// Which kind of coding agent `command` starts. If this is empty, the kind is inferred from `command`.
    pub agent: String,
    /// The project's share of the cluster, relative to other projects. It matters when projects compete for the hosts.
    pub weight: Option<u32>,
    /// The default time zone of the project's spending budgets and scheduled launches. An empty string clears it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// The minimum isolation of the project's runners.
    pub isolation: Option<crate::Isolation>,
    ///  Running sandboxes follow the list too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sandbox: Option<Box<crate::runner::sandbox::SandboxChange>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repository: Option<Box<crate::repository::RepositoryChange>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tells_overlaps: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gathers_evidence: Option<bool>,
    /// An empty string clears it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reviewer: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unsandboxed_tasks: Option<bool>,
}

impl CommandHandler for UpdateProject {
    const NAME: &'static str = "update_project";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    /// The command is refused while too many events are waiting to be exported from the cluster.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    /// The cluster uses this hash to check that a retried request has the same content as the original.
    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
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
        if let Some(change) = &self.sandbox {
            audit.add_quoted("network", change.network.map(crate::runner::sandbox::Network::as_str));
            // A repository's URL is not validated yet, and might hold a password.
            audit.add_quoted(
                "allow",
                change.allow.iter().filter(|entry| !entry.trim_start_matches('@').contains('@')),
            );
            audit.add_quoted(
                "disallow",
                change.disallow.iter().filter(|entry| !entry.trim_start_matches('@').contains('@')),
            );
            audit.add_quoted("image", &change.image);
        }
        self.repository.iter().for_each(|change| change.audit_arguments(audit));
        self.tells_overlaps.iter().for_each(|tells| audit.add("tell_overlaps", tells));
        self.gathers_evidence.iter().for_each(|gathers| audit.add("evidence", gathers));
        audit.add_quoted("second_opinion", &self.reviewer);
        if let Some(unsandboxed) = self.unsandboxed_tasks {
            audit.add("sandbox_tasks", !unsandboxed);
        }
        audit.add_quoted("command", &self.command);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let mut project = require_project(tx.state(), &self.project)?.clone();
        if let Some(path) = &self.path {
            check_path("path", path)?;
            project.path.clone_from(path);
        }
        if self.weight.is_some_and(|weight| !(1..=WEIGHT_MAX).contains(&weight)) {
            return Err(Rejected::bad_argument(
                "weight",
                format!("a weight is between 1 and {WEIGHT_MAX}"),
                "choose a weight in that range",
            ));
        }
        project.weight = self.weight.unwrap_or(project.weight);
        project.isolation = self.isolation.unwrap_or(project.isolation);
        if let Some(change) = &self.sandbox {
            crate::migration::presets::check_known(tx.state(), change)?;
            project.sandbox = Some(Box::new(project.sandbox_rules().changed(change)?));
        }
        project.tells_overlaps = self.tells_overlaps.unwrap_or(project.tells_overlaps);
        project.gathers_evidence = self.gathers_evidence.unwrap_or(project.gathers_evidence);
        project.unsandboxed_tasks = self.unsandboxed_tasks.unwrap_or(project.unsandboxed_tasks);
        if let Some(name) = &self.reviewer {
            let profile =
                (!name.is_empty()).then(|| crate::profile::resolve_shared(tx.state(), &self.project, name));
            project.reviewer = profile.transpose()?.map(|profile| profile.name.clone());
        }
        if let Some(change) = &self.repository {
            let (name, url) = (&self.project, project.repository.as_ref().map(|former| &former.url));
            if tx.state().forge(name).is_some() && change.url.as_ref().is_some_and(|new| Some(new) != url) {
                let message = format!("project {name} is connected to the forge of its present repository");
                let next = format!(
                    "after a rename, `stratavore forge set {name}` updates the URL; otherwise run `stratavore forge disconnect {name}` first"
                );
                return Err(Rejected::bad_argument("repository.url", message, next));
            }
            change.apply_to(&mut project)?;
        }
        if self.sets_command {
            check_command(tx.state(), "command", &self.command)?;
            (project.command, project.agent) = (self.command.clone(), truncate_text(&self.agent));
        }
        let former_zone = spending::time_zone_of(tx.state(), &self.project).to_owned();
        if let Some(zone) = &self.time_zone {
            project.time_zone = truncate_text(zone);
        }
        tx.put(project.into());
        // The project's budgets that used its former time zone switch to the new one.
        spending::update_budget_time_zones(tx, &self.project, &former_zone);
        tx.emit_project_event(EventKind::ProjectUpdated, &self.project, "");
        Ok(Success::with_project_name(self.project.clone()))
    }
}
