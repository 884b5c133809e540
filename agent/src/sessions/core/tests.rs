//! Single decisions of the core. `stratavore-sim sessions` plays them together.

use serde_json::json;
use stratavore_adapter::mail::{Asking, Message};
use stratavore_adapter::{Kind, Mode};
use stratavore_journal::{
    Begin, CheckpointReason, CheckpointRecord, Ending, MessageSource, Record, Stop, Totals, Verdict,
};
use stratavore_proto::SessionState;
use stratavore_proto::v1::Exit;

use super::opening::{Circumstances, Opening};
use super::{Action, Collected, Entry, Event, History, Job, Look, Process, Run, Settings};

fn say(history: &mut History, role: &str, text: &str) {
    let message = json!({"role": role, "id": text, "stop_reason": "end_turn", "content": [{"type": "text", "text": text}]});
    history.add_line(
        "projects/p/c.jsonl",
        0,
        json!({"type": role, "sessionId": "c", "message": message}).to_string(),
    );
}

/// Begins the next run of the runner `r`, in the tree of the last one.
fn start(history: &mut History, epoch: u64, change: impl FnOnce(&mut Circumstances)) -> Opening {
    history.begin_journal(epoch);
    history.apply(Record::Begin(Box::new(Begin { runner: "r".into(), ..Begin::default() })));
    let mut circumstances = Circumstances {
        runner: "r".into(),
        epoch,
        mode: Mode::Task,
        takes_messages: true,
        known_exits: Some(Vec::new()),
        is_same_tree: true,
        ..Circumstances::default()
    };
    change(&mut circumstances);
    let opening = circumstances.open(history, Vec::new(), &[]);
    history.apply(Record::Totals(Totals::default()));
    opening
}

fn after_one_turn() -> History {
    let mut history = History::new(Kind::Claude);
    start(&mut history, 1, |_| {});
    say(&mut history, "user", "work");
    say(&mut history, "assistant", "done");
    history
}

fn end(history: &mut History, cut: bool, ending: Ending) {
    let entry = Entry::End { handled: Vec::new(), cut, by_itself: ending.code.is_some(), ending };
    history.records_for(entry).into_iter().for_each(|record| history.apply(record));
}

#[test]
fn the_message_of_a_resume_is_sent_at_each_start_until_the_transcript_has_it() {
    let mut history = after_one_turn();
    let resume = |circumstances: &mut Circumstances| circumstances.launch_message = Some("add tests".into());
    for epoch in [2, 3] {
        assert_eq!(start(&mut history, epoch, resume).message.as_deref(), Some("add tests"));
    }
    say(&mut history, "user", "add tests");
    assert!(start(&mut history, 4, resume).message.unwrap().starts_with("Continue."));
}

#[test]
fn s11_a_message_that_the_program_might_have_begun_comes_again_with_a_warning_unless_it_was_withdrawn() {
    for (waiting, warnings) in [(vec!["m".to_owned()], 1), (vec![], 0)] {
        let mut history = after_one_turn();
        let (records, _) = history.messages.accept(vec![Message {
            id: "m".into(),
            text: "deploy".into(),
            ..Message::default()
        }]);
        records.into_iter().for_each(|record| history.apply(record));
        end(&mut history, false, Ending::default());
        for epoch in [2, 3] {
            history.begin_journal(epoch);
            history.apply(Record::Begin(Box::default()));
            let found = Circumstances {
                epoch,
                mode: Mode::Chat,
                takes_messages: true,
                is_same_tree: true,
                ..Circumstances::default()
            };
            let notice = found.open(&mut history, Vec::new(), &waiting).mail.notice;
            assert_eq!(notice.matches("might have reached you before").count(), warnings, "{notice}");
        }
    }
}

