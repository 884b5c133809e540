//! Copies between two TCP connections inside the kernel.

use std::io;

use rustix::net::Shutdown;
use rustix::pipe::{PipeFlags, SpliceFlags, splice};
use tokio::io::Interest;
use tokio::net::TcpStream;

use super::Direction;

/// What a pipe holds at first.
const SMALL_PIPE_BYTES: usize = 64 << 10;
/// Only for a connection that fills a small pipe, since the kernel limits the size of all pipes of a user.
const LARGE_PIPE_BYTES: usize = 1 << 20;

/// Copies until both sides have closed. `count` is told of every piece.
pub(crate) async fn both_ways(
    inside: &TcpStream,
    outside: &TcpStream,
    count: impl Fn(Direction, usize),
) -> io::Result<()> {
    let sent = one_way(inside, outside, |bytes| count(Direction::Sent, bytes));
    tokio::try_join!(sent, one_way(outside, inside, |bytes| count(Direction::Received, bytes))).map(drop)
}

pub(super) async fn one_way(from: &TcpStream, to: &TcpStream, count: impl Fn(usize)) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (pipe_out, pipe_in) = rustix::pipe::pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
    let (flags, mut is_small) = (SpliceFlags::MOVE | SpliceFlags::NONBLOCK, true);
    loop {
        // The pipe is empty here, so only the socket can make this wait.
        let read = from
            .async_io(Interest::READABLE, || Ok(splice(from, None, &pipe_in, None, LARGE_PIPE_BYTES, flags)?))
            .await?;
        if read == 0 {
            return Ok(rustix::net::shutdown(to, Shutdown::Write)?);
        }
        let mut left = read;
        while left > 0 {
            left -= to
                .async_io(Interest::WRITABLE, || Ok(splice(&pipe_out, None, to, None, left, flags)?))
                .await?;
        }
        count(read);
        if read >= SMALL_PIPE_BYTES / 2 && std::mem::take(&mut is_small) {
            rustix::pipe::fcntl_setpipe_size(&pipe_in, LARGE_PIPE_BYTES).ok();
        }
    }
}
