//! Runs a coding agent, such as Claude Code, as a task or a chat.
//!
//! In this file, "the program" is the coding agent's process.
//!
//! This process talks to the program through pipes, in the protocol that a [`Dialogue`] implements. It prints the conversation on
//! stdout, reads the user's messages and answers from stdin, and writes the program's status to a file. The program's questions
//! are also posted to the inbox.

mod asking;
mod background;
mod corrections;
mod failed_turn;
mod lines;
pub(crate) mod terminal;

use std::collections::VecDeque;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use self::failed_turn::FailedTurn;
use crate::ChatCommand;
use crate::dialogue::{Dialogue, Effect, Part};
use crate::mail::Mail;
use crate::questions::asker::Asker;
use crate::retry::{Retries, RetryPolicy, Service};
use crate::{
    Activity, Kind, Mode, Start, Status, Stopwatch, TranscriptEntry, files, images, status, transcript_text,
};
use asking::PendingQuestion;
use background::Background;
use lines::Lines;

/// How often [`Dialogue::tick`] is called during a turn.
const TICK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a program has to exit after its last turn.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Once the queued messages take this many bytes, stdin is read only to get the answer to a question.
const QUEUED_BYTES_MAX: usize = 256 << 10;

/// The user's input. Some programs take only one message and are started again for the next, so this outlives the program.
pub(crate) struct UserInput {
    lines: Lines,
    /// The messages that wait. They are never taken as the answer to a question that is asked later.
    pub(crate) mail: Mail,
    pub(crate) retries: Retries,
}

impl UserInput {
    pub(crate) fn new(start: &Start) -> UserInput {
        // In a chat, the person decides whether to try again.
        let policy = if start.mode == Mode::Task { start.retry } else { RetryPolicy::default() };
        let retries = Retries::new(policy, Service::Provider, &start.dir);
        UserInput { lines: Lines::default(), mail: Mail::new(start), retries }
    }

    /// Queues the lines that were typed while no program ran.
    pub(crate) fn read_typed(&mut self, start: &Start) {
        let stdin = io::stdin();
        while !self.lines.has_ended
            && self.mail.waiting_bytes() < QUEUED_BYTES_MAX
            && poll(&mut [PollFd::new(&stdin, PollFlags::IN)], Some(&Timespec::default())) == Ok(1)
        {
            for line in self.lines.read(&stdin) {
                match ChatCommand::decode(&line) {
                    None => self.push(start, line),
                    Some(Ok(ChatCommand::Say(text) | ChatCommand::Interrupt(text))) => self.push(start, text),
                    Some(_) => {}
                }
            }
        }
    }

    fn push(&mut self, start: &Start, text: String) {
        self.push_as(start, text, false);
    }

    fn push_as(&mut self, start: &Start, text: String, interrupts: bool) {
        if let Err(error) = self.mail.push_typed(text, interrupts) {
            print(
                start,
                TranscriptEntry::note(&format!(
                    "This message is lost if the session stops before its turn: {error}."
                )),
            );
        }
    }
}

/// The state of one run of the program.
struct Driver<'a> {
    /// The settings with which the program was started.
    start: &'a Start,
    user_input: &'a mut UserInput,
    dialogue: Box<dyn Dialogue>,
    /// The message to send as soon as the program is ready, ahead of all messages from stdin.
    first_message: Option<String>,
    /// Bytes that the program's stdin has not accepted yet.
    unsent: VecDeque<u8>,
    /// The unanswered questions. Only the first one is shown.
    questions: VecDeque<PendingQuestion>,
    /// Posts questions to the inbox and receives the answers. `None` if the inbox is not available.
    asker: Option<Asker>,
    /// The current status. While a question is open, the status file says `Waiting` instead.
    status: Status,
    /// The status that the status file currently holds.
    saved_status: Status,
    /// Whether the program can take the next message.
    is_ready: bool,
    has_sent_message: bool,
    /// Whether the current turn is being cancelled. Programs end such a turn with an error, which is then ignored.
    is_cancelling: bool,
    was_cancelled: bool,
    /// Whether the last message has been sent. The program's stdin is then closed once `unsent` is empty.
    is_closing: bool,
    background: Background,
    failed_turn: FailedTurn,
    progress: corrections::Progress,
    pid: Pid,
    /// The program has been sent SIGINT, so its exit status means nothing.
    is_signalled: bool,
}

