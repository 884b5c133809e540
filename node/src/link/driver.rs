//! A runtime for quinn, the QUIC library, that runs an endpoint's *driver* on a dedicated thread. The driver is the task that reads the
//! UDP socket to which the agents connect.
//!
//! On the shared tokio runtime the driver would read for 50 microseconds at a time, and then wait behind every
//! ready handshake, each of which takes several hundred microseconds. When thousands of agents reconnect at
//! once, the socket's buffer would overflow, and each dropped datagram would cost an agent a timeout.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The runtime of one endpoint.
pub(super) struct DriverThreadRuntime {
    /// The thread's own reactor, where the socket is registered.
    reactor: Handle,
    /// Passes the endpoint's driver to the thread. All later tasks, which serve connections, run on the
    /// caller's runtime.
    driver_sender: Mutex<Option<oneshot::Sender<Task>>>,
}

impl fmt::Debug for DriverThreadRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DriverThreadRuntime").finish_non_exhaustive()
    }
}

impl DriverThreadRuntime {
    /// Starts the thread; it ends with the endpoint.
    ///
    /// # Errors
    /// The system cannot provide another thread or descriptor.
    pub(super) fn new() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_io().build()?;
        let reactor = runtime.handle().clone();
        let (sender, receiver) = oneshot::channel::<Task>();
        std::thread::Builder::new().name("quic".to_owned()).spawn(move || {
            if let Ok(driver) = receiver.blocking_recv() {
                runtime.block_on(driver);
            }
        })?;
        Ok(Self { reactor, driver_sender: Mutex::new(Some(sender)) })
    }
}

impl Runtime for DriverThreadRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    /// quinn spawns the endpoint's driver first, so the first task goes to the dedicated thread.
    fn spawn(&self, task: Task) {
        match self.driver_sender.lock().unwrap_or_else(PoisonError::into_inner).take() {
            // The send cannot fail, because the thread is blocked waiting for it.
            Some(sender) => drop(sender.send(task)),
            None => TokioRuntime.spawn(task),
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

    /// Much longer than a reply takes, so that only a failing test reaches it.
    const TIMEOUT: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn the_socket_is_served_while_every_worker_is_busy() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let runtime = Arc::new(DriverThreadRuntime::new().unwrap());
        let endpoint = Endpoint::new(reset::endpoint_config(b"secret"), None, socket, runtime).unwrap();
        // A packet of an unknown connection is answered with a reset. The test's tokio runtime has one thread, which is blocked here
        // until the answer has come. So only the dedicated thread can answer.
        let client = UdpSocket::bind("127.0.0.1:0").unwrap();
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        client.send_to(&[0x40; 100], address).unwrap();
        assert!(client.recv(&mut [0; 100]).unwrap() < 100);
        drop(endpoint);
    }
}
