use super::*;
use crate::command::{
    AccountCheck, AnswerQuestion, CollectMessages, Command, DrainHost, JoinSession, MoveSession,
    OpenQuestion, PauseRunner, RecordSessionSummaries, RemoveHost, SendMessages, SessionNote,
    WithdrawMessage,
};
use crate::id::{Epoch, HostId, RunnerId};
use crate::identity::account::check_owner_has_access;
use crate::identity::role::UserRole;
use crate::inbox::{ALLOW, QuestionContent, TOOL};
use crate::lab::Lab;
use crate::lab::sign_on::account;
use crate::runner::{OnDisconnect, RunnerState};
use crate::session::{SessionSpec, Summary};

/// A chat that runs on host `a`, beside an empty host `b`.
struct Chat {
    lab: Lab,
    hosts: [HostId; 2],
    runner: RunnerId,
    session: Uuid,
    run: (HostId, Epoch),
}

impl Chat {
    fn start(message: &str) -> Self {
        Self::launched_by(Lab::new(), message, |lab, launch| {
            lab.apply_as_admin(launch).unwrap();
        })
    }

    fn launched_by(mut lab: Lab, message: &str, send: impl FnOnce(&mut Lab, Command)) -> Self {
        lab.create_project("web", 10).unwrap();
        let hosts = ["a", "b"].map(|name| lab.add_connected_host(name, 10));
        for host in hosts {
            lab.connect_with_features(host, &["pidns", "program:claude", "messages"]);
        }
        lab.confirm_normal_deadlines(hosts[0]).unwrap();
        let mut launch = lab.launch_command("web", 1);
        let spec = SessionSpec {
            chat: true,
            needs: "program:claude".into(),
            run: crate::RunOrders { message: message.into(), ..Default::default() },
            ..Default::default()
        };
        (launch.spec.session, launch.spec.on_disconnect) = (Some(Box::new(spec)), OnDisconnect::Stop);
        let runner = launch.ids[0];
        send(&mut lab, Command::Launch(launch));
        let session = lab.state.sessions().next().unwrap().id;
        let mut chat =
            Self { lab, hosts, runner, session, run: (hosts[0], Epoch { incarnation: 0, index: 0 }) };
        chat.place(0);
        chat
    }

    fn place(&mut self, at: usize) {
        let epoch = self.lab.assign(self.runner, self.hosts[at]).unwrap();
        self.lab
            .as_node(Command::JoinSession(JoinSession { session: self.session, epoch, after: None }))
            .unwrap();
        self.run = (self.hosts[at], epoch);
        self.report("");
    }

    fn report(&mut self, problem: &str) {
        let ((host, epoch), problem) = (self.run, problem.into());
        let summary = Summary {
            tree: "/t".into(),
            activity: "idle".into(),
            takes_messages: true,
            problem,
            ..Default::default()
        };
        let notes = vec![SessionNote { session: self.session, epoch, summary }];
        self.lab
            .as_host(host, Command::RecordSessionSummaries(RecordSessionSummaries { host, notes }))
            .unwrap();
    }

    fn send(&mut self, text: &str, ends_line: bool) -> Result<(), Code> {
        let pieces = vec![Piece { id: text.into(), part: Part::inline(text.into()), ends_line }];
        let command = SendMessages { runner: self.runner, pieces, how: "send".into() };
        self.lab.apply_as_admin(Command::SendMessages(command)).map(drop).map_err(|rejected| rejected.code)
    }

    fn collect(
        &mut self,
        (host, epoch): (HostId, Epoch),
        call: Collection,
        is_last: bool,
    ) -> Result<(), Code> {
        let command = CollectMessages { host, session: self.session, epoch, call, is_last };
        self.lab.as_host(host, Command::CollectMessages(command)).map(drop).map_err(|rejected| rejected.code)
    }

    fn admin(&mut self, command: Command) -> Result<(), Code> {
        self.lab.apply_as_admin(command).map(drop).map_err(|rejected| rejected.code)
    }

