//! Tracks an attached stream's progress in both directions. Pure: messages in, actions out. It also builds the next open request, so
//! that a lost connection resumes without a lost or duplicated byte.

use bytes::Bytes;
use stratavore_proto::typed::Typing;
use stratavore_proto::v1::{
    AttachOpen, AttachOutput, AttachQuery, AttachReady, AttachResponse, AttachSnapshot, Epoch, Exit,
    WindowSize, attach_request, attach_response,
};
use uuid::Uuid;

/// What was asked for on the command line.
#[derive(Debug, Clone, Default)]
pub(crate) struct AttachOptions {
    /// Id of the runner.
    pub(crate) runner: String,
    pub(crate) observe: bool,
    pub(crate) steal: bool,
    /// Bytes only, never a screen.
    pub(crate) raw: bool,
    /// With `raw`: from the epoch's first byte instead of from now.
    pub(crate) from_start: bool,
    /// Input and output are a terminal, which answers queries.
    pub(crate) answers: bool,
    /// It has a session.
    pub(crate) may_fork: bool,
    /// The name of its session in the inbox; none if it has no session.
    pub(crate) asks_as: Option<String>,
}

/// The state of one attachment, over all its connections.
#[derive(Debug)]
pub(crate) struct Progress {
    options: AttachOptions,
    epoch: Option<Epoch>,
    /// Offset of the first byte that has not been shown.
    next: Option<u64>,
    /// The last message was a snapshot at this offset; the next may be its continuation.
    drawing: Option<u64>,
    /// The next open asks for a snapshot.
    damaged: bool,
    driver: bool,
    /// What was typed here.
    pub(crate) typing: Typing,
    missing: Option<Missing>,
}

/// Typed text that the runner has not got.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Missing {
    /// Unknown: some of it was sent over a connection that does not count input.
    Perhaps,
    /// Another viewer drives now, and these bytes had not arrived.
    Replaced { by: String, bytes: usize },
}

/// What a message asks for.
#[derive(Debug, PartialEq)]
pub(crate) enum AttachAction {
    /// The stream stands.
    Ready(AttachReady),
    /// Draw a whole screen, in place of `skipped` bytes of output. Further pieces of a large one are shown like output.
    Draw {
        snapshot: AttachSnapshot,
        skipped: u64,
    },
    /// Ask the terminal.
    Ask(AttachQuery),
    /// Show bytes; `lost` ones before them can no longer be had.
    Show {
        data: Bytes,
        stderr: bool,
        lost: u64,
    },
    Ended(Exit),
    Nothing,
}

impl Progress {
    /// Nothing has been shown.
    pub(crate) fn new(options: AttachOptions) -> Self {
        let typing = Typing::new(Uuid::new_v4().to_string());
        Self {
            options,
            epoch: None,
            next: None,
            drawing: None,
            damaged: false,
            driver: false,
            typing,
            missing: None,
        }
    }

