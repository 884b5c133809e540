use stratavore_proto::v1::{
    ChangeAction, EnvVar, Interaction, LaunchChoices, SessionSummary, TaskReport, TaskResult,
};

use super::*;
use crate::{ProjectDefaults, complete};

const CONTINUE: &str = "Continue the task. End with your whole report on the task.";

type Change = fn(&mut ContinueTaskRequest);

/// A session that has ended after one turn.
fn session(spec: RunnerSpec, choices: LaunchChoices) -> Session {
    Session {
        id: "s".into(),
        project: "web".into(),
        spec: Some(complete(spec, choices, ProjectDefaults::default()).unwrap()),
        summary: Some(SessionSummary { own_id: "c".into(), turns: 1, ..Default::default() }),
        ..Default::default()
    }
}

fn claude() -> LaunchChoices {
    LaunchChoices { agent: "claude".into(), ..Default::default() }
}

fn task(prompt: &str) -> Session {
    let ended = session(RunnerSpec::default(), LaunchChoices { task: Some(prompt.into()), ..claude() });
    Session { result: Some(TaskResult { succeeded: true, ..Default::default() }), ..ended }
}

fn interactive(style: InteractionStyle) -> Purpose {
    Purpose::Interactive(Interaction { style: style.into(), ..Default::default() })
}

fn changed(session: &Session, change: Change) -> Result<LaunchRunnersRequest, Refusal> {
    let mut request = ContinueTaskRequest::default();
    change(&mut request);
    next_run(session, &request)
}

fn own(launch: LaunchRunnersRequest) -> SessionSpec {
    launch.spec.unwrap().session.unwrap()
}

#[test]
fn the_purpose_and_the_last_run_decide_the_mode_and_the_message() {
    use InteractionStyle::{Chat, Headless, HeadlessChat, Unspecified};
    let done = task("fix it");
    let unbegun = Session { summary: None, ..done.clone() };
    let mut in_worktree = done.clone();
    in_worktree.spec.as_mut().unwrap().session.as_mut().unwrap().set_workspace(Workspace::Worktree);
    let chat = session(RunnerSpec::default(), LaunchChoices { chat: true, ..claude() });
    let terminal = session(RunnerSpec { tty: true, ..Default::default() }, claude());
    for (last, purpose, message, expected) in [
        (&done, None, "more", ("task", false, "more")),
        (&done, None, "", ("task", false, CONTINUE)),
        (&in_worktree, Some(Purpose::Plan(true)), "", ("task", false, CONTINUE)),
        (&done, Some(Purpose::ApprovePlan("p".into())), "", ("task", false, "")),
        (&done, Some(Purpose::Action(ChangeAction::default())), "", ("task", false, "")),
        (&done, Some(interactive(Unspecified)), "", ("task", true, "")),
        (&done, Some(interactive(Unspecified)), "more", ("task", false, "more")),
        (&done, Some(interactive(Chat)), "more", ("task", true, "more")),
        (&done, Some(interactive(Headless)), "more", ("task", false, "more")),
        (&done, Some(interactive(HeadlessChat)), "more", ("task", true, "more")),
        (&unbegun, None, "", ("task", false, "")),
        (&unbegun, Some(interactive(Unspecified)), "", ("task", false, "")),
        (&chat, None, "more", ("task", false, "more")),
        (&chat, Some(interactive(Unspecified)), "", ("chat", true, "")),
        (&chat, Some(interactive(Headless)), "more", ("chat", true, "more")),
        (&terminal, None, "", ("task", false, CONTINUE)),
        (&terminal, Some(interactive(Unspecified)), "more", ("terminal", false, "more")),
        (&terminal, Some(interactive(Chat)), "", ("chat", true, "")),
    ] {
        let request = ContinueTaskRequest { purpose, message: message.into(), ..Default::default() };
        let next = own(next_run(last, &request).unwrap());
        assert_eq!((next.mode.as_str(), next.chat, next.message.as_str()), expected, "{request:?}");
        assert_eq!(next.id, "s");
    }
}

#[test]
fn the_prompt_names_only_a_reason_that_the_model_can_act_on() {
    let with_reason =
        "Continue the task. It has not succeeded (why). End with your whole report on the task.";
    for (prompt, turns, cause, expected) in [
        ("fix it", 1, None, with_reason),
        ("fix it", 1, Some("provider"), CONTINUE),
        ("/review", 0, None, "/review"),
        ("/review", 1, None, with_reason),
    ] {
        let mut failed = task(prompt);
        let report = TaskReport { cause: cause.map(String::from), ..Default::default() };
        failed.result = Some(TaskResult { reason: "why".into(), report: Some(report), ..Default::default() });
        failed.summary.as_mut().unwrap().turns = turns;
        assert_eq!(own(changed(&failed, |_| {}).unwrap()).message, expected);
    }
}

