use serde_json::json;
use stratavore_forge::CiState::{self, Blocked, Cancelled, Failed, Passed, Running, Skipped, Unreadable};
use stratavore_forge::{CiJob, JobKey, Update};

use super::{Outcome, Scene, comment, told, turn};
use crate::ci::{CiReading, failed_step};

const HOUR_MS: u64 = 3_600_000;

type Jobs<'a> = &'a [(&'a str, CiState)];

/// Each is the job `build` of that workflow. The one of `audit` fails on the base. Returns what the model is told.
pub(super) fn report(scene: &mut Scene, jobs: Jobs<'_>, required: &[&str], now_ms: u64) -> String {
    let job = |&(workflow, state): &(&str, _)| CiJob {
        key: JobKey { workflow: Some(workflow.into()), ..JobKey::named("build") },
        state,
        run: Some(7),
        ..CiJob::default()
    };
    let rules = &scene.setting.forge.rules;
    let mut reading = CiReading::new(
        jobs.iter().map(job).collect(),
        required.iter().copied().map(String::from).collect(),
        rules,
    );
    reading.of_base = vec![job(&("audit", Failed))];
    reading.excerpts = scene
        .row
        .due_failures(&reading, now_ms)
        .into_iter()
        .map(|job| (job.clone(), String::new()))
        .collect();
    scene.row.tested(&reading, rules, now_ms);
    told(&scene.step())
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
        (&[("a", Blocked)], &[], 0, "stuck cancelled"),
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
        let footer = crate::messages::for_forge::footer(&scene.row, &scene.setting);
        assert_eq!(footer.contains("`a / build`"), later == mixed && state == "ready", "{footer}");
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
