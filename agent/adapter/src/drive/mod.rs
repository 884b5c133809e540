//! Runs a task or a chat: readable text on stdout, messages and answers from stdin, the status in a file.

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

use crate::Order;
use crate::dialogue::{Dialogue, Effect, Part};
use crate::questions::asker::Asker;
use crate::{Activity, Mode, Start, Status, TranscriptEntry, files, said, status};
use asking::Asking;
use lines::Lines;

const TICK: Duration = Duration::from_millis(500);
/// How long a program has to exit after its last turn.
const GRACE: Duration = Duration::from_secs(30);
/// Limit on queued messages; beyond it stdin is left unread.
const WAITING_MAX: usize = 256 << 10;

/// The person's side. It outlives a program that takes one message only.
#[derive(Default)]
pub(crate) struct Keyboard {
    lines: Lines,
    /// Typed during a turn. Never the answer to a question that is asked later.
    pub(crate) waiting: VecDeque<String>,
}

impl Keyboard {
    /// What is piped into a task is one text, not a turn for each line.
    pub(crate) fn next(&mut self, mode: Mode) -> Option<String> {
        if mode == Mode::Task && !self.waiting.is_empty() {
            return Some(Vec::from(std::mem::take(&mut self.waiting)).join("\n"));
        }
        self.waiting.pop_front()
    }
}

struct Driver<'a> {
    start: &'a Start,
    keyboard: &'a mut Keyboard,
    dialogue: Box<dyn Dialogue>,
    first: Option<String>,
    unsent: VecDeque<u8>,
    /// The first one is shown.
    questions: VecDeque<Asking>,
    /// The channel to the inbox, if there is one.
    asker: Option<Asker>,
    /// Apart from questions.
    status: Status,
    saved: Status,
    ready: bool,
    told: bool,
    /// The running turn is being cancelled, which programs report as an error.
    cancelled: bool,
    /// The program gets nothing more.
    closing: bool,
}

/// Gives the exit code. The program stays in our process group, so that signals reach it.
pub(crate) fn drive(
    start: &Start,
    mut command: Command,
    dialogue: Box<dyn Dialogue>,
    first: Option<String>,
    keyboard: &mut Keyboard,
) -> io::Result<u8> {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let saved = status::load(&start.dir);
    let mut driver = Driver {
        start,
        keyboard,
        dialogue,
        first,
        unsent: VecDeque::new(),
        questions: VecDeque::new(),
        asker: start.hook.as_ref().and_then(|_| Asker::open(&start.dir).ok()),
        status: Status { activity: Activity::Working, ..saved.clone() },
        saved,
        ready: false,
        told: false,
        cancelled: false,
        closing: false,
    };
    let ended = driver.serve(&mut child);
    child.kill().ok();
    let exit = child.wait()?;
    let code = if ended? { exit.code().unwrap_or_else(|| 128 + exit.signal().unwrap_or(0)) } else { 0 };
    let failed = |driver: &Driver| matches!(driver.status.activity, Activity::Failed { .. });
    if !failed(&driver) && (code != 0 || !driver.ready) {
        driver.apply(vec![Effect::GiveUp(format!(
            "The program ended early ({exit}). Its last output may say why."
        ))]);
    }
    driver.questions.clear();
    driver.save();
    Ok(u8::try_from(code).unwrap_or(1).max(failed(&driver).into()))
}

/// Work continues even if the output has no reader.
fn print(start: &Start, text: impl std::fmt::Display) {
    // Shorter values would match everywhere.
    let secrets =
        start.secrets.iter().filter_map(|name| std::env::var(name).ok()).filter(|value| value.len() >= 8);
    let text = secrets.fold(text.to_string(), |text, secret| text.replace(&secret, "[secret]"));
    writeln!(io::stdout(), "{text}").ok();
}

