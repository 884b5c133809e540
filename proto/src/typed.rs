//! Exactly-once delivery of typed input over connections that break. The sender numbers the bytes and keeps them in [`Typing`] until the
//! host has them; the host records its progress in [`Taken`]. Pure: no connection, no clock.

use std::collections::VecDeque;

use crate::v1::AttachTyped;
use crate::v1::attach_request::Message;

/// Bytes in one message.
const PIECE_BYTES: usize = 32 * 1024;

/// Maximum bytes in flight that the host has not confirmed: every hop may have to buffer this much for a program that does not read.
const UNCONFIRMED_MAX: usize = 256 * 1024;

/// Maximum callers whose input a host remembers. A caller that retries does so within seconds.
const INPUTS_MAX: usize = 1024;

/// Longest id of an input; a UUID has 36 characters.
pub const INPUT_ID_BYTES_MAX: usize = 64;

/// What a caller has typed, until the host has it.
#[derive(Debug)]
pub struct Typing {
    id: String,
    kept: VecDeque<u8>,
    /// Offset of the first kept byte.
    start: u64,
    /// Kept bytes that were sent over the current connection.
    sent: usize,
    /// Kept bytes that were sent over any connection.
    risked: usize,
    /// Bytes that were sent over the current connection without being counted.
    unsure: usize,
    way: Way,
    end: End,
}

/// Whether the current connection's route counts input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    /// There is no reply yet.
    Unknown,
    /// A host that counts.
    Counted,
    /// A hop on the route runs the first release, which only forwards bytes.
    Uncounted,
}

/// The end of the input, after its last byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Open,
    Reached,
    Said,
}

impl Typing {
    /// Nothing is typed yet. `id` is random.
    #[must_use]
    pub const fn new(id: String) -> Self {
        Self {
            id,
            kept: VecDeque::new(),
            start: 0,
            sent: 0,
            risked: 0,
            unsure: 0,
            way: Way::Unknown,
            end: End::Open,
        }
    }

    /// For [`AttachOpen::input_id`](crate::v1::AttachOpen::input_id).
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Takes what was typed.
    pub fn push(&mut self, bytes: &[u8]) {
        self.kept.extend(bytes);
    }

    /// No more will be typed, and the program must be told.
    pub fn finish(&mut self) {
        if self.end == End::Open {
            self.end = End::Reached;
        }
    }

    /// A connection is established; `taken` is what the host reported in its `AttachReady`. Returns the number of bytes whose arrival is
    /// unknown: they are discarded, since they might arrive twice.
    pub fn opened(&mut self, taken: Option<u64>) -> usize {
        self.sent = 0;
        if self.end == End::Said {
            self.end = End::Reached;
        }
        self.way = if taken.is_some() { Way::Counted } else { Way::Uncounted };
        let unsure = std::mem::take(&mut self.unsure);
        if taken.is_some_and(|taken| self.taken(taken)) {
            return unsure;
        }
        let doubtful = self.risked;
        self.forget(doubtful);
        // The host counts from a different offset: some input took another route, or the host has forgotten this input.
        self.start = taken.unwrap_or(self.start);
        unsure + doubtful
    }

    /// The host has everything before `offset`. False if that is impossible.
    pub fn taken(&mut self, offset: u64) -> bool {
        let had = offset.checked_sub(self.start).and_then(|had| usize::try_from(had).ok());
        let had = had.filter(|had| *had <= self.risked);
        had.map(|had| self.forget(had)).is_some()
    }

    fn forget(&mut self, first: usize) {
        drop(self.kept.drain(..first));
        self.start += first as u64;
        self.sent = self.sent.saturating_sub(first);
        self.risked = self.risked.saturating_sub(first);
    }

    /// The next message for the current connection.
    pub fn next_message(&mut self) -> Option<Message> {
        if !self.has_message() {
            return None;
        }
        if self.sent == self.kept.len() {
            self.end = End::Said;
            return Some(Message::CloseInput(true));
        }
        let until = self.sendable().min(self.sent + PIECE_BYTES);
        let data: Vec<u8> = self.kept.range(self.sent..until).copied().collect();
        let offset = self.start + self.sent as u64;
        self.sent = until;
        self.risked = self.risked.max(until);
        if self.way == Way::Counted {
            return Some(Message::Typed(AttachTyped { offset, data: data.into() }));
        }
        // Its arrival will never be confirmed.
        self.unsure += data.len();
        self.forget(until);
        Some(Message::Input(data.into()))
    }

    /// Whether [`Self::next_message`] has one.
    #[must_use]
    pub fn has_message(&self) -> bool {
        let is_end = self.end == End::Reached && self.sent == self.kept.len();
        self.way != Way::Unknown && (self.sent < self.sendable() || is_end)
    }

    fn sendable(&self) -> usize {
        if self.way == Way::Counted { self.kept.len().min(UNCONFIRMED_MAX) } else { self.kept.len() }
    }

    /// Whether the host confirms what it has received.
    #[must_use]
    pub fn is_counted(&self) -> bool {
        self.way == Way::Counted
    }

