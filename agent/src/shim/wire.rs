//! The protocol between an agent and a *shim*, the process that owns one runner's terminal: the start request ([`Order`]) on stdin, and
//! frames on a Unix socket.
//!
//! A shim outlives several versions of the agent, so this protocol has its own version number and grows by addition only.
//! The body of an input or output frame is raw bytes; the rarer frames carry protobuf messages.
//! A frame is `u32 length (little endian, kind included) | u8 kind | body`.
//!
//! An *epoch* is one start of a runner. A *viewer* is a client that is attached to the runner's terminal, and the *driver* is the one
//! viewer that may type. The *fence* keeps a runner's processes together: a cgroup of its own (a *leaf*) or a PID namespace.

use prost::Message;
use stratavore_proto::v1;

/// The oldest version of the socket protocol that this build speaks.
pub const PROTOCOL_MIN: u32 = 1;
/// The newest version of the socket protocol that this build speaks.
pub const PROTOCOL_MAX: u32 = 1;

/// The longest frame that a shim accepts. It fits 64 KiB of pasted input and its header, and keeps a forged length from allocating
/// much.
pub const FRAME_BYTES_MAX: usize = 64 * 1024 + 64;

/// Longest frame from the shim: a snapshot of the largest screen with every cell styled stays below this.
pub const REPLY_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Longest start order: argv and environment are bounded to 512 KiB (rule P23 in docs/protocol.md), the rest is small.
pub const ORDER_BYTES_MAX: usize = 1024 * 1024;

/// Output bytes in one frame; the shim reads at most this much from the program at once.
pub const CHUNK_BYTES_MAX: usize = 64 * 1024;

/// Bytes of length and kind before the body.
pub const HEADER_BYTES: usize = 5;

/// The kinds of frames: below 64 to the shim, from 64 on from the shim. Numbers are never reused; an unknown one is answered with
/// [`kind::REFUSED`].
pub mod kind {
    pub const HELLO: u8 = 1;
    /// Subscribes to [`STATUS`] frames.
    pub const WATCH: u8 = 2;
    pub const ATTACH: u8 = 3;
    pub const INPUT: u8 = 4;
    pub const RESIZE: u8 = 5;
    pub const CLOSE_INPUT: u8 = 6;
    /// Makes this viewer the driver.
    pub const TAKE_DRIVER: u8 = 7;
    pub const STOP: u8 = 8;
    /// Asks for [`SCREEN_TEXT`].
    pub const SCREEN: u8 = 9;
    /// Input from a client that is not attached.
    pub const TYPE: u8 = 10;
    /// Tells the shim of an ended runner to exit.
    pub const REAP: u8 = 11;
    /// Sets a new deadline; answered with [`LEASED`].
    pub const LEASE: u8 = 12;
    /// `u64 offset | bytes`: *counted input*. The shim counts its bytes, so that it can be resent safely. A viewer may send it if its
    /// [`READY`] frame had a count.
    pub const TYPED: u8 = 13;
    /// As [`TYPE`], once for each request id; answered with [`TAKEN`]. Shims of the first release refuse it.
    pub const TYPE_ONCE: u8 = 14;
    /// The driver's terminal has answered a [`QUERY`]. Sent only to a shim that has sent one.
    pub const ANSWERED: u8 = 15;

    pub const WELCOME: u8 = 64;
    pub const STATUS: u8 = 65;
    /// Answers [`ATTACH`].
    pub const READY: u8 = 66;
    /// The content of the screen, for a viewer to draw.
    pub const SNAPSHOT: u8 = 67;
    /// `u64 offset | u8 stream | bytes`
    pub const OUTPUT: u8 = 68;
    pub const EXIT: u8 = 69;
    /// Tells a viewer who the driver is.
    pub const DRIVER: u8 = 70;
    pub const SCREEN_TEXT: u8 = 71;
    pub const DONE: u8 = 72;
    pub const REFUSED: u8 = 73;
    pub const LEASED: u8 = 74;
    /// How many bytes of counted input the program has been given.
    pub const TAKEN: u8 = 75;
    /// An escape sequence with which the program asks the driver's terminal for information.
    pub const QUERY: u8 = 76;
}

