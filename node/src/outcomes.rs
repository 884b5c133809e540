//! Adds up what has become of the contributions, for the API and the metrics alike.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use stratavore_model::forge::ContributionState;
use stratavore_model::forge::outcome::{OUTCOMES_MAX, OutcomeRecord};
use stratavore_model::{Millis, ProjectName, Rejected};
use stratavore_proto::v1::{GetOutcomesResponse, OutcomeLine, StuckCause};
use stratavore_raft::Handle;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
const WEEK_MS: u64 = 7 * DAY_MS;

/// What outcomes can be grouped by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dimension {
    Project,
    Profile,
    Model,
    Week,
}

impl Dimension {
    pub(crate) const ALL: [Self; 4] = [Self::Project, Self::Profile, Self::Model, Self::Week];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Project => "project",
            Self::Profile => "profile",
            Self::Model => "model",
            Self::Week => "week",
        }
    }

    pub(crate) fn parse_all(names: &[String]) -> Result<Vec<Self>, Rejected> {
        let mut unused = Self::ALL.to_vec();
        let take = |name: &String| {
            let at = unused.iter().position(|known| known.name().eq_ignore_ascii_case(name.trim()));
            at.map(|at| unused.remove(at)).ok_or_else(|| {
                Rejected::bad_argument(
                    "by",
                    format!("`{name:.40}` is unknown, or is named twice"),
                    "use project, profile, model or week",
                )
            })
        };
        names.iter().map(take).collect()
    }

    fn value(self, outcome: &OutcomeRecord) -> String {
        match self {
            Self::Project => outcome.project.to_string(),
            Self::Profile => outcome.profile.clone().unwrap_or_default(),
            Self::Model => outcome.model.clone().unwrap_or_default(),
            Self::Week => date(monday(outcome.began_at)),
        }
    }
}

/// The first day of 1970 was a Thursday.
const fn monday(at: Millis) -> u64 {
    at.0.saturating_sub((at.0 + 3 * DAY_MS) % WEEK_MS)
}

fn date(unix_ms: u64) -> String {
    jiff::Timestamp::from_millisecond(unix_ms.cast_signed()).unwrap_or_default().strftime("%F").to_string()
}

/// The beginning of so many weeks, with that of `now`. With 0 weeks, it is the beginning of time.
pub(crate) fn since(now: Millis, weeks: u32) -> Millis {
    Millis(weeks.checked_sub(1).map_or(0, |earlier| monday(now).saturating_sub(u64::from(earlier) * WEEK_MS)))
}

/// The state is locked for one project at a time.
pub(crate) fn count(
    raft: &Handle,
    projects: &[ProjectName],
    by: &[Dimension],
    since: Millis,
) -> GetOutcomesResponse {
    let mut all = Vec::new();
    let mut notes = Vec::new();
    for project in projects {
        let mut rows = raft.read(|state| Vec::from_iter(state.outcomes_of(project).cloned()));
        rows.retain(|row| row.began_at >= since);
        notes.extend(
            (rows.len() >= OUTCOMES_MAX)
                .then(|| format!("of project {project}, only the newest {OUTCOMES_MAX} are kept")),
        );
        all.append(&mut rows);
    }
    GetOutcomesResponse { lines: group(&all, by), notes }
}

fn group(all: &[Arc<OutcomeRecord>], by: &[Dimension]) -> Vec<OutcomeLine> {
    let mut groups = BTreeMap::<Vec<String>, Vec<&OutcomeRecord>>::new();
    for outcome in all {
        groups
            .entry(by.iter().map(|dimension| dimension.value(outcome)).collect())
            .or_default()
            .push(outcome);
    }
    groups.into_iter().map(|(group, rows)| line(group, &rows)).collect()
}

