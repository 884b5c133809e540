//! Tracks how much output `stratavore attach` has shown and how much input the runner has received, so that a broken stream can be
//! reopened without losing or repeating a byte. This file does no I/O: it turns the stream's messages into actions, and builds the
//! request that opens the stream.
//!
//! An epoch identifies one start of the runner. A snapshot is a full picture of its screen. The driver is the one attached user who can
//! type.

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
    /// With `raw`, begin at the first byte of this start instead of at the current position.
    pub(crate) from_start: bool,
    /// Stdin and stdout are a terminal, so queries from the runner's program, such as for the cursor position, can be passed to it.
    pub(crate) answers: bool,
    /// The runner has a session, so `stratavore fork` can be suggested while it is unreachable.
    pub(crate) may_fork: bool,
    /// The runner whose coding agent's questions to the user are shown, by id or name. `None` if the runner has no session.
    pub(crate) questions_of: Option<String>,
}

/// The state of one attachment, over all its connections.
#[derive(Debug)]
pub(crate) struct Progress {
    options: AttachOptions,
    epoch: Option<Epoch>,
    /// Offset of the first byte that has not been shown.
    next_offset: Option<u64>,
    /// The last message was a snapshot at this offset; the next may be its continuation.
    snapshot_offset: Option<u64>,
    /// The user's screen is out of date, so the next open request asks for a snapshot.
    needs_snapshot: bool,
    /// Whether this user is the driver.
    driver: bool,
    /// The input that the runner has not acknowledged yet.
    pub(crate) typing: Typing,
    lost_input: Option<LostInput>,
}

/// Why typed input has not reached the runner.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LostInput {
    /// Input may be lost: it was sent to a host or node of an older release, which does not acknowledge input.
    Unknown,
    /// The user `by` has become the driver before the last `bytes` bytes had arrived.
    Replaced { by: String, bytes: usize },
}

