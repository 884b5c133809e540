//! Delivers what a user types to a runner's terminal exactly once, over connections that may break. The sender (the caller) numbers the
//! bytes and keeps them in [`Typing`] until the host confirms them; the host records in [`AcceptedInput`] how many it has
//! received. Input sent this way is "counted". A shim outlives upgrades, and an old one takes only plain bytes, so the route
//! to it is "uncounted". An "input" is everything that one caller types under one random id. This module does no I/O and reads no clock.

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

/// The sender's side: buffers typed bytes until the host confirms them.
#[derive(Debug)]
pub struct Typing {
    id: String,
    buffer: VecDeque<u8>,
    /// Offset of the first buffered byte within the whole input.
    start: u64,
    /// How many of the buffered bytes were sent over the current connection.
    sent: usize,
    /// How many of the buffered bytes were sent over any connection, and so may have arrived.
    ever_sent: usize,
    /// Bytes that were sent over the current connection without being counted.
    sent_uncounted: usize,
    route: Route,
    end: End,
}

/// Whether the current connection's route counts input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Route {
    /// The host has not replied yet.
    Unknown,
    /// The host confirms the bytes that it receives.
    Counted,
    /// The runner's shim takes only plain bytes.
    Uncounted,
}

/// Whether the input has ended, and whether that has been sent over the current connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Open,
    Reached,
    Sent,
}

impl Typing {
    /// Creates an empty input. `id` must be random.
    #[must_use]
    pub const fn new(id: String) -> Self {
        Self {
            id,
            buffer: VecDeque::new(),
            start: 0,
            sent: 0,
            ever_sent: 0,
            sent_uncounted: 0,
            route: Route::Unknown,
            end: End::Open,
        }
    }

    /// For [`AttachOpen::input_id`](crate::v1::AttachOpen::input_id).
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Appends typed bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend(bytes);
    }

    /// Marks the end of the input. A `CloseInput` message follows the remaining bytes.
    pub fn finish(&mut self) {
        if self.end == End::Open {
            self.end = End::Reached;
        }
    }

    /// Call this for each new connection. `taken` is the byte count in the host's `AttachReady`, or `None` on an uncounted route.
    /// Returns the number of bytes that may have been lost. They are discarded, since resending could deliver them twice.
    pub fn on_connected(&mut self, taken: Option<u64>) -> usize {
        self.sent = 0;
        if self.end == End::Sent {
            self.end = End::Reached;
        }
        self.route = if taken.is_some() { Route::Counted } else { Route::Uncounted };
        let sent_uncounted = std::mem::take(&mut self.sent_uncounted);
        if taken.is_some_and(|taken| self.acknowledge_upto(taken)) {
            return sent_uncounted;
        }
        let maybe_lost = self.ever_sent;
        self.discard_front(maybe_lost);
        // The host counts from a different offset: some input took another route, or the host has forgotten this input.
        self.start = taken.unwrap_or(self.start);
        sent_uncounted + maybe_lost
    }

    /// Records that the host has everything before `offset`. Returns false if `offset` is outside the sent, unconfirmed range.
    pub fn acknowledge_upto(&mut self, offset: u64) -> bool {
        let received = offset.checked_sub(self.start).and_then(|received| usize::try_from(received).ok());
        let received = received.filter(|received| *received <= self.ever_sent);
        received.map(|received| self.discard_front(received)).is_some()
    }

    fn discard_front(&mut self, count: usize) {
        drop(self.buffer.drain(..count));
        self.start += count as u64;
        self.sent = self.sent.saturating_sub(count);
        self.ever_sent = self.ever_sent.saturating_sub(count);
    }

    /// The next message for the current connection.
    pub fn next_message(&mut self) -> Option<Message> {
        if !self.has_message() {
            return None;
        }
        if self.sent == self.buffer.len() {
            self.end = End::Sent;
            return Some(Message::CloseInput(true));
        }
        let until = self.sendable().min(self.sent + PIECE_BYTES);
        let data: Vec<u8> = self.buffer.range(self.sent..until).copied().collect();
        let offset = self.start + self.sent as u64;
        self.sent = until;
        self.ever_sent = self.ever_sent.max(until);
        if self.route == Route::Counted {
            return Some(Message::Typed(AttachTyped { offset, data: data.into() }));
        }
        // On an uncounted route the host never confirms, so do not keep the bytes.
        self.sent_uncounted += data.len();
        self.discard_front(until);
        Some(Message::Input(data.into()))
    }

    /// Whether [`Self::next_message`] would return a message.
    #[must_use]
    pub fn has_message(&self) -> bool {
        let is_end = self.end == End::Reached && self.sent == self.buffer.len();
        self.route != Route::Unknown && (self.sent < self.sendable() || is_end)
    }

    fn sendable(&self) -> usize {
        if self.route == Route::Counted { self.buffer.len().min(UNCONFIRMED_MAX) } else { self.buffer.len() }
    }

    /// Whether the host confirms what it has received.
    #[must_use]
    pub fn is_counted(&self) -> bool {
        self.route == Route::Counted
    }

    /// The number of buffered bytes, which the host has not confirmed yet.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.buffer.len()
    }

    /// Discards the unconfirmed input and returns its size. Call it when another caller has taken over the keyboard.
    pub fn discard_unconfirmed(&mut self) -> usize {
        let lost = self.buffer.len();
        self.discard_front(lost);
        lost
    }
}

/// How much of each input a host has accepted.
#[derive(Debug, Default)]
pub struct AcceptedInput {
    /// Most recently used last.
    inputs: VecDeque<(String, u64)>,
}

impl AcceptedInput {
    /// How much of the input has arrived; `None` for an unknown input.
    #[must_use]
    pub fn count_of(&self, id: &str) -> Option<u64> {
        self.inputs.iter().rev().find(|(known, _)| known == id).map(|(_, taken)| *taken)
    }

