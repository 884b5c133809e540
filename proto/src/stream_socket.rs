//! Presents byte streams that carry [`crate::datagrams`] to quinn as one UDP socket. A host has one stream, and a node has many.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::mpsc;

use crate::datagrams::QUEUE_CAPACITY;

/// The most datagrams of all streams that wait for quinn. While that many wait, no stream is read.
const INBOX_CAPACITY: usize = 1024;

/// A socket on which each stream has the address of its peer.
#[derive(Debug)]
pub struct StreamSocket {
    local: SocketAddr,
    outboxes: Mutex<HashMap<SocketAddr, mpsc::Sender<Bytes>>>,
    inbox_sender: mpsc::Sender<(SocketAddr, Bytes)>,
    inbox: Mutex<mpsc::Receiver<(SocketAddr, Bytes)>>,
}

impl StreamSocket {
    #[must_use]
    pub fn new(local: SocketAddr) -> Self {
        let (inbox_sender, inbox) = mpsc::channel(INBOX_CAPACITY);
        Self { local, outboxes: Mutex::default(), inbox_sender, inbox: Mutex::new(inbox) }
    }

    /// Returns the datagrams to write to the new stream. Fails if `peer` has one already, as it can to another address of this machine.
    pub fn add_stream(&self, peer: SocketAddr) -> io::Result<mpsc::Receiver<Bytes>> {
        let mut outboxes = self.outboxes.lock();
        let Entry::Vacant(entry) = outboxes.entry(peer) else { return Err(io::ErrorKind::AddrInUse.into()) };
        let (outbox, outgoing) = mpsc::channel(QUEUE_CAPACITY);
        entry.insert(outbox);
        Ok(outgoing)
    }

    pub fn remove_stream(&self, peer: SocketAddr) {
        self.outboxes.lock().remove(&peer);
    }

    /// Hands quinn a datagram that was read from the stream of `peer`.
    pub async fn deliver(&self, peer: SocketAddr, datagram: Bytes) -> io::Result<()> {
        self.inbox_sender.send((peer, datagram)).await.map_err(io::Error::other)
    }
}

impl AsyncUdpSocket for StreamSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    /// Drops the datagram if its stream is full or gone. QUIC then slows down, and one slow peer cannot hold up the others.
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let datagram = Bytes::copy_from_slice(transmit.contents);
        if let Some(outbox) = self.outboxes.lock().get(&transmit.destination) {
            outbox.try_send(datagram).ok();
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        // An ended stream is silent. An error here would stop the endpoint before a connection has read its last datagrams.
        let Some((addr, datagram)) = ready!(self.inbox.lock().poll_recv(cx)) else { return Poll::Pending };
        let len = datagram.len().min(buffers[0].len());
        buffers[0][..len].copy_from_slice(&datagram[..len]);
        meta[0] = RecvMeta { addr, len, stride: len, ecn: None, dst_ip: None };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
