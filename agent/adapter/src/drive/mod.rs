//! Runs an agent program as a task or chat, that is, without its own screen. A task ends when its work is done; a chat waits for
//! the next message.
//!
//! This process talks to the program through pipes, in the protocol that a [`Dialogue`] implements. It prints the conversation on
//! stdout, reads messages and answers from stdin, and writes the status to a file. Questions also go to the inbox, the cluster's
//! list of everything that waits for a person.

mod asking;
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
use serde_json::Value;

use crate::ChatCommand;
use crate::dialogue::{Dialogue, Effect, Part};
use crate::questions::asker::Asker;
use crate::{Activity, Mode, Start, Status, TranscriptEntry, files, readable, status};
use asking::PendingQuestion;
use lines::Lines;

const TICK: Duration = Duration::from_millis(500);
/// How long a program has to exit after its last turn.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
/// While the queued messages have this many bytes, stdin is not read.
const QUEUED_BYTES_MAX: usize = 256 << 10;

/// The user's input. It is kept across starts of a program that takes only one message.
#[derive(Default)]
pub(crate) struct UserInput {
    lines: Lines,
    /// Messages that arrived during a turn. They are never taken as the answer to a question that is asked later.
    pub(crate) queued: VecDeque<String>,
}

impl UserInput {
    /// Takes the next message. A task joins all queued lines into one message, because piped input is one text.
    pub(crate) fn next(&mut self, mode: Mode) -> Option<String> {
        if mode == Mode::Task && !self.queued.is_empty() {
            return Some(Vec::from(std::mem::take(&mut self.queued)).join("\n"));
        }
        self.queued.pop_front()
    }
}

struct Driver<'a> {
    start: &'a Start,
    user_input: &'a mut UserInput,
    dialogue: Box<dyn Dialogue>,
    /// The message to send as soon as the program is ready, before any input.
    first_message: Option<String>,
    /// Bytes that the program's stdin has not accepted yet.
    unsent: VecDeque<u8>,
    /// The unanswered questions. Only the first one is shown.
    questions: VecDeque<PendingQuestion>,
    /// The channel to the inbox, if there is one.
    asker: Option<Asker>,
    /// The current status. While a question is open, the status file says `Waiting` instead.
    status: Status,
    /// The content of the status file.
    saved: Status,
    /// The program can take the next message.
    ready: bool,
    has_sent_message: bool,
    /// The running turn is being cancelled, which programs report as an error.
    cancelled: bool,
    /// No more messages will be sent, so the program's stdin is closed once `unsent` is empty.
    closing: bool,
}

/// Runs the program to its end, and returns the exit code. The program stays in this process group, so that signals reach it.
pub(crate) fn drive(
    start: &Start,
    mut command: Command,
    dialogue: Box<dyn Dialogue>,
    first_message: Option<String>,
    user_input: &mut UserInput,
) -> io::Result<u8> {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let saved = status::load(&start.dir);
    let mut driver = Driver {
        start,
        user_input,
        dialogue,
        first_message,
        unsent: VecDeque::new(),
        questions: VecDeque::new(),
        asker: start.hook.as_ref().and_then(|_| Asker::open(&start.dir).ok()),
        status: Status { activity: Activity::Working, ..saved.clone() },
        saved,
        ready: false,
        has_sent_message: false,
        cancelled: false,
        closing: false,
    };
    let ended = driver.run_event_loop(&mut child);
    child.kill().ok();
    let exit = child.wait()?;
    let code = if ended? { exit.code().unwrap_or_else(|| 128 + exit.signal().unwrap_or(0)) } else { 0 };
    let failed = |driver: &Driver| matches!(driver.status.activity, Activity::Failed { .. });
    if !failed(&driver) && (code != 0 || !driver.ready) {
        driver.apply(vec![Effect::Abort(format!(
            "The program ended early ({exit}). Its last output may say why."
        ))]);
    }
    driver.questions.clear();
    driver.save_status();
    Ok(u8::try_from(code).unwrap_or(1).max(failed(&driver).into()))
}

