//! quinn's runtime for a node's endpoint: the driver, which empties the socket, has a thread to itself.
//!
//! As one task among others the driver would get fifty microseconds per turn, and its turn comes only after every ready handshake has
//! had its own of several hundred. When thousands of agents move over at once, the socket's buffer then fills faster than it is emptied,
//! and each datagram that the kernel drops costs its agent a timeout.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

/// For one endpoint.
pub(super) struct OwnThread {
    /// The thread's own reactor, where the socket is registered.
    reactor: Handle,
    /// Takes the endpoint's driver; connections run on the caller's runtime.
    driver: Mutex<Option<oneshot::Sender<Work>>>,
}

impl fmt::Debug for OwnThread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnThread").finish_non_exhaustive()
    }
}

impl OwnThread {
    /// Starts the thread; it ends with the endpoint.
    ///
    /// # Errors
    /// The system cannot provide another thread or descriptor.
    pub(super) fn new() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_io().build()?;
        let reactor = runtime.handle().clone();
        let (sender, driver) = oneshot::channel::<Work>();
        std::thread::Builder::new().name("quic".to_owned()).spawn(move || {
            if let Ok(driver) = driver.blocking_recv() {
                runtime.block_on(driver);
            }
        })?;
        Ok(Self { reactor, driver: Mutex::new(Some(sender)) })
    }
}

impl Runtime for OwnThread {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    /// An endpoint's first task is its driver.
    fn spawn(&self, work: Work) {
        match self.driver.lock().unwrap_or_else(PoisonError::into_inner).take() {
            // The thread waits only for this, so it is still there.
            Some(driver) => drop(driver.send(work)),
            None => TokioRuntime.spawn(work),
        }
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let _entered = self.reactor.enter();
        TokioRuntime.wrap_udp_socket(socket)
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::time::Duration;

    use quinn::Endpoint;

    use super::*;
    use crate::link::reset;

    /// Far above what an answer takes; a test that reaches it has failed.
    const TIMEOUT: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn the_socket_is_served_while_every_worker_is_busy() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let at = socket.local_addr().unwrap();
        let runtime = Arc::new(OwnThread::new().unwrap());
        let endpoint = Endpoint::new(reset::endpoint_config(b"secret"), None, socket, runtime).unwrap();
        // A packet of an unknown connection is answered with a reset. This runtime has one thread, which is blocked here until the
        // answer has come.
        let stranger = UdpSocket::bind("127.0.0.1:0").unwrap();
        stranger.set_read_timeout(Some(TIMEOUT)).unwrap();
        stranger.send_to(&[0x40; 100], at).unwrap();
        assert!(stranger.recv(&mut [0; 100]).unwrap() < 100);
        drop(endpoint);
    }
}
