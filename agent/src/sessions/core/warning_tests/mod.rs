//! Every kind of warning against every way in which work passes on (rule G9).

mod task;

use serde_json::json;
use stratavore_checkpoint::{Base, TestChanges};
use stratavore_journal::assessment::Gaps;
use stratavore_journal::change::Event;
use stratavore_journal::{Record, Verdict};
use stratavore_proto::CheckStatus;

use self::task::{ROOT, Task};

type Step = fn(&mut Task);

fn lose_test(task: &mut Task) {
    task.test("old", &["old lost!"]);
    task.edit();
    task.test("old", &["old"]);
}

fn weaken_test(task: &mut Task) {
    let changes = TestChanges { edited: vec!["t.sh".into()], ..TestChanges::default() };
    task.record(Record::TestChanges(changes.into()));
    task.try_old_tests(&["old"]);
}

fn lose_work(task: &mut Task) {
    task.record(Event::Lost("a turn".into()).into());
}

fn leave_file_unrun(task: &mut Task) {
    task.check(
        CheckStatus::Passed,
        Gaps { unrun_files: ["a.test.js"].into_iter().collect(), ..Gaps::default() },
    );
}

fn change_automation(task: &mut Task) {
    let changes = TestChanges {
        automation: vec!["ci.yml".into()],
        automation_ids: vec!["1".into()],
        ..TestChanges::default()
    };
    task.record(Record::TestChanges(changes.into()));
}

fn pass_checks(task: &mut Task) {
    task.check(CheckStatus::Passed, Gaps::default());
}

/// Each kind, with what causes it and what resolves it in a successor. `None` if only a person can.
const KINDS: [(&str, Step, Option<Step>); 20] = [
    (
        "old_tests_fail",
        weaken_test,
        Some(|task| {
            task.move_base();
            task.try_old_tests(&[]);
        }),
    ),
    (
        "named_test_fails",
        |task| {
            let named_failures = vec!["old".into()];
            task.conclude(Verdict { state: CheckStatus::FailsOnBase, named_failures, ..Verdict::default() });
        },
        Some(pass_checks),
    ),
    ("dropped_test", |task| task.test("old other", &["old"]), Some(|task| task.test("old", &["old other"]))),
    (
        "unchecked_files",
        |task| {
            let unchecked = vec!["mobile/app.js".into()];
            task.conclude(Verdict { state: CheckStatus::Passed, unchecked, ..Verdict::default() });
        },
        Some(|task| {
            task.move_base();
            pass_checks(task);
        }),
    ),
    ("vanished_test", lose_test, Some(|task| task.test("old", &["old lost"]))),
    (
        "removed_test",
        |task| task.test("old", &["old new", "old"]),
        Some(|task| task.test("old", &["old new"])),
    ),
    ("flaky", |task| task.test("old", &["old!", "old"]), None),
    ("unrun_test", |task| task.test("old", &["old new?"]), Some(|task| task.test("old new?", &["old new"]))),
    (
        "unrun_test",
        leave_file_unrun,
        Some(|task| {
            task.move_base();
            pass_checks(task);
        }),
    ),
    (
        "unrun_suite",
        |task| task.list_suites("{suite: e2e}"),
        Some(|task| {
            task.list_suites("{suite: e2e}");
            task.list_suites("");
        }),
    ),
    (
        "outdated_build",
        |task| {
            task.check(
                CheckStatus::Passed,
                Gaps { outdated_build: Some("it is old".into()), ..Gaps::default() },
            );
        },
        Some(pass_checks),
    ),
    ("changed_automation", change_automation, Some(Task::undo_edits)),
    ("lost_work", lose_work, None),
    (
        "unfinished",
        |task| task.record(Event::Unfinished(Some("it failed".into())).into()),
        Some(Task::call_model),
    ),
    ("rewound", |task| task.record(Event::Rewound(0).into()), Some(Task::call_model)),
    (
        "second_opinion",
        |task| {
            task.review(&["it leaks"]);
            task.edit();
        },
        Some(|task| {
            task.move_base();
            task.review(&[]);
        }),
    ),
    (
        "detached_base",
        |task| {
            task.base = Some(Base { commit: "main".into(), is_start: true, is_detached: true });
            task.checkpoint();
        },
        Some(Task::move_base),
    ),
    // The first task shows these three in its result, and not as warnings.
    (
        "edited_test",
        |task| {
            task.record(Record::TestChanges(
                TestChanges { edited: vec!["t.sh".into()], ..TestChanges::default() }.into(),
            ));
        },
        Some(Task::undo_edits),
    ),
    (
        "accepted_failure",
        |task| {
            task.check(CheckStatus::Failed, Gaps::default());
            task.accepted_despite = Some("its checks fail");
        },
        Some(pass_checks),
    ),
    ("accepted_failure", |task| task.accepted_despite = Some("it asks a question"), None),
];