#[test]
fn s11_whatever_is_done_again_is_named_in_the_result_and_to_a_model_unless_the_setup_was_stopped() {
    use MessageSource::{Sent, Typed};
    let stopped = |was_in_setup| Some(Stop { was_in_setup, ..Stop::default() });
    for (message, has_transcript, runs_command, what) in [
        (Some((Sent, "deploy\nnow")), true, false, "the message `deploy` was sent again"),
        (Some((Sent, "/deploy")), true, false, "the message `/deploy` was sent again"),
        (Some((Typed, "deploy")), true, false, "the message `deploy` was sent again"),
        (Some((Sent, "deploy")), false, false, "the message `deploy` was sent again"),
        (None, false, false, "its prompt was sent again"),
        (None, false, true, "its command was run again"),
    ] {
        for (stop, cause) in [
            (None, Some("its host stopped responding")),
            (stopped(false), Some("the session was stopped")),
            (stopped(true), None),
        ] {
            let mut history = History::new(Kind::Claude);
            start(&mut history, 1, |_| {});
            if has_transcript {
                say(&mut history, "user", "work");
                say(&mut history, "assistant", "done");
            }
            if let Some((source, text)) = message {
                let message = Message { id: "m".into(), text: text.into(), ..Message::default() };
                history
                    .messages
                    .records_of(&[message], source)
                    .into_iter()
                    .for_each(|record| history.apply(record));
            }
            if let Some(stop) = stop {
                history.apply(Record::Stop(stop.into()));
                end(&mut history, false, Ending::default());
            }
            history.begin_journal(2);
            history.apply(Record::Begin(Box::default()));
            let found = Circumstances {
                epoch: 2,
                takes_messages: !runs_command,
                runs_command,
                prompt: (!runs_command).then(|| "work".into()),
                is_same_tree: true,
                ..Circumstances::default()
            };
            // A host agent that restarts opens the run a second time.
            for _ in 0..2 {
                let mail = found.open(&mut history, Vec::new(), &["m".into()]).mail;
                let is_told = cause.is_some() && !runs_command;
                let warnings = mail.notice.matches("might have reached you before").count();
                assert_eq!(
                    (warnings, mail.is_notice_urgent),
                    (usize::from(is_told), is_told),
                    "{what}: {cause:?}"
                );
                let remark = cause
                    .map(|cause| format!("{what}, because {cause}; its effects may have happened twice"));
                assert_eq!(history.facts(1).task.interruptions, Vec::from_iter(remark));
            }
        }
    }
}

#[test]
fn a_request_to_continue_survives_a_second_interruption_and_says_that_nobody_refused() {
    let mut history = after_one_turn();
    end(&mut history, true, Ending { code: None, was_asking: true });
    for epoch in [2, 3] {
        let opening = start(&mut history, epoch, |_| {});
        assert_eq!(opening.message.unwrap().matches("Continue.").count(), 1);
        assert_eq!(opening.mail.notice.matches("nobody refused").count(), 1);
    }
}

#[test]
fn a_move_is_told_after_a_failed_start_although_the_stop_has_ended_the_turn_in_the_transcript() {
    let mut history = after_one_turn();
    end(&mut history, true, Ending::default());
    assert!(start(&mut history, 2, |_| {}).message.unwrap().contains("was interrupted"));
    end(&mut history, false, Ending::default());
    // A task would be told anyway, since its files are missing here.
    let moved = |found: &mut Circumstances| (found.mode, found.is_same_tree) = (Mode::Chat, false);
    let message = start(&mut history, 3, moved).message.unwrap();
    assert_eq!(message, "Continue. The session was moved to another machine.");
}

#[test]
fn a_finished_program_runs_again_only_if_the_cluster_knows_that_it_had_finished() {
    for (known_exits, finished_with) in [(vec![], Some(3)), (vec![1], None)] {
        let mut history = after_one_turn();
        end(&mut history, false, Ending { code: Some(3), was_asking: false });
        let opening = start(&mut history, 2, |circumstances| circumstances.known_exits = Some(known_exits));
        assert_eq!(
            (opening.finished_with, opening.message.is_some()),
            (finished_with, finished_with.is_none())
        );
    }
}