/// Which pipe a piece of output came from; a terminal has only `Out`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stream {
    Out,
    Err,
}

impl Stream {
    /// The byte in an output frame.
    #[must_use]
    pub const fn byte(self) -> u8 {
        match self {
            Self::Out => 0,
            Self::Err => 1,
        }
    }

    /// The inverse of [`Stream::byte`]; anything unknown counts as the first stream.
    #[must_use]
    pub const fn from_byte(byte: u8) -> Self {
        if byte == 1 { Self::Err } else { Self::Out }
    }
}

/// Everything a shim is told at its start, as one message on stdin up to end of file (environment included, so never in argv).
#[derive(Clone, PartialEq, Message)]
pub struct Order {
    #[prost(string, tag = "1")]
    pub runner: String,
    #[prost(message, optional, tag = "2")]
    pub epoch: Option<v1::Epoch>,
    /// The directory for the files of this epoch.
    #[prost(string, tag = "3")]
    pub dir: String,
    /// The Unix socket on which the shim listens.
    #[prost(string, tag = "4")]
    pub socket: String,
    /// argv; the agent has resolved an empty command to `$SHELL`.
    #[prost(string, repeated, tag = "5")]
    pub command: Vec<String>,
    /// The complete environment of the command.
    #[prost(message, repeated, tag = "6")]
    pub env: Vec<v1::EnvVar>,
    #[prost(string, tag = "7")]
    pub workdir: String,
    #[prost(bool, tag = "8")]
    pub tty: bool,
    #[prost(uint32, tag = "9")]
    pub rows: u32,
    #[prost(uint32, tag = "10")]
    pub cols: u32,
    /// The pause between the signals of a [`Stop`].
    #[prost(uint64, tag = "11")]
    pub kill_grace_ms: u64,
    #[prost(string, tag = "12")]
    pub boot_id: String,
    #[prost(message, optional, tag = "13")]
    pub fence: Option<FenceOrder>,
    /// The size of one file of the output log; 0 means the default.
    #[prost(uint64, tag = "14")]
    pub log_segment_bytes: u64,
    /// How many files of the output log are kept; 0 means the default.
    #[prost(uint32, tag = "15")]
    pub log_segments: u32,
    /// Absent: no deadline.
    #[prost(message, optional, tag = "16")]
    pub lease: Option<Lease>,
    #[prost(bool, tag = "17")]
    pub no_stdin: bool,
    /// The command's `oom_score_adj`; absent: the value that the shim has inherited.
    #[prost(sint32, optional, tag = "18")]
    pub oom_score_adj: Option<i32>,
    /// User and group of the command; absent: the shim's own.
    #[prost(uint32, optional, tag = "19")]
    pub uid: Option<u32>,
}

/// How long a runner may live without contact with the cluster's leader (rules P5, P9, P11).
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Lease {
    /// The time in ns of CLOCK_BOOTTIME by which all of the runner's processes are dead; 0 = never.
    #[prost(uint64, tag = "1")]
    pub deadline_ns: u64,
    /// Whether the runner keeps running without contact; if not, `hold_ms` says for how long it may run. The shim only stores both, so
    /// that a restarted agent can read them back.
    #[prost(bool, tag = "2")]
    pub keep: bool,
    #[prost(uint64, tag = "3")]
    pub hold_ms: u64,
}

/// A new deadline; answered with the resulting [`Lease`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct SetLease {
    /// As [`Lease::deadline_ns`]. A deadline earlier than the current one applies only with `lower`.
    #[prost(uint64, tag = "1")]
    pub deadline_ns: u64,
    /// Allows the deadline to move earlier. The agent sets it when the cluster ends a temporary extension of all deadlines (rule P13).
    #[prost(bool, tag = "2")]
    pub lower: bool,
}

