use super::{OriginKind, SetupOrder, SetupOrigin, SetupReport};
use crate::command::{DeleteSession, Kill, Selector};
use crate::lab::Lab;
use crate::lab::setups::{first_task, report_setup};
use crate::session::change::{Change, UNRUN_SUITE, Warning};
use crate::session::status::Stage;
use crate::session::{JournalPosition, Origin};
use crate::workflow::Task;
use crate::{Command, HostId, Reply};

fn farm(max_runners: u32) -> (Lab, HostId) {
    let mut lab = Lab::new();
    lab.create_project("tasks", max_runners).unwrap();
    let host = lab.add_connected_host("a", 9);
    lab.connect_for_setups(host);
    (lab, host)
}

fn launch(lab: &mut Lab, name: &str) {
    lab.advance_clock(1000);
    lab.launch_tasks(vec![first_task(name)]).unwrap();
}

fn waits(lab: &Lab, name: &str) -> bool {
    lab.session_named(name).awaits_setup(&lab.state)
}

fn kill(lab: &mut Lab, name: &str) {
    let selector = Selector::Runners(vec![name.into()]);
    lab.apply_as_admin(Command::Kill(Kill { selector, force: false })).unwrap();
}

fn stored_text(lab: &Lab) -> Option<String> {
    lab.setup().stored.map(|stored| stored.text.clone())
}

fn origin(kind: OriginKind, sources: &str) -> SetupOrigin {
    let outdated = Vec::from_iter((kind != OriginKind::None).then(|| "CI has changed".to_owned()));
    SetupOrigin { kind, sources: sources.into(), outdated, branch: "main".into(), ..SetupOrigin::default() }
}

/// Runs a task that reports `found`, and returns whether that causes a setup.
fn causes_setup(lab: &mut Lab, host: HostId, task: Task, found: SetupOrigin) -> bool {
    let name = task.name.as_ref().unwrap().to_string();
    lab.advance_clock(1000);
    lab.launch_tasks(vec![task]).unwrap();
    lab.run_task(host, &name, 0);
    lab.store_task_with(&name, |summary| summary.setup_origin = Some(found.into()));
    lab.setup().wanted_by.is_some()
}

fn fail_setup(lab: &mut Lab, host: HostId, name: &str, tokens: u64) {
    lab.run_task(host, name, 10);
    lab.store_task_with(name, |summary| {
        summary.output_tokens = tokens;
        summary.setup_origin = Some(origin(OriginKind::None, "first").into());
        report_setup(summary, SetupReport { failure: "npm ci fails".into(), ..SetupReport::default() });
    });
}

fn requested(name: &str) -> Task {
    let mut setup = first_task(name);
    setup.spec.session.as_mut().unwrap().setup = Some(Box::<SetupOrder>::default());
    setup
}

fn with_origin(mut task: Task, scope: &str) -> Task {
    let end = JournalPosition { epoch: 1, offset: 0 };
    task.spec.session.as_mut().unwrap().origin = Some(Origin { scope: scope.into(), end, turn: None });
    task
}

fn set_up() -> (Lab, HostId) {
    let (mut lab, host) = farm(20);
    launch(&mut lab, "first");
    lab.start_setup("setup");
    lab.prove_setup(host, "setup", "old");
    (lab, host)
}

#[test]
fn w6_first_tasks_share_one_setup_and_leave_it_their_quota_place() {
    let (mut lab, host) = farm(1);
    launch(&mut lab, "one");
    launch(&mut lab, "two");
    assert_eq!(lab.setup().wanted_by, Some(lab.session_named("one").id));
    lab.start_setup("setup");
    launch(&mut lab, "three");
    for name in ["one", "two", "three"] {
        assert_eq!(lab.runner_of(name).reason, "waits for setup, which sets the project up");
        assert!(lab.assign(lab.runner_of(name).id, host).is_err());
    }
    assert!(lab.runner_of("setup").admitted && lab.setup().wanted_by.is_none());

    let mut again = lab.launch_command("tasks", 1);
    again.spec = requested("again").spec;
    let joined = lab.apply_as_admin(Command::Launch(again)).unwrap();
    assert!(matches!(joined, Reply::Launched { runners, .. } if runners == [lab.runner_of("setup").id]));

    lab.prove_setup(host, "setup", "checks: make");
    assert_eq!(stored_text(&lab).as_deref(), Some("checks: make"));
    assert_eq!(["one", "two", "three"].map(|name| lab.runner_of(name).admitted), [true, false, false]);
    assert!(!waits(&lab, "three") && lab.session_named("one").task.lacks_setup.is_none());
    assert_eq!(lab.session_named("setup").status(&lab.state).stage, Stage::Done);
}

