//! Prints projects as a table or as JSON.

use serde::Serialize;
use stratavore_proto::v1;

use super::quota::QuotaJson;
use super::style::{CAUTION, PLAIN};
use super::table::{Cell, Table};
use super::time;
use crate::args::{Output, isolation};
use crate::errors::Result;

/// The JSON form of a project.
#[derive(Debug, Serialize)]
pub(crate) struct ProjectJson {
    name: String,
    path: String,
    command: Vec<String>,
    max_runners: u32,
    /// When the cluster has no free capacity, projects share it in proportion to their weights.
    weight: u32,
    /// The number of the project's runners that have not ended.
    runners: u32,
    /// The coding agent that the project uses, such as Claude Code; empty if it is inferred from the command.
    #[serde(skip_serializing_if = "String::is_empty")]
    agent: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    time_zone: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    description: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    quotas: Vec<QuotaJson>,
    /// The minimum level of isolation for the project's runners on their host. `None` stands for the default level, `process`.
    #[serde(skip_serializing_if = "Option::is_none")]
    isolation: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sandbox: Option<SandboxJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    repository: Option<RepositoryJson>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    tells_overlaps: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    gathers_evidence: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    reviewer: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unsandboxed_tasks: bool,
}

#[derive(Debug, Serialize)]
struct RepositoryJson {
    url: String,
    /// `None` for the remote's default branch.
    branch: Option<String>,
    keep_warm: u32,
}

#[derive(Debug, Serialize)]
struct SandboxJson {
    network: String,
    allowed: Vec<String>,
    image: String,
}

impl From<&v1::Project> for ProjectJson {
    fn from(project: &v1::Project) -> Self {
        Self {
            name: project.name.clone(),
            path: project.path.clone(),
            command: project.command.clone(),
            max_runners: project.max_runners,
            weight: project.weight.max(1),
            runners: project.runners,
            tells_overlaps: project.tells_overlaps,
            gathers_evidence: project.gathers_evidence,
            reviewer: project.reviewer.clone(),
            unsandboxed_tasks: project.unsandboxed_tasks,
            agent: project.agent.clone(),
            time_zone: project.time_zone.clone(),
            description: project.description.clone(),
            quotas: project.quotas.iter().map(QuotaJson::from).collect(),
            isolation: isolation::non_default_name(project.isolation()),
            sandbox: project
                .sandbox
                .clone()
                .map(|v1::SandboxRules { network, allowed, image }| SandboxJson { network, allowed, image }),
            repository: project.repository.as_ref().map(|repository| RepositoryJson {
                url: repository.url.clone(),
                branch: super::json::non_empty(&repository.branch),
                keep_warm: repository.keep_warm,
            }),
        }
    }
}

/// Prints projects.
pub(crate) fn print(output: Output, projects: &[v1::Project], verbose: bool) -> Result<()> {
    super::print_list(output, "ProjectList", projects.iter().map(ProjectJson::from).collect(), || {
        build_table(projects, verbose)
    })
}

fn build_table(projects: &[v1::Project], verbose: bool) -> Table {
    let verbose = verbose || super::format::is_wide();
    let mut headers = vec!["PROJECT", "RUNNERS", "MAX", "PATH"];
    let has_repositories = projects.iter().any(|project| project.repository.is_some());
    if has_repositories {
        headers.extend(["REPOSITORY", "BRANCH", "WARM"]);
    }
    if verbose {
        headers.extend(["AGE", "WEIGHT", "ZONE", "DESCRIPTION", "ISOLATION", "NETWORK", "IMAGE"]);
    }
    let has_overlaps = projects.iter().any(|project| project.tells_overlaps);
    headers.extend(has_overlaps.then_some("OVERLAPS"));
    headers.extend(verbose.then_some("EVIDENCE"));
    let has_reviewers = projects.iter().any(|project| project.reviewer.is_some());
    headers.extend(has_reviewers.then_some("REVIEWER"));
    let has_unsandboxed = projects.iter().any(|project| project.unsandboxed_tasks);
    if has_unsandboxed {
        headers.push("TASKS");
    }
    headers.push("COMMAND");
    let mut table = Table::new(&headers).never_truncate(verbose);
    for project in projects {
        let command = super::runner::command_line(&project.command);
        let mut row: Vec<Cell> = vec![
            project.name.as_str().into(),
            runner_count_cell(project),
            project.max_runners.to_string().into(),
            if project.path.is_empty() { "-" } else { &project.path }.into(),
        ];
        if has_repositories {
            let v1::ProjectRepository { url, branch, keep_warm } =
                project.repository.clone().unwrap_or_default();
            row.extend([&url, &branch].map(|text| if text.is_empty() { "-" } else { text }.into()));
            row.push(keep_warm.to_string().into());
        }
        if verbose {
            row.push(time::format_age(project.created_at_unix_ms).into());
            row.push(project.weight.max(1).to_string().into());
            let texts = [&project.time_zone, &project.description];
            row.extend(texts.map(|text| if text.is_empty() { "-" } else { text }.into()));
            row.push(isolation::non_default_name(project.isolation()).unwrap_or("process").into());
            let v1::SandboxRules { network, allowed, image } = project.sandbox.clone().unwrap_or_default();
            let network = format!("{network} {}", allowed.join(","));
            row.extend([network.trim(), &image].map(|text| if text.is_empty() { "-" } else { text }.into()));
        }
        row.extend(has_overlaps.then(|| if project.tells_overlaps { "told" } else { "-" }.into()));
        row.extend(verbose.then(|| if project.gathers_evidence { "on" } else { "off" }.into()));
        row.extend(has_reviewers.then(|| project.reviewer.as_deref().unwrap_or("-").into()));
        if has_unsandboxed {
            row.push(if project.unsandboxed_tasks { "unsandboxed" } else { "sandboxed" }.into());
        }
        row.push(command.into());
        table.add_row(row);
    }
    table
}

fn runner_count_cell(project: &v1::Project) -> Cell {
    let is_at_limit = project.runners >= project.max_runners;
    Cell::styled(if is_at_limit { CAUTION } else { PLAIN }, project.runners.to_string())
}

#[cfg(test)]
mod tests {
    use super::super::json::tests::to_compact_json;
    use super::*;

    #[test]
    fn json_omits_empty_fields_and_defaults_the_weight_to_one() {
        let project = v1::Project {
            name: "demo".to_owned(),
            path: "/srv/demo".to_owned(),
            command: vec!["claude".to_owned()],
            max_runners: 5,
            runners: 2,
            created_at_unix_ms: 1,
            agent: String::new(),
            ..Default::default()
        };
        assert_eq!(
            to_compact_json(&ProjectJson::from(&project)),
            r#"{"name":"demo","path":"/srv/demo","command":["claude"],"max_runners":5,"weight":1,"runners":2}"#
        );
    }
}
