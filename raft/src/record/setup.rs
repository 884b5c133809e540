//! How a project's setup is stored.

use stratavore_model::setup::{
    FailingTests, Failure, OriginKind, ProjectSetup, Repair, SetupOrder, SetupOrigin, SetupReport,
    StoredSetup,
};
use stratavore_proto::raft as pb;

use super::RecordError;
use super::fields::{Field, Stored, message, scalar};

scalar!(Repair as String: |repair: &Self| repair.as_str().to_owned(), |word: String| {
    Self::ALL.into_iter().find(|repair| repair.as_str() == word).ok_or(RecordError::Unknown("choice of repair"))
});
scalar!(FailingTests as String: |rule: &Self| rule.as_str().to_owned(), |word: String| {
    Self::ALL.into_iter().find(|rule| rule.as_str() == word).ok_or(RecordError::Unknown("rule for failing tests"))
});
scalar!(OriginKind as String: |kind: &Self| kind.as_str().to_owned(), |word: String| {
    Self::parse(&word).ok_or(RecordError::Unknown("origin of a setup"))
});

message!(SetupOrder as SetupOrder { repair, failing_tests, waive, workspace_lines, is_automatic, offers_pull });
message!(SetupOrigin as SetupOrigin { kind, sources, outdated, branch, commit, has_uncommitted_sources });
message!(SetupReport as SetupReport {
    text, files, failure, output, failed_tests, by_agent, has_tests, notes, open_gates, changes_file, had_committed_file, refused
});
message!(ProjectSetup as ProjectSetup {
    stored: proven, task, is_running, ended_at: ended_at_ms, failure, wanted_by, outdated, tried, cause
});
message!(StoredSetup as StoredSetup { text, files, task, origin, has_tests, warnings });
message!(Failure as SetupFailure { reason, is_final, sources });
