//! Carries the datagrams of a QUIC connection over a byte stream, for networks that block UDP.
//!
//! The agent begins the stream with [`PREFACE`]. After that, both directions are a sequence of datagrams, each preceded by its
//! length as two bytes in network order. This layer has no security of its own: QUIC encrypts and authenticates as it does over UDP.

use std::io;

use bytes::{BufMut, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::mpsc;

/// The first bytes from the agent. They change only with an incompatible framing.
pub const PREFACE: &[u8] = b"stratavore-quic/1\n";

/// The largest datagram, which is also the largest that a QUIC endpoint offers to receive.
pub const DATAGRAM_BYTES_MAX: usize = 1472;

/// The most datagrams that wait for one stream: twice QUIC's largest burst. Further ones are dropped, as a router would drop them,
/// and QUIC slows down.
pub const QUEUE_CAPACITY: usize = 512;

/// The most datagrams in one write.
const BATCH_MAX: usize = 32;

/// How a host's QUIC connection reaches its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    Udp,
    Tcp,
    /// TCP through an HTTP proxy.
    TcpProxy,
}

impl Transport {
    /// As written in tables, JSON and logs.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Udp => "udp",
            Self::Tcp => "tcp",
            Self::TcpProxy => "tcp-proxy",
        }
    }

    /// The host feature with which a hello reports this transport. UDP is the default, and has none.
    #[must_use]
    pub const fn feature(self) -> Option<&'static str> {
        match self {
            Self::Udp => None,
            Self::Tcp => Some("transport:tcp"),
            Self::TcpProxy => Some("transport:tcp-proxy"),
        }
    }

    /// The transport of the newest connection of a host with these features.
    #[must_use]
    pub fn from_features(features: &[String]) -> Self {
        let is_reported =
            |transport: &Self| features.iter().any(|name| transport.feature() == Some(name.as_str()));
        [Self::Tcp, Self::TcpProxy].into_iter().find(is_reported).unwrap_or(Self::Udp)
    }
}

/// Reads datagrams from a stream.
#[derive(Debug)]
pub struct DatagramReader<R> {
    stream: BufReader<R>,
}

impl<R: AsyncRead + Unpin> DatagramReader<R> {
    pub fn new(stream: R) -> Self {
        Self { stream: BufReader::new(stream) }
    }

    /// Reads the [`PREFACE`].
    ///
    /// # Errors
    /// The stream fails, or begins with something else.
    pub async fn expect_preface(&mut self) -> io::Result<()> {
        for expected in PREFACE {
            if self.stream.read_u8().await? != *expected {
                return Err(invalid("the peer is not a host agent".to_owned()));
            }
        }
        Ok(())
    }

    /// Reads the next datagram. Not cancel-safe.
    ///
    /// # Errors
    /// The stream fails or ends, or announces an impossible length.
    pub async fn read(&mut self) -> io::Result<Bytes> {
        let length = usize::from(self.stream.read_u16().await?);
        check_length(length)?;
        let mut datagram = vec![0; length];
        self.stream.read_exact(&mut datagram).await?;
        Ok(datagram.into())
    }
}

/// Writes the datagrams of `queue` to `stream`, until the queue is closed.
///
/// # Errors
/// The stream fails, or a datagram has an impossible length.
pub async fn write_queued<W: AsyncWrite + Unpin>(
    mut queue: mpsc::Receiver<Bytes>,
    mut stream: W,
) -> io::Result<()> {
    let mut batch = Vec::new();
    while queue.recv_many(&mut batch, BATCH_MAX).await > 0 {
        // The buffer is not kept, because a node has thousands of idle streams.
        let mut bytes =
            Vec::with_capacity(batch.iter().map(|datagram| size_of::<u16>() + datagram.len()).sum());
        for datagram in batch.drain(..) {
            check_length(datagram.len())?;
            bytes.put_u16(datagram.len() as u16);
            bytes.put_slice(&datagram);
        }
        stream.write_all(&bytes).await?;
    }
    Ok(())
}

fn check_length(length: usize) -> io::Result<()> {
    if (1..=DATAGRAM_BYTES_MAX).contains(&length) {
        Ok(())
    } else {
        Err(invalid(format!("a datagram of {length} bytes is impossible, so the stream does not carry QUIC")))
    }
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn datagrams_keep_their_boundaries_however_the_stream_is_cut() {
        let sent =
            [1, 2, 255, 256, 1200, DATAGRAM_BYTES_MAX].map(|length| Bytes::from(vec![length as u8; length]));
        for piece in [1, 3, 1000, 100_000] {
            let (near, far) = tokio::io::duplex(piece);
            let (sender, queue) = mpsc::channel(QUEUE_CAPACITY);
            for datagram in &sent {
                sender.try_send(datagram.clone()).unwrap();
            }
            drop(sender);
            let writing = tokio::spawn(write_queued(queue, near));
            let mut reader = DatagramReader::new(far);
            for datagram in &sent {
                assert_eq!(&reader.read().await.unwrap(), datagram);
            }
            assert_eq!(reader.read().await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
            writing.await.unwrap().unwrap();
        }
    }

    #[tokio::test]
    async fn the_wire_format_is_stable() {
        let mut reader = DatagramReader::new(&b"stratavore-quic/1\n\x00\x03abc"[..]);
        reader.expect_preface().await.unwrap();
        assert_eq!(&reader.read().await.unwrap()[..], b"abc");
    }

    #[tokio::test]
    async fn other_protocols_and_impossible_lengths_are_refused() {
        let error = DatagramReader::new(&b"GET /"[..]).expect_preface().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        for length in [0, DATAGRAM_BYTES_MAX as u16 + 1, u16::MAX] {
            let bytes = length.to_be_bytes();
            let error = DatagramReader::new(&bytes[..]).read().await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        }
        let error = DatagramReader::new(&b"\x00\x03ab"[..]).read().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn a_transport_is_found_again_among_the_features() {
        for transport in [Transport::Udp, Transport::Tcp, Transport::TcpProxy] {
            let features: Vec<_> =
                ["pidns"].into_iter().chain(transport.feature()).map(str::to_owned).collect();
            assert_eq!(Transport::from_features(&features), transport);
        }
    }
}
