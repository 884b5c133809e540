//! One attachment: keyboard, terminal, wire and signals in one loop.

use std::time::Duration;

use rustix::process::Signal as Number;
use stratavore_proto::v1::{
    AttachReady, AttachRequest, AttachResponse, AttachSnapshot, Epoch, Exit, WindowSize, attach_request,
};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::notice::{Notice, Unread};
use super::progress::{AttachAction, AttachOptions, Missing, Progress};
use super::questions::Questions;
use super::screen::{Screen, cells};
use super::wire::{Event, Wire, room};
use crate::errors::Result;
use crate::term::answers::Answers;
use crate::term::detach::DetachParser;
use crate::term::input::{self, Input, Kind};
use crate::term::raw;
use crate::view;

/// Input is no longer read once this much of it is undelivered: the user who types or pastes then has to wait, as with a program that
/// does not read. Large, since the detach keys are queued after it.
const KEPT_BYTES_MAX: usize = 4 * 1024 * 1024;

/// An outage is reported after this long: an agent's or a node's restart takes less.
const LOST_AFTER: Duration = Duration::from_secs(5);

/// Undelivered input is reported after this long without progress: the program does not read, or its host is unreachable.
const UNREAD_AFTER: Duration = Duration::from_secs(3);

/// How long a notice and the greeting cover the last line.
const NOTICE: Duration = Duration::from_secs(4);
const GREETING: Duration = Duration::from_secs(2);

/// The greeting outlasts a prompt or a banner, and makes way for this much output at once.
const GREETING_BYTES_MAX: usize = 2048;

/// The first detach key goes to the runner when no other follows for so long.
const KEY_PAUSE: Duration = Duration::from_secs(1);

/// On detach, how long to wait for earlier input to be delivered. Typing the detach keys again ends the wait.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Input typed this shortly before a connection ends may not have been delivered. A dead connection is noticed late.
const DOUBT: Duration = Duration::from_secs(15);

/// How an attachment ends.
#[derive(Debug)]
pub(crate) enum End {
    Detached,
    Exited(Exit),
    /// The node refuses to continue the attachment.
    Refused(Status),
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Attachment<'a> {
    options: AttachOptions,
    wire: Wire<'a>,
    progress: Progress,
    keyboard: Option<DetachParser>,
    /// When the keyboard will have paused.
    pause_at: Option<Instant>,
    answers: Answers,
    input: Input,
    input_over: bool,
    /// The runner has a terminal; otherwise pipes.
    tty: bool,
    resize: Option<WindowSize>,
    screen: Screen,
    /// The lost connection was reported to the user.
    noticed: bool,
    /// The initial notice for the user, kept until the first screen is there.
    greeting: Option<String>,
    notice: Option<Notice>,
    questions: Questions,
    /// Since when none of the pending input has been delivered, until that is reported.
    unread: Option<Unread>,
    /// When input was last sent over a connection that does not acknowledge it.
    uncounted: Option<Instant>,
    /// Some of that may be lost.
    doubtful: bool,
    /// The detach keys were typed: the deadline for delivering the remaining input.
    leaving: Option<Instant>,
}

impl<'a> Attachment<'a> {
    /// An attachment over an open wire.
    ///
    /// # Errors
    /// When stdin or stdout cannot be used.
    pub(crate) fn new(
        options: AttachOptions,
        wire: Wire<'a>,
        progress: Progress,
        keyboard: DetachParser,
        greeting: Option<String>,
        questions: Questions,
    ) -> Result<Self> {
        let kind = input::kind();
        let input = match kind {
            Kind::Nothing => Input::Absent,
            Kind::Terminal if options.raw => Input::Absent,
            _ => Input::open()?,
        };
        let screen = Screen::open()?;
        let keyboard = (kind == Kind::Terminal).then_some(keyboard);
        Ok(Self {
            input_over: matches!(input, Input::Absent),
            options,
            wire,
            progress,
            keyboard,
            pause_at: None,
            answers: Answers::default(),
            input,
            tty: true,
            resize: None,
            screen,
            noticed: false,
            greeting,
            notice: None,
            questions,
            unread: None,
            uncounted: None,
            doubtful: false,
            leaving: None,
        })
    }