    /// Tracks the input from now on, and returns how much of it has arrived. Over the limit, the least recently used input is forgotten,
    /// unless `in_use` says that its caller is connected.
    pub fn start_tracking(&mut self, id: &str, in_use: impl Fn(&str) -> bool) -> u64 {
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

    /// Returns the part of `data` that the host has not received yet. It is also empty if bytes before `offset` are missing.
    #[must_use]
    pub fn new_bytes<'a>(&self, id: &str, offset: u64, data: &'a [u8]) -> &'a [u8] {
        let received = self.count_of(id).and_then(|taken| taken.checked_sub(offset));
        received.and_then(|received| data.get(usize::try_from(received).ok()?..)).unwrap_or_default()
    }

    /// Records that `bytes` more bytes of the input were passed to the program.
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
        host: AcceptedInput,
        program: Vec<u8>,
        connections: Vec<Connection>,
        connected: bool,
        /// How many bytes were reported to the caller as possibly lost.
        maybe_lost: usize,
        /// How many `CloseInput` messages the host has received.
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
            let host = AcceptedInput::default();
            Self { typing, typed, host, program, connections, connected: false, maybe_lost: 0, ends: 0 }
        }

        fn open(&mut self, counted: bool) {
            self.connections.push(Connection::default());
            self.connected = true;
            let taken = counted.then(|| self.host.start_tracking("a", |_| false));
            self.maybe_lost += self.typing.on_connected(taken);
        }

        /// Sends the caller's next message, split into pieces of ten bytes so that a broken connection can lose part of it.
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
                    let fresh = self.host.new_bytes("a", offset, &data);
                    self.program.extend_from_slice(fresh);
                    self.host.add("a", fresh.len());
                    connection.down.push_back(self.host.count_of("a").unwrap());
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
            answer.map(|taken| assert!(self.typing.acknowledge_upto(taken))).is_some()
        }

        fn apply(&mut self, event: &Event, counted: bool) {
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
        fn lose_in_flight(&mut self) {
            if let Some(newest) = self.connections.last_mut() {
                newest.up.clear();
            }
        }

        /// Ends the input and delivers the rest over a connection that does not break.
        fn deliver_rest(&mut self) {
            self.typing.finish();
            self.open(true);
            let newest = self.connections.len() - 1;
            while self.write() || self.read(newest) || self.answer() {}
            assert_eq!((self.typing.waiting(), self.typing.has_message()), (0, false));
            assert!(self.ends > 0, "the host never received `CloseInput`");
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
        fn typed_text_arrives_once_and_in_order_over_breaking_connections(
            events in prop::collection::vec(event(), 0..200),
        ) {
            let mut world = World::new();
            for event in &events {
                world.apply(event, true);
            }
            world.deliver_rest();
            prop_assert_eq!(&world.program, &world.typed);
            prop_assert_eq!(world.maybe_lost, 0);
        }

        /// Late pieces from abandoned connections are not covered: the host accepts input only from the newest one.
        #[test]
        fn uncounted_routes_duplicate_nothing_and_possible_losses_are_reported(
            events in prop::collection::vec((event(), any::<bool>()), 0..60),
        ) {
            let mut world = World::new();
            for (event, counted) in &events {
                if matches!(event, Event::Cut { .. } | Event::Open) {
                    world.lose_in_flight();
                }
                world.apply(event, *counted);
            }
            world.lose_in_flight();
            world.deliver_rest();
            let mut rest = world.typed.iter();
            prop_assert!(world.program.iter().all(|byte| rest.any(|typed| typed == byte)), "duplicated or out of order");
            let missing = world.typed.len() - world.program.len();
            prop_assert!(missing <= world.maybe_lost, "{} missing, {} reported", missing, world.maybe_lost);
        }
    }

    #[test]
    fn unconfirmed_bytes_in_flight_are_limited() {
        let mut typing = Typing::new("a".to_owned());
        typing.push(&vec![b'x'; 2 * UNCONFIRMED_MAX]);
        typing.finish();
        assert_eq!(typing.next_message(), None, "nothing may be sent before the host replies");
        typing.on_connected(Some(0));
        while typing.next_message().is_some() {}
        assert_eq!(typing.sent, UNCONFIRMED_MAX);
        assert!(typing.acknowledge_upto(10));
        let Some(Message::Typed(piece)) = typing.next_message() else {
            panic!("the acknowledgement should allow more to be sent")
        };
        assert_eq!((piece.offset, piece.data.len()), (UNCONFIRMED_MAX as u64, 10));
    }

    #[test]
    fn the_input_of_a_connected_caller_is_never_evicted() {
        let mut host = AcceptedInput::default();
        host.start_tracking("mine", |_| false);
        host.add("mine", 7);
        for other in 0..2 * INPUTS_MAX {
            host.start_tracking(&other.to_string(), |id| id == "mine");
        }
        assert_eq!(
            (host.count_of("mine"), host.count_of("0"), host.inputs.len()),
            (Some(7), None, INPUTS_MAX)
        );
    }

    #[test]
    fn unconfirmed_input_is_discarded_and_reported_after_a_takeover() {
        let mut typing = Typing::new("a".to_owned());
        typing.on_connected(Some(0));
        typing.push(b"abcdef");
        typing.next_message();
        assert!(typing.acknowledge_upto(2));
        assert_eq!(typing.discard_unconfirmed(), 4);
        // The caller gets the keyboard back over a new connection, and continues at the host's offset.
        assert_eq!(typing.on_connected(Some(2)), 0);
        typing.push(b"x");
        assert_eq!(typing.next_message(), Some(Message::Typed(AttachTyped { offset: 2, data: "x".into() })));
    }
}
