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