#[test]
fn a_running_setup_takes_no_place_from_a_task_that_does_not_queue() {
    let (mut lab, host) = farm(1);
    lab.launch_tasks(vec![requested("setup")]).unwrap();
    let unqueued = |name| Task { no_queue: true, ..first_task(name) };
    lab.launch_tasks(vec![unqueued("one")]).unwrap();
    assert_eq!(lab.runner_of("one").reason, "waits for setup, which sets the project up");
    assert_eq!(lab.launch_tasks(vec![unqueued("two")]).unwrap_err().code, crate::Code::QuotaReached);
    lab.prove_setup(host, "setup", "checks: make");
    assert!(lab.runner_of("one").admitted);
}

#[test]
fn a_successor_is_untested_for_the_reason_of_its_predecessor() {
    let (mut lab, host) = farm(5);
    let second = Task { after: vec!["one".into()], ..first_task("two") };
    lab.launch_tasks(vec![first_task("one"), second]).unwrap();
    lab.start_setup("setup");
    fail_setup(&mut lab, host, "setup", 5);
    lab.finish_task(host, "one", 0);
    let lack = lab.session_named("two").task.lacks_setup.clone();
    assert_eq!(lack.as_deref(), Some("setup could not set the project up: npm ci fails"));
}

#[test]
fn tasks_go_on_untested_however_their_setup_ends() {
    type End = fn(&mut Lab, HostId);
    let cases: [(End, &str, bool); 4] = [
        (
            |lab, host| fail_setup(lab, host, "setup", 5),
            "setup could not set the project up: npm ci fails",
            false,
        ),
        (|lab, host| fail_setup(lab, host, "setup", 0), "npm ci fails", true),
        (|lab, _| kill(lab, "setup"), "stopped", false),
        (
            |lab, _| {
                kill(lab, "setup");
                let session = lab.session_named("setup").id;
                lab.apply_as_admin(Command::DeleteSession(DeleteSession { session })).unwrap();
            },
            "stopped",
            false,
        ),
    ];
    for (end, cause, is_tried_again) in cases {
        let (mut lab, host) = farm(5);
        launch(&mut lab, "one");
        lab.start_setup("setup");
        end(&mut lab, host);
        lab.finish_task(host, "one", 0);
        let task = lab.session_named("one");
        let remarks = task.remarks(&lab.state, &task.result(&lab.state).unwrap()).join("; ");
        assert!(remarks.contains("it is untested") && remarks.contains(cause), "{remarks}");
        launch(&mut lab, "two");
        assert_eq!(waits(&lab, "two"), is_tried_again, "{cause}");
    }
}

#[test]
fn a_wish_passes_to_the_next_task_and_a_refusal_releases_all() {
    let (mut lab, _) = farm(5);
    launch(&mut lab, "one");
    launch(&mut lab, "two");
    kill(&mut lab, "one");
    lab.advance_setup(None, None);
    assert_eq!(lab.setup().wanted_by, Some(lab.session_named("two").id));
    lab.resume("one").unwrap();
    assert!(waits(&lab, "one"));

    lab.advance_setup(None, Some("no".into()));
    for name in ["one", "two"] {
        assert_eq!(lab.session_named(name).task.lacks_setup.as_deref(), Some("no setup could start: no"));
        assert!(lab.runner_of(name).admitted);
    }
}

#[test]
fn changed_sources_cause_one_setup_and_its_failure_keeps_the_old_one() {
    let (mut lab, host) = set_up();
    assert!(causes_setup(&mut lab, host, first_task("a"), origin(OriginKind::Stored, "second")));
    lab.start_setup("update");
    launch(&mut lab, "meanwhile");
    assert!(!waits(&lab, "meanwhile"));
    fail_setup(&mut lab, host, "update", 5);
    assert_eq!((stored_text(&lab).as_deref(), lab.setup().outdated.len()), (Some("old"), 1));
    assert!(!causes_setup(&mut lab, host, first_task("b"), origin(OriginKind::Stored, "second")));
    assert!(causes_setup(&mut lab, host, first_task("c"), origin(OriginKind::Stored, "third")));
}

/// Runs a task whose result warns that its setup is out of date.
fn notice(lab: &mut Lab, host: HostId, name: &str, found: SetupOrigin) {
    launch(lab, name);
    lab.run_task(host, name, 0);
    let warning = Warning { id: "w".into(), kind: UNRUN_SUITE.into(), text: "it is out of date".into() };
    lab.store_task_with(name, |summary| {
        summary.setup_origin = Some(found.into());
        summary.change = Some(Change { warnings: vec![warning], ..Change::default() }.into());
    });
}

