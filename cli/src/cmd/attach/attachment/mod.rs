//! The event loop of `stratavore attach` for one start of a runner. It forwards typed input to the runner, shows the runner's output,
//! handles the detach keys and window changes, and shows notices over the last line.
//!
//! Only one attached user, the driver, can type. While the user's terminal is in raw mode and shows the runner's screen, it is said to be
//! "lent" to the runner. A snapshot is a full copy of the runner's screen. With `options.raw`, output is copied as it is, without
//! snapshots. With `options.observe`, the user only watches.

mod timers;

use std::time::Duration;

use rustix::process::Signal as SignalNumber;
use stratavore_proto::v1::{
    AttachReady, AttachRequest, AttachResponse, AttachSnapshot, Epoch, Exit, WindowSize, attach_request,
};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::notice::{Notice, StalledInput};
use super::progress::{AttachAction, AttachOptions, LostInput, Progress};
use super::questions::Questions;
use super::screen::{Screen, screen_size};
use super::wire::{Event, Wire, wait_for_capacity};
use crate::errors::Result;
use crate::term::answers::Answers;
use crate::term::detach::DetachParser;
use crate::term::input::{self, Input, Kind};
use crate::term::raw;
use crate::view;

/// Stdin is no longer read while this much input is undelivered, so a user who types or pastes has to wait. The limit is large because
/// the detach keys cannot be seen while stdin is not read.
const PENDING_BYTES_MAX: usize = 4 * 1024 * 1024;

/// How long a notice and the greeting cover the last line.
const NOTICE_DURATION: Duration = Duration::from_secs(4);
const GREETING_DURATION: Duration = Duration::from_secs(2);

/// The greeting, which names the detach keys, stays during small output such as a prompt. A piece of output of this size removes it.
const GREETING_BYTES_MAX: usize = 2048;

/// The first detach key is forwarded to the runner if no other key follows within this time.
const DETACH_KEY_TIMEOUT: Duration = Duration::from_secs(1);

/// On detach, how long to wait for earlier input to be delivered. Typing the detach keys again ends the wait.
const DETACH_TIMEOUT: Duration = Duration::from_secs(3);

/// Unacknowledged input that was sent within this time before a connection loss may be lost. The time is long because a dead connection
/// is noticed late.
const INPUT_LOSS_WINDOW: Duration = Duration::from_secs(15);

/// How an attachment ends.
#[derive(Debug)]
pub(crate) enum End {
    Detached,
    Exited(Exit),
    /// The node refuses to continue the attachment.
    Refused(Status),
}

/// The state of the event loop.
#[derive(Debug)]
pub(crate) struct Attachment<'a> {
    options: AttachOptions,
    /// The stream to the node. It reconnects automatically.
    wire: Wire<'a>,
    /// The state that outlasts a reconnect, including the undelivered input (`typing`).
    progress: Progress,
    /// Finds the detach keys in typed input. `None` if stdin is not a terminal.
    keyboard: Option<DetachParser>,
    /// When the parser stops waiting for the next detach key or for the end of a paste.
    key_timeout_at: Option<Instant>,
    /// Tracks the terminal's replies to queries from the runner's program, such as for the cursor position.
    answers: Answers,
    input: Input,
    is_input_closed: bool,
    /// Whether the runner has a terminal. Otherwise it has pipes.
    tty: bool,
    /// A new window size that still has to be sent.
    resize: Option<WindowSize>,
    screen: Screen,
    /// The lost connection was reported to the user.
    is_loss_reported: bool,
    /// The notice that names the detach keys. It waits here until the first screen has been drawn.
    greeting: Option<String>,
    notice: Option<Notice>,
    /// The question that the coding agent is asking, if any. The user can answer it with a digit key.
    questions: Questions,
    /// Set while there is pending input and none of it is being delivered.
    stalled_input: Option<StalledInput>,
    /// When input was last sent to a host or node of an older release, which does not acknowledge input.
    unacknowledged_at: Option<Instant>,
    /// Some unacknowledged input may have been lost. The user is warned after the reconnect.
    may_have_lost_input: bool,
    /// Set once the user has typed the detach keys. It is the deadline for delivering the remaining input.
    detach_deadline: Option<Instant>,
}