fn line(group: Vec<String>, rows: &[&OutcomeRecord]) -> OutcomeLine {
    let count = |counts: fn(&OutcomeRecord) -> bool| rows.iter().filter(|row| counts(row)).count() as u32;
    let sum =
        |amount: fn(&OutcomeRecord) -> u64| rows.iter().copied().map(amount).fold(0, u64::saturating_add);
    let mut causes = BTreeMap::<&str, u32>::new();
    rows.iter()
        .flat_map(|row| &row.measures.stuck_causes)
        .for_each(|cause| *causes.entry(cause).or_default() += 1);
    let mut stuck_causes =
        Vec::from_iter(causes.into_iter().map(|(cause, count)| StuckCause { cause: cause.into(), count }));
    stuck_causes.sort_by_key(|cause| Reverse(cause.count));
    let merged = count(|row| row.state == ContributionState::Merged);
    let micro_usd = sum(|row| row.measures.micro_usd);
    OutcomeLine {
        group,
        begun: count(|_| true),
        opened: count(|row| row.is_opened),
        merged,
        closed: count(|row| row.is_opened && row.state == ContributionState::Closed),
        merged_unedited: count(|row| {
            row.state == ContributionState::Merged && !row.measures.has_persons_commit
        }),
        ready: count(|row| row.time_to_ready_ms().is_some()),
        time_to_ready_ms: median(rows.iter().filter_map(|row| row.time_to_ready_ms()).collect()),
        reviewed: count(|row| row.review_wait_ms().is_some()),
        review_wait_ms: median(rows.iter().filter_map(|row| row.review_wait_ms()).collect()),
        unreviewed: count(|row| row.ready_at.is_some() && row.reviewed_at.is_none()),
        stuck: count(|row| !row.measures.stuck_causes.is_empty()),
        stuck_causes,
        tokens: sum(|row| row.measures.tokens),
        micro_usd,
        micro_usd_per_merged: micro_usd.checked_div(merged.into()),
    }
}

fn median(mut values: Vec<u64>) -> Option<u64> {
    values.sort_unstable();
    Some(values.get(values.len() / 2)?.midpoint(values[(values.len() - 1) / 2]))
}

#[cfg(test)]
mod tests {
    use ContributionState::{Closed, Merged, Ready};
    use stratavore_model::forge::outcome::Measures;

    use super::*;

    #[test]
    fn work_counts_in_the_week_of_its_beginning_and_failed_work_is_part_of_the_cost() {
        let monday = "2026-12-28T00:00:00Z".parse::<jiff::Timestamp>().unwrap().as_millisecond() as u64;
        let row = |began, state, ready: Option<u64>, reviewed: Option<u64>| {
            Arc::new(OutcomeRecord {
                id: String::new(),
                project: "web".parse().unwrap(),
                profile: None,
                model: None,
                state,
                is_opened: ready.is_some(),
                is_timed: ready != Some(999),
                began_at: Millis(began),
                ready_at: ready.map(|ms| Millis(began + ms)),
                reviewed_at: reviewed.map(|ms| Millis(began + ms)),
                measures: Measures { micro_usd: 100, ..Measures::default() },
            })
        };
        let all = [
            row(monday - 1, Closed, None, Some(5)),
            row(monday, Merged, Some(10), Some(50)),
            row(monday, Closed, Some(20), Some(15)),
            row(monday, Merged, Some(999), Some(999)),
            row(monday + WEEK_MS - 1, Ready, Some(90), None),
        ];
        let [earlier, later] = &group(&all, &[Dimension::Week])[..] else { panic!() };
        assert_eq!(
            *earlier,
            OutcomeLine { group: vec!["2026-12-21".into()], begun: 1, micro_usd: 100, ..Default::default() }
        );
        assert_eq!(
            [later.opened, later.merged, later.closed, later.ready, later.reviewed, later.unreviewed],
            [4, 2, 1, 3, 2, 1]
        );
        assert_eq!(
            [later.time_to_ready_ms, later.review_wait_ms, later.micro_usd_per_merged],
            [20, 20, 200].map(Some)
        );
        assert_eq!(
            [0, 1, 2, u32::MAX].map(|weeks| since(Millis(monday + 5), weeks).0),
            [0, monday, monday - WEEK_MS, 0]
        );
    }
}