impl Driver<'_> {
    /// True if the program has ended by itself.
    fn serve(&mut self, child: &mut Child) -> io::Result<bool> {
        let stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        child.stdin.iter().try_for_each(|pipe| rustix::io::ioctl_fionbio(pipe, true))?;
        let (stdin, mut heard) = (io::stdin(), Lines::default());
        let (mut ticked, mut needed) = (Instant::now(), Instant::now());
        self.with(|dialogue| dialogue.begin());
        while needed.elapsed() < GRACE {
            self.advance();
            self.save();
            self.send(child);
            // Checked before the pipe is read, so no output of the child is missed. Its children may keep the pipe open.
            let gone = child.try_wait()?.is_some();
            let room = self.part().is_some()
                || self.keyboard.waiting.iter().map(|line| line.len() + 32).sum::<usize>() < WAITING_MAX;
            let wanted = [
                (!heard.ended).then(|| (stdout.as_fd(), PollFlags::IN)),
                (!self.keyboard.lines.ended && room).then(|| (stdin.as_fd(), PollFlags::IN)),
                child
                    .stdin
                    .as_ref()
                    .filter(|_| !self.unsent.is_empty())
                    .map(|pipe| (pipe.as_fd(), PollFlags::OUT)),
                self.asker.as_ref().and_then(Asker::wakeup).map(|wakeup| (wakeup, PollFlags::IN)),
            ];
            let mut polled: Vec<_> =
                wanted.iter().flatten().map(|(fd, flags)| PollFd::new(fd, *flags)).collect();
            let limit = if gone || heard.ended { TICK / 50 } else { TICK };
            match poll(&mut polled, Timespec::try_from(limit).ok().as_ref()) {
                Err(Errno::INTR) => continue,
                other => other?,
            };
            let mut events = polled.iter().map(|fd| !fd.revents().is_empty());
            let [output, input, ..] = wanted.map(|fd| fd.is_some() && events.next() == Some(true));
            if input {
                self.keyboard.lines.read(&stdin).into_iter().for_each(|line| self.typed(line));
            }
            let over = self.closing && self.ready;
            if output {
                heard.read(&stdout).iter().for_each(|line| self.hear(line));
            } else if gone {
                return Ok(true);
            }
            if !self.ready && ticked.elapsed() >= TICK {
                self.with(|dialogue| dialogue.tick());
                ticked = Instant::now();
            }
            if !(over || gone || heard.ended) {
                needed = Instant::now();
            }
        }
        Ok(child.try_wait()?.is_some())
    }

    fn send(&mut self, child: &mut Child) {
        match child.stdin.as_ref().map(|pipe| rustix::io::write(pipe, self.unsent.as_slices().0)) {
            Some(Ok(length)) if length < self.unsent.len() => drop(self.unsent.drain(..length)),
            Some(Err(Errno::AGAIN | Errno::INTR)) => {}
            _ => self.unsent = VecDeque::new(),
        }
        if self.closing && self.unsent.is_empty() {
            child.stdin = None;
        }
    }

    fn hear(&mut self, line: &str) {
        match serde_json::from_str::<Value>(line) {
            Ok(line) => self.with(|dialogue| dialogue.hear(&line)),
            Err(_) => print(self.start, TranscriptEntry::note(line)),
        }
    }

    fn part(&self) -> Option<&Part> {
        self.questions.front()?.part()
    }

    fn show_part(&self) {
        let Some(part) = self.part() else { return };
        print(self.start, &part.shown);
        if self.keyboard.lines.ended && self.asker.is_some() {
            print(
                self.start,
                TranscriptEntry::note("The input has ended, so this waits in `stratavore inbox`."),
            );
        }
    }

    fn obey(&mut self, order: serde_json::Result<Order>) {
        match order {
            Ok(Order::Say(message)) => self.keyboard.waiting.push_back(message),
            Ok(Order::Cancel) if self.told && !self.ready => {
                self.cancelled = true;
                self.with(|dialogue| dialogue.interrupt());
            }
            Ok(Order::Cancel) => {}
            Err(_) => {
                print(self.start, TranscriptEntry::note("A message has arrived incomplete, and is dropped."))
            }
        }
    }

    fn typed(&mut self, line: String) {
        if let Some(order) = Order::read(&line) {
            return self.obey(order);
        }
        let Some(answer) = self.questions.front_mut().and_then(|question| question.typed(&line)) else {
            return self.keyboard.waiting.push_back(line);
        };
        print(self.start, TranscriptEntry::new("person", &answer));
        self.show_part();
    }

    /// Collects the answers from the inbox, and posts pending questions.
    fn exchange(&mut self) {
        let Some(asker) = &mut self.asker else { return };
        asker.clear_wakeup();
        for (at, question) in self.questions.iter_mut().enumerate() {
            let what = question.part().map(|part| part.what.clone()).unwrap_or_default();
            if let Some((answer, reason)) = question.collect() {
                print(self.start, TranscriptEntry::note(&format!("From the inbox, {what}")));
                print(self.start, TranscriptEntry::new("person", &answer));
                question
                    .part()
                    .filter(|_| at == 0)
                    .into_iter()
                    .for_each(|part| print(self.start, &part.shown));
                self.keyboard.waiting.extend(reason.filter(|_| !self.dialogue.takes_reasons()));
            }
            question.post(asker);
        }
    }

    /// Does what needs no further input.
    fn advance(&mut self) {
        self.exchange();
        let is_alone = self.keyboard.lines.ended && self.asker.is_none();
        while let Some(at) = self.questions.iter().position(|question| is_alone || question.part().is_none())
        {
            let Some(mut question) = self.questions.remove(at) else { break };
            if question.part().is_some() {
                print(
                    self.start,
                    TranscriptEntry::note("Refused: the input has ended, so nobody can answer."),
                );
                question.answers.clear();
            }
            self.with(|dialogue| dialogue.answer(&question.request, &question.answers));
            if at == 0 {
                self.show_part();
            }
        }
        if !self.ready || self.closing || self.part().is_some() {
            return;
        }
        if let Some(message) = self.first.take().or_else(|| self.keyboard.next(self.start.mode)) {
            print(self.start, TranscriptEntry::new("person", &message));
            (self.ready, self.told, self.closing) = (false, true, self.dialogue.is_single());
            self.status.activity = Activity::Working;
            self.with(|dialogue| dialogue.tell(&message));
        } else if self.start.mode == Mode::Task && !self.told && self.keyboard.lines.ended {
            self.apply(vec![Effect::GiveUp(
                "The task has no prompt. Give one as an argument or on stdin.".into(),
            )]);
        } else {
            self.closing = self.keyboard.lines.ended || (self.start.mode == Mode::Task && self.told);
        }
    }

    fn with(&mut self, step: impl FnOnce(&mut dyn Dialogue) -> Vec<Effect>) {
        let effects = step(self.dialogue.as_mut());
        self.apply(effects);
    }

    fn apply(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            let shown = self.questions.front().map(|question| question.id.clone());
            match effect {
                Effect::Send(line) => self.unsent.extend(line.bytes().chain([b'\n'])),
                Effect::Show(said) if said.text.is_empty() => {}
                Effect::Show(said) => print(self.start, said),
                Effect::Record(file, mut line) => {
                    line["timestamp"] = jiff::Timestamp::now().to_string().into();
                    if let Err(error) = files::append(&self.start.dir.join(file), &line) {
                        print(
                            self.start,
                            TranscriptEntry::note(&format!("The transcript lacks a line: {error}.")),
                        );
                    }
                }
                Effect::Identify(id) => self.status.own_id = Some(id),
                Effect::Busy(activity) => (self.ready, self.status.activity) = (false, activity),
                Effect::Ask(question) => self.questions.push_back(Asking::new(question)),
                Effect::Withdraw(id) => self.questions.retain(|question| question.id != id),
                Effect::Ready(_) if std::mem::take(&mut self.cancelled) => {
                    (self.ready, self.status.activity) = (true, Activity::Idle);
                }
                Effect::Ready(None) => (self.ready, self.status.activity) = (true, Activity::Idle),
                Effect::Ready(Some(error)) => self.fail(&error),
                Effect::GiveUp(error) => {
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
        print(self.start, format_args!("-- {}", said::cut(error, 2000)));
        (self.ready, self.status.activity) = (true, Activity::Failed { error: said::one_line(error) });
    }

    /// A full disk does not stop the work; the next round tries again.
    fn save(&mut self) {
        let mut status = self.status.clone();
        if let Some(part) = self.part() {
            status.activity = Activity::Waiting { what: part.what.clone() };
        }
        if status != self.saved && status::save(&self.start.dir, &status).is_ok() {
            self.saved = status;
        }
    }
}
