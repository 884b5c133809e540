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
const HELD_BYTES_MAX: usize = 16 * 1024;

/// This much is worth its own write: above it the cost of the bytes outweighs that of the call.
const ENOUGH_BYTES: usize = 8 * 1024;

/// A connection that coalesces small writes. Nothing is left in the buffer: a flushing task is woken until all is written.
#[derive(Debug)]
pub struct Gather<IO> {
    io: IO,
    held: BytesMut,
    /// The other tasks have had their turn since data was buffered.
    waited: bool,
}

impl<IO: AsyncWrite + Unpin> Gather<IO> {
    /// Around `io`.
    pub fn new(io: IO) -> Self {
        Self { io, held: BytesMut::new(), waited: false }
    }

    fn poll_empty(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.held.has_remaining() {
            let written = ready!(Pin::new(&mut self.io).poll_write(cx, &self.held))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.held.advance(written);
        }
        self.waited = false;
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
        if this.held.len() + buf.len() <= HELD_BYTES_MAX {
            this.held.extend_from_slice(buf);
            return Poll::Ready(Ok(buf.len()));
        }
        while this.held.has_remaining() {
            let both = [IoSlice::new(&this.held), IoSlice::new(buf)];
            let written = ready!(Pin::new(&mut this.io).poll_write_vectored(cx, &both))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            let of_buf = written.saturating_sub(this.held.len());
            this.held.advance(written - of_buf);
            if of_buf > 0 {
                this.waited = false;
                return Poll::Ready(Ok(of_buf));
            }
        }
        Pin::new(&mut this.io).poll_write(cx, buf)
    }

    /// Without vectored writes, HTTP/2 copies answers below one KiB into one buffer; with them, it asks for a flush after each.
    fn is_write_vectored(&self) -> bool {
        false
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.waited && (1..ENOUGH_BYTES).contains(&self.held.len()) {
            self.waited = true;
            // A task that wakes itself runs after all ready tasks.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(self.poll_empty(cx))?;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_empty(cx))?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Remembers what each write took, at most `most` bytes at a time.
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
    async fn what_others_add_while_it_waits_goes_along() {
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
    async fn all_arrives_in_order_whatever_is_taken_at_a_time() {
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
    async fn a_flush_arrives_without_another_write() {
        let (near, mut far) = tokio::io::duplex(64);
        let mut near = Gather::new(near);
        near.write_all(b"alone").await.unwrap();
        near.flush().await.unwrap();
        let mut read = [0; 5];
        far.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"alone");
    }
}