    fn withdraw(&mut self, id: &str) -> Result<(), Code> {
        self.admin(Command::WithdrawMessage(WithdrawMessage { session: self.session, id: id.into() }))
    }

    fn move_to_b(&mut self, accept_loss: bool) -> Result<(), Code> {
        self.admin(Command::MoveSession(MoveSession { session: self.session, host: "b".into(), accept_loss }))
    }

    fn end_epoch(&mut self) {
        let ended = self.lab.build_observation(self.runner, self.run.1, 2, RunnerState::Terminated);
        self.lab.report(self.run.0, vec![ended]).unwrap();
    }

    fn texts(&self) -> Vec<String> {
        let messages = self.lab.state.mailbox(self.session).into_iter().flat_map(Mailbox::complete);
        messages.map(|message| message.parts.iter().map(|part| part.text.as_str()).collect()).collect()
    }

    fn row(&self) -> &SessionRecord {
        self.lab.state.session(self.session).unwrap()
    }
}

fn take(take: Take) -> Collection {
    Collection { take, ..Collection::default() }
}

#[test]
fn s11_a_message_waits_through_a_move_until_the_newest_epoch_confirms_it() {
    let mut chat = Chat::start("first");
    chat.send("sec", false).unwrap();
    chat.send("ond", true).unwrap();
    assert_eq!(chat.row().shown_state(&chat.lab.state).as_str(), "working");
    let (old, first) = (chat.run, chat.runner.to_string());
    chat.collect(old, take(Take::Next), false).unwrap();
    chat.move_to_b(false).unwrap();
    chat.end_epoch();
    chat.send("third", true).unwrap();
    chat.place(1);
    let confirm = Collection { delivered: vec![first], ..Collection::default() };
    assert_eq!(chat.collect(old, confirm.clone(), false), Err(Code::Fenced));
    assert_eq!(chat.texts(), ["first", "second", "third"]);
    chat.collect(chat.run, confirm, false).unwrap();
    assert_eq!(chat.texts(), ["second", "third"]);
}

#[test]
fn a_message_can_be_withdrawn_except_while_a_host_has_it() {
    let mut chat = Chat::start("");
    ["one", "two"].into_iter().for_each(|text| chat.send(text, true).unwrap());
    chat.collect(chat.run, take(Take::Next), false).unwrap();
    assert_eq!(
        [chat.withdraw("one"), chat.withdraw("tw"), chat.withdraw("two")],
        [Err(Code::MessageTaken), Ok(()), Err(Code::MessageNotFound)]
    );
    chat.collect(chat.run, Collection { releases: true, ..Collection::default() }, false).unwrap();
    chat.withdraw("one").unwrap();
    assert!(chat.lab.state.mailbox(chat.session).is_none());
}

#[test]
fn a_full_mailbox_and_a_program_that_is_ending_refuse_messages() {
    let mut chat = Chat::start("");
    (0..MESSAGES_MAX).for_each(|n| chat.send(&n.to_string(), true).unwrap());
    assert_eq!(chat.send("more", true), Err(Code::QuotaReached));
    let delivered = (0..MESSAGES_MAX).map(|n| n.to_string()).collect();
    chat.collect(chat.run, Collection { delivered, ..take(Take::All) }, true).unwrap();
    assert_eq!(chat.send("late", true), Err(Code::RunnerEnded));
}

