//! Coalesces the small frames of many calls into one write. A server answers a batch of calls one after the other, and HTTP/2 would
//! write each answer separately: a system call, a TLS record and a packet apiece, which was a third of a call's cost.
//!
//! Written data is buffered until the other ready tasks have run, then sent together. gRPC for Go does the same (`loopyWriter` in
//! `internal/transport/controlbuf.go` lets others run before it flushes a small batch).

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum buffered bytes per connection. A data frame that does not fit is written together with them, without a copy.
const BUFFERED_BYTES_MAX: usize = 16 * 1024;

/// A flush of at least this many bytes is not delayed: copying them costs more than the system call.
const IMMEDIATE_FLUSH_BYTES: usize = 8 * 1024;

/// A connection that coalesces small writes. Nothing is left in the buffer: a flushing task is woken until all is written.
#[derive(Debug)]
pub struct Gather<IO> {
    io: IO,
    buffered: BytesMut,
    /// The other tasks have had their turn since data was buffered.
    has_yielded: bool,
}

impl<IO: AsyncWrite + Unpin> Gather<IO> {
    /// Wraps `io`.
    pub fn new(io: IO) -> Self {
        Self { io, buffered: BytesMut::new(), has_yielded: false }
    }

    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.buffered.has_remaining() {
            let written = ready!(Pin::new(&mut self.io).poll_write(cx, &self.buffered))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.buffered.advance(written);
        }
        self.has_yielded = false;
        Poll::Ready(Ok(()))
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for Gather<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for Gather<IO> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        if this.buffered.len() + buf.len() <= BUFFERED_BYTES_MAX {
            this.buffered.extend_from_slice(buf);
            return Poll::Ready(Ok(buf.len()));
        }
        while this.buffered.has_remaining() {
            let both = [IoSlice::new(&this.buffered), IoSlice::new(buf)];
            let written = ready!(Pin::new(&mut this.io).poll_write_vectored(cx, &both))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            let written_from_buf = written.saturating_sub(this.buffered.len());
            this.buffered.advance(written - written_from_buf);
            if written_from_buf > 0 {
                this.has_yielded = false;
                return Poll::Ready(Ok(written_from_buf));
            }
        }
        Pin::new(&mut this.io).poll_write(cx, buf)
    }

    /// Without vectored writes, HTTP/2 copies answers below one KiB into one buffer; with them, it asks for a flush after each.
    fn is_write_vectored(&self) -> bool {
        false
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.has_yielded && (1..IMMEDIATE_FLUSH_BYTES).contains(&self.buffered.len()) {
            self.has_yielded = true;
            // A task that wakes itself runs after all ready tasks.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// A writer that records each write and accepts at most `most` bytes at a time.
    #[derive(Clone, Default)]
    struct Writes {
        seen: Arc<Mutex<Vec<Vec<u8>>>>,
        most: usize,
    }

    impl AsyncWrite for Writes {
        fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
            let taken = buf.len().min(self.most);
            self.seen.lock().unwrap().push(buf[..taken].to_vec());
            Poll::Ready(Ok(taken))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn data_written_during_a_delayed_flush_joins_the_same_write() {
        let writes = Writes { most: usize::MAX, ..Writes::default() };
        let mut gather = Gather::new(writes.clone());
        gather.write_all(b"one ").await.unwrap();
        let gather = Mutex::new(gather);
        let flushed = std::future::poll_fn(|cx| Pin::new(&mut *gather.lock().unwrap()).poll_flush(cx));
        let added = std::future::poll_fn(|cx| Pin::new(&mut *gather.lock().unwrap()).poll_write(cx, b"two"));
        let (flushed, added) = tokio::join!(biased; flushed, added);
        assert!(flushed.is_ok() && added.is_ok());
        assert_eq!(*writes.seen.lock().unwrap(), [b"one two".to_vec()]);
    }

    #[tokio::test]
    async fn all_data_arrives_in_order_despite_partial_writes() {
        for most in [1, 7, 5000, 20_000, usize::MAX] {
            let writes = Writes { most, ..Writes::default() };
            let mut gather = Gather::new(writes.clone());
            let mut expected = Vec::new();
            for (at, length) in [9, 30_000, 1, 16_384, 16_383, 3, 0, 50_000, 12].into_iter().enumerate() {
                let piece = vec![at as u8 + 1; length];
                gather.write_all(&piece).await.unwrap();
                expected.extend(piece);
                if at % 3 == 0 {
                    gather.flush().await.unwrap();
                    assert_eq!(writes.seen.lock().unwrap().concat(), expected, "at most {most}");
                }
            }
            gather.shutdown().await.unwrap();
            assert_eq!(writes.seen.lock().unwrap().concat(), expected, "at most {most}");
        }
    }

    #[tokio::test]
    async fn a_flush_delivers_the_data_without_a_further_write() {
        let (near, mut far) = tokio::io::duplex(64);
        let mut near = Gather::new(near);
        near.write_all(b"alone").await.unwrap();
        near.flush().await.unwrap();
        let mut read = [0; 5];
        far.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"alone");
    }
}
