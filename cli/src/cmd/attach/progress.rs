//! Tracks how much output `stratavore attach` has shown and how much input the runner has received, so that a broken stream can
//! be reopened without losing or repeating a byte. This file does no I/O: it turns the stream's messages into actions, and
//! builds the request that opens the stream.
//!
//! A *snapshot* is a full picture of the runner's screen.

use bytes::Bytes;
use stratavore_proto::typed::Typing;
use stratavore_proto::v1::{
    AttachOpen, AttachOutput, AttachQuery, AttachReady, AttachResponse, AttachSnapshot, Epoch, Exit,
    WindowSize, attach_request, attach_response,
};
use uuid::Uuid;

/// The options of an attachment.
#[derive(Debug, Clone, Default)]
pub(crate) struct AttachOptions {
    /// The name or id of the runner.
    pub(crate) runner: String,
    /// Only watch, without becoming the driver.
    pub(crate) observe: bool,
    /// Become the driver even if another user is.
    pub(crate) steal: bool,
    /// Copy the raw output bytes, and never request a snapshot.
    pub(crate) raw: bool,
    /// With `raw`, begin at the first output byte of the current epoch instead of at the current position.
    pub(crate) from_start: bool,
    /// Whether stdin and stdout are a terminal. If so, that terminal can answer the queries that the runner's program sends as
    /// escape sequences, such as a request for the cursor position.
    pub(crate) can_answer_queries: bool,
    /// Whether to suggest `stratavore fork` while the runner is unreachable. It is set only if the runner has a session. `fork`
    /// lets the user continue in a copy of the session.
    pub(crate) suggests_fork: bool,
    /// Whether the runner was paused when the attachment began.
    pub(crate) is_paused: bool,
    /// The id or name of the runner, used to fetch the questions that its coding agent asks the user. `None` if the runner has no
    /// session.
    pub(crate) runner_for_questions: Option<String>,
}

/// The state of one attachment, over all its connections.
#[derive(Debug)]
pub(crate) struct Progress {
    options: AttachOptions,
    epoch: Option<Epoch>,
    /// Offset of the first byte that has not been shown.
    next_offset: Option<u64>,
    /// If the last message was a snapshot, its output offset. A large snapshot arrives as several consecutive messages with the
    /// same offset.
    snapshot_offset: Option<u64>,
    /// The user's screen is out of date, so the next open request asks for a snapshot.
    needs_snapshot: bool,
    /// Whether this user is the driver.
    is_driver: bool,
    /// The input that the runner has not acknowledged yet.
    pub(crate) typing: Typing,
    lost_input: Option<LostInput>,
}

/// Why typed input did not reach the runner, or might not have.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LostInput {
    /// It is unknown whether some input arrived. This happens if the runner's shim has no count of this input.
    Unconfirmed,
    /// Another user, named in `by`, became the driver while `bytes` bytes of this user's input were still unacknowledged.
    DriverReplaced { by: String, bytes: usize },
}

/// What the caller must do for a message.
#[derive(Debug, PartialEq)]
pub(crate) enum AttachAction {
    /// The stream is established.
    Ready(AttachReady),
    /// Draw a whole screen. It replaces `skipped` bytes of output that the user has not seen. If the snapshot arrives in several
    /// pieces, this is the first, and each further piece becomes a [`Self::Show`].
    Draw {
        snapshot: AttachSnapshot,
        skipped: u64,
    },
    /// Pass a query to the user's terminal.
    QueryTerminal(AttachQuery),
    /// Show output. `lost` is the number of bytes before `data` that cannot be shown, because the runner's output log no longer
    /// has them.
    Show {
        data: Bytes,
        stderr: bool,
        lost: u64,
    },
    Ended(Exit),
    Nothing,
}