/// How this runner's process tree is to be fenced and limited; the shim falls back to what works.
#[derive(Clone, PartialEq, Message)]
pub struct FenceOrder {
    /// Leaf of the cgroup v2 hierarchy to create; empty = none.
    #[prost(string, tag = "1")]
    pub cgroup: String,
    /// Whether to use a PID namespace when there is no leaf.
    #[prost(bool, tag = "2")]
    pub pid_namespace: bool,
    /// Whether to create that namespace inside a user namespace, which an agent that is not root needs.
    #[prost(bool, tag = "3")]
    pub user_namespace: bool,
    /// Control files to write after the leaf exists: (path, value).
    #[prost(message, repeated, tag = "4")]
    pub limits: Vec<ControlFile>,
    /// Cgroup v1 directories to create and join: the command enters them before it execs.
    #[prost(string, repeated, tag = "5")]
    pub join: Vec<String>,
    /// File that counts OOM kills (`memory.events` or `memory.oom_control`); empty = unknown.
    #[prost(string, tag = "6")]
    pub oom_counter: String,
    /// Used if `oom_counter` is empty: a file of the same format that also counts the kills of other processes.
    #[prost(string, tag = "7")]
    pub shared_oom_counter: String,
}

/// One value for one control file.
#[derive(Clone, PartialEq, Message)]
pub struct ControlFile {
    #[prost(string, tag = "1")]
    pub path: String,
    #[prost(string, tag = "2")]
    pub value: String,
}

/// First frame of every connection.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Hello {
    #[prost(uint32, tag = "1")]
    pub protocol_min: u32,
    #[prost(uint32, tag = "2")]
    pub protocol_max: u32,
}

/// Answer to [`Hello`].
#[derive(Clone, PartialEq, Message)]
pub struct Welcome {
    #[prost(uint32, tag = "1")]
    pub protocol: u32,
    #[prost(message, optional, tag = "2")]
    pub status: Option<Record>,
    /// Absent from shims that have no deadlines.
    #[prost(message, optional, tag = "3")]
    pub lease: Option<Lease>,
}

/// The state of one epoch as its shim knows it; the last one is the exit record.
#[derive(Clone, PartialEq, Message)]
pub struct Record {
    #[prost(message, optional, tag = "1")]
    pub observation: Option<v1::Observation>,
    /// Output bytes that never reached the log (disk full).
    #[prost(uint64, tag = "2")]
    pub dropped_bytes: u64,
    #[prost(string, tag = "3")]
    pub boot_id: String,
    /// A message for people, such as the error of a failed start.
    #[prost(string, tag = "4")]
    pub message: String,
}

/// Opens a viewer on this connection.
#[derive(Clone, PartialEq, Message)]
pub struct Attach {
    #[prost(message, optional, tag = "1")]
    pub open: Option<v1::AttachOpen>,
    #[prost(string, tag = "2")]
    pub viewer: String,
}

/// Stops the runner with SIGINT, SIGTERM and SIGKILL in turn, or with `force` by SIGKILL at once.
#[derive(Clone, PartialEq, Message)]
pub struct Stop {
    #[prost(bool, tag = "1")]
    pub force: bool,
    #[prost(string, tag = "2")]
    pub reason: String,
}

/// Input from a client that is not attached. With `steal` it is typed even while there is a driver.
#[derive(Clone, PartialEq, Message)]
pub struct Type {
    #[prost(bytes = "vec", tag = "1")]
    pub data: Vec<u8>,
    #[prost(bool, tag = "2")]
    pub steal: bool,
    #[prost(string, tag = "3")]
    pub viewer: String,
}

/// Like [`Type`], but typed only once however often it is sent with the same `request_id`.
#[derive(Clone, PartialEq, Message)]
pub struct TypeOnce {
    #[prost(string, tag = "1")]
    pub request_id: String,
    #[prost(message, optional, tag = "2")]
    pub input: Option<Type>,
}

/// A request was not carried out.
#[derive(Clone, PartialEq, Message)]
pub struct Refused {
    #[prost(string, tag = "1")]
    pub code: String,
    #[prost(string, tag = "2")]
    pub message: String,
}

/// The shim's report on stdout: that it is ready, or why it is not.
#[derive(Clone, PartialEq, Message)]
pub struct Readiness {
    #[prost(message, optional, tag = "1")]
    pub record: Option<Record>,
    /// Set when the shim itself could not start; nothing runs.
    #[prost(string, tag = "2")]
    pub error: String,
    /// Another shim holds the directory, or an exit record exists.
    #[prost(bool, tag = "3")]
    pub taken: bool,
}

