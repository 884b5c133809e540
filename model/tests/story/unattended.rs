//! What version 9 adds: a task's cost limit, the cluster's questions about it, and its recovery from a silent host.

use stratavore_model::command::{AnswerQuestion, AskAboutTask, RecoverTask, SetProvider, WithdrawConcern};
use stratavore_model::identity::secret::ProviderSettings;
use stratavore_model::inbox::concern::Concern;
use stratavore_model::session::Mode;
use stratavore_model::spending::cost_limit;
use stratavore_model::{Command, OnDisconnect, RunnerState, SessionSpec};

use super::super::lab::Lab;
use super::super::lab::tasks::{FEATURES, task};

pub(super) fn play(lab: &mut Lab) {
    let host = super::time::joined(lab, "nightly");
    lab.connect_with_features(host, &FEATURES);
    let mut night = task("night", &[]);
    night.spec.on_disconnect = OnDisconnect::Stop;
    night.spec.session = Some(Box::new(SessionSpec {
        agent: "claude".into(),
        needs: "sessions".into(),
        mode: Some(Mode::Task),
        cost_limit: Some(5),
        ..SessionSpec::default()
    }));
    lab.launch_tasks(vec![night]).unwrap();
    assert_eq!(cost_limit::budget(&lab.state, lab.session_named("night").id).unwrap().amount, 5);
    let runner = lab.runner_of("night").id;

    lab.run_task(host, "night", 0);
    lab.mark_unreachable(host).unwrap();
    for (wait_ms, state) in
        [(0, RunnerState::Terminated), (lab.runner_of("night").hold_ms, RunnerState::Pending)]
    {
        lab.advance_clock(wait_ms);
        lab.apply_as_system(Command::RecoverTask(RecoverTask { runner })).unwrap();
        assert_eq!(lab.runner_of("night").state, state);
    }

    let ask = |lab: &mut Lab| {
        lab.apply_as_system(Command::AskAboutTask(AskAboutTask {
            runner,
            concern: Concern::NoProgress,
            text: "?".into(),
        }))
        .unwrap();
        lab.state.concern_of(runner).unwrap().id.clone()
    };
    let question = ask(lab);
    assert_eq!(ask(lab), question);
    lab.apply_as_system(Command::WithdrawConcern(WithdrawConcern { question: question.clone() })).unwrap();
    let id = ask(lab);
    assert_ne!(id, question);
    let answer = |text: &str| {
        Command::AnswerQuestion(AnswerQuestion {
            id: id.clone(),
            choice: String::new(),
            text: text.into(),
            through: "cli".into(),
        })
    };
    lab.apply_as_admin(answer("maybe")).expect_err("nobody would read it");
    lab.apply_as_admin(answer("Stop")).unwrap();
    assert!(!lab.runner_of("night").is_live());

    let settings = ProviderSettings {
        url: "http://llm.invalid".into(),
        model: Some("small".into()),
        uses_bearer: true,
        context_window: None,
    };
    for (settings, is_accepted) in [(Some(settings), true), (None, true), (None, false)] {
        let key = Some(stratavore_model::SecretBytes::new(b"key".into()));
        let command = SetProvider { project: None, api: "openai".into(), settings, key };
        assert_eq!(lab.apply_as_admin(Command::SetProvider(command)).is_ok(), is_accepted);
    }
}
