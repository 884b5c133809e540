//! What sessions have cost, for their list.

use std::collections::BTreeMap;

use stratavore_proto::v1::Session;

use super::report::format_cost;

/// `None` if the cluster no longer has all of it, or a model has no price.
pub(super) fn known(session: &Session) -> Option<u64> {
    session.cost_micro_usd.filter(|_| !session.is_unpriced || session.is_extrapolated)
}

pub(super) fn cell(session: &Session) -> String {
    match known(session) {
        // A subscription has paid, or no request went through the cluster.
        Some(0) => "-".into(),
        Some(cost) if session.is_extrapolated => format!("~{}", format_cost(cost)),
        Some(cost) => format_cost(cost),
        None => "?".into(),
    }
}

/// One line with the number of sessions in each stage, and the sum of their costs.
pub(crate) fn total(sessions: &[Session]) -> String {
    let mut stages = BTreeMap::<_, usize>::new();
    for session in sessions {
        *stages.entry(&session.stage).or_default() += 1;
    }
    let stages = Vec::from_iter(stages.iter().map(|(stage, count)| format!("{count} {stage}"))).join(", ");
    let sum = format_cost(sessions.iter().filter_map(known).fold(0, u64::saturating_add));
    let about = if sessions.iter().any(|session| session.is_extrapolated) { "about " } else { "" };
    let unknown = match sessions.iter().filter(|session| known(session).is_none()).count() {
        0 => String::new(),
        count => format!(", plus {count} of unknown cost"),
    };
    format!(
        "{} in all ({stages}); cost since each began, apart from subscriptions: {about}{sum}{unknown}",
        sessions.len()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_cost_is_named_and_never_added() {
        let session = |stage: &str, cost_micro_usd, is_unpriced| Session {
            stage: stage.into(),
            cost_micro_usd,
            is_unpriced,
            ..Session::default()
        };
        let sessions = [
            session("done", Some(1_250_000), false),
            session("done", None, false),
            session("review", Some(9_000_000), true),
        ];
        assert_eq!(sessions.each_ref().map(cell), ["$1.25", "?", "?"]);
        let line = total(&sessions);
        assert!(
            line.starts_with("3 in all (2 done, 1 review)")
                && line.ends_with("$1.25, plus 2 of unknown cost"),
            "{line}"
        );
    }
}
