//! Reads stdin asynchronously, in chunks. Terminals, pipes and sockets are polled; only a regular file needs a thread.
//!
//! Stdin stays in blocking mode, because the non-blocking flag would be shared with the shell that started us. Reads still never block,
//! since we read only when poll reports readiness.

use std::io::{self, IsTerminal, Read};

use rustix::fs::FileType;
use rustix::io::Errno;
use tokio::sync::mpsc;

use crate::readable::Readable;

/// The size of one read. It holds a screenful of pasted text, and fits into one message to the runner.
const CHUNK_BYTES: usize = 32 * 1024;

/// Chunks read ahead from a file by the reading thread.
const CHUNKS_AHEAD: usize = 4;

/// A reader of stdin.
#[derive(Debug)]
pub(crate) enum Input {
    /// A terminal, pipe or socket.
    Pollable(Readable),
    /// A regular file, which epoll refuses.
    Threaded(mpsc::Receiver<io::Result<Vec<u8>>>),
    /// Stdin is not read at all.
    Absent,
}

/// The kind of file that stdin is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Terminal,
    /// A pipe, socket or file: bytes that the user means to send.
    Stream,
    /// /dev/null, or closed.
    Nothing,
}

/// Determines the kind of stdin without reading from it.
pub(crate) fn kind() -> Kind {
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
                let read = io::stdin().read(&mut chunk).map(|length| {
                    chunk.truncate(length);
                    chunk
                });
                let is_last = read.as_ref().map_or(true, Vec::is_empty);
                if sender.blocking_send(read).is_err() || is_last {
                    return;
                }
            }
        })?;
        Ok(Self::Threaded(receiver))
    }

    /// Returns the next chunk, or an empty one at the end of the input. For [`Self::Absent`] it never returns. Cancel-safe.
    ///
    /// # Errors
    /// When reading fails.
    pub(crate) async fn next(&mut self) -> io::Result<Vec<u8>> {
        match self {
            Self::Pollable(fd) => read_ready(fd).await,
            Self::Threaded(receiver) => receiver.recv().await.unwrap_or_else(|| Ok(Vec::new())),
            Self::Absent => std::future::pending().await,
        }
    }
}

async fn read_ready(fd: &Readable) -> io::Result<Vec<u8>> {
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
