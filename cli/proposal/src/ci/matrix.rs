//! Chooses rows of a matrix one axis at a time, so that its size does not matter.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::Job;
use crate::pattern::mentions;
use crate::tree::{Tree, entries, items, text_of};
use crate::versions::Pins;
use crate::{CHECKS_MAX, Omission, Reason, services};

/// GitHub's own limit.
const ROWS_MAX: usize = 256;
pub(super) const OTHER_PLATFORMS: &str = "windows* win win32 win64 macos* mac osx darwin *bsd android ios";
const UNUSUAL: &str = "nightly beta alpha *rc* dev head main master next canary tip pre pypy* graal* jruby \
    truffleruby min minimal minimum lowest oldest oldstable msrv arm* aarch64 i686 386 musl wasm* firefox \
    webkit 1*t";
/// An axis with such a name divides the work, while others repeat it in another environment.
const PARTS: &str = "package* pkg dir directory folder path project* app apps service workspace module* \
    component* crate command cmd run script task suite check test tests type";
const ENVIRONMENTS: &str = "version os db database manager build shard";

type Row = Map<String, Value>;
/// The lowest is best: a penalty, and then the newest version.
type Rank = (usize, Reverse<Vec<u64>>);

fn rank(key: &str, value: &Value, pins: &Pins) -> Rank {
    if value.is_object() {
        let ranks = Vec::from_iter(entries(value).map(|(key, value)| rank(key, value, pins)));
        return (
            ranks.iter().map(|rank| rank.0).sum(),
            Reverse(ranks.into_iter().flat_map(|rank| rank.1.0).collect()),
        );
    }
    let text = text_of(value);
    let version = text.trim_end_matches(".x");
    let pin = pins.iter().find(|(tool, _)| key.to_lowercase().starts_with(&tool.key()[..2]));
    let differs = pin.is_some_and(|(_, pin)| !version.parse().is_ok_and(|wanted| pin.agrees_with(&wanted)));
    let penalties = [
        (mentions(&text, OTHER_PLATFORMS), 1000),
        (mentions(&text, UNUSUAL) || *value == true && mentions(key, "experimental allow* unstable"), 100),
        (services::engine(&text).is_some(), 10),
        (services::engine(&text).is_some_and(|engine| engine != "postgres"), 5),
        (differs, 1),
    ];
    let numbers = match version {
        "stable" => vec![u64::MAX],
        _ => version
            .trim_start_matches(|c: char| !c.is_numeric())
            .split('.')
            .map_while(|part| part.parse().ok())
            .collect(),
    };
    (penalties.iter().filter(|(applies, _)| *applies).map(|(_, penalty)| penalty).sum(), Reverse(numbers))
}

fn with(row: &Row, key: &str, value: &Value) -> Row {
    let mut row = row.clone();
    row.insert(key.into(), value.clone());
    row
}

