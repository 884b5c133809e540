//! Tells news about a session from mere progress, which is not worth an entry in the Raft log each time.

use stratavore_proto::SessionState;
use stratavore_proto::v1::SessionSummary;

/// The part of a summary whose changes are reported at once.
pub(super) fn without_progress(summary: &SessionSummary) -> SessionSummary {
    let mut summary = summary.clone();
    if SessionState::parse(&summary.activity) != SessionState::Working {
        return summary;
    }
    // The first checkpoint and the first changed file are news.
    summary.checkpoint = if summary.checkpoint.is_empty() { String::new() } else { "any".into() };
    summary.files_changed = summary.files_changed.min(1);
    // Large files come and go here with each step.
    summary.left_out.truncate(summary.withheld as usize);
    summary.change.iter_mut().for_each(|change| change.tree.clear());
    SessionSummary {
        input_tokens: 0,
        output_tokens: 0,
        cache_tokens: 0,
        steps: 0,
        last_sentence: String::new(),
        checkpoint_bytes: 0,
        checkpoint_at_ms: 0,
        ..summary
    }
}