impl Progress {
    /// Creates the state of an attachment that has shown nothing yet.
    pub(crate) fn new(options: AttachOptions) -> Self {
        let typing = Typing::new(Uuid::new_v4().to_string());
        Self {
            options,
            epoch: None,
            next_offset: None,
            snapshot_offset: None,
            needs_snapshot: false,
            is_driver: false,
            typing,
            lost_input: None,
        }
    }

    /// Whether this user is the driver.
    pub(crate) fn is_driver(&self) -> bool {
        self.is_driver
    }

    /// The epoch whose output is shown.
    pub(crate) fn epoch(&self) -> Option<Epoch> {
        self.epoch
    }

    /// The next input to send over the current connection.
    pub(crate) fn next_input(&mut self) -> Option<attach_request::Message> {
        if self.is_driver { self.typing.next_message() } else { None }
    }

    /// Whether [`Self::next_input`] would return a message.
    pub(crate) fn has_input(&self) -> bool {
        self.is_driver && self.typing.has_message()
    }

    /// Returns why typed input was lost, if any was lost since the last call.
    pub(crate) fn take_lost_input(&mut self) -> Option<LostInput> {
        self.lost_input.take()
    }

    /// Builds the request that opens or reopens the stream.
    ///
    /// After the driver's connection breaks, the host might still count that connection as the driver. So the driver reopens
    /// with `steal`, to take the role back. A user who was replaced as the driver reopens as an observer.
    pub(crate) fn open_request(&self, size: Option<WindowSize>) -> AttachOpen {
        let from_start = (self.options.raw && self.options.from_start).then_some(0);
        let is_reopening = self.epoch.is_some();
        AttachOpen {
            runner: self.options.runner.clone(),
            epoch: self.epoch,
            observe: self.options.observe || (is_reopening && !self.is_driver),
            steal: if is_reopening { self.is_driver } else { self.options.steal },
            size: if self.options.raw { None } else { size },
            from_offset: self.next_offset.or(from_start).filter(|_| !self.needs_snapshot),
            raw: self.options.raw,
            input_id: self.typing.id().to_owned(),
            // Ask for the lines that have scrolled off the screen only if nothing has been shown yet.
            scrollback: self.next_offset.is_none(),
            answers: self.options.can_answer_queries,
        }
    }

    /// Makes the next open request ask for a snapshot. Returns false if that was already requested, or if the output is raw and
    /// has no snapshots.
    pub(crate) fn request_snapshot(&mut self) -> bool {
        !self.options.raw && !std::mem::replace(&mut self.needs_snapshot, true)
    }

    /// Updates the progress with a message, and returns the action that it requires.
    pub(crate) fn on_message(&mut self, response: AttachResponse) -> AttachAction {
        use attach_response::Message;
        let previous_snapshot_offset = self.snapshot_offset.take();
        match response.message {
            Some(Message::Ready(ready)) => {
                self.epoch = ready.epoch.or(self.epoch);
                // `ready.taken` is the number of input bytes that the host has received. `on_connected` returns how many of the
                // bytes sent earlier might have been lost.
                if ready.driver && self.typing.on_connected(ready.taken) > 0 {
                    self.lost_input = Some(LostInput::Unconfirmed);
                }
                self.set_driver(ready.driver, &ready.driver_name);
                AttachAction::Ready(ready)
            }
            Some(Message::Snapshot(snapshot)) => {
                let shown_up_to = self.next_offset.replace(snapshot.offset).unwrap_or(snapshot.offset);
                (self.snapshot_offset, self.needs_snapshot) = (Some(snapshot.offset), false);
                if previous_snapshot_offset == self.snapshot_offset {
                    return AttachAction::Show { data: snapshot.data, stderr: false, lost: 0 };
                }
                AttachAction::Draw { skipped: snapshot.offset.saturating_sub(shown_up_to), snapshot }
            }
            Some(Message::Query(query)) => AttachAction::QueryTerminal(query),
            Some(Message::Output(output)) => self.on_output(output),
            Some(Message::Driver(change)) => {
                self.set_driver(change.driver, &change.driver_name);
                AttachAction::Nothing
            }
            Some(Message::Taken(taken)) => {
                // The host acknowledges all input before this offset.
                self.typing.acknowledge_upto(taken.offset);
                AttachAction::Nothing
            }
            Some(Message::Exit(exit)) => AttachAction::Ended(exit.exit.unwrap_or_default()),
            None => AttachAction::Nothing,
        }
    }

