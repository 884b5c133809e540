//! Shows where a session's files came from and how its run began, for `describe` and `sessions`.

use serde::Serialize;
use stratavore_proto::v1::{RunnerSpec, SessionStart};

use super::json::non_empty;

/// The fields that the JSON of a session and of a described runner share.
#[derive(Debug, Serialize)]
pub(super) struct Beginning {
    #[serde(skip_serializing_if = "Option::is_none")]
    repository: Option<RepositoryJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    start: Option<StartJson>,
}

#[derive(Debug, Serialize)]
struct RepositoryJson {
    url: String,
    /// `None` for the remote's default branch, like the next.
    branch: Option<String>,
    base_branch: Option<String>,
}

#[derive(Debug, Serialize)]
struct StartJson {
    phases: Vec<PhaseJson>,
    total_ms: u64,
    waits_for: Option<String>,
    notes: Vec<String>,
}

#[derive(Debug, Serialize)]
struct PhaseJson {
    name: String,
    ms: u64,
}

impl Beginning {
    pub(super) fn new(spec: Option<&RunnerSpec>, start: Option<SessionStart>) -> Self {
        let repository = spec.and_then(|spec| spec.session.as_ref()?.repository.as_ref());
        Self {
            repository: repository.map(|repository| RepositoryJson {
                url: repository.url.clone(),
                branch: non_empty(&repository.branch),
                base_branch: non_empty(&repository.base_branch),
            }),
            start: start.map(|start| StartJson {
                total_ms: start.phases.iter().map(|phase| phase.ms).fold(0, u64::saturating_add),
                phases: start
                    .phases
                    .into_iter()
                    .map(|phase| PhaseJson { name: phase.name, ms: phase.ms })
                    .collect(),
                waits_for: non_empty(&start.waits_for),
                notes: start.notes,
            }),
        }
    }

    /// The same as labelled lines.
    pub(super) fn rows(self) -> Vec<(&'static str, String)> {
        let mut rows = Vec::new();
        if let Some(repository) = self.repository {
            rows.push(("repository", repository.url));
            rows.extend(repository.branch.map(|branch| ("branch", branch)));
        }
        let Some(start) = self.start else { return rows };
        if !start.phases.is_empty() {
            let phases = Vec::from_iter(
                start.phases.iter().map(|phase| format!("{} {}", phase.name, format_ms(phase.ms))),
            );
            rows.push(("start", format!("{}: {}", format_ms(start.total_ms), phases.join(", "))));
        }
        rows.extend(start.waits_for.map(|doing| ("starting", doing)));
        rows.extend(start.notes.into_iter().map(|note| ("note", note)));
        rows
    }
}

pub(super) fn format_ms(ms: u64) -> String {
    if ms < 1000 { format!("{ms} ms") } else { format!("{:.1} s", ms as f64 / 1000.0) }
}

#[cfg(test)]
mod tests {
    use stratavore_proto::v1::StartPhase;

    use super::super::json::tests::to_compact_json;
    use super::*;

    #[test]
    fn a_start_is_shown_with_the_sum_of_its_phases() {
        let phases = [("files", 90), ("setup", 1200)].map(|(name, ms)| StartPhase { name: name.into(), ms });
        let start = SessionStart { phases: phases.into(), notes: vec!["old".into()], ..Default::default() };
        let beginning = Beginning::new(None, Some(start));
        assert!(
            to_compact_json(&beginning).ends_with(r#""total_ms":1290,"waits_for":null,"notes":["old"]}}"#)
        );
        assert_eq!(
            beginning.rows(),
            [("start", "1.3 s: files 90 ms, setup 1.2 s".to_owned()), ("note", "old".to_owned())]
        );
        assert_eq!(to_compact_json(&Beginning::new(None, None)), "{}");
    }
}
