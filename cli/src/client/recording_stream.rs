//! A wrapper for a TLS stream that records why the server refused the connection. The HTTP/2 library keeps only the text of an
//! I/O error. The client needs the typed error, a [`Refusal`], to detect for example that the cluster has revoked the client's
//! key.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use stratavore_certs::tls::Refusal;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Holds the first [`Refusal`] that occurred on a connection. Clones share the same value.
#[derive(Debug, Clone, Default)]
pub(crate) struct CloseReason(Arc<Mutex<Option<Refusal>>>);

impl CloseReason {
    /// Returns why the connection was refused, or `None` if it was not refused.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        self.0.lock().map_or(None, |refusal| refusal.clone())
    }

    fn record(&self, error: &io::Error) {
        if let Some(refusal) = Refusal::find(error)
            && let Ok(mut first_refusal) = self.0.lock()
        {
            first_refusal.get_or_insert(refusal);
        }
    }
}

/// A stream that checks each of its I/O errors for a [`Refusal`], and records that refusal in a [`CloseReason`].
#[derive(Debug)]
pub(crate) struct RecordingStream<S> {
    stream: S,
    close_reason: CloseReason,
}

impl<S> RecordingStream<S> {
    pub(crate) fn new(stream: S, close_reason: CloseReason) -> Self {
        Self { stream, close_reason }
    }

    fn record_error<T>(&self, result: io::Result<T>) -> Poll<io::Result<T>> {
        Poll::Ready(result.inspect_err(|error| self.close_reason.record(error)))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RecordingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer));
        self.record_error(result)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RecordingStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes));
        self.record_error(result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, slices));
        self.record_error(result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = ready!(Pin::new(&mut self.stream).poll_flush(cx));
        self.record_error(result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