    /// Records whether this user is the driver. `driver_name` names the current driver. If this user loses the role and
    /// `driver_name` is empty, nobody has taken over: the runner has ended, and the exit message follows.
    fn set_driver(&mut self, is_driver: bool, driver_name: &str) {
        let replaced =
            std::mem::replace(&mut self.is_driver, is_driver) && !is_driver && !driver_name.is_empty();
        if replaced {
            self.lost_input = Some(LostInput::DriverReplaced {
                by: driver_name.to_owned(),
                bytes: self.typing.discard_unconfirmed(),
            });
        }
    }

    /// Drops the part of `output` that has already been shown, and returns the action for the rest.
    fn on_output(&mut self, output: AttachOutput) -> AttachAction {
        let AttachOutput { mut data, offset, stderr } = output;
        let end = offset.saturating_add(data.len() as u64);
        let next = self.next_offset.unwrap_or(offset);
        let already_shown = next.saturating_sub(offset).min(data.len() as u64);
        // `already_shown` is at most `data.len()`, so the conversion to `usize` cannot fail.
        drop(data.split_to(usize::try_from(already_shown).unwrap_or(0)));
        self.next_offset = Some(next.max(end));
        if data.is_empty() {
            return AttachAction::Nothing;
        }
        AttachAction::Show { data, stderr, lost: offset.saturating_sub(next) }
    }
}

#[cfg(test)]
mod tests {
    use stratavore_proto::v1::{AttachDriver, AttachExit, AttachTaken, attach_response::Message};

    use super::*;

    fn message(message: Message) -> AttachResponse {
        AttachResponse { message: Some(message) }
    }

    fn output(offset: u64, data: &'static str) -> AttachResponse {
        message(Message::Output(AttachOutput { data: data.into(), offset, stderr: false }))
    }

    fn show(data: &'static str, lost: u64) -> AttachAction {
        AttachAction::Show { data: data.into(), stderr: false, lost }
    }

    fn ready(driver: bool) -> AttachResponse {
        let epoch = Some(Epoch { incarnation: 1, index: 7 });
        message(Message::Ready(AttachReady { epoch, driver, tty: true, ..Default::default() }))
    }

    fn progress(raw: bool, from_start: bool) -> Progress {
        Progress::new(AttachOptions { runner: "r".to_owned(), raw, from_start, ..Default::default() })
    }

    #[test]
    fn a_terminal_attachment_begins_with_a_snapshot_and_resumes_after_the_shown_output() {
        let mut progress = progress(false, false);
        let size = Some(WindowSize { rows: 24, cols: 80 });
        let open = progress.open_request(size);
        assert_eq!((open.from_offset, open.epoch, open.size, open.raw), (None, None, size, false));
        progress.on_message(ready(true));
        progress.on_message(message(Message::Snapshot(AttachSnapshot { offset: 100, ..Default::default() })));
        assert_eq!(progress.on_message(output(100, "abc")), show("abc", 0));
        let reopen = progress.open_request(size);
        assert_eq!((reopen.from_offset, reopen.epoch.unwrap().index, reopen.steal), (Some(103), 7, true));
        progress.request_snapshot();
        assert_eq!(progress.open_request(size).from_offset, None);
    }