#[test]
fn files_that_are_older_than_the_conversation_are_told_to_the_row_and_to_every_kind_of_program() {
    for (mode, takes_messages) in [(Mode::Chat, true), (Mode::Task, true), (Mode::Terminal, false)] {
        let mut history = after_one_turn();
        let start_files = CheckpointRecord {
            turn: 0,
            why: CheckpointReason::Start,
            at_ms: 0,
            checkpoint: Default::default(),
        };
        history.apply(Record::Checkpoint(start_files.into()));
        end(&mut history, false, Ending::default());
        let opening = start(&mut history, 2, |found| {
            (found.mode, found.takes_messages, found.is_same_tree) = (mode, takes_messages, false)
        });
        assert_eq!(opening.message.is_some(), mode != Mode::Chat);
        assert!((opening.mail.notice + &opening.message.unwrap_or_default()).contains("after 0 of 1 turns"));
        assert!(history.facts(1).summary.missing.contains("later changes are missing"));
    }
}

#[test]
fn the_note_about_a_dead_host_does_not_claim_that_the_files_have_all_turns() {
    for (next_message, place) in
        [(None, "after turn 1, the last one that was stored"), (Some("more"), "before the end of turn 2")]
    {
        let mut history = after_one_turn();
        let files = CheckpointRecord {
            turn: 1,
            why: CheckpointReason::Turn,
            at_ms: 0,
            checkpoint: Default::default(),
        };
        history.apply(Record::Checkpoint(files.into()));
        next_message.into_iter().for_each(|text| say(&mut history, "user", text));
        let notice = start(&mut history, 2, |found| found.is_same_tree = false).mail.notice;
        assert!(notice.contains(place), "{notice}");
    }
}

#[test]
fn a_transcript_line_delivers_whole_lines_only_and_each_of_them_once() {
    let mut history = after_one_turn();
    let messages = [("a", "ok"), ("b", "ok"), ("c", " two\r\n\nlines ")].map(|(id, text)| Message {
        interrupts: false,
        is_push: false,
        id: id.into(),
        text: text.into(),
        sender: None,
    });
    history
        .messages
        .records_of(&messages, MessageSource::Sent)
        .into_iter()
        .for_each(|record| history.apply(record));
    for (line, pending) in [("look", "abc"), ("notice\n\nok", "bc"), ("two\nlines", "b")] {
        say(&mut history, "user", line);
        assert_eq!(history.messages.pending().map(|record| record.id.as_str()).collect::<String>(), pending);
    }
}

fn looked(run: &mut Run, process: Process) {
    run.observe(
        Event::Looked(Box::new(Look {
            process,
            state: SessionState::Idle,
            asking: Some(Asking::default()),
            ..Look::default()
        })),
        0,
    );
}

#[test]
fn the_checks_are_not_reported_as_running_during_a_turn() {
    use stratavore_proto::CheckStatus::{Fixing, Running};
    for (verdict, activity, expected) in [
        (Running, SessionState::Idle, Some(Running)),
        (Running, SessionState::Running, Some(Running)),
        (Running, SessionState::Working, None),
        (Running, SessionState::Waiting, None),
        (Fixing, SessionState::Working, Some(Fixing)),
    ] {
        let mut history = after_one_turn();
        history.apply(Record::Verdict(Verdict { state: verdict, ..Verdict::default() }.into()));
        let mut run = Run::new(Settings::default(), 0);
        run.observe(Event::Journal(history.facts(100).into()), 0);
        let look = Look { process: Process::Running, state: activity, ..Look::default() };
        run.observe(Event::Looked(look.into()), 0);
        assert_eq!(run.summary(0).checks.map(|checks| checks.state()), expected, "{verdict:?} {activity:?}");
    }
}

#[test]
fn s6_nothing_is_reported_before_the_store_has_it() {
    let mut run = Run::new(Settings::default(), 0);
    run.observe(Event::Journal(after_one_turn().facts(100).into()), 0);
    looked(&mut run, Process::Running);
    assert!(run.next_actions(0).iter().all(|action| !matches!(action, Action::Report)));
    run.observe(Event::Uploaded(Ok(100)), 0);
    assert!(run.next_actions(0).iter().any(|action| matches!(action, Action::Report)));
    assert_eq!(run.take_report(0).unwrap().turns, 1);
}