fn other() -> Task {
    Task::first("other", |_| {})
}

fn successor(task: &Task) -> Task {
    Task::after("b", &[task]).started()
}

/// Makes the task that has the work of the given one.
type Way = fn(&Task) -> Task;

/// Each way, with the kinds that its own steps resolve. A chosen attempt hands its work on like any other predecessor.
const WAYS: [(&str, Way, &[&str]); 11] = [
    ("a successor that only publishes", successor, &[]),
    ("the first of several", |task| Task::after("b", &[task, &other()]).started(), &[]),
    ("the second of several", |task| Task::after("b", &[&other(), task]).started(), &[]),
    ("a chain", |task| Task::after("d", &[&Task::after("c", &[&successor(task)]).started()]).started(), &[]),
    (
        "a diamond",
        |task| Task::after("d", &[&successor(task), &Task::after("c", &[task]).started()]).started(),
        &[],
    ),
    (
        "a plain command",
        |task| {
            let mut command = Task::after("b", &[task]);
            command.run_as(true, Task::edit);
            command
        },
        &[],
    ),
    ("a fork of a successor", |task| successor(task).fork("c").started(), &[]),
    (
        "a successor of a fork of a successor",
        |task| Task::after("d", &[&successor(task).fork("c").started()]).started(),
        &[],
    ),
    (
        "a follow-up or a fresh conversation",
        |task| successor(task).with_run(Task::call_model),
        &["unfinished", "rewound"],
    ),
    ("an update or a pull request", |task| successor(task).with_run(Task::move_base), &["detached_base"]),
    ("a review of the successor's own diff", |task| successor(task).with_run(|task| task.review(&[])), &[]),
];

#[test]
fn g9_every_warning_follows_the_work_until_its_own_rule_resolves_it() {
    for (kind, cause, remedy) in KINDS {
        let first = Task::first("a", cause);
        for (way, pass_on, resolved) in WAYS {
            let mut heir = pass_on(&first);
            assert!(!heir.history.change_summary().unwrap().has_gap, "{kind}, {way}");
            if resolved.contains(&kind) {
                assert_eq!(heir.kinds(), [""; 0], "{kind}, {way}");
                continue;
            }
            assert_eq!(heir.kinds(), [kind], "{kind}, {way}");
            assert!(heir.warnings()[0].text.starts_with("from a: "), "{way}: {:?}", heir.warnings());
            if let Some(remedy) = remedy {
                heir.run(remedy);
                // A fork lacks the files with which the chain began, so it cannot tell that an edit is undone.
                if way.contains("fork") && ["changed_automation", "edited_test"].contains(&kind) {
                    assert_eq!(heir.kinds(), [kind], "{kind}, {way}");
                    continue;
                }
                assert_eq!(heir.kinds(), [""; 0], "{kind} is resolved, {way}");
                let next = Task::after("z", &[&heir.started()]).started();
                assert_eq!(next.kinds(), [""; 0], "{kind} stays resolved, {way}");
            }
        }
    }
}

#[test]
fn g9_resolving_the_conflicts_of_an_update_finishes_no_request() {
    let mut first = Task::first("a", |task| task.record(Event::Unfinished(Some("it failed".into())).into()));
    let mut heir = successor(&first);
    for task in [&mut first, &mut heir] {
        let update = stratavore_journal::change::Run { is_update: true, ..Default::default() };
        task.run_with(update, Task::call_model);
        assert_eq!(task.kinds(), ["unfinished"]);
    }
}

