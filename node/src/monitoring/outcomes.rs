//! The metrics of what has become of the contributions. They are the same on every node.

use prometheus::proto::MetricFamily;
use stratavore_model::Millis;
use stratavore_proto::v1::OutcomeLine;
use stratavore_raft::Handle;

use crate::health::metric_family::{gauge_family, label_pairs, u64_to_f64};
use crate::outcomes::{self, Dimension};

/// Each week adds series, so only the last ones are shown.
const WEEKS: u32 = 12;

pub(super) fn families(raft: &Handle, now: Millis) -> [MetricFamily; 5] {
    let projects = raft.read(|state| Vec::from_iter(state.projects().map(|project| project.name.clone())));
    let lines = outcomes::count(raft, &projects, &Dimension::ALL, outcomes::since(now, WEEKS)).lines;
    let labels = |line: &OutcomeLine, further: Option<(&str, &str)>| {
        let group = Dimension::ALL
            .iter()
            .zip(&line.group)
            .map(|(dimension, value)| (dimension.name(), value.as_str()));
        label_pairs(&Vec::from_iter(group.chain(further)))
    };
    let scaled = |amount: fn(&OutcomeLine) -> Option<u64>, divisor: f64| {
        lines.iter().filter_map(move |line| Some((labels(line, None), u64_to_f64(amount(line)?) / divisor)))
    };
    let counts = lines.iter().flat_map(|line| {
        let all = [
            ("begun", line.begun),
            ("opened", line.opened),
            ("merged", line.merged),
            ("merged_unedited", line.merged_unedited),
            ("closed", line.closed),
            ("unreviewed", line.unreviewed),
            ("stuck", line.stuck),
        ];
        all.map(|(outcome, count)| (labels(line, Some(("outcome", outcome))), f64::from(count)))
    });
    let causes = lines.iter().flat_map(|line| {
        line.stuck_causes
            .iter()
            .map(move |stuck| (labels(line, Some(("cause", &stuck.cause))), f64::from(stuck.count)))
    });
    [
        gauge_family("stratavore_outcomes", "Work for pull requests, by what has become of it.", counts),
        gauge_family("stratavore_outcomes_stuck", "Work that has needed a person, by cause.", causes),
        gauge_family(
            "stratavore_outcomes_cost_usd",
            "What all that was begun has cost.",
            scaled(|line| Some(line.micro_usd), 1e6),
        ),
        gauge_family(
            "stratavore_outcomes_ready_seconds",
            "The median time from a request to a pull request that is ready.",
            scaled(|line| line.time_to_ready_ms, 1e3),
        ),
        gauge_family(
            "stratavore_outcomes_review_wait_seconds",
            "The median time from there to the first review, merge or close.",
            scaled(|line| line.review_wait_ms, 1e3),
        ),
    ]
}
