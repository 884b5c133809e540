//! The protocol between a shim and the host agent. The agent sends the start request ([`Order`]) to the shim's stdin. The shim
//! starts the runner's process, called the *command* here. After that, agent and shim exchange frames on a Unix socket.
//!
//! A shim keeps running while the agent is upgraded, so this protocol has its own version number and grows by addition only. A
//! frame is `u32 length (little endian, kind included) | u8 kind | body`. The body of an input or output frame is raw bytes; the
//! rarer frames carry protobuf messages.
//!
//! A *viewer* is a client that is attached to the runner's terminal.

use prost::Message;
use stratavore_proto::v1;

/// The oldest version of the socket protocol that this build speaks.
pub const PROTOCOL_MIN: u32 = 1;
/// The newest version of the socket protocol that this build speaks.
pub const PROTOCOL_MAX: u32 = 1;

/// The longest frame that a shim accepts. It has room for 64 KiB of pasted input plus a header. The limit prevents a forged
/// length field from causing a large allocation.
pub const REQUEST_BYTES_MAX: usize = 64 * 1024 + 64;

/// The longest frame that a shim sends. It has room for a snapshot of the largest screen with every cell styled.
pub const REPLY_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The longest encoded [`Order`]. Its argv and environment are limited to 512 KiB (rule P23 in docs/internals/protocol.md), and the rest is
/// small.
pub const ORDER_BYTES_MAX: usize = 1024 * 1024;

/// The most output bytes in one frame. The shim reads at most this much of the command's output at once.
pub const CHUNK_BYTES_MAX: usize = 64 * 1024;

/// The size of a frame's header, which holds the length and the kind.
pub const HEADER_BYTES: usize = 5;

/// The kinds of frames. Kinds below 64 are sent to the shim, and the others are sent by the shim. Numbers are never reused. The
/// shim answers an unknown kind with [`kind::REFUSED`].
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
    pub const GET_SCREEN_TEXT: u8 = 9;
    /// Input from a client that is not attached.
    pub const SEND_INPUT: u8 = 10;
    /// Tells the shim to exit. The runner must have ended.
    pub const DISMISS: u8 = 11;
    /// Sets the runner's *lease*, the deadline by which it must be dead; answered with [`CURRENT_LEASE`]. The agent keeps
    /// postponing the deadline while it has contact with the cluster's leader.
    pub const SET_LEASE: u8 = 12;
    /// Input that is safe to resend, as `u64 offset | bytes`. The viewer gives an input id when it attaches. The shim counts the
    /// bytes that it has accepted under that id, across reconnections, and uses the offset to skip repeated bytes.
    /// [`ATTACHED`] carries the count so far. If it carries no count, the shim does not count this viewer's input, and the viewer
    /// must not send `COUNTED_INPUT`.
    pub const COUNTED_INPUT: u8 = 13;
    /// Like [`SEND_INPUT`], but takes effect only once for each request id; answered with [`INPUT_COUNT`]. An older shim does not
    /// know this kind and refuses it. The agent then falls back to [`SEND_INPUT`].
    pub const SEND_INPUT_ONCE: u8 = 14;
    /// The driver's terminal has answered a [`QUERY`]. Sent only to a shim that has sent a query.
    pub const QUERY_ANSWERED: u8 = 15;
    /// Suspends the runner's processes, or lets them continue. The body is a boolean.
    pub const SET_PAUSED: u8 = 16;

    pub const WELCOME: u8 = 64;
    pub const STATUS: u8 = 65;
    /// Answers [`ATTACH`].
    pub const ATTACHED: u8 = 66;
    /// The content of the screen, for a viewer to draw.
    pub const SNAPSHOT: u8 = 67;
    /// `u64 offset | u8 stream | bytes`
    pub const OUTPUT: u8 = 68;
    /// Tells a viewer that the runner has ended.
    pub const EXIT: u8 = 69;
    /// Tells a viewer who the driver is.
    pub const DRIVER: u8 = 70;
    pub const SCREEN_TEXT: u8 = 71;
    /// The answer to a successful request that has no result.
    pub const DONE: u8 = 72;
    pub const REFUSED: u8 = 73;
    pub const CURRENT_LEASE: u8 = 74;
    /// How many bytes the shim has accepted from one sender of [`COUNTED_INPUT`], or for one [`SEND_INPUT_ONCE`] request.
    pub const INPUT_COUNT: u8 = 75;
    /// An escape sequence with which the command asks the driver's terminal for information.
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

    /// The inverse of [`Stream::byte`]; an unknown byte gives `Out`.
    #[must_use]
    pub const fn from_byte(byte: u8) -> Self {
        if byte == 1 { Self::Err } else { Self::Out }
    }
}

