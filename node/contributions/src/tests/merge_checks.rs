//! When the result of a merge check holds, and what a pull request's standing causes (rule G10). The simulation of pull requests
//! plays whole backlogs.

use std::collections::BTreeSet;

use stratavore_checkpoint::{Merge, TargetCommit, TargetSurvey};
use stratavore_forge::{CiState, StatusState, Update};
use stratavore_model::session::check_run::Verdict;
use stratavore_model::session::checks::{CheckReport, CheckResult, CheckStatus, TestSummary};

use super::{Scene, told};
use crate::Turn;
use crate::merge_checks::{
    Candidate, Clash, ClashCause, Conclusion, Finding, Ledger, Member, Merges, Outcome, Partner, Record,
    Standing, plan,
};
use crate::messages::for_forge;
use crate::outbox::Write;

/// `words` are the target's commit, the tree, the blob of the project's file, and the checks of the launches.
fn candidate(words: &str) -> Candidate {
    let words = Vec::from_iter(words.split(' ').map(String::from));
    Candidate {
        onto: TargetCommit {
            commit: words[0].clone(),
            tree: String::new(),
            settings: Some(words[2].clone()),
        },
        members: vec![0],
        heads: vec!["head".into()],
        tree: words[1].clone(),
        checks: BTreeSet::from_iter(words[3..].iter().cloned()),
    }
}

fn failed(has_regressions: bool) -> Outcome {
    Outcome::Failed { summary: "no".into(), has_regressions }
}

#[test]
fn g10_a_result_holds_for_its_tree_and_its_checks() {
    let lost = || Outcome::Unknown { why: "lost".into() };
    let flaky = Outcome::Unknown { why: crate::messages::standing::FLAKY.into() };
    let hour = 3_600_000;
    for (name, outcomes, wanted, now_ms, expected) in [
        ("another commit", vec![Outcome::Passed], "later tree file a", 0, Some(Outcome::Passed)),
        ("another tree", vec![Outcome::Passed], "main other file a", 0, None),
        ("another project file", vec![Outcome::Passed], "main tree edited a", 0, None),
        ("fewer checks", vec![Outcome::Passed], "main tree file", 0, Some(Outcome::Passed)),
        ("more checks", vec![Outcome::Passed], "main tree file a b", 0, None),
        ("an excuse", vec![Outcome::Excused], "main tree file a", 0, Some(Outcome::Excused)),
        ("an excuse of another commit", vec![Outcome::Excused], "later tree file a", 0, None),
        ("a failure with more checks", vec![failed(true)], "main tree file a b", 0, Some(failed(true))),
        ("a failure with fewer checks", vec![failed(true)], "main tree file", 0, None),
        ("regressions of another commit", vec![failed(true)], "later tree file a", 0, Some(failed(false))),
        ("both", vec![failed(false), Outcome::Passed], "main tree file a", 0, Some(flaky)),
        ("just lost", vec![lost()], "main tree file a", 0, Some(lost())),
        ("lost long ago", vec![lost()], "main tree file a", hour, None),
        ("always lost", vec![lost(), lost(), lost()], "main tree file a", hour, Some(lost())),
    ] {
        let records = Vec::from_iter(outcomes.into_iter().map(|outcome| {
            let mut record = Record::new(String::new(), &candidate("main tree file a"), 0);
            record.outcome = Some(outcome);
            record
        }));
        assert_eq!(Ledger::new(&records, now_ms).outcome(&candidate(wanted)), expected, "{name}");
    }
}