    /// The start that is shown, once it is known.
    pub(crate) fn epoch(&self) -> Option<Epoch> {
        self.progress.epoch()
    }

    /// Bytes of the input that the runner has not got.
    pub(crate) fn unsent(&self) -> usize {
        self.progress.typing.waiting()
    }

    /// Runs until it ends; the terminal is restored when the attachment is dropped.
    ///
    /// # Errors
    /// When the output is closed, or no attempt to reconnect can ever succeed.
    pub(crate) async fn run(&mut self, first: AttachResponse) -> Result<End> {
        let mut resized = signal(SignalKind::window_change())?;
        let mut continued = signal(SignalKind::from_raw(Number::CONT.as_raw()))?;
        if let Some(end) = self.message(first)? {
            return Ok(end);
        }
        loop {
            if let Some(end) = self.turn(&mut resized, &mut continued).await? {
                return Ok(end);
            }
        }
    }

    async fn turn(&mut self, resized: &mut Signal, continued: &mut Signal) -> Result<Option<End>> {
        self.flush();
        self.screen.flush()?;
        if self.leaving.is_some() && self.unsent() == 0 {
            return Ok(Some(End::Detached));
        }
        let open = self.progress.open(self.size());
        let requests = self.wire.requests().cloned();
        let blocked = requests.is_some()
            && (self.resize.is_some() || self.answers.done.is_some() || self.progress.has_input());
        let reading = !self.input_over && self.unsent() < KEPT_BYTES_MAX;
        // A keyboard that is not read has not paused.
        self.pause_at.take_if(|_| !reading);
        let due = self.next_due();
        tokio::select! {
            event = self.wire.next(&open) => self.event(event),
            typed = self.input.next(), if reading => Ok(self.typed(&typed?)),
            () = room(requests.as_ref()), if blocked => Ok(None),
            _ = resized.recv() => {
                self.resize = self.size().filter(|_| self.progress.drives());
                self.fit();
                Ok(None)
            }
            refusal = self.questions.next() => {
                self.asked(refusal);
                Ok(None)
            }
            _ = continued.recv() => self.went_on(),
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => Ok(self.due()),
        }
    }

    fn lost_due(&self) -> Option<Instant> {
        self.wire.lost_at().filter(|_| !self.noticed).map(|at| at + LOST_AFTER)
    }

    fn unread_due(&self) -> Option<Instant> {
        self.unread.filter(|unread| !unread.said).map(|unread| unread.since + UNREAD_AFTER)
    }

    fn notice_due(&self) -> Option<Instant> {
        self.notice?.until()
    }

    fn next_due(&self) -> Option<Instant> {
        let all = [
            self.lost_due(),
            self.unread_due(),
            self.notice_due(),
            self.screen.next_due(),
            self.pause_at,
            self.leaving,
        ];
        all.into_iter().flatten().min()
    }

    fn due(&mut self) -> Option<End> {
        let now = Instant::now();
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        if is_due(self.notice_due()) {
            self.end_notice();
        }
        if is_due(self.lost_due()) {
            self.noticed = true;
            let fork = self
                .options
                .may_fork
                .then(|| format!("; or go on now: stratavore fork {}", self.options.runner));
            self.say_as(
                Notice::Lost,
                &format!("the connection is lost; reconnecting{}", fork.unwrap_or_default()),
            );
        }
        if is_due(self.unread_due()) {
            self.unread = self.unread.map(|unread| Unread { said: true, ..unread });
            self.say(&format!(
                "what you typed has not reached the program yet: {} bytes wait",
                self.unsent()
            ));
        }
        if self.pause_at.take_if(|at| *at <= now).is_some() {
            let held = self.keyboard.as_mut().map(DetachParser::pause).unwrap_or_default();
            self.forward(&held);
        }
        is_due(self.leaving).then_some(End::Detached)
    }

    /// Says something to the person, over the last line of a lent terminal.
    fn say(&mut self, text: &str) {
        self.say_as(Notice::Passing { until: Instant::now() + NOTICE }, text);
    }

    fn say_as(&mut self, notice: Notice, text: &str) {
        if self.screen.is_lent() {
            self.notice = Some(notice);
            self.screen.display.set_notice(text);
        } else {
            view::tell(text);
        }
    }

