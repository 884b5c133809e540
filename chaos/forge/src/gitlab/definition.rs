//! A `.gitlab-ci.yml`. A key that the fake does not know makes it invalid, so that no test relies on something that is ignored.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::script::{OneOrMore, Variables, evaluate, is_true};

const DEFAULT_STAGES: [&str; 3] = ["build", "test", "deploy"];

#[derive(Deserialize)]
pub(super) struct Definition {
    stages: Option<Vec<String>>,
    workflow: Option<Workflow>,
    #[serde(flatten)]
    jobs: BTreeMap<String, Job>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Workflow {
    rules: Vec<Rule>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    #[serde(rename = "if")]
    condition: Option<String>,
    when: Option<When>,
    allow_failure: Option<bool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum When {
    OnSuccess,
    Always,
    Manual,
    Never,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Job {
    script: OneOrMore,
    stage: Option<String>,
    when: Option<When>,
    allow_failure: Option<bool>,
    rules: Option<Vec<Rule>>,
    #[serde(default)]
    interruptible: bool,
}

/// A job that is part of a pipeline.
#[derive(Debug)]
pub(super) struct Planned {
    pub(super) name: String,
    pub(super) stage: String,
    /// The place of its stage.
    pub(super) rank: usize,
    pub(super) when: When,
    pub(super) may_fail: bool,
    pub(super) is_interruptible: bool,
    pub(super) script: String,
}

/// The first that fits, unless that says `never`.
fn matching<'a>(rules: &'a [Rule], variables: &Variables) -> Option<&'a Rule> {
    let fits = |rule: &&Rule| rule.condition.as_ref().is_none_or(|it| is_true(&evaluate(it, variables)));
    rules.iter().find(fits).filter(|rule| rule.when != Some(When::Never))
}

impl Definition {
    /// A merge request's pipeline has only the jobs that rules of their own, or of the workflow, let in:
    /// <https://docs.gitlab.com/ci/pipelines/merge_request_pipelines/>
    ///
    /// `when: manual` is optional outside of rules, and blocks the pipeline inside of them: <https://docs.gitlab.com/ci/jobs/job_control/>
    pub(super) fn plan(&self, variables: &Variables) -> Result<Vec<Planned>, String> {
        let stages = self.stages.clone().unwrap_or_else(|| DEFAULT_STAGES.map(String::from).into());
        let mut all = Vec::new();
        if self.workflow.as_ref().is_some_and(|workflow| matching(&workflow.rules, variables).is_none()) {
            return Ok(all);
        }
        for (name, job) in &self.jobs {
            let stage = job.stage.as_deref().unwrap_or("test");
            let rank = stages.iter().position(|known| known == stage);
            let rank = rank.ok_or_else(|| format!("{name} job: chosen stage {stage} does not exist"))?;
            let rule = job.rules.as_ref().map(|rules| matching(rules, variables));
            let is_included = match rule {
                Some(rule) => rule.is_some(),
                None => self.workflow.is_some() || !variables.contains_key("$CI_MERGE_REQUEST_IID"),
            };
            let rule = rule.flatten();
            let may_fail = rule.and_then(|rule| rule.allow_failure).or(job.allow_failure);
            all.extend(is_included.then(|| Planned {
                name: name.clone(),
                stage: stage.into(),
                rank,
                when: rule.and_then(|rule| rule.when).or(job.when).unwrap_or(When::OnSuccess),
                may_fail: may_fail.unwrap_or_else(|| job.when == Some(When::Manual)),
                is_interruptible: job.interruptible,
                script: job.script.all().join("\n"),
            }));
        }
        all.sort_by_key(|job| job.rank);
        Ok(all)
    }
}
