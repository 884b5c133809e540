//! Reads CI configuration into [`Job`]s, with conditions, matrices, includes and actions resolved.

mod actions;
mod expression;
mod github;
mod gitlab;
mod gitlab_rules;
mod matrix;
pub(crate) mod pre_commit_ci;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use stratavore_settings::project::Tool;

pub(crate) use self::expression::unresolved;
use crate::effects::{Kind, kind_of_name};
use crate::gates::names_inspection;
use crate::pattern::{file_name, is_in, mentions};
use crate::services::Service;
use crate::tree::{Tree, texts};
use crate::versions::{self, Pins};
use crate::{Gate, Omission, Reason, Variables};

const TRANSLATED_FILES: &str =
    ".github/workflows/*.y*ml .gitea/workflows/*.y*ml .forgejo/workflows/*.y*ml .gitlab-ci.yml";
const OTHER_FILES: &str = ".circleci/config.y*ml Jenkinsfile .travis.yml azure-pipelines.y*ml bitbucket-pipelines.yml .drone.yml \
    .woodpecker.y*ml .woodpecker/*.y*ml .buildkite/pipeline.y*ml .semaphore/semaphore.yml .cirrus.yml buildspec.yml";
const JOBS_MAX: usize = 200;
/// Of includes, composite actions and reusable workflows.
const DEPTH_MAX: usize = 8;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trigger {
    #[default]
    PullRequest,
    Push,
    /// The job `copilot-setup-steps`, which prepares a repository for a coding agent.
    AgentSetup,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Job {
    pub(crate) file: String,
    pub(crate) name: String,
    pub(crate) trigger: Trigger,
    pub(crate) variables: Variables,
    /// Each step, or why it cannot be translated.
    pub(crate) steps: Vec<Result<Step, Reason>>,
    pub(crate) services: Vec<Service>,
    /// The databases that its row of a matrix names, and those of all rows.
    pub(crate) row_databases: BTreeSet<&'static str>,
    pub(crate) matrix_databases: BTreeSet<&'static str>,
    pub(crate) tools: Pins,
    /// The versions of package managers and similar programs.
    pub(crate) helpers: BTreeMap<String, String>,
    /// The files whose changes start it. Empty if all do.
    pub(crate) paths: Vec<String>,
    /// Where it checks the repository out, if that is a subdirectory.
    pub(crate) checkout: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Step {
    pub(crate) name: Option<String>,
    pub(crate) script: String,
    pub(crate) dir: String,
    pub(crate) variables: Variables,
}

impl Job {
    pub(crate) fn label(&self) -> String {
        format!("{}, job {}", file_name(&self.file), self.name)
    }

    pub(crate) fn omission(&self, reason: Reason) -> Omission {
        Omission { what: self.label(), reason }
    }

    /// For a job of which nothing is known but its name.
    fn omit_unread(&self, tree: &Tree<'_>, reason: Reason) {
        let is_gate = self.is_named_as_tests()
            || names_inspection(&self.name)
            || matches!(&reason, Reason::Unavailable(name) if names_inspection(name) || mentions(name, "ci test*"));
        if self.trigger == Trigger::PullRequest && is_gate && reason.loses_tests() {
            tree.lose_gate(Gate::of_job(self, self.is_named_as_tests()), reason.clone());
        }
        tree.omit(self.omission(reason));
    }

    pub(crate) fn is_named_as_tests(&self) -> bool {
        kind_of_name(&self.name).map_or_else(
            || mentions(&self.name, "e2e integration acceptance functional"),
            |kind| kind == Kind::Test,
        )
    }

    fn pin(&mut self, tree: &Tree<'_>, tool: Tool, version: &str) {
        self.tools.extend(versions::pin(tree, tool, version, &self.file).map(|pin| (tool, pin)));
    }

    /// Takes the language version from an image such as `python:3.12-slim`.
    fn use_image(&mut self, tree: &Tree<'_>, image: &str) {
        let Some((name, tag)) = file_name(image).split_once(':') else { return };
        let after = |markers: &[&str]| markers.iter().find_map(|marker| Some(tag.split_once(marker)?.1));
        let (tool, version) = match name {
            "maven" | "gradle" => (Some(Tool::Java), after(&["jdk-", "jdk", "temurin-", "corretto-"])),
            "uv" => (Some(Tool::Python), after(&["python"])),
            "php" | "elixir" => return versions::note_unprovided(tree, name, tag),
            _ => (versions::tool_named(name), Some(tag)),
        };
        let version = version.and_then(|text| text.split(['-', '@']).next());
        if let Some((tool, version)) = tool.zip(version.filter(|text| text.starts_with(char::is_numeric))) {
            self.pin(tree, tool, version);
        }
    }
}

/// `pins` are the versions that the repository's files name, which decide between the rows of a matrix.
pub(crate) fn jobs(tree: &Tree<'_>, pins: &Pins) -> Vec<Job> {
    let mut all = github::jobs(tree, pins);
    // A repository with both mostly describes the same checks twice, so GitLab only adds what the workflows lack.
    let has_workflows = all.iter().any(|job| job.trigger == Trigger::PullRequest);
    all.extend(
        gitlab::jobs(tree, pins)
            .into_iter()
            .map(|job| if has_workflows { Job { trigger: Trigger::Push, ..job } } else { job }),
    );
    if all.len() > JOBS_MAX {
        tree.note(format!("only the first {JOBS_MAX} CI jobs are translated"));
        all.truncate(JOBS_MAX);
    }
    all
}

/// The files of all CI systems. Those that are not translated count as a missing suite, unless the translated `jobs` seem to be the CI.
pub(crate) fn files(tree: &Tree<'_>, jobs: &[Job]) -> Vec<String> {
    let named = |patterns| tree.top().files().filter(move |path| is_in(path, patterns)).take(JOBS_MAX);
    let has_tests = jobs.iter().any(|job| {
        job.is_named_as_tests() || job.steps.iter().flatten().any(|step| step.script.contains("test"))
    });
    for file in named(OTHER_FILES) {
        tree.note(format!(
            "{file} is not translated; `stratavore init --repair` lets a coding agent read it"
        ));
        if !has_tests {
            tree.lose_gate(Gate::of_file(file, &tree.top().text(file)), Reason::OtherSystem);
        }
    }
    named(TRANSLATED_FILES).chain(named(OTHER_FILES)).map(String::from).collect()
}

/// A filter as the `paths` of a check. Empty unless all of it can be expressed.
fn path_filter(filter: &Value) -> Vec<String> {
    let convert = |pattern: &str| {
        let path = pattern
            .trim_start_matches("./")
            .trim_end_matches("/**/*")
            .trim_end_matches("/**")
            .replace("**.", "**/*.");
        let is_valid = path.chars().all(|c| c.is_ascii_alphanumeric() || "*._-/@".contains(c))
            && !path.split('/').any(|part| ["", ".", ".."].contains(&part))
            && path.len() < 80
            && glob::Pattern::new(&path).is_ok();
        is_valid.then_some(path)
    };
    let paths: Option<Vec<String>> =
        texts(filter).filter(|path| !path.starts_with(".github/")).map(convert).collect();
    paths.filter(|paths| paths.len() <= 12).unwrap_or_default()
}