/// What the caller must do for a message.
#[derive(Debug, PartialEq)]
pub(crate) enum AttachAction {
    /// The stream is established.
    Ready(AttachReady),
    /// Draw a whole screen, in place of `skipped` bytes of output. Further pieces of a large one are shown like output.
    Draw {
        snapshot: AttachSnapshot,
        skipped: u64,
    },
    /// Pass a query to the user's terminal.
    Ask(AttachQuery),
    /// Show output. The `lost` bytes before it are no longer in the runner's log.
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
            driver: false,
            typing,
            lost_input: None,
        }
    }

    /// Whether this user is the driver.
    pub(crate) fn is_driver(&self) -> bool {
        self.driver
    }

    /// The epoch of the start that is shown.
    pub(crate) fn epoch(&self) -> Option<Epoch> {
        self.epoch
    }

    /// The next input to send over the current connection.
    pub(crate) fn next_input(&mut self) -> Option<attach_request::Message> {
        if self.driver { self.typing.next_message() } else { None }
    }

    /// Whether [`Self::next_input`] has something.
    pub(crate) fn has_input(&self) -> bool {
        self.driver && self.typing.has_message()
    }

    /// The typed input that was lost since the last call.
    pub(crate) fn take_lost_input(&mut self) -> Option<LostInput> {
        self.lost_input.take()
    }

    /// The request that opens the stream, the first time or again. A user who was the driver takes that role back from the lost
    /// connection. A driver that was replaced continues as an observer.
    pub(crate) fn open_request(&self, size: Option<WindowSize>) -> AttachOpen {
        let from_start = (self.options.raw && self.options.from_start).then_some(0);
        let is_reopening = self.epoch.is_some();
        AttachOpen {
            runner: self.options.runner.clone(),
            epoch: self.epoch,
            observe: self.options.observe || (is_reopening && !self.driver),
            steal: if is_reopening { self.driver } else { self.options.steal },
            size: if self.options.raw { None } else { size },
            from_offset: self.next_offset.or(from_start).filter(|_| !self.needs_snapshot),
            raw: self.options.raw,
            input_id: self.typing.id().to_owned(),
            scrollback: self.next_offset.is_none(),
            answers: self.options.answers,
        }
    }

    /// Makes the next open request ask for a snapshot. Returns false if that was already requested, or if the output is raw and has no
    /// snapshots.
    pub(crate) fn request_snapshot(&mut self) -> bool {
        !self.options.raw && !std::mem::replace(&mut self.needs_snapshot, true)
    }

    /// Updates the progress with a message, and returns the action that it requires.
    pub(crate) fn on_message(&mut self, response: AttachResponse) -> AttachAction {
        use attach_response::Message;
        let previous_snapshot = self.snapshot_offset.take();
        match response.message {
            Some(Message::Ready(ready)) => {
                self.epoch = ready.epoch.or(self.epoch);
                // `ready.taken` is how much input the host has received. `opened` returns the number of bytes whose arrival is unknown.
                if ready.driver && self.typing.opened(ready.taken) > 0 {
                    self.lost_input = Some(LostInput::Unknown);
                }
                self.set_driver(ready.driver, &ready.driver_name);
                AttachAction::Ready(ready)
            }
            Some(Message::Snapshot(snapshot)) => {
                let shown_up_to = self.next_offset.replace(snapshot.offset).unwrap_or(snapshot.offset);
                (self.snapshot_offset, self.needs_snapshot) = (Some(snapshot.offset), false);
                if previous_snapshot == self.snapshot_offset {
                    return AttachAction::Show { data: snapshot.data, stderr: false, lost: 0 };
                }
                AttachAction::Draw { skipped: snapshot.offset.saturating_sub(shown_up_to), snapshot }
            }
            Some(Message::Query(query)) => AttachAction::Ask(query),
            Some(Message::Output(output)) => self.output(output),
            Some(Message::Driver(driver)) => {
                self.set_driver(driver.driver, &driver.driver_name);
                AttachAction::Nothing
            }
            Some(Message::Taken(taken)) => {
                // The host acknowledges all input before this offset.
                self.typing.taken(taken.offset);
                AttachAction::Nothing
            }
            Some(Message::Exit(exit)) => AttachAction::Ended(exit.exit.unwrap_or_default()),
            None => AttachAction::Nothing,
        }
    }

    /// Records whether this user is the driver. If the role is lost and `name` is empty, nobody has taken over: the runner has ended, and
    /// the exit message follows.
    fn set_driver(&mut self, is_driver: bool, name: &str) {
        let replaced = std::mem::replace(&mut self.driver, is_driver) && !is_driver && !name.is_empty();
        if replaced {
            self.lost_input = Some(LostInput::Replaced { by: name.to_owned(), bytes: self.typing.give_up() });
        }
    }

    fn output(&mut self, output: AttachOutput) -> AttachAction {
        let AttachOutput { mut data, offset, stderr } = output;
        let end = offset.saturating_add(data.len() as u64);
        let next = self.next_offset.unwrap_or(offset);
        let already_shown = next.saturating_sub(offset).min(data.len() as u64);
        // Bounded by the data's length, so it fits.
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
    fn a_terminal_begins_with_a_snapshot_and_resumes_from_its_offset() {
        let mut progress = progress(false, false);
        let size = Some(WindowSize { rows: 24, cols: 80 });
        let open = progress.open_request(size);
        assert_eq!((open.from_offset, open.epoch, open.size, open.raw), (None, None, size, false));
        progress.on_message(ready(true));
        progress.on_message(message(Message::Snapshot(AttachSnapshot { offset: 100, ..Default::default() })));
        assert_eq!(progress.on_message(output(100, "abc")), show("abc", 0));
        let again = progress.open_request(size);
        assert_eq!((again.from_offset, again.epoch.unwrap().index, again.steal), (Some(103), 7, true));
        progress.request_snapshot();
        assert_eq!(progress.open_request(size).from_offset, None);
    }

    #[test]
    fn a_large_snapshot_comes_in_pieces_and_a_later_one_says_what_it_skips() {
        let at = |offset| AttachSnapshot { data: "a".into(), offset, ..Default::default() };
        let mut progress = progress(false, false);
        assert!(progress.open_request(None).scrollback);
        let mut piece = |offset| progress.on_message(message(Message::Snapshot(at(offset))));
        assert_eq!(piece(5), AttachAction::Draw { snapshot: at(5), skipped: 0 });
        assert_eq!(piece(5), show("a", 0));
        assert_eq!(piece(9), AttachAction::Draw { snapshot: at(9), skipped: 4 });
        assert!(!progress.open_request(None).scrollback);
    }

    #[test]
    fn raw_bytes_begin_now_or_at_the_start_and_never_redraw() {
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
        let lost_input = LostInput::Replaced { by: "bob".to_owned(), bytes: 3 };
        assert_eq!((progress.take_lost_input(), progress.take_lost_input()), (Some(lost_input), None));
        let again = progress.open_request(None);
        assert!(!progress.is_driver() && !again.steal && again.observe, "bob is not replaced in turn");
    }

    #[test]
    fn unacknowledged_input_is_reported_as_possibly_lost() {
        let mut progress = progress(false, false);
        let counting = AttachReady { driver: true, taken: Some(0), ..Default::default() };
        progress.on_message(message(Message::Ready(counting)));
        progress.typing.push(b"abc");
        progress.next_input();
        progress.on_message(message(Message::Taken(AttachTaken { offset: 1 })));
        assert_eq!((progress.typing.waiting(), progress.take_lost_input()), (2, None));
        progress.on_message(ready(true));
        assert_eq!((progress.typing.waiting(), progress.take_lost_input()), (0, Some(LostInput::Unknown)));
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