    fn end_notice(&mut self) {
        self.notice = None;
        self.screen.display.set_notice("");
    }

    fn end_greeting(&mut self) {
        if matches!(self.notice, Some(Notice::Greeting { .. })) {
            self.end_notice();
        }
    }

    fn fit(&mut self) {
        self.screen.display.fit(self.size().map(cells), self.progress.drives());
        self.screen.display.set_question(&self.questions.picture(self.size(), self.has_answer_keys()));
    }

    fn has_answer_keys(&self) -> bool {
        self.keyboard.is_some() && !self.options.observe && self.screen.is_lent()
    }

    fn asked(&mut self, refusal: Option<String>) {
        let keys = if self.has_answer_keys() { self.questions.keys() } else { 0 };
        self.keyboard.iter_mut().for_each(|keyboard| keyboard.offer_digits(keys));
        let picture = self.questions.picture(self.size(), self.has_answer_keys());
        match refusal {
            Some(refusal) => self.say(&refusal),
            None if self.screen.is_lent() => self.screen.display.set_question(&picture),
            None => picture.lines().for_each(|line| view::tell(line.trim_end())),
        }
    }

    fn size(&self) -> Option<WindowSize> {
        if self.options.raw { None } else { raw::window_size() }
    }

    fn event(&mut self, event: Event) -> Result<Option<End>> {
        match event {
            Event::Message(message) => self.message(message),
            Event::Lost => Ok(None),
            Event::Refused(status) => Ok(Some(End::Refused(status))),
            Event::End => Ok(Some(End::Refused(Status::unavailable("the node ended the stream")))),
            Event::Fatal(failure) => Err(failure),
        }
    }

    fn message(&mut self, message: AttachResponse) -> Result<Option<End>> {
        let unsent = self.unsent();
        let step = self.progress.on(message);
        if self.unsent() < unsent {
            self.unread = None;
        }
        if let Some(missing) = self.progress.take_missing() {
            self.missing(missing);
        }
        match step {
            AttachAction::Ready(ready) => self.ready(&ready)?,
            AttachAction::Draw { snapshot, skipped } => self.draw(&snapshot, skipped),
            AttachAction::Ask(query) => self.screen.display.ask(&self.answers.ask(query.id, &query.data)),
            AttachAction::Show { data, stderr, lost } => {
                if lost > 0 && self.options.raw {
                    view::tell(&format!(
                        "{lost} bytes are missing here: they are no longer in the runner's log"
                    ));
                }
                self.screen.show(&data, stderr)?;
                if data.len() >= GREETING_BYTES_MAX || self.screen.display.is_on_last_row() {
                    self.end_greeting();
                }
            }
            AttachAction::Ended(exit) => return Ok(Some(End::Exited(exit))),
            AttachAction::Nothing => {}
        }
        Ok(None)
    }

    fn draw(&mut self, snapshot: &AttachSnapshot, skipped: u64) {
        if skipped > 0 {
            let text =
                format!("{skipped} bytes skipped to catch up; see: stratavore logs {}", self.options.runner);
            self.screen.display.mark_gap(&text);
        }
        self.fit();
        let size = snapshot.size.map_or(stratavore_screen::DEFAULT_SIZE, cells);
        // The window may have changed before we listened for changes.
        self.resize =
            self.size().filter(|window| self.progress.drives() && cells(*window) != size).or(self.resize);
        self.screen.display.snapshot(&snapshot.data, size, &snapshot.scrollback);
        if let Some(greeting) = self.greeting.take() {
            self.say_as(Notice::Greeting { until: Instant::now() + GREETING }, &greeting);
        }
    }

    fn missing(&mut self, missing: Missing) {
        let text = match missing {
            Missing::Perhaps => {
                "what you typed last may be missing: an older version here cannot confirm it".to_owned()
            }
            Missing::Replaced { by, .. } if self.keyboard.is_none() && !self.input_over => {
                self.input_over = true;
                format!("{by} drives now; the rest of the input is not sent")
            }
            Missing::Replaced { by, bytes: 0 } => format!("{by} drives now; you watch"),
            Missing::Replaced { by, bytes } => {
                format!("{by} drives now; the last {bytes} bytes that you typed did not arrive")
            }
        };
        self.say(&text);
    }