#[test]
fn g10_only_a_test_report_excuses_a_failure_or_shows_a_regression() {
    let failure = |summary: &str, has_regressions| Outcome::Failed {
        summary: format!("{summary}; see log"),
        has_regressions,
    };
    for (status, verdict, expected) in [
        (CheckStatus::Passed, None, Outcome::Passed),
        (CheckStatus::FailsOnBase, Some("known_failure"), Outcome::Passed),
        (CheckStatus::FailsOnBase, Some("already_failing"), Outcome::Excused),
        (CheckStatus::Failed, Some("regression"), failure("1 failed", true)),
        (CheckStatus::Failed, Some("failing"), failure("1 failed", false)),
        (CheckStatus::Failed, None, failure("`make test` exited with 2", false)),
        (CheckStatus::NotNeeded, None, Outcome::Unknown { why: crate::messages::standing::NO_CHECKS.into() }),
    ] {
        let tests = verdict.map(|word| TestSummary {
            verdicts: [(word.into(), 1)].into(),
            text: "1 failed.".into(),
            ..TestSummary::default()
        });
        let result = CheckResult {
            command: "make test".into(),
            failure: "exited with 2".into(),
            ..CheckResult::default()
        };
        let report = CheckReport {
            results: vec![result],
            tests: tests.into_iter().collect(),
            ..CheckReport::default()
        };
        let found = Verdict { checks: status.as_str().into(), report: Some(report), ..Verdict::default() };
        assert_eq!(Outcome::of(&found, "log"), expected, "{status:?} {verdict:?}");
    }
}

fn ready() -> Scene {
    let mut scene = Scene::with_pull_request();
    scene.session().check_status = CheckStatus::Passed;
    scene.end_turn(crate::results::Outcome::Published("c2".into()), Turn::default());
    super::ci::report(&mut scene, &[("a", CiState::Passed)], &[], 0);
    assert_eq!(scene.state(), "ready");
    scene
}

#[test]
fn g10_a_target_that_breaks_a_launchs_own_check_is_blamed_for_that() {
    let commit = |name: &str| TargetCommit { commit: name.into(), tree: name.into(), settings: None };
    let survey = TargetSurvey {
        history: ["tip", "middle", "fork"].map(commit).into(),
        forks: [("c2".into(), "fork".into())].into(),
    };
    let merged = Merge::Clean { commit: "merged".into(), tree: "merged".into() };
    let merges = Merges::from([(("tip".into(), "c2".into()), merged)]);
    let mut scene = ready();
    scene.session().own_checks = vec!["make test".into()];
    let session = scene.session().clone();
    let members = [Member::of(&scene.row, Some(&session))];
    // The trees on which the check fails, the pull request's result, and since when the target is red.
    for (failing, result, since) in [
        (&["merged"][..], "failed", None),
        (&["merged", "tip", "middle", "fork"], "failed", None),
        (&["merged", "tip"], "unknown", Some("tip")),
        (&["merged", "tip", "middle"], "unknown", Some("middle")),
    ] {
        let mut records = Vec::new();
        let settled = loop {
            let plan = plan(&survey, &members, &merges, &Ledger::new(&records, 0)).unwrap();
            let Some(next) = &plan.next else { break plan.standing(0, &members, &survey) };
            let mut record = Record::new(records.len().to_string(), next, 0);
            let fails = failing.contains(&next.tree.as_str());
            record.outcome = Some(if fails { failed(false) } else { Outcome::Passed });
            records.push(record);
            assert!(records.len() <= 4, "{failing:?}");
        };
        assert_eq!(settled.finding.unwrap().conclusion.as_str(), result, "{failing:?}");
        assert_eq!(settled.red.as_ref().map(|red| red.since.as_str()), since, "{failing:?}");
    }
}

fn standing(commit: &str, conclusion: Conclusion) -> Standing {
    let finding = Finding { commit: commit.into(), is_current: commit == "new", conclusion };
    Standing { tip: "new".into(), finding: Some(finding), ..Standing::default() }
}

fn merge_status(scene: &Scene) -> Option<StatusState> {
    scene.updates.iter().rev().find_map(|update| match update {
        Update::Status { name, state, .. } if name == "stratavore/merge" => Some(*state),
        _ => None,
    })
}