/// One frame with a protobuf body.
pub fn frame<M: Message>(kind: u8, message: &M) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES + message.encoded_len());
    write_header(kind, message.encoded_len(), &mut out);
    message.encode_raw(&mut out);
    out
}

/// One frame with a raw body.
#[must_use]
pub fn raw_frame(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES + body.len());
    write_header(kind, body.len(), &mut out);
    out.extend_from_slice(body);
    out
}

/// One output frame. Its body is 8 bytes of offset, 1 byte for the stream, and the data.
#[must_use]
pub fn output_frame(offset: u64, stream: Stream, data: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES + 9 + data.len());
    write_header(kind::OUTPUT, 9 + data.len(), &mut out);
    out.extend_from_slice(&offset.to_le_bytes());
    out.push(stream.byte());
    out.extend_from_slice(data);
    out
}

/// One frame of counted input.
#[must_use]
pub fn typed_frame(offset: u64, data: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES + 8 + data.len());
    write_header(kind::TYPED, 8 + data.len(), &mut out);
    out.extend_from_slice(&offset.to_le_bytes());
    out.extend_from_slice(data);
    out
}

fn write_header(kind: u8, body_len: usize, out: &mut Vec<u8>) {
    let length = u32::try_from(body_len + 1).unwrap_or(u32::MAX);
    out.extend_from_slice(&length.to_le_bytes());
    out.push(kind);
}

/// Splits an output body into offset, stream and bytes; `None` when it is too short.
#[must_use]
pub fn parse_output(body: &[u8]) -> Option<(u64, Stream, &[u8])> {
    let (offset, rest) = body.split_first_chunk::<8>()?;
    let (stream, data) = rest.split_first()?;
    Some((u64::from_le_bytes(*offset), Stream::from_byte(*stream), data))
}

/// Splits the body of counted input into offset and bytes; `None` when it is too short.
#[must_use]
pub fn parse_typed(body: &[u8]) -> Option<(u64, &[u8])> {
    let (offset, data) = body.split_first_chunk::<8>()?;
    Some((u64::from_le_bytes(*offset), data))
}

/// Length of the first frame in `buffer` (header included), `None` while the header is incomplete.
///
/// # Errors
/// The announced length when it is zero or above `max`: the stream is unusable.
pub fn peek(buffer: &[u8], max: usize) -> Result<Option<usize>, usize> {
    let Some((length, _)) = buffer.split_first_chunk::<4>() else { return Ok(None) };
    let length = u32::from_le_bytes(*length) as usize;
    if length == 0 || length > max {
        return Err(length);
    }
    Ok(Some(length + 4))
}

/// Converts a terminal size to its protobuf message.
pub(super) fn size(size: stratavore_screen::Size) -> v1::WindowSize {
    v1::WindowSize { rows: size.rows.into(), cols: size.cols.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_output_frame_round_trips() {
        let frame = output_frame(77, Stream::Err, b"hello");
        assert_eq!(peek(&frame, FRAME_BYTES_MAX), Ok(Some(frame.len())));
        assert_eq!(frame[4], kind::OUTPUT);
        assert_eq!(parse_output(&frame[HEADER_BYTES..]), Some((77, Stream::Err, &b"hello"[..])));
    }

    #[test]
    fn counted_input_round_trips() {
        let frame = typed_frame(9, b"ls");
        assert_eq!((peek(&frame, FRAME_BYTES_MAX), frame[4]), (Ok(Some(frame.len())), kind::TYPED));
        assert_eq!(parse_typed(&frame[HEADER_BYTES..]), Some((9, &b"ls"[..])));
        assert_eq!(parse_typed(b"short"), None);
    }

    #[test]
    fn invalid_lengths_are_refused() {
        assert_eq!(peek(&[1, 0], 10), Ok(None));
        assert_eq!(peek(&[0, 0, 0, 0, 0], 10), Err(0));
        assert_eq!(peek(&[11, 0, 0, 0], 10), Err(11));
        assert_eq!(parse_output(b"short"), None);
    }
}
