//! The messages between the first process of a sandbox and the processes outside. Each is JSON after its length, and can carry file
//! descriptors. The two sides can be of different releases, so a field is only ever added.

use std::collections::BTreeMap;
use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::container::Layout;
use super::container::root::Account;

/// More than the kernel accepts as the arguments and environment of a program.
const MESSAGE_BYTES_MAX: u32 = 16 << 20;
const DESCRIPTORS_MAX: usize = 3;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// The warden's first message.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Setup {
    /// The user to change to.
    pub(super) uid: Option<u32>,
    /// The name of the abstract socket at which runners call the cluster.
    pub(super) access_socket: String,
    /// Set for a container.
    pub(super) layout: Option<Layout>,
}

/// The answer to [`Setup`]. It carries the listening sockets of the egress proxy, of the model proxy, and for calls to the cluster.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Ready {
    pub(super) has_shell: bool,
    pub(super) has_git: bool,
    /// Why the home, or a container's layout, is not complete.
    pub(super) home_problem: Option<String>,
    /// Set for a container, like the next.
    pub(super) account: Option<Account>,
    pub(super) upper_dir: Option<PathBuf>,
    /// The variables of the image.
    pub(super) env: BTreeMap<String, String>,
}

/// The warden's later messages. The end of its connection ends the sandbox at once.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Order {
    /// Carries a connection, on which one [`Request`] follows.
    Serve,
    /// Sends SIGTERM to every process.
    Terminate,
    /// The same, and ends the sandbox as soon as they are gone.
    Finish,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Carries stdin, stdout and stderr. Numbers of signals for the program can follow, and [`Exit`] comes back.
    Run(Run),
    /// A connection to this port comes back, with the message `true`.
    Connect(u16),
    /// A socket that listens on this port comes back, in the same way.
    Listen(u16),
    /// The mount namespace comes back, in the same way.
    Mounts,
    /// A `Usage` of a container's own files comes back, which were searched for these secrets.
    ImageChanges(Vec<String>),
    /// The worktrees of this tree that end with the sandbox come back.
    UnkeptWorktrees(PathBuf),
    /// Files in the coding agent's home have changed.
    Wake,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Run {
    /// Empty for the shell.
    pub(super) command: Vec<String>,
    /// On top of the variables of the image.
    pub(super) env: BTreeMap<String, String>,
    /// The program starts in the first of these that exists.
    pub(super) dirs: Vec<PathBuf>,
    /// In a container, it runs as root instead of as the image's user.
    pub(super) is_root: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exit {
    Code(i32),
    Signal(i32),
}

/// Makes a request whose answer is a socket or a namespace. This blocks.
pub(super) fn request_socket(connection: &UnixStream, request: &Request) -> io::Result<OwnedFd> {
    connection.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    send(connection, request, &[])?;
    let (_, mut sockets) = receive::<bool>(connection)?;
    sockets.pop().ok_or_else(|| io::ErrorKind::ConnectionRefused.into())
}

pub(super) fn send(
    mut stream: &UnixStream,
    message: &impl Serialize,
    descriptors: &[BorrowedFd<'_>],
) -> io::Result<()> {
    let json = serde_json::to_vec(message)?;
    let bytes = [&u32::try_from(json.len()).unwrap_or(u32::MAX).to_be_bytes()[..], &json].concat();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !descriptors.is_empty() {
        control.push(SendAncillaryMessage::ScmRights(descriptors));
    }
    let send = || rustix::net::sendmsg(stream, &[IoSlice::new(&bytes)], &mut control, SendFlags::NOSIGNAL);
    let sent = rustix::io::retry_on_intr(send)?;
    stream.write_all(&bytes[sent..])
}

pub fn receive<T: DeserializeOwned>(mut stream: &UnixStream) -> io::Result<(T, Vec<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
    let (mut control, mut length) = (RecvAncillaryBuffer::new(&mut space), [0; 4]);
    let receive = || {
        rustix::net::recvmsg(
            stream,
            &mut [IoSliceMut::new(&mut length)],
            &mut control,
            RecvFlags::CMSG_CLOEXEC,
        )
    };
    let read = rustix::io::retry_on_intr(receive)?.bytes;
    let descriptors = match control.drain().next() {
        Some(RecvAncillaryMessage::ScmRights(descriptors)) => descriptors.collect(),
        _ => Vec::new(),
    };
    stream.read_exact(&mut length[read..])?;
    let mut json = Vec::new();
    stream.take(u32::from_be_bytes(length).min(MESSAGE_BYTES_MAX).into()).read_to_end(&mut json)?;
    Ok((serde_json::from_slice(&json)?, descriptors))
}
