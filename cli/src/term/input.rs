//! Reads stdin asynchronously, in chunks. Terminals, pipes and sockets are polled; a regular file is read by a separate thread.
//!
//! Stdin stays in blocking mode, because the non-blocking flag would be shared with the shell that started us. Reads still never
//! block, since we read only when poll reports readiness.

use std::io::{self, IsTerminal, Read};

use rustix::fs::FileType;
use rustix::io::Errno;
use tokio::sync::mpsc;

use crate::fd_readiness::Readable;

/// The maximum size of one read. A chunk of this size is large enough for a screenful of pasted text. It is also small enough to be
/// forwarded in one network message to a command that runs in the cluster.
const CHUNK_BYTES: usize = 32 * 1024;

/// How many chunks the thread that reads a regular file can read ahead.
const CHUNKS_AHEAD: usize = 4;

/// A reader of stdin.
#[derive(Debug)]
pub(crate) enum Input {
    /// A terminal, pipe or socket.
    Pollable(Readable),
    /// A regular file, which epoll cannot poll.
    Threaded(mpsc::Receiver<io::Result<Vec<u8>>>),
    /// Stdin is not read at all.
    Ignored,
}

/// The kind of file that stdin is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Terminal,
    /// A pipe, socket or file: the user has redirected stdin in order to supply input.
    Stream,
    /// Stdin is closed, or is of any other kind, such as /dev/null.
    Nothing,
}

/// Determines the kind of stdin without reading from it.
pub(crate) fn stdin_kind() -> Kind {
    let stdin = rustix::stdio::stdin();
    if stdin.is_terminal() {
        return Kind::Terminal;
    }
    match rustix::fs::fstat(stdin).map(|stat| FileType::from_raw_mode(stat.st_mode)) {
        Ok(FileType::Fifo | FileType::Socket | FileType::RegularFile) => Kind::Stream,
        _ => Kind::Nothing,
    }
}

impl Input {
    /// Begins to read stdin.
    ///
    /// # Errors
    /// When stdin is closed or cannot be polled.
    pub(crate) fn open() -> io::Result<Self> {
        let fd = rustix::stdio::stdin().try_clone_to_owned()?;
        match Readable::new(fd) {
            Ok(fd) => Ok(Self::Pollable(fd)),
            // This is how epoll refuses a regular file.
            Err(error) if error.raw_os_error() == Some(Errno::PERM.raw_os_error()) => Self::threaded(),
            Err(error) => Err(error),
        }
    }

    fn threaded() -> io::Result<Self> {
        let (sender, receiver) = mpsc::channel(CHUNKS_AHEAD);
        std::thread::Builder::new().name("stdin".to_owned()).spawn(move || {
            loop {
                let mut chunk = vec![0; CHUNK_BYTES];
                let result = io::stdin().read(&mut chunk).map(|length| {
                    chunk.truncate(length);
                    chunk
                });
                let is_last = result.as_ref().map_or(true, Vec::is_empty);
                if sender.blocking_send(result).is_err() || is_last {
                    return;
                }
            }
        })?;
        Ok(Self::Threaded(receiver))
    }

    /// Returns the next chunk, or an empty one at the end of the input. If stdin is ignored, it never returns. Cancel-safe.
    pub(crate) async fn next(&mut self) -> io::Result<Vec<u8>> {
        match self {
            Self::Pollable(fd) => read_when_ready(fd).await,
            Self::Threaded(receiver) => receiver.recv().await.unwrap_or_else(|| Ok(Vec::new())),
            Self::Ignored => std::future::pending().await,
        }
    }
}

async fn read_when_ready(fd: &Readable) -> io::Result<Vec<u8>> {
    loop {
        fd.wait().await?;
        let mut chunk = vec![0; CHUNK_BYTES];
        match rustix::io::read(fd.fd(), &mut chunk) {
            Ok(length) => {
                chunk.truncate(length);
                return Ok(chunk);
            }
            Err(Errno::INTR) => {}
            // The terminal hung up.
            Err(Errno::IO) => return Ok(Vec::new()),
            Err(error) => return Err(error.into()),
        }
    }
}
