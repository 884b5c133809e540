//! What a host has found out about a task's files in fresh sandboxes (rule G8). Nothing inside a session writes it.

use serde::{Deserialize, Serialize};
use stratavore_proto::v1;
use stratavore_test_report::{Coverage, Group};

/// An *assessment* is the evidence and the second opinion for one state of a task's files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Assessment {
    /// The `tree` of the checkpoint with those files.
    pub tree: String,
    /// Only for work that is published, like `base`.
    pub commit: Option<String>,
    pub base: Option<String>,
    /// A digest of all else that the evidence depends on.
    pub conditions: String,
    pub evidence: Option<Evidence>,
    pub opinion: Option<Opinion>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tests: Vec<stratavore_test_report::Summary>,
    /// `None` if the change was not tried.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gaps: Option<Gaps>,
}

/// The parts of a change that its checks have not executed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Gaps {
    /// The new or changed test files of which no test has run.
    pub unrun_files: Group,
    pub coverage: Option<Coverage>,
    /// Says that the checks may have used a build of other files, and why.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outdated_build: Option<String>,
    /// The suites of CI that do not run, and that a person has waived.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waived: Vec<String>,
}

impl Gaps {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn coverage_to_proto(&self) -> Option<v1::Coverage> {
        let coverage = self.coverage.as_ref()?;
        let untested = coverage.untested.iter().flat_map(|file| {
            file.ranges.iter().map(|&(first, last)| v1::UntestedLines {
                path: file.path.clone(),
                first,
                last,
            })
        });
        Some(v1::Coverage {
            text: coverage.to_string(),
            measured_lines: coverage.measured_lines,
            untested_lines: coverage.untested_lines,
            untested: untested.collect(),
            unknown_files: coverage.unknown_files(),
            problem: coverage.problem.clone(),
        })
    }
}

/// The API's message of this name describes the fields, as for the next two.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    pub change: Conclusion,
    pub new_tests: Conclusion,
    pub old_tests: Conclusion,
    /// All tests of the base that fail with the change, if `old_tests` does not hold. Empty if they are not all known by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub old_failures: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conclusion {
    pub holds: Option<bool>,
    pub text: String,
    pub output: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Opinion {
    pub profile: String,
    pub findings: Vec<String>,
    pub problem: Option<String>,
    /// The digest of the change that was reviewed.
    pub change: Option<String>,
}

impl Conclusion {
    #[must_use]
    pub fn unknown(why: &str) -> Self {
        Self { holds: None, text: format!("cannot tell: {why}"), output: None }
    }
}

impl Evidence {
    #[must_use]
    pub fn unknown(why: &str) -> Self {
        let unknown = || Conclusion::unknown(why);
        Self { change: unknown(), new_tests: unknown(), old_tests: unknown(), old_failures: Vec::new() }
    }
}

impl Assessment {
    /// `rounds` is how often findings have gone to the author.
    #[must_use]
    pub fn into_proto(self, rounds: u32) -> v1::Assessment {
        let convert = |Conclusion { holds, text, output }| Some(v1::Conclusion { holds, text, output });
        v1::Assessment {
            commit: self.commit,
            base: self.base,
            evidence: self.evidence.map(|evidence| v1::Evidence {
                change: convert(evidence.change),
                new_tests: convert(evidence.new_tests),
                old_tests: convert(evidence.old_tests),
            }),
            opinion: self.opinion.map(|Opinion { profile, findings, problem, .. }| v1::Opinion {
                profile,
                findings,
                problem,
                rounds,
            }),
        }
    }
}
