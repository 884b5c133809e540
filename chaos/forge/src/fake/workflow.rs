//! A workflow's file. A key that the fake does not know makes it invalid, so that no test relies on something that is ignored.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::script::{OneOrMore, Variables, evaluate, is_true, parse};

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Workflow {
    pub(super) name: Option<String>,
    on: Triggers,
    pub(super) concurrency: Option<Concurrency>,
    pub(super) jobs: BTreeMap<String, Job>,
    #[serde(rename = "permissions")]
    _permissions: Option<IgnoredAny>,
}

#[derive(Clone, Deserialize)]
#[serde(untagged)]
enum Triggers {
    Named(OneOrMore),
    Filtered(BTreeMap<String, Option<Filter>>),
}

#[derive(Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Filter {
    types: Option<OneOrMore>,
    branches: Option<OneOrMore>,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Concurrency {
    pub(super) group: String,
    #[serde(default)]
    pub(super) cancel_in_progress: bool,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Job {
    pub(super) needs: OneOrMore,
    #[serde(rename = "if")]
    condition: Value,
    pub(super) continue_on_error: bool,
    pub(super) environment: Option<String>,
    pub(super) timeout_minutes: Option<u64>,
    pub(super) runs_on: String,
    steps: Vec<Step>,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct Step {
    run: String,
}

/// Replaces each `${{ … }}`.
pub(super) fn expand(text: &str, variables: &Variables) -> String {
    let Some(((before, expression), after)) =
        text.split_once("}}").and_then(|(start, after)| Some((start.split_once("${{")?, after)))
    else {
        return text.into();
    };
    format!("{before}{}{}", evaluate(expression, variables), expand(after, variables))
}

impl Workflow {
    pub(super) fn read(yaml: &str) -> Result<Self, String> {
        let workflow: Self = parse(yaml)?;
        let mut needed = workflow.jobs.values().flat_map(|job| job.needs.all());
        if let Some(name) = needed.find(|name| !workflow.jobs.contains_key(*name)) {
            return Err(format!("the job {name} is needed, and does not exist"));
        }
        Ok(workflow)
    }

    /// Without `types`, only three activities of a pull request count, and all of any other event:
    /// <https://docs.github.com/en/actions/reference/workflows-and-actions/events-that-trigger-workflows#pull_request>
    pub(super) fn listens_to(&self, event: &str, activity: &str, branch: &str) -> bool {
        let filter = match &self.on {
            Triggers::Named(names) => names.all().iter().any(|name| name == event).then(Filter::default),
            Triggers::Filtered(all) => all.get(event).cloned().map(Option::unwrap_or_default),
        };
        let Some(Filter { types, branches }) = filter else { return false };
        let is_usual = !matches!(event, "pull_request" | "pull_request_target")
            || matches!(activity, "opened" | "synchronize" | "reopened");
        let fits = |pattern: &String| {
            pattern == branch || (pattern.ends_with('*') && branch.starts_with(pattern.trim_end_matches('*')))
        };
        types.map_or(is_usual, |types| types.all().iter().any(|wanted| wanted == activity))
            && branches.is_none_or(|patterns| patterns.all().iter().any(fits))
    }
}

impl Job {
    /// A job is skipped if its condition is false, or if one that it needs has failed or was skipped, unless it says `always()`:
    /// <https://docs.github.com/en/actions/reference/workflows-and-actions/workflow-syntax#jobsjob_idneeds>
    pub(super) fn is_wanted(&self, have_needs_passed: bool, variables: &Variables) -> bool {
        let condition = match &self.condition {
            Value::Null => "true".into(),
            Value::String(text) => text.replace("${{", "").replace("}}", ""),
            other => other.to_string(),
        };
        (have_needs_passed || condition.contains("always()"))
            && is_true(&evaluate(&condition.replace("always()", "true"), variables))
    }

    pub(super) fn script(&self, variables: &Variables) -> String {
        Vec::from_iter(self.steps.iter().map(|step| expand(&step.run, variables))).join("\n")
    }
}