    /// The stream is established, for the first time or again.
    fn ready(&mut self, ready: &AttachReady) -> Result<()> {
        self.tty = ready.tty;
        if std::mem::take(&mut self.noticed) {
            if !self.screen.is_lent() {
                view::tell("connected again");
            }
            if matches!(self.notice, Some(Notice::Lost)) {
                self.end_notice();
            }
        }
        // Another viewer has resized it meanwhile.
        let sizes = ready.size.map(cells).zip(self.screen.display.size());
        if !ready.driver && sizes.is_some_and(|(now, drawn)| now != drawn) && self.progress.redraw() {
            self.wire.reopen();
        }
        if std::mem::take(&mut self.doubtful) {
            self.missing(Missing::Perhaps);
        }
        if self.options.raw || !ready.tty || self.screen.is_lent() {
            return Ok(());
        }
        if !ready.driver && !ready.driver_name.is_empty() {
            view::tell(&format!("{} drives; you watch", ready.driver_name));
        }
        self.screen.lend()
    }

    fn typed(&mut self, bytes: &[u8]) -> Option<End> {
        if bytes.is_empty() {
            self.end_of_input();
            return None;
        }
        let Some(keyboard) = &mut self.keyboard else {
            self.forward(bytes);
            return None;
        };
        let typed = keyboard.push(&self.answers.filter(bytes));
        keyboard.take_digit().into_iter().for_each(|at| self.questions.answer(at));
        self.pause_at = keyboard.is_waiting().then(|| Instant::now() + KEY_PAUSE);
        // An observer has no other use for Ctrl-C.
        if (self.options.observe && typed.forward.contains(&0x03)) || (typed.detach && self.leaving.is_some())
        {
            return Some(End::Detached);
        }
        // Input that begins with Escape may be the terminal's own focus or mouse report, or an answer to a query.
        if typed.forward.first().is_some_and(|first| *first != 0x1b) {
            self.end_greeting();
            if !self.progress.drives() && self.screen.is_lent() && self.notice.is_none() {
                self.say(&format!("you watch; to type: stratavore attach {} --steal", self.options.runner));
            }
        }
        self.forward(&typed.forward);
        if typed.detach {
            self.leaving = Some(Instant::now() + LEAVE_TIMEOUT);
        }
        None
    }

    fn forward(&mut self, bytes: &[u8]) {
        if self.progress.drives() && self.leaving.is_none() {
            self.progress.typing.push(bytes);
        }
    }

    fn end_of_input(&mut self) {
        self.input_over = true;
        if self.keyboard.is_some() && self.tty {
            // The terminal is gone.
            self.leaving = Some(Instant::now() + LEAVE_TIMEOUT);
        } else if !self.tty && self.progress.drives() {
            self.progress.typing.finish();
        }
    }

    /// Sends pending input, as far as there is capacity.
    fn flush(&mut self) {
        if let (Some(lost_at), Some(sent_at)) = (self.wire.lost_at(), self.uncounted) {
            self.uncounted = None;
            self.doubtful |= lost_at.saturating_duration_since(sent_at) < DOUBT;
        }
        let Some(requests) = self.wire.requests() else {
            self.unread = None;
            return;
        };
        while let Ok(place) = requests.try_reserve() {
            let resize = self.resize.take().map(attach_request::Message::Resize);
            // After the input, which holds the answers.
            let answered = || self.answers.done.take().map(attach_request::Message::Answered);
            let Some(message) = resize.or_else(|| self.progress.next_input()).or_else(answered) else {
                break;
            };
            if matches!(message, attach_request::Message::Input(_)) {
                self.uncounted = Some(Instant::now());
            }
            place.send(AttachRequest { message: Some(message) });
        }
        if self.unsent() == 0 || self.keyboard.is_none() {
            self.unread = None;
        } else {
            self.unread.get_or_insert_with(|| Unread { since: Instant::now(), said: false });
        }
    }

    /// After a stop (`kill -STOP`, a laptop's sleep) others may have used the terminal.
    fn went_on(&mut self) -> Result<Option<End>> {
        if self.screen.is_lent() {
            self.screen.raw_again()?;
            self.progress.redraw();
            self.wire.reopen();
        }
        Ok(None)
    }
}
