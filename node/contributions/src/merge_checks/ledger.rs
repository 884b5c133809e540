//! What earlier merge checks have found. A result belongs to a tree and a set of checks, whichever commits led to that tree.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use stratavore_model::session::check_run::Verdict;
use stratavore_model::session::checks::{CheckResult, CheckStatus, TestSummary};

use super::Candidate;
use crate::contribution::Contribution;
use crate::marker::digest;
use crate::messages;

/// One search for a failing pair adds about a dozen.
const RECORDS_MAX: usize = 32;
const SUMMARY_BYTES_MAX: usize = 240;
/// A check that has found nothing out is repeated after this time, since a registry or a host may be back.
const RETRY_MS: u64 = 10 * 60_000;
const ATTEMPTS_MAX: usize = 3;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Passed,
    /// Test reports show that only tests fail which fail on the target too.
    Excused,
    Failed {
        summary: String,
        /// Test reports show a failure that the target does not have.
        has_regressions: bool,
    },
    Unknown {
        why: String,
    },
}

/// One merge check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) id: String,
    tree: String,
    /// The blob of the project's file, from which it took its checks.
    settings: Option<String>,
    /// Digests, like `heads`.
    checks: BTreeSet<String>,
    commit: String,
    heads: BTreeSet<String>,
    pub(crate) started_ms: u64,
    /// `None` while it runs.
    pub(crate) outcome: Option<Outcome>,
}

/// The records of one target.
#[derive(Debug, Default)]
pub(crate) struct Ledger<'a> {
    by_tree: BTreeMap<&'a str, Vec<&'a Record>>,
    now_ms: u64,
}

fn digests<'a>(texts: impl IntoIterator<Item = &'a String>) -> BTreeSet<String> {
    texts.into_iter().map(|text| short_digest(text)).collect()
}

fn short_digest(text: &str) -> String {
    format!("{:.10}", digest(text))
}

impl Outcome {
    /// `log` is the command that shows the run's output.
    #[must_use]
    pub fn of(verdict: &Verdict, log: &str) -> Self {
        let report = verdict.report.clone().unwrap_or_default();
        let has =
            |tests: &TestSummary, verdict: &str| tests.verdicts.get(verdict).is_some_and(|count| *count > 0);
        let any = |verdict| report.tests.iter().any(|tests| has(tests, verdict));
        match verdict.status() {
            CheckStatus::FailsOnBase if any("already_failing") => Self::Excused,
            CheckStatus::Passed | CheckStatus::FailsOnBase => Self::Passed,
            CheckStatus::Failed => {
                let counts = |result: &&CheckResult| !result.failure.is_empty() && !result.fails_on_base;
                let failing =
                    report.tests.iter().find(|tests| has(tests, "regression") || has(tests, "failing"));
                let summary = match (failing, report.results.iter().find(counts)) {
                    (Some(tests), _) => tests.text.trim_end_matches('.').to_owned(),
                    (None, Some(result)) => {
                        format!(
                            "`{:.80}` {}",
                            result.name.as_ref().unwrap_or(&result.command),
                            result.failure
                        )
                    }
                    (None, None) => "a check has failed".into(),
                };
                let summary = format!("{}; see {log}", messages::cut(&summary, SUMMARY_BYTES_MAX));
                Self::Failed { summary, has_regressions: any("regression") }
            }
            _ => Self::Unknown { why: messages::standing::NO_CHECKS.into() },
        }
    }
}

impl Record {
    pub(crate) fn new(id: String, candidate: &Candidate, started_ms: u64) -> Self {
        Self {
            id,
            tree: candidate.tree.clone(),
            settings: candidate.onto.settings.clone(),
            checks: digests(&candidate.checks),
            commit: candidate.onto.commit.clone(),
            heads: digests(&candidate.heads),
            started_ms,
            outcome: None,
        }
    }
}

impl Contribution {
    pub(crate) fn keep_merge_check(&mut self, record: Record) {
        let records = &mut self.notes.merge_checks;
        records.retain(|other| other.id != record.id);
        records.push(record);
        records.drain(..records.len().saturating_sub(RECORDS_MAX));
    }
}