/// One row for each part of the work. `definition` is the job, which shows how the axes are used.
pub(super) fn rows(
    tree: &Tree<'_>,
    job: &Job,
    matrix: &Value,
    definition: &Value,
    pins: &Pins,
) -> Vec<Value> {
    let usage = definition.to_string().replace(' ', "");
    let is_operand_of_tests = |key: &str| {
        matrix[key].is_array()
            && !mentions(key, "*args flags opt* extra* py* node*")
            && ["test--", "pytest", "jest", "vitest", "mocha"]
                .iter()
                .any(|before| usage.contains(&format!("{before}${{{{matrix.{key}}}")))
    };
    let divides = |key: &str| {
        (mentions(key, PARTS) || is_operand_of_tests(key)) && !mentions(key, ENVIRONMENTS)
            || ["directory\":\"", "directory\":\"./", "run\":\"", "run", "make", "cd"]
                .iter()
                .any(|before| usage.contains(&format!("{before}${{{{matrix.{key}}}")))
    };
    let mut axes = Vec::new();
    let mut size = 1_usize;
    for (key, values) in entries(matrix).filter(|(key, _)| *key != "include" && *key != "exclude").take(32) {
        let mut values = Vec::from_iter(items(values));
        size = size.saturating_mul(values.len());
        if !divides(key) {
            values.sort_by_cached_key(|value| rank(key, value, pins));
        }
        // The newest version may not have been released yet.
        if usage.contains("allow-prereleases\":true")
            && key.starts_with("py")
            && values.len() > 1
            && rank(key, values[0], pins).0 == rank(key, values[1], pins).0
        {
            values.swap(0, 1);
        }
        values.truncate(CHECKS_MAX + 1);
        axes.push((key, values));
    }
    let mut included = Vec::from_iter(items(&matrix["include"]));
    if size.max(included.len()) > ROWS_MAX {
        tree.note(format!(
            "{}: its matrix has more than {ROWS_MAX} rows; one environment is used",
            job.label()
        ));
        included.truncate(ROWS_MAX);
    }
    let first = Row::from_iter(
        axes.iter().filter_map(|(key, values)| Some(((*key).clone(), (*values.first()?).clone()))),
    );
    let neighbours =
        axes.iter().flat_map(|(key, values)| values.iter().map(|value| with(&first, key, value)));
    let is_excluded = |row: &Row| {
        items(&matrix["exclude"])
            .iter()
            .take(ROWS_MAX)
            .any(|rule| rule.is_object() && entries(rule).all(|(key, value)| row.get(key) == Some(value)))
    };
    let complete = |mut row: Row| {
        for extra in &included {
            if entries(extra).all(|(key, value)| !first.contains_key(key) || row.get(key) == Some(value)) {
                row.extend(entries(extra).map(|(key, value)| (key.clone(), value.clone())));
            }
        }
        Value::Object(row)
    };
    let mut candidates = Vec::from_iter(neighbours.filter(|row| !is_excluded(row)).map(complete));
    candidates.sort_by_cached_key(|row| rank("", row, pins).0);
    included.sort_by_cached_key(|row| rank("", row, pins));
    candidates
        .extend(included.into_iter().filter(|row| first.keys().all(|key| row.get(key).is_some())).cloned());
    let part = |row: &Value| {
        Vec::from_iter(entries(row).filter(|(key, _)| divides(key)).map(|(_, value)| value.to_string()))
    };
    let mut seen = BTreeSet::new();
    candidates.retain(|row| seen.insert(part(row)));
    if candidates.len() > CHECKS_MAX {
        tree.note(format!("{}: only {CHECKS_MAX} rows of its matrix are used", job.label()));
        candidates.truncate(CHECKS_MAX);
    }
    if candidates.is_empty() {
        // A matrix that another job computes stays a text, which makes its values unknown.
        candidates.push(if matrix.is_string() { matrix.clone() } else { Value::Null });
    }
    omit_other_databases(tree, job, matrix, &candidates);
    candidates
}

fn engines_in(value: &Value) -> BTreeSet<&'static str> {
    value.to_string().split('"').filter_map(services::engine).collect()
}

fn omit_other_databases(tree: &Tree<'_>, job: &Job, matrix: &Value, rows: &[Value]) {
    let used = BTreeSet::from_iter(rows.iter().flat_map(engines_in));
    let others = Vec::from_iter(&engines_in(matrix) - &used);
    if !others.is_empty() {
        let what = format!("the runs of {} with {}", job.label(), others.join(", "));
        tree.omit(Omission { what, reason: Reason::OtherEnvironment });
    }
}

/// The job for one row. It keeps the databases of a calling workflow's matrix.
pub(super) fn job_of_row(job: &Job, matrix: &Value, row: &Value) -> Job {
    let mut job = job.clone();
    job.matrix_databases.extend(engines_in(matrix));
    job.row_databases.extend(engines_in(row));
    job
}

/// Drops the databases that only other rows use.
pub(super) fn drop_unused_services(job: &mut Job) {
    let unused = &job.matrix_databases - &job.row_databases;
    job.services
        .retain(|service| services::engine(&service.image).is_none_or(|engine| !unused.contains(engine)));
}