#[test]
fn an_answer_to_a_question_that_a_move_closes_goes_first_as_text() {
    for is_answered_before in [true, false] {
        let mut chat = Chat::start("");
        let asked = QuestionContent {
            kind: TOOL.into(),
            text: "rm -r x".into(),
            choices: vec![ALLOW.into()],
            ..Default::default()
        };
        let ((host, epoch), session) = (chat.run, chat.session);
        let open = OpenQuestion { host, session, epoch, id: "q".into(), asked, subject: String::new() };
        chat.lab.as_host(host, Command::OpenQuestion(Box::new(open))).unwrap();
        chat.send("other", true).unwrap();
        let answer = Command::AnswerQuestion(AnswerQuestion {
            id: "q".into(),
            choice: ALLOW.into(),
            text: String::new(),
            through: "cli".into(),
        });
        is_answered_before.then(|| chat.admin(answer.clone()).unwrap());
        chat.move_to_b(false).unwrap();
        chat.end_epoch();
        assert_eq!(chat.admin(answer), if is_answered_before { Err(Code::QuestionClosed) } else { Ok(()) });
        let texts = chat.texts();
        assert!(
            texts.len() == 2 && texts[0].contains("rm -r x") && texts[0].contains("not a permission"),
            "{texts:?}"
        );
        assert_eq!(chat.lab.state.question("q").unwrap().state(), "closed");
    }
}

#[test]
fn s12_unsaved_work_stops_a_move_and_a_drain_until_a_person_accepts_the_loss() {
    let mut chat = Chat::start("");
    chat.report("the store is full");
    assert_eq!(chat.move_to_b(false), Err(Code::UnsavedWork));
    let is_stopping = |chat: &Chat| chat.lab.state.runner(chat.runner).unwrap().want != Want::Run;
    chat.admin(Command::DrainHost(DrainHost { host: "a".into(), accept_loss: false })).unwrap();
    assert!(!is_stopping(&chat));
    chat.admin(Command::DrainHost(DrainHost { host: "a".into(), accept_loss: true })).unwrap();
    assert!(is_stopping(&chat) && chat.row().unsaved_work(&chat.lab.state, None).is_none());
}

#[test]
fn s12_a_session_whose_last_checkpoint_fails_waits_only_while_its_host_answers() {
    let mut chat = Chat::start("");
    chat.move_to_b(false).unwrap();
    chat.end_epoch();
    chat.report("the store is full");
    chat.lab.assign(chat.runner, chat.hosts[1]).unwrap();
    assert_eq!(
        chat.admin(Command::RemoveHost(RemoveHost { host: "a".into(), force: false })),
        Err(Code::UnsavedWork)
    );
    assert!(chat.row().detail(&chat.lab.state).contains("only host a has the newest work"));
    chat.lab.mark_unreachable(chat.hosts[0]).unwrap();
    assert!(chat.row().handover(&chat.lab.state, Some(chat.hosts[1]), false).is_none());
}

#[test]
fn not_even_an_admin_drives_the_chat_of_a_suspended_person() {
    for (role, expected) in [(Some(UserRole::Developer), Ok(())), (None, Err(Code::NotAllowed))] {
        let mut lab = Lab::new();
        let person = lab.sign_in(account("1", "lead", Some(UserRole::Developer)), 100).unwrap();
        let mut chat = Chat::launched_by(lab, "", |lab, launch| {
            lab.apply(person, None, launch).reply.into_result().unwrap();
        });
        let (host, epoch) = chat.run;
        let asked = QuestionContent { kind: TOOL.into(), choices: vec![ALLOW.into()], ..Default::default() };
        let open = OpenQuestion {
            host,
            session: chat.session,
            epoch,
            id: "q".into(),
            asked,
            subject: String::new(),
        };
        chat.lab.as_host(host, Command::OpenQuestion(Box::new(open))).unwrap();
        chat.lab.check_account("lead", AccountCheck::Found(account("1", "lead", role)));

        let state = &chat.lab.state;
        let typed = check_owner_has_access(state, state.runner(chat.runner).unwrap());
        assert_eq!(typed.map_err(|refusal| refusal.code), expected);
        assert_eq!(chat.send("more", true), expected);
        let answer = AnswerQuestion {
            id: "q".into(),
            choice: String::new(),
            text: "do this".into(),
            through: "cli".into(),
        };
        let unpause = PauseRunner { runner: chat.runner.to_string(), paused: false };
        for command in [Command::AnswerQuestion(answer), Command::PauseRunner(unpause)] {
            assert_eq!(chat.admin(command.clone()), expected, "{command:?}");
        }
        chat.lab.kill(&[chat.runner], false).unwrap();
    }
}