/// The request to start a runner. The shim reads it from stdin until end of file. The request contains the command's
/// environment, so it is not passed in the shim's arguments, which other users can see.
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
    /// The command's argv. If the user gave no command, the agent has filled in `$SHELL`.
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
    /// The kernel's id for the current boot of the host.
    #[prost(string, tag = "12")]
    pub boot_id: String,
    #[prost(message, optional, tag = "13")]
    pub fence: Option<FenceSettings>,
    /// The size of one file of the output log; 0 means the default.
    #[prost(uint64, tag = "14")]
    pub log_segment_bytes: u64,
    /// How many files of the output log are kept; 0 means the default.
    #[prost(uint32, tag = "15")]
    pub log_segments: u32,
    /// If absent, the runner has no deadline.
    #[prost(message, optional, tag = "16")]
    pub lease: Option<Lease>,
    #[prost(bool, tag = "17")]
    pub no_stdin: bool,
    /// The command's `oom_score_adj`. If absent, the command gets the value that the shim has inherited.
    #[prost(sint32, optional, tag = "18")]
    pub oom_score_adj: Option<i32>,
    /// The command's user id, which is also used as its group id. If absent, the command runs as the same user as the shim.
    #[prost(uint32, optional, tag = "19")]
    pub uid: Option<u32>,
    /// See [`v1::RunnerStart::restarts_after_full_disk`].
    #[prost(bool, tag = "20")]
    pub restarts_after_full_disk: bool,
}

/// How long a runner is allowed to live without contact with the cluster's leader (rules P5, P9, P11).
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Lease {
    /// The time by which all of the runner's processes must be dead, in nanoseconds of CLOCK_BOOTTIME. 0 means no deadline.
    #[prost(uint64, tag = "1")]
    pub deadline_ns: u64,
    /// Whether the runner keeps running indefinitely without contact with the leader. The shim does not act on this field or on
    /// `hold_ms`. It stores them so that a restarted agent can read them back.
    #[prost(bool, tag = "2")]
    pub keep: bool,
    /// How long the runner is allowed to run without contact, if `keep` is false.
    #[prost(uint64, tag = "3")]
    pub hold_ms: u64,
    /// Whether the runner is frozen at its deadline instead of being stopped, if its fence allows that (rule P31).
    #[prost(bool, tag = "4")]
    pub freezes: bool,
}

/// A new deadline; answered with the resulting [`Lease`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct SetLease {
    /// As [`Lease::deadline_ns`]. A deadline earlier than the current one applies only if `lower` is set.
    #[prost(uint64, tag = "1")]
    pub deadline_ns: u64,
    /// Allows the deadline to move earlier. The agent sets it when the cluster ends a temporary extension of all deadlines (rule
    /// P13).
    #[prost(bool, tag = "2")]
    pub lower: bool,
    /// Whether the runner has certainly not been replaced. Without this, a new deadline ends a frozen runner (rule P31).
    #[prost(bool, tag = "3")]
    pub may_thaw: bool,
}

/// The fence and the resource limits for a runner's processes. If one kind of fence cannot be set up, the shim falls back to a
/// weaker one.
#[derive(Clone, PartialEq, Message)]
pub struct FenceSettings {
    /// The cgroup v2 directory to create for the runner, or empty for none.
    #[prost(string, tag = "1")]
    pub cgroup: String,
    /// Whether to use a PID namespace if the runner gets no v2 cgroup.
    #[prost(bool, tag = "2")]
    pub pid_namespace: bool,
    /// Whether to create that namespace inside a user namespace. This is necessary if the agent does not run as root.
    #[prost(bool, tag = "3")]
    pub user_namespace: bool,
    /// The cgroup control files to write once the cgroups exist.
    #[prost(message, repeated, tag = "4")]
    pub limits: Vec<ControlFile>,
    /// Cgroup v1 directories to create and join: the command enters them before it execs.
    #[prost(string, repeated, tag = "5")]
    pub v1_cgroups: Vec<String>,
    /// The file that counts the runner's OOM kills (`memory.events` or `memory.oom_control`), or empty if none is known.
    #[prost(string, tag = "6")]
    pub oom_counter: String,
    /// Used if `oom_counter` is empty: a file of the same format that also counts OOM kills of unrelated processes.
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
    pub status: Option<EpochStatus>,
    /// Absent if the shim is too old to support deadlines.
    #[prost(message, optional, tag = "3")]
    pub lease: Option<Lease>,
}

/// The status of one epoch, as its shim knows it. The final status, which says how the runner ended, is called the *exit record*.
#[derive(Clone, PartialEq, Message)]
pub struct EpochStatus {
    /// The part of the status that is reported to the cluster.
    #[prost(message, optional, tag = "1")]
    pub observation: Option<v1::Observation>,
    /// The number of output bytes that are missing from the output log because the disk was full.
    #[prost(uint64, tag = "2")]
    pub dropped_bytes: u64,
    #[prost(string, tag = "3")]
    pub boot_id: String,
    /// A message for people, such as the error of a failed start.
    #[prost(string, tag = "4")]
    pub message: String,
}