#[test]
fn settings_last_but_privileges_and_the_orders_of_the_last_run_do_not() {
    let mut last = task("fix it");
    let var = |name: &str, value: &str| EnvVar { name: name.into(), value: value.into() };
    let spec = last.spec.as_mut().unwrap();
    spec.priority = 5;
    spec.god = "urgent".into();
    spec.host = "a".into();
    spec.max_runtime_ms = 7;
    spec.env = vec![var("A", "1"), var("B", "1")];
    let orders = spec.session.as_mut().unwrap();
    orders.is_fresh = true;
    orders.action = Some(Box::default());
    orders.origin = Some(SessionOrigin::default());

    let request = ContinueTaskRequest { env: vec![var("A", "2")], ..Default::default() };
    let launch = next_run(&last, &request).unwrap();
    assert_eq!((launch.resume.as_ref(), launch.action.as_ref()), (None, None));
    let spec = launch.spec.unwrap();
    assert_eq!((spec.priority, spec.god.as_str(), spec.host.as_str(), spec.max_runtime_ms), (0, "", "a", 7));
    assert_eq!(spec.env, [var("B", "1"), var("A", "2")]);
    let next = spec.session.unwrap();
    assert_eq!((next.is_fresh, next.action, next.origin), (false, None, None));
    assert_eq!(next.prompt, "fix it");

    let fork = changed(&last, |request| request.fork = Some(SessionOrigin::default())).unwrap();
    assert_eq!(fork.spec.as_ref().unwrap().host, "");
    let copy = own(fork);
    assert_eq!((copy.id.as_str(), copy.workspace()), ("", Workspace::Worktree));
    assert_eq!(copy.origin.unwrap().scope, "s");
}

#[test]
fn only_a_request_changes_the_isolation_and_leaving_a_sandbox_brings_the_prompts_back() {
    let mut last = task("fix it");
    let spec = last.spec.as_mut().unwrap();
    spec.set_isolation(Isolation::Container);
    spec.image = "old".into();
    spec.unattended = true;
    let cases: [(Change, _); 5] = [
        (|_| {}, (Isolation::Container, "old", true)),
        (|request| request.image = Some("new".into()), (Isolation::Container, "new", true)),
        (|request| request.set_isolation(Isolation::Sandbox), (Isolation::Sandbox, "", true)),
        (|request| request.set_isolation(Isolation::Process), (Isolation::Process, "", false)),
        (|request| request.unattended = Some(false), (Isolation::Container, "old", false)),
    ];
    for (change, expected) in cases {
        let spec = changed(&last, change).unwrap().spec.unwrap();
        assert_eq!((spec.isolation(), spec.image.as_str(), spec.unattended), expected);
    }
}

#[test]
fn a_conversation_that_has_not_begun_is_not_begun_afresh() {
    let is_fresh = |last: &Session| {
        changed(last, |request| request.fresh = true).unwrap().resume.is_some_and(|choices| choices.fresh)
    };
    assert!(is_fresh(&task("fix it")));
    assert!(!is_fresh(&Session { summary: None, ..task("fix it") }));
}

#[test]
fn a_run_that_could_not_use_the_request_is_refused() {
    let plain = session(
        RunnerSpec { command: vec!["make".into()], ..Default::default() },
        LaunchChoices { workspace: Workspace::Worktree.into(), ..Default::default() },
    );
    let done = task("fix it");
    let with_mail = Session { waiting_messages: 1, ..done.clone() };
    let cases: [(&Session, Change, _); 5] = [
        (&plain, |request| request.message = "hi".into(), Some("message")),
        (&plain, |request| request.purpose = Some(interactive(InteractionStyle::Chat)), Some("message")),
        (&plain, |request| request.purpose = Some(interactive(InteractionStyle::Unspecified)), None),
        (&done, |request| request.cost_limit_micro_usd = Some(9), Some("cost_limit_micro_usd")),
        (&with_mail, |request| request.cost_limit_micro_usd = Some(9), None),
    ];
    for (last, change, expected) in cases {
        assert_eq!(changed(last, change).err().map(|refusal| refusal.field), expected);
    }
}

#[test]
fn a_woken_run_keeps_the_mode_and_drops_the_orders_of_the_last_run() {
    let chat = session(RunnerSpec::default(), LaunchChoices { chat: true, ..claude() });
    for mut last in [task("fix it"), chat] {
        let mut expected = last.spec.clone().unwrap();
        expected.set_restart(RestartPolicy::Never);
        let kept = expected.session.as_mut().unwrap();
        kept.id.clone_from(&last.id);
        kept.message.clear();

        let spec = last.spec.as_mut().unwrap();
        spec.god = "urgent".into();
        spec.set_restart(RestartPolicy::OnFailure);
        spec.session.as_mut().unwrap().message = "earlier".into();
        assert_eq!(woken_run(&last, None).spec, Some(expected));
    }
}

#[test]
fn a_woken_run_gets_the_same_orders_for_its_purpose_as_any_other() {
    let last = session(
        RunnerSpec::default(),
        LaunchChoices { task: Some("fix it".into()), workspace: Workspace::Worktree.into(), ..claude() },
    );
    let orders = |launch: LaunchRunnersRequest| {
        let own = launch.spec.unwrap().session.unwrap();
        (own.id, own.plan, own.approves_plan, launch.action)
    };
    let plain = orders(woken_run(&last, None));
    for purpose in
        [Purpose::Plan(true), Purpose::ApprovePlan("1".into()), Purpose::Action(Default::default())]
    {
        let request = ContinueTaskRequest { purpose: Some(purpose.clone()), ..Default::default() };
        let woken = orders(woken_run(&last, Some(purpose)));
        assert_eq!(woken, orders(next_run(&last, &request).unwrap()));
        assert_ne!(woken, plain);
    }
}

#[test]
fn a_session_plans_only_in_a_tree_of_its_own() {
    let plans: Change = |request| request.purpose = Some(Purpose::Plan(true));
    for (workspace, plan, may_plan) in [
        (Workspace::Unspecified, false, false),
        (Workspace::Path, false, false),
        (Workspace::Worktree, false, true),
        (Workspace::Unspecified, true, true),
    ] {
        let choices =
            LaunchChoices { task: Some("fix it".into()), workspace: workspace.into(), plan, ..claude() };
        assert_eq!(
            changed(&session(RunnerSpec::default(), choices), plans).is_ok(),
            may_plan,
            "{workspace:?}"
        );
    }
}