impl<'a> Attachment<'a> {
    /// Creates the event loop for a stream that is already open.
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
            is_input_closed: matches!(input, Input::Absent),
            options,
            wire,
            progress,
            keyboard,
            key_timeout_at: None,
            answers: Answers::default(),
            input,
            tty: true,
            resize: None,
            screen,
            is_loss_reported: false,
            greeting,
            notice: None,
            questions,
            stalled_input: None,
            unacknowledged_at: None,
            may_have_lost_input: false,
            detach_deadline: None,
        })
    }

    /// The id of the runner's start that is shown, once it is known.
    pub(crate) fn epoch(&self) -> Option<Epoch> {
        self.progress.epoch()
    }

    /// The number of input bytes that the runner has not received yet.
    pub(crate) fn unsent(&self) -> usize {
        self.progress.typing.waiting()
    }

    /// Runs until the user detaches or the runner ends. `first` is the message that was received when the stream was opened. The terminal
    /// is restored when the attachment is dropped.
    ///
    /// # Errors
    /// When the output is closed, or no attempt to reconnect can ever succeed.
    pub(crate) async fn run(&mut self, first: AttachResponse) -> Result<End> {
        let mut resized = signal(SignalKind::window_change())?;
        let mut continued = signal(SignalKind::from_raw(SignalNumber::CONT.as_raw()))?;
        if let Some(end) = self.on_message(first)? {
            return Ok(end);
        }
        loop {
            if let Some(end) = self.handle_next_event(&mut resized, &mut continued).await? {
                return Ok(end);
            }
        }
    }

    async fn handle_next_event(
        &mut self,
        resized: &mut Signal,
        continued: &mut Signal,
    ) -> Result<Option<End>> {
        self.send_pending();
        self.screen.flush()?;
        if self.detach_deadline.is_some() && self.unsent() == 0 {
            return Ok(Some(End::Detached));
        }
        let open_request = self.progress.open_request(self.size());
        let requests = self.wire.requests().cloned();
        let has_more_to_send = requests.is_some()
            && (self.resize.is_some() || self.answers.last_answered.is_some() || self.progress.has_input());
        let reads_stdin = !self.is_input_closed && self.unsent() < PENDING_BYTES_MAX;
        // While stdin is not read, the next detach key may already be waiting there, so the timeout must not run.
        self.key_timeout_at.take_if(|_| !reads_stdin);
        let due = self.next_due();
        tokio::select! {
            event = self.wire.next(&open_request) => self.on_event(event),
            typed = self.input.next(), if reads_stdin => Ok(self.on_input(&typed?)),
            () = wait_for_capacity(requests.as_ref()), if has_more_to_send => Ok(None),
            _ = resized.recv() => {
                self.resize = self.size().filter(|_| self.progress.is_driver());
                self.fit();
                Ok(None)
            }
            refusal = self.questions.next() => {
                self.on_question_update(refusal);
                Ok(None)
            }
            _ = continued.recv() => self.on_resume(),
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => Ok(self.on_timer()),
        }
    }

    /// Shows a message to the user: over the last line of a lent terminal, and otherwise on stderr.
    fn show_notice(&mut self, text: &str) {
        self.show_notice_as(Notice::Timed { until: Instant::now() + NOTICE_DURATION }, text);
    }

    fn show_notice_as(&mut self, notice: Notice, text: &str) {
        if self.screen.is_lent() {
            self.notice = Some(notice);
            self.screen.display.set_notice(text);
        } else {
            view::print_message(text);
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

    /// Adapts the display and the question overlay to the current window size.
    fn fit(&mut self) {
        self.screen.display.fit(self.size().map(screen_size), self.progress.is_driver());
        self.screen.display.set_question(&self.questions.overlay(self.size(), self.has_answer_keys()));
    }

    /// Whether the user can answer a question with the digit keys.
    fn has_answer_keys(&self) -> bool {
        self.keyboard.is_some() && !self.options.observe && self.screen.is_lent()
    }

    /// Shows that the agent's open question has changed, or that the cluster has refused the user's answer.
    fn on_question_update(&mut self, refusal: Option<String>) {
        let digit_count = if self.has_answer_keys() { self.questions.digit_count() } else { 0 };
        self.keyboard.iter_mut().for_each(|keyboard| keyboard.offer_digits(digit_count));
        let overlay = self.questions.overlay(self.size(), self.has_answer_keys());
        match refusal {
            Some(refusal) => self.show_notice(&refusal),
            None if self.screen.is_lent() => self.screen.display.set_question(&overlay),
            None => overlay.lines().for_each(|line| view::print_message(line.trim_end())),
        }
    }

    /// The size of the user's window; `None` with raw output.
    fn size(&self) -> Option<WindowSize> {
        if self.options.raw { None } else { raw::window_size() }
    }

    fn on_event(&mut self, event: Event) -> Result<Option<End>> {
        match event {
            Event::Message(message) => self.on_message(message),
            Event::Lost => Ok(None),
            Event::Refused(status) => Ok(Some(End::Refused(status))),
            Event::End => Ok(Some(End::Refused(Status::unavailable("the node ended the stream")))),
            Event::Fatal(failure) => Err(failure),
        }
    }

    fn on_message(&mut self, message: AttachResponse) -> Result<Option<End>> {
        let unsent_before = self.unsent();
        let action = self.progress.on_message(message);
        if self.unsent() < unsent_before {
            self.stalled_input = None;
        }
        if let Some(lost_input) = self.progress.take_lost_input() {
            self.report_lost_input(lost_input);
        }
        match action {
            AttachAction::Ready(ready) => self.on_ready(&ready)?,
            AttachAction::Draw { snapshot, skipped } => self.draw(&snapshot, skipped),
            AttachAction::Ask(query) => {
                self.screen.display.queue_query(&self.answers.register_query(query.id, &query.data))
            }
            AttachAction::Show { data, stderr, lost } => {
                if lost > 0 && self.options.raw {
                    view::print_message(&format!(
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

    /// Draws a full screen. `skipped` is the number of output bytes that were left out before it.
    fn draw(&mut self, snapshot: &AttachSnapshot, skipped: u64) {
        if skipped > 0 {
            let text =
                format!("{skipped} bytes skipped to catch up; see: stratavore logs {}", self.options.runner);
            self.screen.display.mark_gap(&text);
        }
        self.fit();
        let size = snapshot.size.map_or(stratavore_screen::DEFAULT_SIZE, screen_size);
        // The window may have changed before we listened for changes.
        self.resize = self
            .size()
            .filter(|window| self.progress.is_driver() && screen_size(*window) != size)
            .or(self.resize);
        self.screen.display.snapshot(&snapshot.data, size, &snapshot.scrollback);
        if let Some(greeting) = self.greeting.take() {
            self.show_notice_as(Notice::Greeting { until: Instant::now() + GREETING_DURATION }, &greeting);
        }
    }

    fn report_lost_input(&mut self, lost_input: LostInput) {
        let text = match lost_input {
            LostInput::Unknown => {
                "what you typed last may be missing: an older version here cannot confirm it".to_owned()
            }
            LostInput::Replaced { by, .. } if self.keyboard.is_none() && !self.is_input_closed => {
                self.is_input_closed = true;
                format!("{by} drives now; the rest of the input is not sent")
            }
            LostInput::Replaced { by, bytes: 0 } => format!("{by} drives now; you watch"),
            LostInput::Replaced { by, bytes } => {
                format!("{by} drives now; the last {bytes} bytes that you typed did not arrive")
            }
        };
        self.show_notice(&text);
    }

    /// Handles the host's first message on a new or reopened stream.
    fn on_ready(&mut self, ready: &AttachReady) -> Result<()> {
        self.tty = ready.tty;
        if std::mem::take(&mut self.is_loss_reported) {
            if !self.screen.is_lent() {
                view::print_message("connected again");
            }
            if matches!(self.notice, Some(Notice::Lost)) {
                self.end_notice();
            }
        }
        // If the driver has resized the runner's terminal meanwhile, reopen the stream to get a full screen of the new size.
        let sizes = ready.size.map(screen_size).zip(self.screen.display.size());
        if !ready.driver && sizes.is_some_and(|(now, drawn)| now != drawn) && self.progress.request_snapshot()
        {
            self.wire.reopen();
        }
        if std::mem::take(&mut self.may_have_lost_input) {
            self.report_lost_input(LostInput::Unknown);
        }
        if self.options.raw || !ready.tty || self.screen.is_lent() {
            return Ok(());
        }
        if !ready.driver && !ready.driver_name.is_empty() {
            view::print_message(&format!("{} drives; you watch", ready.driver_name));
        }
        self.screen.lend()
    }

    fn on_input(&mut self, bytes: &[u8]) -> Option<End> {
        if bytes.is_empty() {
            self.end_of_input();
            return None;
        }
        let Some(keyboard) = &mut self.keyboard else {
            self.forward(bytes);
            return None;
        };
        let typed = keyboard.push(&self.answers.filter(bytes));
        keyboard.take_digit().into_iter().for_each(|choice| self.questions.answer(choice));
        self.key_timeout_at = keyboard.is_waiting().then(|| Instant::now() + DETACH_KEY_TIMEOUT);
        // An observer has no other use for Ctrl-C (0x03), so it detaches. Typing the detach keys a second time detaches at once.
        if (self.options.observe && typed.forward.contains(&0x03))
            || (typed.detach && self.detach_deadline.is_some())
        {
            return Some(End::Detached);
        }
        // Input that begins with Escape (0x1b) may be the terminal's own focus or mouse report, or an answer to a query.
        if typed.forward.first().is_some_and(|first| *first != 0x1b) {
            self.end_greeting();
            if !self.progress.is_driver() && self.screen.is_lent() && self.notice.is_none() {
                self.show_notice(&format!(
                    "you watch; to type: stratavore attach {} --steal",
                    self.options.runner
                ));
            }
        }
        self.forward(&typed.forward);
        if typed.detach {
            self.detach_deadline = Some(Instant::now() + DETACH_TIMEOUT);
        }
        None
    }

    fn forward(&mut self, bytes: &[u8]) {
        if self.progress.is_driver() && self.detach_deadline.is_none() {
            self.progress.typing.push(bytes);
        }
    }

    fn end_of_input(&mut self) {
        self.is_input_closed = true;
        if self.keyboard.is_some() && self.tty {
            // The terminal is gone.
            self.detach_deadline = Some(Instant::now() + DETACH_TIMEOUT);
        } else if !self.tty && self.progress.is_driver() {
            self.progress.typing.finish();
        }
    }

    /// Sends pending input, as far as there is capacity.
    fn send_pending(&mut self) {
        if let (Some(lost_at), Some(sent_at)) = (self.wire.lost_at(), self.unacknowledged_at) {
            self.unacknowledged_at = None;
            self.may_have_lost_input |= lost_at.saturating_duration_since(sent_at) < INPUT_LOSS_WINDOW;
        }
        let Some(requests) = self.wire.requests() else {
            self.stalled_input = None;
            return;
        };
        while let Ok(permit) = requests.try_reserve() {
            let resize = self.resize.take().map(attach_request::Message::Resize);
            // The terminal's replies are part of the input, so "answered" is sent only after the input.
            let answered = || self.answers.last_answered.take().map(attach_request::Message::Answered);
            let Some(message) = resize.or_else(|| self.progress.next_input()).or_else(answered) else {
                break;
            };
            if matches!(message, attach_request::Message::Input(_)) {
                self.unacknowledged_at = Some(Instant::now());
            }
            permit.send(AttachRequest { message: Some(message) });
        }
        if self.unsent() == 0 || self.keyboard.is_none() {
            self.stalled_input = None;
        } else {
            self.stalled_input
                .get_or_insert_with(|| StalledInput { since: Instant::now(), is_reported: false });
        }
    }

    /// Handles SIGCONT. Another program may have used the terminal while this one was suspended, so set raw mode again and request a full
    /// screen.
    fn on_resume(&mut self) -> Result<Option<End>> {
        if self.screen.is_lent() {
            self.screen.restore_raw_mode()?;
            self.progress.request_snapshot();
            self.wire.reopen();
        }
        Ok(None)
    }
}