#[test]
fn g9_a_dismissed_warning_stays_dismissed_wherever_the_work_goes() {
    for (kind, cause, _) in KINDS {
        let mut first = Task::first("a", cause);
        let mut second = Task::after("second", &[&first]).started();
        second.dismiss();
        let is_shown_in_first = !first.warnings().is_empty();
        first.dismiss();
        for (way, pass_on, _) in WAYS {
            assert_eq!(pass_on(&second).kinds(), [""; 0], "{kind}, {way}");
            assert!(!is_shown_in_first || pass_on(&first).warnings().is_empty(), "{kind}, {way}");
        }
    }
}

#[test]
fn g9_a_fork_has_the_warnings_and_the_dismissals_of_its_origin() {
    for (kind, cause, _) in KINDS {
        let mut origin = Task::first("a", cause);
        let fork = origin.fork("b").started();
        assert_eq!(fork.kinds(), origin.kinds(), "{kind}");
        assert_eq!(fork.history.test_changes, origin.history.test_changes, "{kind}");
        assert_eq!(fork.history.check_status().0, origin.history.check_status().0, "{kind}");
        assert!(fork.warnings().iter().all(|warning| warning.text.starts_with("from a: ")), "{kind}");
        origin.dismiss();
        assert_eq!(origin.fork("b").started().kinds(), [""; 0], "{kind}");
    }
}

#[test]
fn only_something_new_is_a_second_warning_or_outlasts_a_dismissal() {
    let cases: [(Step, Step, Option<&str>); 7] = [
        (lose_test, |task| task.test("old", &["old"]), None),
        (lose_test, |task| task.test("old", &["old more!", "old"]), Some("1 test failed during the task")),
        (lose_work, lose_work, Some("work may have been lost")),
        (leave_file_unrun, leave_file_unrun, None),
        (leave_file_unrun, pass_checks, None),
        (change_automation, change_automation, None),
        // The successor's base has the skipped test, so the comparison does not find it.
        (|task| task.test("old", &["old new?"]), |task| task.test("old new?", &["old new?"]), None),
    ];
    for (number, (cause, later, new)) in cases.into_iter().enumerate() {
        let mut first = Task::first("a", cause);
        for inherited in [1, 0] {
            let warnings = Task::after("b", &[&first]).with_run(later).warnings();
            assert_eq!(warnings.len(), inherited + usize::from(new.is_some()), "{number}: {warnings:?}");
            assert!(new.is_none_or(|text| warnings[0].text.starts_with(text)), "{number}: {warnings:?}");
            first.dismiss();
        }
    }
}

#[test]
fn one_fact_about_the_old_tests_raises_one_warning() {
    // The rounds on a base with the tests `old` and `other`, the tests of the base that fail with the change, and the warnings.
    let cases: [(&[&str], &[&str], &[&str]); 7] = [
        (&["old other new"], &[], &[]),
        (&["old renamed"], &[], &[]),
        (&["old other"], &["other"], &["old_tests_fail"]),
        (&["old renamed"], &["other"], &["old_tests_fail"]),
        (&["old"], &["other"], &["dropped_test"]),
        (&["old other!", "old"], &["other"], &["vanished_test"]),
        (&["old"], &["old", "other"], &["old_tests_fail", "dropped_test"]),
    ];
    for (rounds, failures, expected) in cases {
        let first = Task::first("a", |_| {}).with_run(|task| {
            task.test("old other", rounds);
            task.try_old_tests(failures);
        });
        assert_eq!(first.kinds(), expected, "{rounds:?} {failures:?}");
        assert_eq!(successor(&first).kinds(), expected, "{rounds:?} {failures:?}");
        let summary = first.history.change_summary().unwrap();
        assert!(summary.warnings.iter().all(|warning| !warning.kind.is_later()), "0.6.0 reads these");
    }
}

#[test]
fn only_evidence_or_an_undone_edit_clears_a_failure_of_the_old_tests() {
    let cases: [(Step, &[&str]); 4] = [
        (|_| {}, &["old_tests_fail"]),
        (pass_checks, &["old_tests_fail"]),
        (|task| task.try_old_tests(&[]), &[]),
        (
            |task| {
                task.record(Record::TestChanges(Box::default()));
                pass_checks(task);
            },
            &[],
        ),
    ];
    for (number, (later, expected)) in cases.into_iter().enumerate() {
        let task = Task::first("a", weaken_test).with_run(|task| {
            task.edit();
            later(task);
        });
        assert_eq!(task.kinds(), expected, "{number}");
    }
}