/// Prints a line with the values of secrets hidden. Errors are ignored, so that work continues if nobody reads the output.
fn print(start: &Start, text: impl std::fmt::Display) {
    // Shorter secrets are not hidden, because they would match ordinary text.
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
        let (mut last_tick, mut last_active) = (Instant::now(), Instant::now());
        self.step_dialogue(|dialogue| dialogue.begin());
        while last_active.elapsed() < EXIT_TIMEOUT {
            self.advance();
            self.save_status();
            self.write_to_program(child);
            // This is checked before the pipe is read, so that no output is missed. The end of the pipe is no sign of an exit,
            // because the program's children may keep it open.
            let has_exited = child.try_wait()?.is_some();
            let has_capacity = self.part().is_some()
                || self.user_input.queued.iter().map(|line| line.len() + 32).sum::<usize>()
                    < QUEUED_BYTES_MAX;
            let watched = [
                (!program_output.ended).then(|| (stdout.as_fd(), PollFlags::IN)),
                (!self.user_input.lines.ended && has_capacity).then(|| (stdin.as_fd(), PollFlags::IN)),
                child
                    .stdin
                    .as_ref()
                    .filter(|_| !self.unsent.is_empty())
                    .map(|pipe| (pipe.as_fd(), PollFlags::OUT)),
                self.asker.as_ref().and_then(Asker::wakeup).map(|wakeup| (wakeup, PollFlags::IN)),
            ];
            let mut polled: Vec<_> =
                watched.iter().flatten().map(|(fd, flags)| PollFd::new(fd, *flags)).collect();
            let limit = if has_exited || program_output.ended { TICK / 50 } else { TICK };
            match poll(&mut polled, Timespec::try_from(limit).ok().as_ref()) {
                Err(Errno::INTR) => continue,
                other => other?,
            };
            let mut events = polled.iter().map(|fd| !fd.revents().is_empty());
            let [output, input, ..] = watched.map(|fd| fd.is_some() && events.next() == Some(true));
            if input {
                self.user_input.lines.read(&stdin).into_iter().for_each(|line| self.on_input_line(line));
            }
            let is_finished = self.closing && self.ready;
            if output {
                program_output.read(&stdout).iter().for_each(|line| self.on_output_line(line));
            } else if has_exited {
                return Ok(true);
            }
            if !self.ready && last_tick.elapsed() >= TICK {
                self.step_dialogue(|dialogue| dialogue.tick());
                last_tick = Instant::now();
            }
            if !(is_finished || has_exited || program_output.ended) {
                last_active = Instant::now();
            }
        }
        Ok(child.try_wait()?.is_some())
    }

    fn write_to_program(&mut self, child: &mut Child) {
        match child.stdin.as_ref().map(|pipe| rustix::io::write(pipe, self.unsent.as_slices().0)) {
            Some(Ok(length)) if length < self.unsent.len() => drop(self.unsent.drain(..length)),
            Some(Err(Errno::AGAIN | Errno::INTR)) => {}
            _ => self.unsent = VecDeque::new(),
        }
        if self.closing && self.unsent.is_empty() {
            child.stdin = None;
        }
    }

    fn on_output_line(&mut self, line: &str) {
        match serde_json::from_str::<Value>(line) {
            Ok(line) => self.step_dialogue(|dialogue| dialogue.on_output(&line)),
            Err(_) => print(self.start, TranscriptEntry::note(line)),
        }
    }

    fn part(&self) -> Option<&Part> {
        self.questions.front()?.part()
    }

    fn show_part(&self) {
        let Some(part) = self.part() else { return };
        print(self.start, &part.display_text);
        if self.user_input.lines.ended && self.asker.is_some() {
            print(
                self.start,
                TranscriptEntry::note("The input has ended, so this waits in `stratavore inbox`."),
            );
        }
    }

    fn on_chat_command(&mut self, command: serde_json::Result<ChatCommand>) {
        match command {
            Ok(ChatCommand::Say(message)) => self.user_input.queued.push_back(message),
            Ok(ChatCommand::Cancel) if self.has_sent_message && !self.ready => {
                self.cancelled = true;
                self.step_dialogue(|dialogue| dialogue.interrupt());
            }
            Ok(ChatCommand::Cancel) => {}
            Err(_) => {
                print(self.start, TranscriptEntry::note("A message arrived incomplete and was dropped."))
            }
        }
    }

    fn on_input_line(&mut self, line: String) {
        if let Some(command) = ChatCommand::read(&line) {
            return self.on_chat_command(command);
        }
        let Some(answer) = self.questions.front_mut().and_then(|question| question.take_typed_answer(&line))
        else {
            return self.user_input.queued.push_back(line);
        };
        print(self.start, TranscriptEntry::new("person", &answer));
        self.show_part();
    }

    /// Collects the answers from the inbox, and posts pending questions.
    fn sync_with_inbox(&mut self) {
        let Some(asker) = &mut self.asker else { return };
        asker.clear_wakeup();
        for (at, question) in self.questions.iter_mut().enumerate() {
            let what = question.part().map(|part| part.summary.clone()).unwrap_or_default();
            if let Some((answer, reason)) = question.take_inbox_answer() {
                print(self.start, TranscriptEntry::note(&format!("From the inbox, {what}")));
                print(self.start, TranscriptEntry::new("person", &answer));
                question
                    .part()
                    .filter(|_| at == 0)
                    .into_iter()
                    .for_each(|part| print(self.start, &part.display_text));
                self.user_input.queued.extend(reason.filter(|_| !self.dialogue.accepts_denial_reason()));
            }
            question.post(asker);
        }
    }

    /// Delivers complete answers, and sends the next message if the program is ready for one.
    fn advance(&mut self) {
        self.sync_with_inbox();
        let nobody_can_answer = self.user_input.lines.ended && self.asker.is_none();
        while let Some(at) =
            self.questions.iter().position(|question| nobody_can_answer || question.part().is_none())
        {
            let Some(mut question) = self.questions.remove(at) else { break };
            if question.part().is_some() {
                print(
                    self.start,
                    TranscriptEntry::note("Refused: the input has ended, so nobody can answer."),
                );
                question.answers.clear();
            }
            self.step_dialogue(|dialogue| dialogue.answer(&question.request, &question.answers));
            if at == 0 {
                self.show_part();
            }
        }
        if !self.ready || self.closing || self.part().is_some() {
            return;
        }
        if let Some(message) = self.first_message.take().or_else(|| self.user_input.next(self.start.mode)) {
            print(self.start, TranscriptEntry::new("person", &message));
            (self.ready, self.has_sent_message, self.closing) =
                (false, true, self.dialogue.takes_one_message());
            self.status.activity = Activity::Working;
            self.step_dialogue(|dialogue| dialogue.send_message(&message));
        } else if self.start.mode == Mode::Task && !self.has_sent_message && self.user_input.lines.ended {
            self.apply(vec![Effect::Abort(
                "The task has no prompt. Give one as an argument or on stdin.".into(),
            )]);
        } else {
            self.closing =
                self.user_input.lines.ended || (self.start.mode == Mode::Task && self.has_sent_message);
        }
    }

    fn step_dialogue(&mut self, step: impl FnOnce(&mut dyn Dialogue) -> Vec<Effect>) {
        let effects = step(self.dialogue.as_mut());
        self.apply(effects);
    }

    fn apply(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            let shown = self.questions.front().map(|question| question.id.clone());
            match effect {
                Effect::Send(line) => self.unsent.extend(line.bytes().chain([b'\n'])),
                Effect::Show(entry) if entry.text.is_empty() => {}
                Effect::Show(entry) => print(self.start, entry),
                Effect::Record(file, mut line) => {
                    line["timestamp"] = jiff::Timestamp::now().to_string().into();
                    if let Err(error) = files::append(&self.start.dir.join(file), &line) {
                        print(
                            self.start,
                            TranscriptEntry::note(&format!("Cannot add a line to the transcript: {error}.")),
                        );
                    }
                }
                Effect::SetConversationId(id) => self.status.own_id = Some(id),
                Effect::Busy(activity) => (self.ready, self.status.activity) = (false, activity),
                Effect::Ask(question) => self.questions.push_back(PendingQuestion::new(question)),
                Effect::Withdraw(id) => self.questions.retain(|question| question.id != id),
                Effect::Ready(_) if std::mem::take(&mut self.cancelled) => {
                    (self.ready, self.status.activity) = (true, Activity::Idle);
                }
                Effect::Ready(None) => (self.ready, self.status.activity) = (true, Activity::Idle),
                Effect::Ready(Some(error)) => self.fail(&error),
                Effect::Abort(error) => {
                    self.fail(&error);
                    self.closing = true;
                }
            }
            if self.questions.front().map(|question| &question.id) != shown.as_ref() {
                self.show_part();
            }
        }
    }

    fn fail(&mut self, error: &str) {
        print(self.start, format_args!("-- {}", readable::sanitize(error, 2000)));
        (self.ready, self.status.activity) = (true, Activity::Failed { error: readable::one_line(error) });
    }

    /// Writes the status file if the status has changed. After an error, such as a full disk, the next iteration tries again.
    fn save_status(&mut self) {
        let mut status = self.status.clone();
        if let Some(part) = self.part() {
            status.activity = Activity::Waiting { what: part.summary.clone() };
        }
        if status != self.saved && status::save(&self.start.dir, &status).is_ok() {
            self.saved = status;
        }
    }
}