/// Runs the program to its end, and returns the exit code. The program stays in our process group, so that signals to the
/// group reach it too.
pub(crate) fn drive(
    start: &Start,
    mut command: Command,
    dialogue: Box<dyn Dialogue>,
    first_message: Option<String>,
    user_input: &mut UserInput,
) -> io::Result<u8> {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let saved_status = status::load(&start.dir);
    let mut driver = Driver {
        start,
        user_input,
        dialogue,
        first_message,
        unsent: VecDeque::new(),
        questions: VecDeque::new(),
        // `start.hook` is set only if questions are to go to the inbox.
        asker: start.hook.as_ref().and_then(|_| Asker::open(&start.dir).ok()),
        status: Status { activity: Activity::Working, ..saved_status.clone() },
        saved_status,
        is_ready: false,
        has_sent_message: false,
        is_cancelling: false,
        was_cancelled: false,
        is_closing: false,
        background: Background::default(),
        failed_turn: FailedTurn::default(),
        progress: corrections::Progress::default(),
        pid: Pid::from_child(&child),
        is_signalled: false,
    };
    let exited_by_itself = driver.run_event_loop(&mut child);
    child.kill().ok();
    let exit = child.wait()?;
    // A signal gives 128 plus its number, as in a shell. If the program had to be killed here, its exit status is ignored.
    let exited_by_itself = exited_by_itself?;
    if driver.is_signalled {
        driver.apply(vec![Effect::Ready(None)]);
        driver.save_status();
        return Ok(0);
    }
    if driver.will_retry_after_exit(exit) {
        driver.save_status();
        return Ok(1);
    }
    let code =
        if exited_by_itself { exit.code().unwrap_or_else(|| 128 + exit.signal().unwrap_or(0)) } else { 0 };
    let has_failed = |driver: &Driver| matches!(driver.status.activity, Activity::Failed { .. });
    // A program that is not ready has exited during its startup or in the middle of a turn.
    if !has_failed(&driver) && (code != 0 || !driver.is_ready) {
        driver.apply(vec![Effect::Abort(format!(
            "The program ended early ({exit}). Its last output may say why."
        ))]);
    }
    // In the Agent Client Protocol it is the client that ends the program.
    if !exited_by_itself && !has_failed(&driver) && start.kind != Kind::Acp {
        driver.report_kill();
    }
    driver.questions.clear();
    driver.background = Background::default();
    driver.save_status();
    // After a failure the exit code is at least 1, even if the program exited with 0.
    Ok(u8::try_from(code).unwrap_or(1).max(has_failed(&driver).into()))
}

/// Prints a line with the values of secrets hidden. Errors are ignored, so that work continues if nobody reads the output.
fn print(start: &Start, text: impl std::fmt::Display) {
    // A secret of fewer than 8 bytes is not hidden, because it could match ordinary text.
    let secrets =
        start.secrets.iter().filter_map(|name| std::env::var(name).ok()).filter(|value| value.len() >= 8);
    let text = secrets.fold(text.to_string(), |text, secret| text.replace(&secret, "[secret]"));
    writeln!(io::stdout(), "{text}").ok();
}

