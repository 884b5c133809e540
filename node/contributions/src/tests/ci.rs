use serde_json::json;
use stratavore_forge::CiState::{self, Blocked, Cancelled, Failed, Passed, Running, Skipped, Unreadable};
use stratavore_forge::{CiJob, JobKey, Update};

use super::{Outcome, Scene, comment, told, turn};
use crate::ci::{CiReading, failed_step};
use crate::messages::for_forge::footer;

const HOUR_MS: u64 = 3_600_000;
const SETTLING_MS: u64 = 60_000;

type Jobs<'a> = &'a [(&'a str, CiState)];

fn job(&(workflow, state): &(&str, CiState)) -> CiJob {
    CiJob {
        key: JobKey { workflow: Some(workflow.into()), ..JobKey::named("build") },
        state,
        run: Some(7),
        ..CiJob::default()
    }
}

/// The job of `audit` fails on the base. Returns what the model is told.
fn read(scene: &mut Scene, jobs: Vec<CiJob>, required: &[&str], now_ms: u64) -> String {
    let (rules, required) =
        (&scene.setting.forge.rules, Vec::from_iter(required.iter().copied().map(String::from)));
    let mut reading = CiReading::new(jobs, &required, rules);
    reading.await_required(required, rules);
    reading.compare_with(vec![job(&("audit", Failed))]);
    reading.excerpts = scene
        .row
        .due_failures(&reading, now_ms)
        .into_iter()
        .map(|job| (job.clone(), String::new()))
        .collect();
    scene.row.tested(&reading, rules, now_ms);
    told(&scene.step())
}

/// Each is the job `build` of that workflow. The time counts from when the head has settled.
pub(super) fn report(scene: &mut Scene, jobs: Jobs<'_>, required: &[&str], now_ms: u64) -> String {
    read(scene, jobs.iter().map(job).collect(), required, SETTLING_MS + now_ms)
}

/// As [`report`], for jobs that have been started again.
fn repeat(scene: &mut Scene, jobs: Jobs<'_>, attempt: u64) -> String {
    read(scene, jobs.iter().map(|one| CiJob { attempt, ..job(one) }).collect(), &[], HOUR_MS)
}

#[test]
fn g6_a_job_that_has_failed_is_awaited_on_the_next_commit() {
    let lint = ("lint", Passed);
    // The jobs of the fix, the hours since it has settled, and the state.
    let cases: [(Jobs<'_>, u64, &str); 3] =
        [(&[lint], 0, "draft"), (&[lint, ("test", Passed)], 0, "ready"), (&[lint], 1, "ready")];
    for (jobs, hours, expected) in cases {
        let mut scene = Scene::with_pull_request();
        report(&mut scene, &[lint, ("test", Failed)], &[], 0);
        scene.end_turn(Outcome::Published("c2".into()), turn("Fixed.", json!({})));
        report(&mut scene, jobs, &[], hours * HOUR_MS);
        assert_eq!(scene.state(), expected, "{jobs:?} {hours}");
    }
}

#[test]
fn g6_a_ready_pull_request_becomes_a_draft_also_for_a_failure_that_no_code_can_fix() {
    let mut scene = Scene::with_pull_request();
    report(&mut scene, &[("deploy", Passed)], &[], 0);
    assert!(scene.row.notes.outbox.is_marked_ready);
    let refused =
        CiJob { summary: Some("Authorization required to deploy.".into()), ..job(&("deploy", Failed)) };
    assert_eq!(read(&mut scene, vec![refused], &[], HOUR_MS), "");
    assert_eq!((scene.state(), scene.row.notes.outbox.is_marked_ready), ("stuck", false));
    report(&mut scene, &[("deploy", Passed)], &[], HOUR_MS);
    assert_eq!(scene.state(), "ready");
}

#[test]
fn g6_only_what_is_known_to_have_passed_is_ready_and_every_wait_ends() {
    let cases: [(Jobs<'_>, &[&str], u64, &str); 16] = [
        (&[], &[], 0, "draft "),
        (&[], &[], 1, "ready "),
        (&[("a", Passed)], &["build", "stratavore/approval"], 0, "ready passed"),
        (&[("a", Passed)], &["other"], 1, "draft pending"),
        (&[("a", Passed)], &["other"], 2, "stuck overdue"),
        (&[("a", Failed), ("b", Passed)], &[], 0, "working failed"),
        (&[("a", Failed), ("b", Running)], &[], 0, "draft failed"),
        (&[("a", Failed), ("b", Running)], &[], 1, "working failed"),
        (&[("a", Running)], &[], 2, "stuck overdue"),
        (&[("a", Cancelled), ("b", Passed)], &[], 0, "stuck cancelled"),
        (&[("a", Blocked)], &[], 0, "stuck pending"),
        (&[("a", Unreadable), ("b", Passed)], &[], 0, "stuck unreadable"),
        (&[("audit", Failed)], &[], 0, "stuck fails_on_base"),
        (&[("audit", Failed), ("b", Passed)], &[], 0, "ready fails_on_base"),
        (&[("audit", Failed), ("b", Failed)], &[], 0, "working failed"),
        (&[("Coverage", Failed), ("b", Passed)], &[], 0, "ready passed"),
    ];
    for (jobs, required, hours, expected) in cases {
        let mut scene = Scene::with_pull_request();
        scene.setting.forge.rules.ignored_jobs.push("cover*".into());
        // The first reading may only lift the draft.
        for _ in 0..2 {
            assert!(!report(&mut scene, jobs, required, hours * HOUR_MS).contains("audit"));
        }
        assert_eq!(
            format!("{} {}", scene.state(), scene.row.status.ci.as_str()),
            expected,
            "{jobs:?} {required:?}"
        );
    }
}

#[test]
fn a_failure_on_the_base_hides_neither_a_later_one_nor_a_conflict() {
    let [mut scene, mut conflicting] = [(); 2].map(|()| Scene::with_pull_request());
    report(&mut scene, &[("audit", Failed)], &[], 0);
    let both = [("audit", Failed), ("tests", Failed)];
    assert!(report(&mut scene, &both, &[], 0).contains("tests / build"));
    scene.end_turn(Outcome::Published("c1".into()), turn("No idea.", json!({})));
    assert_eq!((report(&mut scene, &both, &[], 0).as_str(), scene.state()), ("", "stuck"));

    report(&mut conflicting, &[("audit", Failed)], &[], 0);
    conflicting.row.compared("c1", &["a".into()]);
    assert!(conflicting.step().run.unwrap().merges_base);
}

#[test]
fn jobs_run_again_for_the_model_or_a_writer_and_it_is_said_if_they_do_not() {
    let mut scene = Scene::with_pull_request();
    report(&mut scene, &[("a", Failed)], &[], 0);
    scene.end_turn(Outcome::Published("c1".into()), turn("Flaky.", json!({"rerun_ci": true})));
    assert_eq!((report(&mut scene, &[("a", Failed)], &[], 0).as_str(), scene.state()), ("", "draft"));
    report(&mut scene, &[("a", Failed)], &[], HOUR_MS);
    assert!(scene.comments.last().unwrap().contains("has not run again"));
    assert_eq!(scene.act("writer", comment("@bot retry")).run, None);
    assert_eq!(scene.updates.iter().filter(|update| **update == Update::Rerun { run: 7 }).count(), 2);
}

#[test]
fn the_failed_step_is_quoted_and_not_what_follows_it() {
    let noise = "noise\n".repeat(5000);
    for (log, expected) in [
        (
            format!(
                "{noise}##[group]Run pytest\n2026-01-01T00:00:00.1Z FAILED\n##[error]1\nPost job cleanup.\n##[error]2\n{noise}"
            ),
            "##[group]Run pytest\nFAILED\n##[error]1",
        ),
        (format!("FAILED\n  Failure - Main test\n{noise}"), "FAILED\n  Failure - Main test"),
        ("größe".into(), "größe"),
    ] {
        assert_eq!(failed_step(&log), expected);
    }
}

#[test]
fn g6_silence_after_a_failure_is_no_success() {
    let mut scene = Scene::with_pull_request();
    report(&mut scene, &[("test", Failed)], &[], 0);
    scene.end_turn(Outcome::Published("c2".into()), turn("Mended.", json!({})));
    for (jobs, hours, state) in [(&[][..], 1, "draft"), (&[], 3, "stuck"), (&[("test", Passed)], 4, "ready")]
    {
        report(&mut scene, jobs, &[], hours * HOUR_MS);
        assert_eq!(scene.state(), state);
    }
}

#[test]
fn g6_a_draft_that_ci_skips_is_lifted_and_reviewers_wait_for_the_result() {
    let mixed: Jobs<'_> = &[("a", Skipped), ("b", Passed)];
    let cases: [(Jobs<'_>, &[&str], Jobs<'_>, u64, _); 8] = [
        (&[("a", Skipped)], &[], &[("a", Passed)], 0, "ready"),
        (&[("a", Skipped)], &[], &[("a", Failed)], 0, "working"),
        (&[("a", Skipped)], &[], &[("a", Skipped)], 0, "draft"),
        (&[("a", Skipped)], &[], &[("a", Skipped)], 1, "stuck"),
        (mixed, &[], mixed, 0, "draft"),
        (mixed, &[], mixed, 1, "ready"),
        (&[], &["build"], &[("a", Passed)], 0, "ready"),
        (&[], &[], &[("a", Running)], 1, "draft"),
    ];
    let has_asked =
        |scene: &Scene| scene.updates.iter().any(|update| matches!(update, Update::RequestReview { .. }));
    for (on_draft, required, later, hours_after_lift, state) in cases {
        let mut scene = Scene::with_pull_request();
        report(&mut scene, on_draft, required, HOUR_MS);
        assert!(scene.row.notes.outbox.is_marked_ready && !has_asked(&scene), "{on_draft:?}");
        report(&mut scene, later, required, hours_after_lift * HOUR_MS);
        assert_eq!((scene.state(), has_asked(&scene)), (state, state == "ready"), "{later:?}");
        assert_eq!(scene.row.status.detail.contains("CI was skipped"), state == "stuck");
        assert_eq!(scene.row.status.ci.as_str() == "skipped", state == "stuck");
        let footer = footer(&scene.row, &scene.setting);
        assert_eq!(footer.contains("`a / build`"), later == mixed && state == "ready", "{footer}");
    }
}

#[test]
fn g11_a_draft_is_lifted_again_only_if_that_may_start_ci() {
    // The jobs after the first lift, the base of the next commit, and whether that is lifted too.
    let cases: [(Jobs<'_>, &str, bool); 3] =
        [(&[], "main", false), (&[], "other", true), (&[("a", Passed)], "main", true)];
    for (jobs, base, is_lifted) in cases {
        let mut scene = Scene::with_pull_request();
        report(&mut scene, &[], &[], HOUR_MS);
        report(&mut scene, jobs, &[], 2 * HOUR_MS);
        assert_eq!(scene.state(), "ready", "{jobs:?}");

        // As for a move in a stack.
        scene.row.notes.outbox.is_marked_ready = false;
        scene.row.status.base = base.into();
        scene.end_turn(Outcome::Published("c2".into()), turn("Moved.", json!({})));
        report(&mut scene, &[], &[], 3 * HOUR_MS);
        let expected = (is_lifted, if is_lifted { "draft" } else { "ready" });
        assert_eq!((scene.row.notes.head.ci.lift.is_some(), scene.state()), expected, "{jobs:?} {base}");
    }
}

#[test]
fn a_draft_is_not_lifted_while_a_job_runs_or_has_not_passed() {
    for other in [Running, Failed, Cancelled] {
        let mut scene = Scene::with_pull_request();
        report(&mut scene, &[("a", Skipped), ("b", other)], &[], HOUR_MS);
        assert!(!scene.row.notes.outbox.is_marked_ready, "{other:?}");
    }
}

#[test]
fn on_gitlab_a_status_waits_for_the_pipeline() {
    let cases: [(&str, Jobs<'_>, u64, bool); 4] = [
        ("gitlab", &[], 0, false),
        ("gitlab", &[("a", Running)], 0, true),
        ("gitlab", &[], 1, true),
        ("github", &[], 0, true),
    ];
    for (kind, jobs, hours, expected) in cases {
        let mut scene = Scene::with_pull_request();
        scene.setting.forge.login.kind = kind.into();
        scene.setting.forge.rules.wants_second_approval = true;
        report(&mut scene, jobs, &[], hours * HOUR_MS);
        let is_set = scene.updates.iter().any(|update| matches!(update, Update::Status { .. }));
        assert_eq!(is_set, expected, "{kind} {jobs:?} {hours}");
    }
}

#[test]
fn g6_a_new_head_gets_time_for_its_workflows_to_appear() {
    for (poll_ms, ci_wait_ms, settling_ms) in
        [(30_000, 120_000, 60_000), (1000, HOUR_MS, 10_000), (1000, 5, 5)]
    {
        let mut scene = Scene::with_pull_request();
        scene.setting.forge.rules.poll_ms = poll_ms;
        scene.setting.forge.rules.ci_wait_ms = ci_wait_ms;
        for (now_ms, is_ready) in [(settling_ms - 1, false), (settling_ms, true)] {
            read(&mut scene, vec![job(&("app", Passed))], &[], now_ms);
            assert_eq!(
                (scene.state() == "ready", scene.row.notes.outbox.is_marked_ready),
                (is_ready, is_ready)
            );
        }
    }
}

#[test]
fn g6_what_does_not_wake_the_agent_reaches_a_person_with_its_reason() {
    let with = |state, summary: &str| CiJob { summary: Some(summary.into()), ..job(&("a", state)) };
    for (other, state, words) in [
        (CiJob { may_fail: true, ..job(&("a", Failed)) }, "ready", "failed, but CI allows that"),
        (
            with(Failed, "The job was not started because of billing"),
            "stuck",
            "not started because of billing",
        ),
        (with(Blocked, "environment production"), "stuck", "environment production"),
        (with(Cancelled, "It took too long"), "stuck", "It took too long"),
    ] {
        let mut scene = Scene::with_pull_request();
        assert_eq!(read(&mut scene, vec![other, job(&("b", Passed))], &[], HOUR_MS), "");
        let on_forge = scene.comments.concat() + &footer(&scene.row, &scene.setting);
        assert_eq!(scene.state(), state);
        assert!(scene.row.status.detail.contains(words) && on_forge.contains(words), "{on_forge}");
    }
}

#[test]
fn g11_a_verdict_and_the_description_stand_while_jobs_run_again() {
    let mut scene = Scene::with_pull_request();
    for _ in 0..2 {
        repeat(&mut scene, &[("deploy", Skipped), ("title", Passed)], 0);
    }
    let written = footer(&scene.row, &scene.setting);
    assert!(written.contains("`deploy / build`"));
    for (attempt, title) in [(1, Running), (1, Passed), (2, Running)] {
        repeat(&mut scene, &[("deploy", Skipped), ("other", Skipped), ("title", title)], attempt);
        assert_eq!((scene.state(), footer(&scene.row, &scene.setting)), ("ready", written.clone()));
    }
    // A job that has no result yet is no repetition, and is not overdue however old the commit is.
    report(&mut scene, &[("deploy", Running), ("title", Passed)], &[], 9 * HOUR_MS);
    assert_eq!((scene.state(), footer(&scene.row, &scene.setting)), ("draft", written));
}

#[test]
fn g11_a_job_that_fails_after_every_edit_is_told_once() {
    let mut scene = Scene::with_pull_request();
    assert!(repeat(&mut scene, &[("title", Failed)], 0).contains("title / build"));
    scene.end_turn(Outcome::Published("c1".into()), turn("Made.", json!({})));
    let comments = scene.comments.len();
    for (attempt, state) in [(1, Running), (1, Failed), (2, Skipped), (3, Running), (3, Failed)] {
        assert_eq!((repeat(&mut scene, &[("title", state)], attempt).as_str(), scene.state()), ("", "stuck"));
    }
    assert_eq!(scene.comments.len(), comments);
    repeat(&mut scene, &[("title", Passed)], 4);
    assert_eq!(scene.state(), "ready");
}

#[test]
fn g11_a_verdict_that_keeps_changing_is_left_to_a_person() {
    let mut scene = Scene::with_pull_request();
    for attempt in 0..10 {
        repeat(&mut scene, &[("a", if attempt % 2 == 0 { Cancelled } else { Passed })], attempt);
    }
    assert!(scene.state() == "stuck" && scene.row.status.detail.contains("keeps changing"));
    scene.act("writer", comment("@bot retry"));
    repeat(&mut scene, &[("a", Passed)], 10);
    assert_eq!(scene.state(), "ready");
}

#[test]
fn a_ready_pull_request_that_fails_is_a_draft_again_unless_drafts_miss_ci() {
    for (at_first, is_draft) in [(Passed, true), (Skipped, false)] {
        let mut scene = Scene::with_pull_request();
        for _ in 0..2 {
            repeat(&mut scene, &[("a", at_first), ("b", Passed)], 0);
        }
        assert_eq!(scene.state(), "ready");
        assert!(repeat(&mut scene, &[("a", Failed), ("b", Passed)], 1).contains("a / build"));
        assert_eq!(scene.row.notes.outbox.is_marked_ready, !is_draft);
        assert_eq!(scene.comments.concat().matches("is no longer ready").count(), 1);
    }
}