#[test]
fn a_run_whose_last_checkpoint_is_refused_closes_with_the_reason_and_not_as_stored() {
    let (mut run, mut history) = (Run::new(Settings::default(), 0), after_one_turn());
    looked(&mut run, Process::Ended(Some(Exit::default())));
    let mut report = None;
    loop {
        let action = run.next_actions(0).pop().expect("a run that has ended always has a next step");
        match &action {
            Action::Write(Entry::FilesStored(_)) => panic!("the files are not stored"),
            Action::Write(entry) => {
                history.records_for(entry.clone()).into_iter().for_each(|record| history.apply(record));
                run.observe(Event::Journal(history.facts(0).into()), 0);
            }
            Action::Checkpoint { .. } => run.observe(Event::Checkpointed(Err("full".into())), 0),
            Action::Report => report = run.take_report(0),
            Action::Close { is_stored } => break assert!(!is_stored),
            _ => {}
        }
        run.observe(Event::Done(action.job().unwrap_or(Job::Look), Ok(())), 0);
    }
    assert_eq!(
        report.map(|summary| (summary.closed, summary.problem)),
        Some((true, "not stored: full".into()))
    );
}

#[test]
fn s11_the_last_call_releases_no_delivered_message_that_a_restore_has_brought_back() {
    for (checkpoint, expected) in [(Ok(()), (1, 0)), (Err("full".to_owned()), (0, 1))] {
        let (mut run, mut history) = (Run::new(Settings::default(), 0), after_one_turn());
        history.apply(Record::Delivered("m1".into()));
        run.observe(Event::Journal(history.facts(1).into()), 0);
        run.observe(Event::Uploaded(Ok(1)), 0);
        looked(&mut run, Process::Running);
        let mut calls = Vec::new();
        while calls.len() < 2 {
            let actions = run.next_actions(0);
            assert!(!actions.is_empty(), "{calls:?}");
            for action in actions {
                match &action {
                    Action::Write(entry) => {
                        history
                            .records_for(entry.clone())
                            .into_iter()
                            .for_each(|record| history.apply(record));
                        run.observe(Event::Journal(history.facts(1).into()), 0);
                    }
                    Action::Checkpoint { .. } => run.observe(Event::Checkpointed(checkpoint.clone()), 0),
                    Action::Report => drop(run.take_report(0)),
                    Action::Mail { call, .. } => {
                        calls.push((call.releases, (call.delivered.len(), call.handled.len())));
                        run.observe(Event::Collected(Collected::default()), 0);
                        looked(&mut run, Process::Ended(Some(Exit::default())));
                    }
                    _ => {}
                }
                run.observe(Event::Done(action.job().unwrap_or(Job::Look), Ok(())), 0);
            }
        }
        assert_eq!(calls, [(false, (1, 0)), (true, expected)]);
    }
}

#[test]
fn a_restart_continues_a_failed_task_and_repeats_one_that_has_succeeded() {
    for (code, is_new) in [(0, true), (1, false), (10, false)] {
        let mut history = after_one_turn();
        end(&mut history, false, Ending { code: Some(code), ..Ending::default() });
        let opening = start(&mut history, 2, |found| found.known_exits = Some(vec![1]));
        assert_eq!((opening.is_new_conversation, opening.message.is_none()), (is_new, is_new), "{code}");
    }
}

#[test]
fn a_task_whose_host_dies_while_it_waits_for_the_background_goes_on() {
    let began = json!({"type": "user", "sessionId": "c", "toolUseResult": {"backgroundTaskId": "b1"}});
    let ended = json!({"type": "queue-operation", "content": "<task-id>b1</task-id>"});
    for (lines, goes_on) in [(vec![&began], true), (vec![&began, &ended], false)] {
        let mut history = after_one_turn();
        lines.iter().for_each(|line| drop(history.add_line("projects/p/c.jsonl", 0, line.to_string())));
        let opening = start(&mut history, 2, |_| {});
        assert_eq!(
            (opening.message.is_some(), opening.mail.notice.contains("background")),
            (goes_on, goes_on)
        );
    }
}