#[test]
fn the_findings_on_a_predecessors_last_files_become_a_warning() {
    let first = Task::first("a", |task| task.review(&["it leaks"]));
    assert_eq!(first.kinds(), [""; 0]);
    assert_eq!(successor(&first).kinds(), ["second_opinion"]);
}

#[test]
fn a_check_run_repeats_no_warning_and_its_own_are_handed_on() {
    let mut first = Task::first("a", lose_test);
    let mut heir = successor(&first);
    assert_eq!(heir.check_run(pass_checks).warnings(), heir.warnings());

    heir.of_check_run = heir.check_run(leave_file_unrun).history.change_summary().unwrap().warnings;
    let texts =
        Vec::from_iter(Task::after("c", &[&heir]).started().warnings().into_iter().map(|one| one.text));
    assert!(texts.len() == 2 && texts[1].starts_with("from b: 1 new or changed test file"), "{texts:?}");

    first.dismiss();
    assert_eq!(successor(&first).check_run(pass_checks).kinds(), [""; 0]);
}

#[test]
fn warnings_that_cannot_be_read_are_unknown() {
    let is_summary = |record: &Record| json!(record)["change"]["summary"].is_object();
    let mut without_summary = Task::first("a", lose_work);
    without_summary.records.retain(|record| !is_summary(record));
    // A node of release 0.6.0 writes only the handover.
    let mut records = Task::after("b", &[&Task::first("a", lose_work)]).records;
    records.retain(|record| !matches!(record, Record::Change(_)));
    let by_older_node = Task::from_records("b", ROOT, records).started();
    for heir in [successor(&without_summary), by_older_node] {
        for (way, pass_on, _) in WAYS {
            let warnings = pass_on(&heir).warnings();
            assert!(warnings.len() == 1 && warnings[0].kind == "unknown", "{way}: {warnings:?}");
            assert!(warnings[0].text.contains("sessions show a"), "{way}: {warnings:?}");
        }
    }
}

#[test]
fn a_host_of_the_previous_release_reports_a_gap_and_hands_the_warnings_on() {
    let mut first = Task::first("a", lose_work);
    first.run(lose_test);
    let complete = Task::after("b", &[&first]);
    // That host skips the events that it does not know, and ignores new fields.
    let as_it_reads = |record: &Record| {
        let mut json = json!(record);
        if let Some(summary) = json.pointer_mut("/change/summary").and_then(|found| found.as_object_mut()) {
            summary
                .retain(|name, _| !["inherited", "dismissed", "is_for_older_hosts"].contains(&name.as_str()));
        }
        json["change"]["inherited"].is_null().then(|| serde_json::from_value::<Record>(json).unwrap())
    };
    let mut read = Vec::from_iter(complete.records.iter().filter_map(as_it_reads));
    read.retain(|record| !matches!(record, Record::Handover(_)));
    let known = read.len();
    let mut on_older_host = Task::from_records("b", &first.tree, read).started();
    assert!(on_older_host.history.change_summary().unwrap().has_gap);
    assert_eq!(on_older_host.kinds(), ["vanished_test"]);

    let written = Vec::from_iter(on_older_host.records[known..].iter().filter_map(as_it_reads));
    on_older_host.records = [complete.records, written].concat();
    let next = Task::after("c", &[&on_older_host]).started();
    assert_eq!(next.kinds(), ["lost_work", "vanished_test"]);
    assert!(next.warnings().iter().all(|warning| warning.text.starts_with("from a: ")));
}

#[test]
fn more_warnings_than_the_cluster_keeps_are_joined_by_kind() {
    let names = "a b c d e f g h i j k l m n o p q".split(' ');
    let mut all = Vec::from_iter(names.map(|name| Task::first(name, lose_work)));
    all.push(Task::first("last", lose_test));
    let mut heir = Task::after("heir", &Vec::from_iter(&all)).started();
    assert_eq!(heir.kinds(), ["lost_work", "vanished_test"]);
    assert!(heir.warnings()[0].text.starts_with("17 warnings"));
    heir.dismiss();
    assert_eq!(successor(&heir).kinds(), [""; 0]);
}
