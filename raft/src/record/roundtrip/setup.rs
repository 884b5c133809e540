//! Sample values for a project's setup. The field values are arbitrary.

use stratavore_model::Millis;
use stratavore_model::setup::{
    FailingTests, Failure, OriginKind, ProjectSetup, Repair, SetupOrder, SetupOrigin, StoredSetup,
};
use uuid::Uuid;

pub(super) fn order() -> Box<SetupOrder> {
    Box::new(SetupOrder {
        repair: Repair::Always,
        failing_tests: FailingTests::Record,
        waive: vec!["w".into()],
        workspace_lines: vec!["l".into()],
        is_automatic: true,
        offers_pull: true,
    })
}

pub(super) fn project_setup() -> Box<ProjectSetup> {
    let origin = SetupOrigin {
        kind: OriginKind::Stored,
        sources: "s".into(),
        outdated: vec!["o".into()],
        branch: "b".into(),
        commit: "c".into(),
        has_uncommitted_sources: true,
    };
    let stored = StoredSetup {
        text: "t".into(),
        files: [("n".into(), "f".into())].into(),
        task: "a".into(),
        origin,
        has_tests: true,
        warnings: vec!["w".into()],
    };
    Box::new(ProjectSetup {
        stored: Some(stored.into()),
        task: Some(Uuid::from_u128(1)),
        cause: Some(Uuid::from_u128(3)),
        is_running: true,
        ended_at: Millis(2),
        failure: Some(Failure { reason: "r".into(), is_final: true, sources: "s".into() }),
        wanted_by: Some(Uuid::from_u128(3)),
        outdated: vec!["o".into()],
        tried: vec!["t".into()],
    })
}