/// Attaches this connection to the runner's terminal, as a viewer.
#[derive(Clone, PartialEq, Message)]
pub struct Attach {
    /// The viewer's options, such as the size of its terminal.
    #[prost(message, optional, tag = "1")]
    pub open: Option<v1::AttachOpen>,
    /// The name under which other viewers see this one.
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

/// Input from a client that is not attached. If `steal` is set, the input is accepted even while there is a driver.
#[derive(Clone, PartialEq, Message)]
pub struct SendInput {
    #[prost(bytes = "vec", tag = "1")]
    pub data: Vec<u8>,
    #[prost(bool, tag = "2")]
    pub steal: bool,
    /// The name of the sender.
    #[prost(string, tag = "3")]
    pub viewer: String,
}

/// Like [`SendInput`], but takes effect only once, however often it is sent with the same `request_id`.
#[derive(Clone, PartialEq, Message)]
pub struct SendInputOnce {
    #[prost(string, tag = "1")]
    pub request_id: String,
    #[prost(message, optional, tag = "2")]
    pub input: Option<SendInput>,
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
    /// The epoch's status: the command is running, or it failed to start. Absent if `error` is set.
    #[prost(message, optional, tag = "1")]
    pub record: Option<EpochStatus>,
    /// Set when the shim itself could not start; nothing runs.
    #[prost(string, tag = "2")]
    pub error: String,
    /// Whether this epoch has been started before: the epoch's directory is locked by another shim, or has an exit record.
    #[prost(bool, tag = "3")]
    pub already_started: bool,
}

/// Encodes a frame with a protobuf body.
pub fn frame<M: Message>(kind: u8, message: &M) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES + message.encoded_len());
    write_header(kind, message.encoded_len(), &mut out);
    message.encode_raw(&mut out);
    out
}

/// Encodes a frame with a raw body.
#[must_use]
pub fn raw_frame(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES + body.len());
    write_header(kind, body.len(), &mut out);
    out.extend_from_slice(body);
    out
}

/// Encodes an output frame. Its body is 8 bytes of offset, 1 byte for the stream, and the data.
#[must_use]
pub fn output_frame(offset: u64, stream: Stream, data: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES + 9 + data.len());
    write_header(kind::OUTPUT, 9 + data.len(), &mut out);
    out.extend_from_slice(&offset.to_le_bytes());
    out.push(stream.byte());
    out.extend_from_slice(data);
    out
}

/// Encodes a frame of counted input.
#[must_use]
pub fn counted_input_frame(offset: u64, data: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES + 8 + data.len());
    write_header(kind::COUNTED_INPUT, 8 + data.len(), &mut out);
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
pub fn parse_counted_input(body: &[u8]) -> Option<(u64, &[u8])> {
    let (offset, data) = body.split_first_chunk::<8>()?;
    Some((u64::from_le_bytes(*offset), data))
}

/// Returns the length of the first frame in `buffer`, including its header, or `None` if the length field is incomplete.
///
/// # Errors
/// Returns the value of the length field if it is zero or above `max`. The connection is then unusable.
pub fn peek_frame_length(buffer: &[u8], max: usize) -> Result<Option<usize>, usize> {
    let Some((length, _)) = buffer.split_first_chunk::<4>() else { return Ok(None) };
    let length = u32::from_le_bytes(*length) as usize;
    if length == 0 || length > max {
        return Err(length);
    }
    Ok(Some(length + 4))
}

/// Converts a terminal size to its protobuf message.
pub(super) fn size_to_proto(size: stratavore_screen::Size) -> v1::WindowSize {
    v1::WindowSize { rows: size.rows.into(), cols: size.cols.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_output_frame_round_trips() {
        let frame = output_frame(77, Stream::Err, b"hello");
        assert_eq!(peek_frame_length(&frame, REQUEST_BYTES_MAX), Ok(Some(frame.len())));
        assert_eq!(frame[4], kind::OUTPUT);
        assert_eq!(parse_output(&frame[HEADER_BYTES..]), Some((77, Stream::Err, &b"hello"[..])));
    }

    #[test]
    fn counted_input_round_trips() {
        let frame = counted_input_frame(9, b"ls");
        assert_eq!(
            (peek_frame_length(&frame, REQUEST_BYTES_MAX), frame[4]),
            (Ok(Some(frame.len())), kind::COUNTED_INPUT)
        );
        assert_eq!(parse_counted_input(&frame[HEADER_BYTES..]), Some((9, &b"ls"[..])));
        assert_eq!(parse_counted_input(b"short"), None);
    }

    #[test]
    fn invalid_lengths_are_refused() {
        assert_eq!(peek_frame_length(&[1, 0], 10), Ok(None));
        assert_eq!(peek_frame_length(&[0, 0, 0, 0, 0], 10), Err(0));
        assert_eq!(peek_frame_length(&[11, 0, 0, 0], 10), Err(11));
        assert_eq!(parse_output(b"short"), None);
    }
}