    /// Bytes that the host may not have.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.kept.len()
    }

    /// Another caller drives now: discards the input that has not arrived, and returns its size.
    pub fn give_up(&mut self) -> usize {
        let lost = self.kept.len();
        self.forget(lost);
        lost
    }
}

/// How much of each input a host has accepted.
#[derive(Debug, Default)]
pub struct Taken {
    /// Most recently used last.
    inputs: VecDeque<(String, u64)>,
}

impl Taken {
    /// How much of the input has arrived; `None` for an unknown input.
    #[must_use]
    pub fn of(&self, id: &str) -> Option<u64> {
        self.inputs.iter().rev().find(|(known, _)| known == id).map(|(_, taken)| *taken)
    }

    /// Tracks the input from now on, and returns how much of it has arrived. Over the limit, the least recently used input is forgotten,
    /// unless `in_use` says that its caller is connected.
    pub fn begin(&mut self, id: &str, in_use: impl Fn(&str) -> bool) -> u64 {
        if let Some(at) = self.inputs.iter().rposition(|(known, _)| known == id)
            && let Some(known) = self.inputs.remove(at)
        {
            let taken = known.1;
            self.inputs.push_back(known);
            return taken;
        }
        if self.inputs.len() >= INPUTS_MAX
            && let Some(at) = self.inputs.iter().position(|(known, _)| !in_use(known))
        {
            self.inputs.remove(at);
        }
        self.inputs.push_back((id.to_owned(), 0));
        0
    }

