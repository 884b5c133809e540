//! A runtime for quinn, the QUIC library, that runs an endpoint's *driver* on a dedicated thread. The driver is the task that
//! reads the endpoint's UDP socket. The host agents connect to that socket.
//!
//! On the shared tokio runtime, the driver would read for 50 microseconds, yield, and then wait behind all runnable handshake
//! tasks. Each such task takes several hundred microseconds. When thousands of agents reconnect at once, the
//! socket's buffer would overflow, and for each dropped datagram an agent would have to wait for a timeout.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The runtime of one endpoint.
pub(super) struct DriverThreadRuntime {
    /// The tokio runtime of the dedicated thread. The socket is registered with this runtime.
    thread_runtime: Handle,
    /// Passes the endpoint's driver to the dedicated thread, and is `None` afterwards. All later tasks, which serve
    /// connections, run on the shared tokio runtime.
    driver_sender: Mutex<Option<oneshot::Sender<Task>>>,
}

impl fmt::Debug for DriverThreadRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DriverThreadRuntime").finish_non_exhaustive()
    }
}

impl DriverThreadRuntime {
    /// Starts the dedicated thread. The thread ends when the endpoint has shut down.
    ///
    /// # Errors
    /// Fails if the OS cannot create another thread or file descriptor.
    pub(super) fn new() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_io().build()?;
        let thread_runtime = runtime.handle().clone();
        let (sender, receiver) = oneshot::channel::<Task>();
        std::thread::Builder::new().name("quic".to_owned()).spawn(move || {
            if let Ok(driver) = receiver.blocking_recv() {
                runtime.block_on(driver);
            }
        })?;
        Ok(Self { thread_runtime, driver_sender: Mutex::new(Some(sender)) })
    }
}

impl Runtime for DriverThreadRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    /// quinn spawns the endpoint's driver first, so the first task goes to the dedicated thread.
    fn spawn(&self, task: Task) {
        match self.driver_sender.lock().take() {
            // The send cannot fail, because the thread is blocked on the receiver.
            Some(sender) => drop(sender.send(task)),
            None => TokioRuntime.spawn(task),
        }
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let _entered = self.thread_runtime.enter();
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

    /// Much longer than a reply takes, so that it expires only when the test fails.
    const TIMEOUT: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn the_endpoint_answers_while_the_shared_runtime_is_blocked() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let runtime = Arc::new(DriverThreadRuntime::new().unwrap());
        let endpoint = Endpoint::new(reset::endpoint_config(b"secret"), None, socket, runtime).unwrap();
        // The endpoint answers a packet of an unknown connection with a QUIC stateless reset, which is shorter than that
        // packet. The test's tokio runtime has one thread, which blocks in `recv` below, so only the dedicated thread can send
        // the answer.
        let client = UdpSocket::bind("127.0.0.1:0").unwrap();
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        client.send_to(&[0x40; 100], address).unwrap();
        assert!(client.recv(&mut [0; 100]).unwrap() < 100);
        drop(endpoint);
    }
}
