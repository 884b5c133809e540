//! The fields of a session's summary that earlier cluster versions did not store.

use crate::session::Summary;
use crate::state::State;

pub(crate) fn clear_unknown_fields(state: &State, summary: &mut Summary) {
    if !state.is_version_at_least(7) {
        (summary.takes_messages, summary.missing, summary.start, summary.checks) = Default::default();
    }
    if !state.is_version_at_least(8) {
        (summary.report, summary.withheld) = Default::default();
    }
    if !state.is_version_at_least(9) {
        clear_fields_of_version_9(summary);
    }
    if !state.is_version_at_least(10) {
        clear_fields_of_version_10(summary);
    }
    if !state.is_version_at_least(11) {
        clear_fields_of_version_11(summary);
    }
}

fn clear_fields_of_version_9(summary: &mut Summary) {
    (summary.outage, summary.steps) = Default::default();
    if let Some(checks) = &mut summary.checks {
        (checks.tests, checks.skipped, checks.unchecked, checks.more_unchecked) = Default::default();
        for result in &mut checks.results {
            (result.name, result.is_explained) = Default::default();
        }
    }
    if let Some(start) = &mut summary.start {
        (start.cost_limit, start.tools, start.shortfalls, start.has_preview, start.preview) =
            Default::default();
    }
    if let Some(report) = &mut summary.report {
        (report.setup_failure, report.later_replies) = Default::default();
    }
}

fn clear_fields_of_version_10(summary: &mut Summary) {
    summary.change = None;
    if let Some(preview) = summary.start.as_mut().and_then(|start| start.preview.as_mut()) {
        (preview.servers, preview.note, preview.is_unused) = Default::default();
    }
    if let Some(report) = &mut summary.report {
        report.cause = None;
    }
    if let Some(checks) = &mut summary.checks {
        (checks.coverage, checks.last_lines, checks.waived) = Default::default();
    }
}

fn clear_fields_of_version_11(summary: &mut Summary) {
    summary.setup_origin = None;
    if let Some(change) = &mut summary.change {
        change.commands = None;
    }
    if let Some(report) = &mut summary.report {
        (report.setup_edits, report.discarded) = Default::default();
        report.interruptions.clear();
        report.steps.clear();
        report.setup = None;
    }
}