    /// The part of a piece that comes next; empty when the host already has it, or earlier bytes are missing.
    #[must_use]
    pub fn fresh<'a>(&self, id: &str, offset: u64, data: &'a [u8]) -> &'a [u8] {
        let had = self.of(id).and_then(|taken| taken.checked_sub(offset));
        had.and_then(|had| data.get(usize::try_from(had).ok()?..)).unwrap_or_default()
    }

    /// The program has been given this many more bytes of the input.
    pub fn add(&mut self, id: &str, bytes: usize) {
        if let Some((_, taken)) = self.inputs.iter_mut().rev().find(|(known, _)| known == id) {
            *taken += bytes as u64;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// One connection: the messages in flight to the host, and the answers in flight back.
    #[derive(Default)]
    struct Connection {
        up: VecDeque<Message>,
        down: VecDeque<u64>,
    }

    /// A caller, a host, and every connection there was between them.
    struct World {
        typing: Typing,
        typed: Vec<u8>,
        host: Taken,
        program: Vec<u8>,
        connections: Vec<Connection>,
        connected: bool,
        /// For how many bytes the caller was told that they may be missing.
        doubtful: usize,
        ends: usize,
    }

    #[derive(Debug, Clone)]
    enum Event {
        Type(u8),
        /// The caller writes a message.
        Write,
        /// The host reads a message, from the newest connection or from an abandoned one.
        Read(prop::sample::Index),
        /// An answer arrives.
        Answer,
        /// The connection breaks: messages in flight may or may not arrive.
        Cut {
            lost: bool,
        },
        Open,
    }

    impl World {
        fn new() -> Self {
            let typing = Typing::new("a".to_owned());
            let (typed, program, connections) = (Vec::new(), Vec::new(), Vec::new());
            let host = Taken::default();
            Self { typing, typed, host, program, connections, connected: false, doubtful: 0, ends: 0 }
        }

        fn open(&mut self, counted: bool) {
            self.connections.push(Connection::default());
            self.connected = true;
            let taken = counted.then(|| self.host.begin("a", |_| false));
            self.doubtful += self.typing.opened(taken);
        }

        /// Ten bytes are a piece here, so that pieces are cut as well.
        fn write(&mut self) -> bool {
            // Without a connection the caller takes no message: on an uncounted route it would be lost.
            let message = if self.connected { self.typing.next_message() } else { None };
            let Some(message) = message else { return false };
            let up = &mut self.connections.last_mut().unwrap().up;
            match message {
                Message::Typed(AttachTyped { offset, data }) => {
                    for (at, piece) in data.chunks(10).enumerate() {
                        let (offset, data) = (offset + at as u64 * 10, piece.to_vec().into());
                        up.push_back(Message::Typed(AttachTyped { offset, data }));
                    }
                }
                other => up.push_back(other),
            }
            true
        }

        fn read(&mut self, which: usize) -> bool {
            let Some(connection) = self.connections.get_mut(which) else { return false };
            match connection.up.pop_front() {
                Some(Message::Typed(AttachTyped { offset, data })) => {
                    let fresh = self.host.fresh("a", offset, &data);
                    self.program.extend_from_slice(fresh);
                    self.host.add("a", fresh.len());
                    connection.down.push_back(self.host.of("a").unwrap());
                }
                Some(Message::Input(data)) => self.program.extend_from_slice(&data),
                Some(Message::CloseInput(true)) => self.ends += 1,
                Some(other) => panic!("{other:?}"),
                None => return false,
            }
            true
        }

        fn answer(&mut self) -> bool {
            if !self.connected {
                return false;
            }
            let answer = self.connections.last_mut().and_then(|newest| newest.down.pop_front());
            answer.map(|taken| assert!(self.typing.taken(taken))).is_some()
        }

        fn happens(&mut self, event: &Event, counted: bool) {
            match event {
                Event::Type(bytes) => {
                    let next = self.typed.len();
                    let bytes: Vec<u8> = (next..next + usize::from(*bytes)).map(|at| at as u8).collect();
                    self.typed.extend_from_slice(&bytes);
                    self.typing.push(&bytes);
                }
                Event::Write => drop(self.write()),
                Event::Read(which) if !self.connections.is_empty() => {
                    self.read(which.index(self.connections.len()));
                }
                Event::Read(_) => {}
                Event::Answer => drop(self.answer()),
                Event::Cut { lost } => {
                    self.connected = false;
                    if let Some(newest) = self.connections.last_mut().filter(|_| *lost) {
                        newest.up.clear();
                    }
                }
                Event::Open => self.open(counted),
            }
        }

        /// Messages in flight on the newest connection are lost.
        fn leave(&mut self) {
            if let Some(newest) = self.connections.last_mut() {
                newest.up.clear();
            }
        }

        /// Finally, a connection that does not break.
        fn settle(&mut self) {
            self.typing.finish();
            self.open(true);
            let newest = self.connections.len() - 1;
            while self.write() || self.read(newest) || self.answer() {}
            assert_eq!((self.typing.waiting(), self.typing.has_message()), (0, false));
            assert!(self.ends > 0, "the program was not told of the end");
        }
    }

    fn event() -> impl Strategy<Value = Event> {
        prop_oneof![
            3 => any::<u8>().prop_map(Event::Type),
            4 => Just(Event::Write),
            6 => any::<prop::sample::Index>().prop_map(Event::Read),
            3 => Just(Event::Answer),
            1 => any::<bool>().prop_map(|lost| Event::Cut { lost }),
            2 => Just(Event::Open),
        ]
    }

    proptest! {
        #[test]
        fn whatever_breaks_typed_text_arrives_once_in_order_and_whole(
            events in prop::collection::vec(event(), 0..200),
        ) {
            let mut world = World::new();
            for event in &events {
                world.happens(event, true);
            }
            world.settle();
            prop_assert_eq!(&world.program, &world.typed);
            prop_assert_eq!(world.doubtful, 0);
        }

        /// During an upgrade some connections pass an old node or agent. Late pieces from abandoned connections are not covered: the
        /// host accepts input only from the newest one.
        #[test]
        fn where_some_do_not_count_nothing_comes_twice_and_what_may_be_missing_is_said(
            events in prop::collection::vec((event(), any::<bool>()), 0..60),
        ) {
            let mut world = World::new();
            for (event, counted) in &events {
                if matches!(event, Event::Cut { .. } | Event::Open) {
                    world.leave();
                }
                world.happens(event, *counted);
            }
            world.leave();
            world.settle();
            let mut rest = world.typed.iter();
            prop_assert!(world.program.iter().all(|byte| rest.any(|typed| typed == byte)), "doubled or out of order");
            let missing = world.typed.len() - world.program.len();
            prop_assert!(missing <= world.doubtful, "{} missing, {} said", missing, world.doubtful);
        }
    }

    #[test]
    fn no_more_is_sent_than_may_be_held_on_the_way() {
        let mut typing = Typing::new("a".to_owned());
        typing.push(&vec![b'x'; 2 * UNCONFIRMED_MAX]);
        typing.finish();
        assert_eq!(typing.next_message(), None, "nobody has replied yet");
        typing.opened(Some(0));
        while typing.next_message().is_some() {}
        assert_eq!(typing.sent, UNCONFIRMED_MAX);
        assert!(typing.taken(10));
        let Some(Message::Typed(piece)) = typing.next_message() else { panic!("there is room again") };
        assert_eq!((piece.offset, piece.data.len()), (UNCONFIRMED_MAX as u64, 10));
    }

    #[test]
    fn the_input_of_others_does_not_push_out_whoever_is_connected() {
        let mut host = Taken::default();
        host.begin("mine", |_| false);
        host.add("mine", 7);
        for other in 0..2 * INPUTS_MAX {
            host.begin(&other.to_string(), |id| id == "mine");
        }
        assert_eq!((host.of("mine"), host.of("0"), host.inputs.len()), (Some(7), None, INPUTS_MAX));
    }

    #[test]
    fn what_somebody_else_took_over_from_is_given_up_and_counted() {
        let mut typing = Typing::new("a".to_owned());
        typing.opened(Some(0));
        typing.push(b"abcdef");
        typing.next_message();
        assert!(typing.taken(2));
        assert_eq!(typing.give_up(), 4);
        // Driving again, over a new connection: the host resumes where it was.
        assert_eq!(typing.opened(Some(2)), 0);
        typing.push(b"x");
        assert_eq!(typing.next_message(), Some(Message::Typed(AttachTyped { offset: 2, data: "x".into() })));
    }
}