    /// Whether what is typed reaches the runner.
    pub(crate) fn drives(&self) -> bool {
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
    pub(crate) fn take_missing(&mut self) -> Option<Missing> {
        self.missing.take()
    }

    /// The request that opens the stream, the first time or again. A viewer that was the driver takes that role back from its own lost
    /// connection. A driver that was replaced continues as an observer.
    pub(crate) fn open(&self, size: Option<WindowSize>) -> AttachOpen {
        let from_start = (self.options.raw && self.options.from_start).then_some(0);
        let again = self.epoch.is_some();
        AttachOpen {
            runner: self.options.runner.clone(),
            epoch: self.epoch,
            observe: self.options.observe || (again && !self.driver),
            steal: if again { self.driver } else { self.options.steal },
            size: if self.options.raw { None } else { size },
            from_offset: self.next.or(from_start).filter(|_| !self.damaged),
            raw: self.options.raw,
            input_id: self.typing.id().to_owned(),
            scrollback: self.next.is_none(),
            answers: self.options.answers,
        }
    }

    /// The screen was damaged on our side; the next open asks for a full one. Byte streams continue unchanged. False when that changes
    /// nothing.
    pub(crate) fn redraw(&mut self) -> bool {
        !self.options.raw && !std::mem::replace(&mut self.damaged, true)
    }

    /// Takes a message.
    pub(crate) fn on(&mut self, response: AttachResponse) -> AttachAction {
        use attach_response::Message;
        let drawing = self.drawing.take();
        match response.message {
            Some(Message::Ready(ready)) => {
                self.epoch = ready.epoch.or(self.epoch);
                if ready.driver && self.typing.opened(ready.taken) > 0 {
                    self.missing = Some(Missing::Perhaps);
                }
                self.drives_now(ready.driver, &ready.driver_name);
                AttachAction::Ready(ready)
            }
            Some(Message::Snapshot(snapshot)) => {
                let shown = self.next.replace(snapshot.offset).unwrap_or(snapshot.offset);
                (self.drawing, self.damaged) = (Some(snapshot.offset), false);
                if drawing == self.drawing {
                    return AttachAction::Show { data: snapshot.data, stderr: false, lost: 0 };
                }
                AttachAction::Draw { skipped: snapshot.offset.saturating_sub(shown), snapshot }
            }
            Some(Message::Query(query)) => AttachAction::Ask(query),
            Some(Message::Output(output)) => self.output(output),
            Some(Message::Driver(driver)) => {
                self.drives_now(driver.driver, &driver.driver_name);
                AttachAction::Nothing
            }
            Some(Message::Taken(taken)) => {
                self.typing.taken(taken.offset);
                AttachAction::Nothing
            }
            Some(Message::Exit(exit)) => AttachAction::Ended(exit.exit.unwrap_or_default()),
            None => AttachAction::Nothing,
        }
    }

    /// Without a name there is no other driver: the runner has ended, and reports that next.
    fn drives_now(&mut self, we: bool, name: &str) {
        let replaced = std::mem::replace(&mut self.driver, we) && !we && !name.is_empty();
        if replaced {
            self.missing = Some(Missing::Replaced { by: name.to_owned(), bytes: self.typing.give_up() });
        }
    }

    fn output(&mut self, output: AttachOutput) -> AttachAction {
        let AttachOutput { mut data, offset, stderr } = output;
        let end = offset.saturating_add(data.len() as u64);
        let next = self.next.unwrap_or(offset);
        let shown = next.saturating_sub(offset).min(data.len() as u64);
        // Bounded by the data's length, so it fits.
        drop(data.split_to(usize::try_from(shown).unwrap_or(0)));
        self.next = Some(next.max(end));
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
    fn a_terminal_begins_with_a_snapshot_and_goes_on_from_its_offset() {
        let mut progress = progress(false, false);
        let size = Some(WindowSize { rows: 24, cols: 80 });
        let open = progress.open(size);
        assert_eq!((open.from_offset, open.epoch, open.size, open.raw), (None, None, size, false));
        progress.on(ready(true));
        progress.on(message(Message::Snapshot(AttachSnapshot { offset: 100, ..Default::default() })));
        assert_eq!(progress.on(output(100, "abc")), show("abc", 0));
        let again = progress.open(size);
        assert_eq!((again.from_offset, again.epoch.unwrap().index, again.steal), (Some(103), 7, true));
        progress.redraw();
        assert_eq!(progress.open(size).from_offset, None);
    }

    #[test]
    fn a_large_snapshot_comes_in_pieces_and_a_later_one_says_what_it_skips() {
        let at = |offset| AttachSnapshot { data: "a".into(), offset, ..Default::default() };
        let mut progress = progress(false, false);
        assert!(progress.open(None).scrollback);
        let mut piece = |offset| progress.on(message(Message::Snapshot(at(offset))));
        assert_eq!(piece(5), AttachAction::Draw { snapshot: at(5), skipped: 0 });
        assert_eq!(piece(5), show("a", 0));
        assert_eq!(piece(9), AttachAction::Draw { snapshot: at(9), skipped: 4 });
        assert!(!progress.open(None).scrollback);
    }

    #[test]
    fn raw_bytes_begin_now_or_at_the_start_and_never_redraw() {
        assert_eq!(progress(true, false).open(None).from_offset, None);
        let mut progress = progress(true, true);
        assert_eq!(progress.open(None).from_offset, Some(0));
        progress.on(output(0, "ab"));
        progress.redraw();
        assert_eq!(progress.open(None).from_offset, Some(2));
    }

    #[test]
    fn an_empty_output_pins_where_now_is() {
        let mut progress = progress(true, false);
        assert_eq!(progress.on(output(50, "")), AttachAction::Nothing);
        assert_eq!(progress.open(None).from_offset, Some(50));
    }

    #[test]
    fn overlap_is_cut_and_a_gap_is_said() {
        let mut progress = progress(true, false);
        assert_eq!(progress.on(output(10, "abcd")), show("abcd", 0));
        assert_eq!(progress.on(output(12, "cdef")), show("ef", 0));
        assert_eq!(progress.on(output(8, "xxab")), AttachAction::Nothing);
        assert_eq!(progress.on(output(20, "z")), show("z", 4));
    }

    #[test]
    fn whoever_is_replaced_learns_what_is_missing_and_goes_on_watching() {
        let options = AttachOptions { runner: "r".to_owned(), steal: true, ..Default::default() };
        let mut progress = Progress::new(options);
        assert!(progress.open(None).steal);
        progress.on(ready(true));
        progress.typing.push(b"abc");
        progress.on(message(Message::Driver(AttachDriver { driver: false, driver_name: "bob".to_owned() })));
        let missing = Missing::Replaced { by: "bob".to_owned(), bytes: 3 };
        assert_eq!((progress.take_missing(), progress.take_missing()), (Some(missing), None));
        let again = progress.open(None);
        assert!(!progress.drives() && !again.steal && again.observe, "bob is not replaced in turn");
    }

    #[test]
    fn what_went_where_nobody_counts_may_be_missing() {
        let mut progress = progress(false, false);
        let counting = AttachReady { driver: true, taken: Some(0), ..Default::default() };
        progress.on(message(Message::Ready(counting)));
        progress.typing.push(b"abc");
        progress.next_input();
        progress.on(message(Message::Taken(AttachTaken { offset: 1 })));
        assert_eq!((progress.typing.waiting(), progress.take_missing()), (2, None));
        progress.on(ready(true));
        assert_eq!((progress.typing.waiting(), progress.take_missing()), (0, Some(Missing::Perhaps)));
    }

    #[test]
    fn the_end_comes_with_its_exit() {
        let exit = Exit { code: Some(3), ..Default::default() };
        let mut progress = progress(true, false);
        assert_eq!(
            progress.on(message(Message::Exit(AttachExit { exit: Some(exit.clone()) }))),
            AttachAction::Ended(exit)
        );
    }
}
