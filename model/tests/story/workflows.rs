//! The part of the fixed history (see `mod.rs`) with a profile, and with tasks that wait, fail, compete and go on.

use stratavore_model::command::{ChooseAttempt, SetProfile};
use stratavore_model::workflow::ChoiceRule;
use stratavore_model::{Command, SecretBytes};

use super::super::lab::Lab;
use super::super::lab::tasks::{FEATURES, contest, task};
use super::time::joined;

pub(super) fn life(lab: &mut Lab) {
    lab.create_project("tasks", 5).unwrap();
    let (project, options) = (Some("tasks".parse().unwrap()), Some(SecretBytes::new(vec![10, 0])));
    let set = SetProfile {
        project,
        is_for_cluster: false,
        name: "Reviewer".into(),
        description: "d".into(),
        options,
    };
    lab.apply_as_admin(Command::SetProfile(set)).unwrap();

    let host = joined(lab, "worker");
    lab.connect_with_features(host, &FEATURES);
    lab.launch_tasks(vec![
        task("plan", &[]),
        contest("part", &["plan"], ChoiceRule::Manual),
        task("last", &["part"]),
    ])
    .unwrap();
    lab.finish_task(host, "plan", 1);
    lab.resume("plan").unwrap();
    lab.finish_task(host, "plan", 0);
    lab.finish_task(host, "part-2", 0);
    let session = lab.session_named("part-2").id;
    lab.apply_as_admin(Command::ChooseAttempt(ChooseAttempt { session })).unwrap();
    assert!(lab.runner_of("last").admitted);
}

/// What version 8 adds: results, a person's acceptance, and the rank of an attempt that edits tests.
pub(super) fn results(lab: &mut Lab) {
    let host = joined(lab, "judged");
    lab.connect_with_features(host, &FEATURES);
    lab.launch_tasks(vec![task("asks", &[]), contest("rival", &["asks"], ChoiceRule::First)]).unwrap();
    lab.run_task(host, "asks", 0);
    lab.store_task_with("asks", |summary| summary.report.get_or_insert_default().answer = "Which?".into());
    lab.accept("asks").unwrap();
    lab.run_task(host, "rival-1", 0);
    lab.store_task_with("rival-1", |summary| {
        summary.report.get_or_insert_default().edited_tests.push("t".into())
    });
    lab.finish_task(host, "rival-2", 0);
    assert!(lab.session_named("rival-2").is_chosen());
}