impl<'a> Ledger<'a> {
    pub(crate) fn new(records: impl IntoIterator<Item = &'a Record>, now_ms: u64) -> Self {
        let mut by_tree = BTreeMap::<_, Vec<_>>::new();
        for record in records {
            by_tree.entry(record.tree.as_str()).or_default().push(record);
        }
        Self { by_tree, now_ms }
    }

    /// `None` if the candidate has to be checked.
    pub(crate) fn outcome(&self, candidate: &Candidate) -> Option<Outcome> {
        let checks = digests(&candidate.checks);
        let (mut pass, mut failure, mut inconclusive) = (None, None, Vec::new());
        for record in self.by_tree.get(candidate.tree.as_str())? {
            if record.settings != candidate.onto.settings {
                continue;
            }
            // An excuse holds for the commit that it was compared with, and a target cannot excuse itself.
            let has_same_base = record.commit == candidate.onto.commit && !candidate.heads.is_empty();
            match &record.outcome {
                Some(Outcome::Passed) if record.checks.is_superset(&checks) => pass = Some(Outcome::Passed),
                Some(Outcome::Excused) if record.checks.is_superset(&checks) && has_same_base => {
                    pass.get_or_insert(Outcome::Excused);
                }
                Some(Outcome::Failed { summary, has_regressions }) if record.checks.is_subset(&checks) => {
                    // On another commit of the target, the same failures may be that commit's own.
                    if has_same_base || failure.is_none() {
                        let has_regressions = *has_regressions && has_same_base;
                        failure = Some(Outcome::Failed { summary: summary.clone(), has_regressions });
                    }
                }
                Some(Outcome::Unknown { .. }) if record.checks == checks => inconclusive.push(*record),
                _ => {}
            }
        }
        match (pass, failure) {
            (Some(Outcome::Passed), Some(_)) => {
                Some(Outcome::Unknown { why: messages::standing::FLAKY.into() })
            }
            (Some(outcome), _) | (None, Some(outcome)) => Some(outcome),
            (None, None) => {
                let last = inconclusive.iter().max_by_key(|record| record.started_ms)?;
                let waits = self.now_ms.abs_diff(last.started_ms) < RETRY_MS;
                last.outcome.clone().filter(|_| waits || inconclusive.len() >= ATTEMPTS_MAX)
            }
        }
    }

    /// Whether two runs with all these heads have failed. One failure alone blames nobody, since a check may be flaky.
    pub(super) fn has_failed_twice(&self, heads: &[String]) -> bool {
        let heads = digests(heads);
        let has_failed = |record: &&&Record| {
            matches!(record.outcome, Some(Outcome::Failed { .. })) && record.heads.is_superset(&heads)
        };
        self.by_tree.values().flatten().filter(has_failed).nth(1).is_some()
    }

    /// The positions of the `heads` that have passed in one run, for each such run.
    pub(super) fn passed_sets(&self, heads: &[&String]) -> BTreeSet<BTreeSet<usize>> {
        let positions = BTreeMap::from_iter(heads.iter().map(|head| short_digest(head)).zip(0..));
        let has_passed =
            |record: &&&Record| matches!(record.outcome, Some(Outcome::Passed | Outcome::Excused));
        let passed = self.by_tree.values().flatten().filter(has_passed);
        passed
            .map(|record| record.heads.iter().filter_map(|head| positions.get(head)).copied().collect())
            .collect()
    }

    /// Whether the candidate's tree has had only inconclusive runs, and gets another later.
    pub(super) fn will_retry(&self, candidate: &Candidate) -> bool {
        let is_lost = |record: &&Record| matches!(record.outcome, Some(Outcome::Unknown { .. }));
        let records = self.by_tree.get(candidate.tree.as_str());
        records.is_some_and(|records| records.iter().all(is_lost)) && !self.is_given_up(candidate)
    }

    /// Whether the candidate's tree has had so many inconclusive runs that no further one is started.
    pub(super) fn is_given_up(&self, candidate: &Candidate) -> bool {
        let records = self.by_tree.get(candidate.tree.as_str()).into_iter().flatten();
        records.filter(|record| matches!(record.outcome, Some(Outcome::Unknown { .. }))).count()
            >= ATTEMPTS_MAX
    }
}
