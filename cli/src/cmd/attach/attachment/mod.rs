//! The event loop of `stratavore attach`, which connects the user's terminal to a runner. The loop forwards typed input, shows
//! the runner's output, handles the detach keys and window changes, and shows notices over the last line. The loop talks to a
//! cluster node, which relays to the runner's host. If the runner is restarted, the loop ends.
//!
//! With `options.observe`, the user only watches. To *lend* the user's terminal is to put it in raw mode and show the runner's
//! screen on it. A *snapshot* is a full copy of that screen. `options.raw` is unrelated to the terminal's raw mode: it copies
//! the output unchanged, without snapshots.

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
use super::wire::{Event, ReconnectingStream, wait_for_capacity};
use crate::errors::Result;
use crate::term::detach::DetachParser;
use crate::term::input::{self, Input, Kind};
use crate::term::query_answers::PendingQueries;
use crate::term::raw;
use crate::view;

/// The loop stops reading stdin while this much input is undelivered, so a user who types or pastes has to wait. The loop then
/// cannot see the detach keys either, which is why the limit is large.
const UNDELIVERED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// How long an ordinary notice covers the last line.
const NOTICE_DURATION: Duration = Duration::from_secs(4);
/// How long the *greeting* is shown. The greeting is the first notice, which tells the user the detach keys.
const GREETING_DURATION: Duration = Duration::from_secs(2);

/// A single piece of output of at least this size removes the greeting early. Smaller output, such as a prompt, does not.
const GREETING_DISMISS_BYTES: usize = 2048;

/// The user detaches with a sequence of keys. Its first key is forwarded as ordinary input if no other key follows within this
/// time.
const DETACH_KEY_TIMEOUT: Duration = Duration::from_secs(1);

/// On detach, how long to wait for earlier input to be delivered. Typing the detach keys again ends the wait.
const DETACH_TIMEOUT: Duration = Duration::from_secs(3);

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
    wire: ReconnectingStream<'a>,
    /// The state that outlasts a reconnect, including the undelivered input (`progress.typing`).
    progress: Progress,
    /// Finds the detach keys in typed input. `None` if stdin is not a terminal.
    key_parser: Option<DetachParser>,
    /// When the parser stops waiting for the next detach key or for the end of a paste.
    key_timeout_at: Option<Instant>,
    /// Tracks the terminal's replies to queries from the runner's program, such as for the cursor position.
    query_replies: PendingQueries,
    input: Input,
    is_input_closed: bool,
    /// Whether the runner has a terminal. Otherwise it has pipes.
    runner_has_tty: bool,
    /// A new window size that still has to be sent.
    pending_resize: Option<WindowSize>,
    screen: Screen,
    /// Whether the user has been told that the connection is lost.
    is_loss_reported: bool,
    /// The text of the greeting. It is kept here until the first snapshot has been drawn.
    greeting: Option<String>,
    notice: Option<Notice>,
    /// The coding agent's open question, if the runner's screen does not show it. To answer, the user types the first detach key
    /// and then a digit.
    questions: Questions,
    /// Set while there is undelivered input and its delivery makes no progress.
    stalled_input: Option<StalledInput>,
    /// Set once the user has typed the detach keys. It is the deadline for delivering the remaining input.
    detach_deadline: Option<Instant>,
}

impl<'a> Attachment<'a> {
    /// Creates the event loop for a stream that is already open.
    pub(crate) fn new(
        options: AttachOptions,
        wire: ReconnectingStream<'a>,
        progress: Progress,
        key_parser: DetachParser,
        greeting: Option<String>,
        questions: Questions,
    ) -> Result<Self> {
        let kind = input::stdin_kind();
        let input = match kind {
            // Stdin is closed, or is something like /dev/null.
            Kind::Nothing => Input::Ignored,
            Kind::Terminal if options.raw => Input::Ignored,
            _ => Input::open()?,
        };
        let screen = Screen::open()?;
        let keyboard = (kind == Kind::Terminal).then_some(key_parser);
        Ok(Self {
            is_input_closed: matches!(input, Input::Ignored),
            options,
            wire,
            progress,
            key_parser: keyboard,
            key_timeout_at: None,
            query_replies: PendingQueries::default(),
            input,
            runner_has_tty: true,
            pending_resize: None,
            screen,
            is_loss_reported: false,
            greeting,
            notice: None,
            questions,
            stalled_input: None,
            detach_deadline: None,
        })
    }