impl Driver<'_> {
    /// The event loop. Returns true if the program has exited by itself, and false if it must be killed.
    fn run_event_loop(&mut self, child: &mut Child) -> io::Result<bool> {
        let stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        child.stdin.iter().try_for_each(|pipe| rustix::io::ioctl_fionbio(pipe, true))?;
        let (stdin, mut program_output) = (io::stdin(), Lines::default());
        let mut last_tick = Instant::now();
        let mut last_active = Stopwatch::start();
        self.step_dialogue(|dialogue| dialogue.begin());
        while last_active.elapsed() < EXIT_TIMEOUT {
            self.send_answers_and_next_message();
            self.save_status();
            self.write_to_program(child);
            // The exit is checked before stdout is read, so that no output is missed. Waiting for the end of stdout would not
            // work, because the program's children might keep the pipe open.
            let has_exited = child.try_wait()?.is_some();
            let wants_input = self.current_question_part().is_some()
                || self.user_input.mail.waiting_bytes() < QUEUED_BYTES_MAX;
            let watched = [
                (!program_output.has_ended).then(|| (stdout.as_fd(), PollFlags::IN)),
                (!self.user_input.lines.has_ended && wants_input).then(|| (stdin.as_fd(), PollFlags::IN)),
                child
                    .stdin
                    .as_ref()
                    .filter(|_| !self.unsent.is_empty())
                    .map(|pipe| (pipe.as_fd(), PollFlags::OUT)),
                self.asker.as_ref().and_then(Asker::wakeup_fd).map(|wakeup| (wakeup, PollFlags::IN)),
                self.user_input.mail.wakeup_fd().map(|wakeup| (wakeup, PollFlags::IN)),
            ];
            let mut polled: Vec<_> =
                watched.iter().flatten().map(|(fd, flags)| PollFd::new(fd, *flags)).collect();
            // Wait only briefly once the program has exited or closed its stdout, so that the loop ends promptly.
            let timeout =
                if has_exited || program_output.has_ended { TICK_INTERVAL / 50 } else { TICK_INTERVAL };
            match poll(&mut polled, Timespec::try_from(timeout).ok().as_ref()) {
                Err(Errno::INTR) => continue,
                other => other?,
            };
            let mut events = polled.iter().map(|fd| !fd.revents().is_empty());
            let [has_output, has_input, ..] = watched.map(|fd| fd.is_some() && events.next() == Some(true));
            if has_input {
                self.user_input.lines.read(&stdin).into_iter().for_each(|line| self.on_input_line(line));
            }
            let is_finished = self.is_closing && self.is_ready && !self.waits_for_background();
            if has_output {
                program_output.read(&stdout).iter().for_each(|line| self.on_output_line(line));
            } else if has_exited {
                return Ok(true);
            }
            if !self.is_ready && last_tick.elapsed() >= TICK_INTERVAL {
                self.step_dialogue(|dialogue| dialogue.tick());
                last_tick = Instant::now();
            }
            // `last_active` stops advancing once the program should exit, and so `EXIT_TIMEOUT` begins to run.
            if !(is_finished || has_exited || program_output.has_ended) {
                last_active = Stopwatch::start();
            }
        }
        Ok(child.try_wait()?.is_some())
    }

    fn write_to_program(&mut self, child: &mut Child) {
        match child.stdin.as_ref().map(|pipe| rustix::io::write(pipe, self.unsent.as_slices().0)) {
            Some(Ok(length)) if length < self.unsent.len() => drop(self.unsent.drain(..length)),
            Some(Err(Errno::AGAIN | Errno::INTR)) => {}
            // Either everything was written, or the pipe is closed.
            _ => self.unsent = VecDeque::new(),
        }
        if self.is_closing && self.unsent.is_empty() {
            child.stdin = None;
        }
    }

    fn on_output_line(&mut self, line: &str) {
        match serde_json::from_str::<Value>(line) {
            Ok(line) => self.step_dialogue(|dialogue| dialogue.on_output(&line)),
            Err(_) => print(self.start, TranscriptEntry::note(line)),
        }
    }

    /// The part of the first question that must be answered next. A question has one or more parts, each with its own answer.
    fn current_question_part(&self) -> Option<&Part> {
        self.questions.front()?.current_part()
    }

    fn show_question_part(&self) {
        let Some(part) = self.current_question_part() else { return };
        print(self.start, &part.display_text);
        if self.user_input.lines.has_ended && self.asker.is_some() {
            print(
                self.start,
                TranscriptEntry::note(
                    "The input has ended, so this question waits for an answer in the inbox. Run `stratavore inbox`.",
                ),
            );
        }
    }

    fn on_chat_command(&mut self, command: serde_json::Result<ChatCommand>) {
        match command {
            Ok(ChatCommand::Say(message)) => self.user_input.push(self.start, message),
            Ok(ChatCommand::Interrupt(message)) => self.user_input.push_as(self.start, message, true),
            Ok(ChatCommand::Cancel) if self.has_sent_message && !self.is_ready => self.interrupt(),
            Ok(ChatCommand::Cancel) => {}
            Err(_) => {
                print(self.start, TranscriptEntry::note("A message arrived incomplete and was dropped."))
            }
        }
    }

    fn on_input_line(&mut self, line: String) {
        // A line is an encoded `ChatCommand`, or else plain text. Plain text answers the shown question, or is a new message.
        if let Some(command) = ChatCommand::decode(&line) {
            return self.on_chat_command(command);
        }
        let Some(answer) = self.questions.front_mut().and_then(|question| question.take_typed_answer(&line))
        else {
            return self.user_input.push(self.start, line);
        };
        print(self.start, TranscriptEntry::new("person", &answer));
        self.show_question_part();
    }

    /// Collects the answers from the inbox, and posts the questions that are not there yet.
    fn sync_with_inbox(&mut self) {
        let Some(asker) = &mut self.asker else { return };
        asker.clear_wakeup();
        for (index, question) in self.questions.iter_mut().enumerate() {
            let summary = question.current_part().map(|part| part.summary.clone()).unwrap_or_default();
            if let Some((answer, denial_reason)) = question.take_inbox_answer() {
                print(self.start, TranscriptEntry::note(&format!("From the inbox, {summary}")));
                print(self.start, TranscriptEntry::new("person", &answer));
                // If this is the question that is being shown, show its next part.
                question
                    .current_part()
                    .filter(|_| index == 0)
                    .into_iter()
                    .for_each(|part| print(self.start, &part.display_text));
                // If the protocol cannot carry the user's reason for a denial, the reason is sent as a message.
                if let Some(reason) = denial_reason.filter(|_| !self.dialogue.accepts_denial_reason()) {
                    self.user_input.push(self.start, reason);
                }
            }
            question.post(asker);
        }
    }

    /// Sends the program the answers to each fully answered question, and then the next message if the program is ready.
    fn send_answers_and_next_message(&mut self) {
        self.sync_with_inbox();
        self.user_input.mail.receive();
        let nobody_can_answer = self.user_input.lines.has_ended && self.asker.is_none();
        while let Some(index) =
            self.questions.iter().position(|question| nobody_can_answer || question.current_part().is_none())
        {
            let Some(mut question) = self.questions.remove(index) else { break };
            if question.current_part().is_some() {
                print(
                    self.start,
                    TranscriptEntry::note("Refused: the input has ended, so nobody can answer."),
                );
                // An empty list of answers means a refusal.
                question.answers.clear();
            }
            self.step_dialogue(|dialogue| dialogue.answer(&question.request, &question.answers));
            if index == 0 {
                self.show_question_part();
            }
        }
        if !self.is_ready {
            return self.send_corrections();
        }
        if self.is_closing || self.current_question_part().is_some() {
            return;
        }
        if self.user_input.retries.time_left().is_some_and(|left| !left.is_zero()) {
            return;
        }
        if self.user_input.retries.await_attempt() {
            self.first_message = Some(self.user_input.retries.continue_text().into());
        }
        let (mail, is_task) = (&mut self.user_input.mail, self.start.mode == Mode::Task);
        // A later turn would hide the failure. Its message waits for a resume.
        if is_task && matches!(self.status.activity, Activity::Failed { .. }) {
            self.is_closing = true;
            return;
        }
        // The caller merges a push between two runs of the program, which must not end with an interrupted turn.
        let is_merge_due =
            mail.stays_open && self.has_sent_message && !self.was_cancelled && mail.queue.has_push();
        let next = || if is_merge_due { None } else { mail.queue.take(self.start.mode) };
        if let Some(message) = self.first_message.take().or_else(next) {
            self.was_cancelled = false;
            let mut attached = images::load_all(&self.start.dir, &message);
            attached.retain(|image| self.dialogue.takes(image));
            let message = mail.queue.begin_turn(images::with_omissions(message, &attached));
            let notice = mail.queue.take_notice_for(&message, self.start.mode);
            notice.iter().chain([&message]).for_each(|text| print(self.start, TranscriptEntry::person(text)));
            (self.is_ready, self.has_sent_message, self.is_closing) =
                (false, true, self.dialogue.takes_one_message());
            self.status.activity = Activity::Working;
            self.step_dialogue(|dialogue| match &notice {
                Some(notice) => dialogue.send_command(&message, notice, &attached),
                None => dialogue.send_message(&message, &attached),
            });
            self.send_corrections();
        } else if is_task && self.background.is_awaited() {
            mail.ask(false);
            self.background.announce().iter().for_each(|text| print(self.start, TranscriptEntry::note(text)));
        } else if mail.ask(self.user_input.lines.has_ended || (is_task && self.has_sent_message)) {
            self.is_closing = true;
            if is_task && !self.has_sent_message {
                self.fail("The task has no prompt. Give one as an argument or on stdin.");
            }
        }
    }

    fn waits_for_background(&self) -> bool {
        self.start.mode == Mode::Task
            && self.status.activity == Activity::Idle
            && !self.background.running.is_empty()
    }

    fn report_kill(&mut self) {
        let mut text = String::from("The program did not end after its last turn, and was killed.");
        if !self.background.running.is_empty() {
            text += &format!(" It was still running: {}.", self.background.running.join(", "));
        }
        match self.start.mode {
            Mode::Task => self.fail(&text),
            Mode::Chat | Mode::Terminal => print(self.start, TranscriptEntry::note(&text)),
        }
    }

    fn step_dialogue(&mut self, step: impl FnOnce(&mut dyn Dialogue) -> Vec<Effect>) {
        let effects = step(self.dialogue.as_mut());
        self.apply(effects);
    }

    fn apply(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            let shown_question_id = self.questions.front().map(|question| question.id.clone());
            if matches!(effect, Effect::Ready(_)) {
                self.user_input.mail.queue.end_turn(self.start.mode);
            }
            self.progress.see(&effect);
            // Text proves no recovery, since a stream can break after it every time.
            let has_recovered = match &effect {
                Effect::Show(entry) => entry.role == "tool" && self.user_input.retries.time_left().is_none(),
                Effect::Ready(None) => self.has_sent_message,
                _ => false,
            };
            if has_recovered {
                self.user_input.retries.reset();
                self.failed_turn = FailedTurn::default();
            }
            match effect {
                Effect::Send(line) => self.unsent.extend(line.bytes().chain(*b"\n")),
                Effect::Show(entry) if entry.text.is_empty() => {}
                Effect::Show(entry) => print(self.start, entry),
                Effect::AppendToTranscript(file, mut line) => {
                    line["timestamp"] = jiff::Timestamp::now().to_string().into();
                    if let Err(error) = files::append_json_line(&self.start.dir.join(file), &line) {
                        print(
                            self.start,
                            TranscriptEntry::note(&format!("Cannot add a line to the transcript: {error}.")),
                        );
                    }
                }
                // If this fails, the next run only asks again.
                Effect::KeepAllowed(update) => drop(files::append_json_line(
                    &self.start.dir.join(crate::claude::continuity::ALLOWED_FILE),
                    &update,
                )),
                Effect::SetConversationId(id) => self.status.own_id = Some(id),
                Effect::Busy(activity) => (self.is_ready, self.status.activity) = (false, activity),
                Effect::Background(running) => self.background = Background::new(running),
                Effect::Ask(question) => self.questions.push_back(PendingQuestion::new(question)),
                Effect::Withdraw(id) => self.questions.retain(|question| question.id != id),
                // `Ready` ends a turn. It carries the error if the turn has failed.
                Effect::Ready(_) if std::mem::take(&mut self.is_cancelling) => {
                    (self.is_ready, self.status.activity) = (true, Activity::Idle);
                }
                Effect::Ready(None) => (self.is_ready, self.status.activity) = (true, Activity::Idle),
                Effect::Ready(Some(error)) => self.end_failed_turn(error),
                Effect::Heard(id) => self.hear(&id),
                Effect::Signal => self.is_signalled = kill_process(self.pid, Signal::INT).is_ok(),
                Effect::Diagnose(symptom) => self.failed_turn.symptom = symptom,
                Effect::Abort(error) => {
                    self.fail(&error);
                    self.is_closing = true;
                }
            }
            if self.questions.front().map(|question| &question.id) != shown_question_id.as_ref() {
                self.show_question_part();
            }
        }
    }

    fn fail(&mut self, error: &str) {
        print(self.start, format_args!("-- {}", transcript_text::sanitize(error, 2000)));
        (self.is_ready, self.status.activity) =
            (true, Activity::Failed { error: transcript_text::error_line(error) });
    }

    /// Writes the status file if the status has changed. After an error, such as a full disk, the next call tries again.
    fn save_status(&mut self) {
        self.user_input.mail.save();
        let mut status = self.status.clone();
        if self.waits_for_background() {
            status.activity = Activity::Working;
        }
        if let Some(part) = self.current_question_part() {
            status.activity = Activity::Waiting { what: part.summary.clone() };
        }
        if status != self.saved_status && status::save(&self.start.dir, &status).is_ok() {
            self.saved_status = status;
        }
    }
}