#[test]
fn g10_only_a_confirmed_failure_of_its_own_wakes_a_session() {
    use StatusState::{Failure, Pending, Success};
    let passes = |with: &[u64]| Conclusion::Passes { with: with.into() };
    let fails = |is_confirmed| Conclusion::Fails { summary: "no".into(), is_confirmed };
    let clash = Clash {
        partners: vec![Partner { number: 7, head: "h".into() }],
        cause: ClashCause::Failure { commit: "new".into(), summary: "no".into() },
    };
    let clashing = Standing { clashes: vec![clash], ..standing("new", passes(&[])) };
    for (standing, state, status, words) in [
        (standing("new", passes(&[3, 4])), "ready", Success, "at new together with #3 and #4"),
        (standing("old", passes(&[])), "ready", Pending, "at old, and has yet to be checked on new"),
        (standing("new", Conclusion::Unknown { why: "lost".into() }), "ready", Pending, "at new (lost)"),
        (clashing, "ready", Success, "together with #7"),
        (standing("new", fails(false)), "draft", Failure, "at new (no)"),
        (standing("new", fails(true)), "working", Failure, "at new (no)"),
    ] {
        let mut scene = ready();
        scene.row.take_standing("c2", &standing);
        let orders = scene.step();
        let footer = for_forge::footer(&scene.row, &scene.setting).replace('\\', "");
        assert_eq!((scene.state(), merge_status(&scene)), (state, Some(status)), "{standing:?}");
        assert!(footer.contains(words), "{footer}");
        assert!(state == "working" || scene.row.status.detail.contains(words), "{:?}", scene.row.status);
        assert_eq!(scene.row.notes.outbox.is_marked_ready, state == "ready", "{standing:?}");
        assert_eq!(told(&orders).contains("adapt the code"), state == "working", "{standing:?}");
        assert_eq!(orders.run.is_some_and(|run| run.merges_base), state == "working", "{standing:?}");
    }
}

#[test]
fn g10_a_pass_names_its_clashes_and_is_withdrawn_before_any_other_write() {
    let mut scene = ready();
    let partners = vec![Partner { number: 7, head: "h".into() }];
    let clash = Clash { partners, cause: ClashCause::Failure { commit: "new".into(), summary: "no".into() } };
    let passes = Conclusion::Passes { with: Vec::new() };
    scene.row.take_standing("c2", &Standing { clashes: vec![clash], ..standing("new", passes.clone()) });
    scene.step();
    let (_, words) = crate::messages::standing::status(&scene.row, &scene.setting).unwrap();
    assert!(words.ends_with("at new; fails together with #7"), "{words}");

    scene.row.take_standing("c2", &standing("old", passes));
    let write = scene.row.next_write(&scene.setting);
    assert!(
        matches!(write, Some(Write::Update(Update::Status { state: StatusState::Pending, .. }))),
        "{write:?}"
    );
}

#[test]
fn g10_a_standing_is_for_one_head_and_a_failure_that_goes_away_needs_no_repair() {
    let mut scene = ready();
    let failure = standing("new", Conclusion::Fails { summary: "no".into(), is_confirmed: true });
    scene.row.take_standing("c1", &failure);
    assert_eq!((scene.step().run, scene.state()), (None, "ready"));

    scene.row.take_standing("c2", &failure);
    scene.row.take_standing("c2", &standing("new", Conclusion::Passes { with: Vec::new() }));
    assert_eq!((scene.step().run, scene.state()), (None, "ready"));

    scene.row.saw_head("c3", 0);
    assert_eq!(scene.row.standing(), None);
}

#[test]
fn the_names_of_files_and_tests_stay_text_in_the_description() {
    let mut scene = ready();
    let hostile = "</details>\n@owner fixes #1 <img src=x>";
    let partners = vec![Partner { number: 7, head: "h".into() }];
    let clash = Clash { partners, cause: ClashCause::Conflict { files: vec![hostile.into()], more: 0 } };
    let unknown = standing("new", Conclusion::Unknown { why: hostile.into() });
    scene.row.take_standing("c2", &Standing { clashes: vec![clash], ..unknown });
    let section = crate::messages::standing::section(&scene.row, &scene.setting);
    assert_eq!(section.lines().count(), 4, "{section}");
    assert_eq!(stratavore_forge::text::harmless(&section), section);
    assert_eq!(scene.setting.dialect().closed_issues(&section), Vec::<String>::new(), "{section}");
}