    /// Returns the runner's current epoch. It is `None` until the host has reported it.
    pub(crate) fn epoch(&self) -> Option<Epoch> {
        self.progress.epoch()
    }

    /// The number of input bytes that the runner has not received yet.
    pub(crate) fn undelivered_bytes(&self) -> usize {
        self.progress.typing.waiting()
    }

    /// Runs until the user detaches or the runner ends. `first_message` was received when the stream was opened. The terminal
    /// is restored when the attachment is dropped.
    ///
    /// # Errors
    /// Fails if stdout is closed, or if the connection has a permanent error that reconnecting cannot fix.
    pub(crate) async fn run(&mut self, first_message: AttachResponse) -> Result<End> {
        let mut sigwinch = signal(SignalKind::window_change())?;
        let mut sigcont = signal(SignalKind::from_raw(SignalNumber::CONT.as_raw()))?;
        if let Some(end) = self.on_message(first_message)? {
            return Ok(end);
        }
        loop {
            if let Some(end) = self.handle_next_event(&mut sigwinch, &mut sigcont).await? {
                return Ok(end);
            }
        }
    }

    async fn handle_next_event(
        &mut self,
        sigwinch: &mut Signal,
        sigcont: &mut Signal,
    ) -> Result<Option<End>> {
        self.send_pending();
        self.screen.flush()?;
        if self.detach_deadline.is_some() && self.undelivered_bytes() == 0 {
            return Ok(Some(End::Detached));
        }
        // `wire` sends this request if it has to reopen the stream.
        let open_request = self.progress.open_request(self.window_size());
        let request_sender = self.wire.requests().cloned();
        let has_more_to_send = request_sender.is_some()
            && (self.pending_resize.is_some()
                || self.query_replies.last_answered.is_some()
                || self.progress.has_input());
        let should_read_stdin = !self.is_input_closed && self.undelivered_bytes() < UNDELIVERED_BYTES_MAX;
        // Cancel the key timeout while stdin is not read: the user might have typed the next detach key in time, unseen by the
        // parser.
        self.key_timeout_at.take_if(|_| !should_read_stdin);
        let next_timer_at = self.next_timer_at();
        tokio::select! {
            event = self.wire.next(&open_request) => self.on_event(event),
            typed = self.input.next(), if should_read_stdin => Ok(self.on_input(&typed?)),
            () = wait_for_capacity(request_sender.as_ref()), if has_more_to_send => Ok(None),
            _ = sigwinch.recv() => {
                self.pending_resize = self.window_size().filter(|_| self.progress.is_driver());
                self.fit_to_window();
                Ok(None)
            }
            refusal = self.questions.wait_for_update() => {
                self.on_question_update(refusal);
                Ok(None)
            }
            _ = sigcont.recv() => self.on_resume(),
            () = sleep_until(next_timer_at.unwrap_or_else(Instant::now)), if next_timer_at.is_some() => Ok(self.on_timer()),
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

    fn remove_notice(&mut self) {
        self.notice = None;
        self.screen.display.set_notice("");
    }

    fn end_greeting(&mut self) {
        if matches!(self.notice, Some(Notice::Greeting { .. })) {
            self.remove_notice();
        }
    }

    /// Adapts the display and the question overlay to the current window size.
    fn fit_to_window(&mut self) {
        self.screen.display.set_window(self.window_size().map(screen_size), self.progress.is_driver());
        self.screen.display.set_question(&self.questions.overlay(self.window_size(), self.has_answer_keys()));
    }

    /// Whether the user can answer a question with the digit keys.
    fn has_answer_keys(&self) -> bool {
        self.key_parser.is_some() && !self.options.observe && self.screen.is_lent()
    }

    /// Shows that the coding agent's open question has changed, or that the cluster has refused the user's answer.
    fn on_question_update(&mut self, refusal: Option<String>) {
        let digit_count = if self.has_answer_keys() { self.questions.digit_count() } else { 0 };
        self.key_parser.iter_mut().for_each(|parser| parser.set_answer_count(digit_count));
        let overlay = self.questions.overlay(self.window_size(), self.has_answer_keys());
        match refusal {
            Some(refusal) => self.show_notice(&refusal),
            None if self.screen.is_lent() => self.screen.display.set_question(&overlay),
            None => overlay.lines().for_each(|line| view::print_message(line.trim_end())),
        }
    }

    /// The size of the user's window, or `None` with `options.raw`.
    fn window_size(&self) -> Option<WindowSize> {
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
        let undelivered_before = self.undelivered_bytes();
        let action = self.progress.on_message(message);
        if self.undelivered_bytes() < undelivered_before {
            self.stalled_input = None;
        }
        if let Some(lost_input) = self.progress.take_lost_input() {
            self.report_lost_input(lost_input);
        }
        match action {
            AttachAction::Ready(ready) => self.on_ready(&ready)?,
            AttachAction::Draw { snapshot, skipped } => self.draw(&snapshot, skipped),
            AttachAction::QueryTerminal(query) => {
                self.screen.display.queue_query(&self.query_replies.register_query(query.id, &query.data))
            }
            AttachAction::Show { data, stderr, lost } => {
                if lost > 0 && self.options.raw {
                    view::print_message(&format!(
                        "{lost} bytes are missing here: they are no longer in the runner's log"
                    ));
                }
                self.screen.show(&data, stderr)?;
                if data.len() >= GREETING_DISMISS_BYTES || self.screen.display.is_cursor_on_last_row() {
                    self.end_greeting();
                }
            }
            AttachAction::Ended(exit) => return Ok(Some(End::Exited(exit))),
            AttachAction::Nothing => {}
        }
        Ok(None)
    }

    /// Draws a snapshot. `skipped` is the number of output bytes that were left out before it.
    fn draw(&mut self, snapshot: &AttachSnapshot, skipped: u64) {
        if skipped > 0 {
            let text =
                format!("{skipped} bytes skipped to catch up; see: stratavore logs {}", self.options.runner);
            self.screen.display.mark_gap(&text);
        }
        self.fit_to_window();
        let size = snapshot.size.map_or(stratavore_screen::DEFAULT_SIZE, screen_size);
        // The window might have been resized before the SIGWINCH handler was installed.
        self.pending_resize = self
            .window_size()
            .filter(|window| self.progress.is_driver() && screen_size(*window) != size)
            .or(self.pending_resize);
        self.screen.display.apply_snapshot(&snapshot.data, size, &snapshot.scrollback);
        if let Some(greeting) = self.greeting.take() {
            self.show_notice_as(Notice::Greeting { until: Instant::now() + GREETING_DURATION }, &greeting);
        }
    }

    fn report_lost_input(&mut self, lost_input: LostInput) {
        let text = match lost_input {
            LostInput::Unconfirmed => {
                "what you typed last may be missing: the host has not confirmed it".to_owned()
            }
            // Stdin is a pipe or a file, and has not been read to its end.
            LostInput::DriverReplaced { by, .. } if self.key_parser.is_none() && !self.is_input_closed => {
                self.is_input_closed = true;
                format!("{by} has taken over the keyboard; the rest of the input is not sent")
            }
            LostInput::DriverReplaced { by, bytes: 0 } => {
                format!("{by} has taken over the keyboard; you can only watch")
            }
            LostInput::DriverReplaced { by, bytes } => {
                format!(
                    "{by} has taken over the keyboard; the last {bytes} bytes that you typed did not arrive"
                )
            }
        };
        self.show_notice(&text);
    }

    /// Handles the host's first message on a new or reopened stream.
    fn on_ready(&mut self, ready: &AttachReady) -> Result<()> {
        self.runner_has_tty = ready.tty;
        if std::mem::take(&mut self.is_loss_reported) {
            if !self.screen.is_lent() {
                view::print_message("connected again");
            }
            if matches!(self.notice, Some(Notice::ConnectionLost)) {
                self.remove_notice();
            }
        }
        // If the driver has resized the runner's terminal meanwhile, reopen the stream to get a snapshot of the new size.
        // `request_snapshot` returns false if a snapshot is already requested, or if `options.raw` is set.
        let sizes = ready.size.map(screen_size).zip(self.screen.display.runner_screen_size());
        if !ready.driver
            && sizes.is_some_and(|(current, drawn)| current != drawn)
            && self.progress.request_snapshot()
        {
            self.wire.reopen();
        }
        if self.options.raw || !ready.tty || self.screen.is_lent() {
            return Ok(());
        }
        if !ready.driver && !ready.driver_name.is_empty() {
            view::print_message(&format!("{} has the keyboard; you can only watch", ready.driver_name));
        }
        self.screen.lend()
    }

    fn on_input(&mut self, bytes: &[u8]) -> Option<End> {
        if bytes.is_empty() {
            self.on_end_of_input();
            return None;
        }
        let Some(parser) = &mut self.key_parser else {
            self.queue_input(bytes);
            return None;
        };
        // After each query from the runner's program, this process asks the terminal for its device attributes. Their arrival
        // only marks the end of the terminal's reply to the query. The program did not ask for them, so they are removed from the
        // input.
        let typed = parser.push(&self.query_replies.strip_attribute_answers(bytes));
        parser.take_selected_answer().into_iter().for_each(|choice| self.questions.answer(choice));
        self.key_timeout_at = parser.needs_timeout().then(|| Instant::now() + DETACH_KEY_TIMEOUT);
        // Ctrl-C (0x03) detaches a user who only watches. Typing the detach keys a second time detaches without waiting for
        // undelivered input.
        if (self.options.observe && typed.forward.contains(&0x03))
            || (typed.detach && self.detach_deadline.is_some())
        {
            return Some(End::Detached);
        }
        // React only to real key presses. Input that begins with Escape (0x1b) might come from the terminal itself: a focus or
        // mouse report, or a reply to a query.
        if typed.forward.first().is_some_and(|first| *first != 0x1b) {
            self.end_greeting();
            if !self.progress.is_driver() && self.screen.is_lent() && self.notice.is_none() {
                self.show_notice(&format!(
                    "you can only watch; to type, run `stratavore attach {} --steal`",
                    self.options.runner
                ));
            }
        }
        self.queue_input(&typed.forward);
        if typed.detach {
            self.detach_deadline = Some(Instant::now() + DETACH_TIMEOUT);
        }
        None
    }

    fn queue_input(&mut self, bytes: &[u8]) {
        if self.progress.is_driver() && self.detach_deadline.is_none() {
            self.progress.typing.push(bytes);
        }
    }

    fn on_end_of_input(&mut self) {
        self.is_input_closed = true;
        if self.key_parser.is_some() && self.runner_has_tty {
            // End of input on a terminal means that the user's terminal was closed, so detach.
            self.detach_deadline = Some(Instant::now() + DETACH_TIMEOUT);
        } else if !self.runner_has_tty && self.progress.is_driver() {
            self.progress.typing.finish();
        }
    }

    /// Sends the new window size and the queued input, as far as the stream has capacity.
    fn send_pending(&mut self) {
        let Some(request_sender) = self.wire.requests() else {
            self.stalled_input = None;
            return;
        };
        while let Ok(permit) = request_sender.try_reserve() {
            let resize = self.pending_resize.take().map(attach_request::Message::Resize);
            // `Answered` tells the host that the terminal has finished replying to a query. The reply itself is part of the
            // input, so `Answered` must be sent after the input.
            let answered = || self.query_replies.last_answered.take().map(attach_request::Message::Answered);
            let Some(message) = resize.or_else(|| self.progress.next_input()).or_else(answered) else {
                break;
            };
            permit.send(AttachRequest { message: Some(message) });
        }
        if self.undelivered_bytes() == 0 || self.key_parser.is_none() {
            self.stalled_input = None;
        } else {
            self.stalled_input
                .get_or_insert_with(|| StalledInput { since: Instant::now(), is_warning_shown: false });
        }
    }

    /// Handles SIGCONT. Another program might have used the terminal while this process was suspended, so this sets raw mode
    /// again and requests a snapshot.
    fn on_resume(&mut self) -> Result<Option<End>> {
        if self.screen.is_lent() {
            self.screen.restore_raw_mode()?;
            self.progress.request_snapshot();
            self.wire.reopen();
        }
        Ok(None)
    }
}