#[test]
fn a_result_names_the_update_of_its_setup_and_otherwise_init() {
    for (kind, failure, while_running, at_end) in [
        (OriginKind::Stored, "", "update updates", "update updates"),
        (OriginKind::Committed, "", "update proposes", "update proposes"),
        (OriginKind::Stored, "npm ci fails", "update updates", "update could not update"),
    ] {
        let (mut lab, host) = set_up();
        let advice =
            |lab: &Lab, name: &str| lab.session_named(name).advice_on_outdated_setup(&lab.state).unwrap();
        notice(&mut lab, host, "cause", origin(kind, "second"));
        lab.start_setup("update");
        notice(&mut lab, host, "same", origin(kind, "second"));
        notice(&mut lab, host, "other", origin(kind, "third"));
        assert!(advice(&lab, "other").contains("stratavore init"));
        for name in ["cause", "same"] {
            let text = advice(&lab, name);
            assert!(text.contains(while_running) && !text.contains("stratavore init"), "{name}: {text}");
        }

        lab.run_task(host, "update", 0);
        let had_committed_file = kind == OriginKind::Committed;
        let report = SetupReport { failure: failure.into(), had_committed_file, ..SetupReport::default() };
        lab.store_task_with("update", |summary| report_setup(summary, report));
        assert!(advice(&lab, "cause").contains(at_end), "{}", advice(&lab, "cause"));

        // A run for its pull request drops the order.
        lab.resume("update").unwrap();
        let cause = lab.session_named("update").cause_of_setup(&lab.state).map(|task| task.id);
        assert_eq!(cause, Some(lab.session_named("cause").id));
    }
}

#[test]
fn a_failed_setup_is_repeated_only_for_other_sources() {
    let (mut lab, host) = farm(20);
    launch(&mut lab, "first");
    lab.start_setup("setup");
    fail_setup(&mut lab, host, "setup", 5);
    assert!(!causes_setup(&mut lab, host, first_task("a"), origin(OriginKind::None, "first")));
    assert!(causes_setup(&mut lab, host, first_task("b"), origin(OriginKind::None, "second")));
}

#[test]
fn w6_only_the_projects_own_files_give_it_a_setup() {
    let stale = || origin(OriginKind::Stored, "second");
    let fork = uuid::Uuid::from_u128(7).to_string();
    for (task, found, expected) in [
        (with_origin(first_task("a"), "seed.1"), stale(), true),
        (first_task("a"), SetupOrigin { branch: "feature".into(), ..stale() }, false),
        (first_task("a"), SetupOrigin { has_uncommitted_sources: true, ..stale() }, false),
        (with_origin(first_task("a"), &fork), stale(), false),
    ] {
        let (mut lab, host) = set_up();
        assert_eq!(causes_setup(&mut lab, host, task, found.clone()), expected, "{found:?}");
    }

    let (mut lab, _) = farm(5);
    lab.launch_tasks(vec![with_origin(first_task("fork"), &fork)]).unwrap();
    assert!(lab.setup().wanted_by.is_none() && lab.session_named("fork").task.lacks_setup.is_some());

    // With a repository, an upload only gets its file, and the waiting task then causes the project's own setup.
    let (mut lab, host) = farm(5);
    lab.set_repository("tasks", Some("/web.git"), None).unwrap();
    lab.launch_tasks(vec![with_origin(requested("private"), "seed.1")]).unwrap();
    launch(&mut lab, "one");
    lab.prove_setup(host, "private", "mine");
    assert!(stored_text(&lab).is_none() && waits(&lab, "one"));
    lab.start_setup("setup");
    lab.prove_setup(host, "setup", "ours");
    assert_eq!(stored_text(&lab).as_deref(), Some("ours"));
}

#[test]
fn a_stored_setup_reaches_only_sealed_sandboxes_and_a_resumed_setup_is_an_ordinary_task() {
    let (mut lab, _) = set_up();
    let (project, mut spec) = ("tasks".parse().unwrap(), first_task("a").spec);
    assert!(lab.state.stored_setup_for(&project, &spec).is_some());
    spec.isolation = crate::Isolation::Process;
    assert!(lab.state.stored_setup_for(&project, &spec).is_none());

    lab.resume("setup").unwrap();
    assert!(lab.session_named("setup").spec.setup_order().is_none() && !lab.setup().is_running);
}

#[test]
fn a_file_that_is_too_large_is_not_proven() {
    let mut report = SetupReport { text: "#".repeat(65 << 10), ..SetupReport::default() };
    report.truncate();
    assert!(!report.is_proven() && report.text.is_empty());
}