    #[test]
    fn a_large_snapshot_comes_in_pieces_and_a_later_snapshot_reports_the_skipped_bytes() {
        let snapshot_at = |offset| AttachSnapshot { data: "a".into(), offset, ..Default::default() };
        let mut progress = progress(false, false);
        assert!(progress.open_request(None).scrollback);
        let mut receive_piece = |offset| progress.on_message(message(Message::Snapshot(snapshot_at(offset))));
        assert_eq!(receive_piece(5), AttachAction::Draw { snapshot: snapshot_at(5), skipped: 0 });
        assert_eq!(receive_piece(5), show("a", 0));
        assert_eq!(receive_piece(9), AttachAction::Draw { snapshot: snapshot_at(9), skipped: 4 });
        assert!(!progress.open_request(None).scrollback);
    }

    #[test]
    fn raw_output_begins_at_the_current_or_first_byte_and_never_requests_a_snapshot() {
        assert_eq!(progress(true, false).open_request(None).from_offset, None);
        let mut progress = progress(true, true);
        assert_eq!(progress.open_request(None).from_offset, Some(0));
        progress.on_message(output(0, "ab"));
        progress.request_snapshot();
        assert_eq!(progress.open_request(None).from_offset, Some(2));
    }

    #[test]
    fn an_empty_output_sets_the_resume_offset() {
        let mut progress = progress(true, false);
        assert_eq!(progress.on_message(output(50, "")), AttachAction::Nothing);
        assert_eq!(progress.open_request(None).from_offset, Some(50));
    }

    #[test]
    fn repeated_output_is_skipped_and_a_gap_is_reported() {
        let mut progress = progress(true, false);
        assert_eq!(progress.on_message(output(10, "abcd")), show("abcd", 0));
        assert_eq!(progress.on_message(output(12, "cdef")), show("ef", 0));
        assert_eq!(progress.on_message(output(8, "xxab")), AttachAction::Nothing);
        assert_eq!(progress.on_message(output(20, "z")), show("z", 4));
    }

    #[test]
    fn a_replaced_driver_learns_of_lost_input_and_becomes_an_observer() {
        let options = AttachOptions { runner: "r".to_owned(), steal: true, ..Default::default() };
        let mut progress = Progress::new(options);
        assert!(progress.open_request(None).steal);
        progress.on_message(ready(true));
        progress.typing.push(b"abc");
        progress.on_message(message(Message::Driver(AttachDriver {
            driver: false,
            driver_name: "bob".to_owned(),
        })));
        let lost_input = LostInput::DriverReplaced { by: "bob".to_owned(), bytes: 3 };
        assert_eq!((progress.take_lost_input(), progress.take_lost_input()), (Some(lost_input), None));
        let reopen = progress.open_request(None);
        assert!(
            !progress.is_driver() && !reopen.steal && reopen.observe,
            "reopening must not take the driver role back from bob"
        );
    }

    #[test]
    fn unacknowledged_input_is_reported_as_possibly_lost() {
        let mut progress = progress(false, false);
        let acknowledging_host = AttachReady { driver: true, taken: Some(0), ..Default::default() };
        progress.on_message(message(Message::Ready(acknowledging_host)));
        progress.typing.push(b"abc");
        progress.next_input();
        progress.on_message(message(Message::Taken(AttachTaken { offset: 1 })));
        // `abc` was sent and one byte is acknowledged, so two bytes are unacknowledged.
        assert_eq!((progress.typing.waiting(), progress.take_lost_input()), (2, None));
        // This `Ready` message has no `taken` count.
        progress.on_message(ready(true));
        assert_eq!(
            (progress.typing.waiting(), progress.take_lost_input()),
            (0, Some(LostInput::Unconfirmed))
        );
    }

    #[test]
    fn the_exit_message_ends_the_attachment() {
        let exit = Exit { code: Some(3), ..Default::default() };
        let mut progress = progress(true, false);
        assert_eq!(
            progress.on_message(message(Message::Exit(AttachExit { exit: Some(exit.clone()) }))),
            AttachAction::Ended(exit)
        );
    }
}
