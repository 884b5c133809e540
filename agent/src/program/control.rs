//! The control socket of the host agent. `stratavore-agent stop` uses the socket to reach a running agent. Requests are
//! accepted only from root and from the Unix user that runs the agent.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::event_loop::Input;
use crate::shim::listeners::short_socket_path;
use crate::supervisor::HaltCause;

/// The socket's file name. The agent binds one socket in its data directory, and a second one in its directory for runtime
/// sockets, because not every file system supports sockets.
pub(crate) const SOCKET_FILE_NAME: &str = "agent.sock";

/// The longest request that is read; a valid one is a single word.
const REQUEST_BYTES_MAX: u64 = 256;

/// A request to the agent, sent as one line of JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Exit, leaving runners running.
    #[serde(rename = "leave")]
    Exit,
    /// Stop every runner, then exit.
    StopRunners,
    /// Stop every runner because the machine is shutting down, tell the cluster that they have ended, then exit.
    Shutdown,
}

/// The bound control sockets. After [`Self::spawn_tasks`], they are served until the process ends.
#[derive(Debug)]
pub(crate) struct ControlServer {
    listeners: Vec<UnixListener>,
}

impl ControlServer {
    /// Binds a socket in each of `dirs`, replacing any existing socket. The caller holds the data directory's lock, so an
    /// existing socket can only be left over from an agent that has exited.
    ///
    /// # Errors
    /// Fails only if none of the sockets can be bound.
    pub(crate) fn bind(dirs: &[&Path]) -> io::Result<Self> {
        let bind = |dir: &Path| {
            // If the path is too long for a socket address, it is shortened to `/proc/self/fd/N/NAME`. `_open_dir` keeps
            // descriptor N open.
            let (path, _open_dir) = short_socket_path(&dir.join(SOCKET_FILE_NAME))?;
            match std::fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            UnixListener::bind(path)
        };
        let (mut listeners, mut last_error) = (Vec::new(), None);
        for dir in dirs {
            match bind(dir) {
                Ok(listener) => listeners.push(listener),
                // Not every file system supports sockets, so one success is enough.
                Err(error) => last_error = Some(error),
            }
        }
        match last_error {
            Some(error) if listeners.is_empty() => Err(error),
            _ => Ok(Self { listeners }),
        }
    }

    /// Starts a task for each socket. [`Request::Exit`] cancels `exit`. The other requests are sent through `inputs` to the
    /// task that supervises the runners.
    pub(crate) fn spawn_tasks(self, inputs: &mpsc::Sender<Input>, exit: &CancellationToken) {
        for listener in self.listeners {
            tokio::spawn(accept_connections(listener, inputs.clone(), exit.clone()));
        }
    }
}

async fn accept_connections(listener: UnixListener, inputs: mpsc::Sender<Input>, exit: CancellationToken) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                tokio::spawn(serve_connection(stream, inputs.clone(), exit.clone()));
            }
            Err(error) => {
                warn!(%error, "the control socket cannot accept a connection");
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            }
        }
    }
}

/// Reads one request, acknowledges it with the line `taken`, and then keeps the connection open for as long as the process
/// lives. When the connection closes, the client knows that the agent has exited.
async fn serve_connection(stream: UnixStream, inputs: mpsc::Sender<Input>, exit: CancellationToken) {
    let is_allowed = stream
        .peer_cred()
        .is_ok_and(|peer| peer.uid() == 0 || peer.uid() == rustix::process::geteuid().as_raw());
    if !is_allowed {
        return warn!("refused a control request from another Unix user");
    }
    let (read, mut write) = stream.into_split();
    let mut line = String::new();
    let mut reader = BufReader::new(read.take(REQUEST_BYTES_MAX));
    let request = match reader.read_line(&mut line).await {
        Ok(_) => serde_json::from_str::<Request>(&line),
        Err(_) => return,
    };
    match request {
        Ok(Request::Exit) => {
            info!("told to exit; runners keep running");
            exit.cancel();
        }
        Ok(Request::StopRunners) => {
            info!("told to stop every runner");
            let _ignored = inputs.send(Input::Halt(HaltCause::StopCommand)).await;
        }
        Ok(Request::Shutdown) => {
            info!("the machine is shutting down; stopping every runner");
            let _ignored = inputs.send(Input::Halt(HaltCause::HostShutdown)).await;
        }
        Err(error) => {
            let _ignored = write.write_all(format!("{error}\n").as_bytes()).await;
            return;
        }
    }
    let _ignored = write.write_all(b"taken\n").await;
    std::future::pending::<()>().await;
}

/// Sends `request` to the agent that listens in one of `dirs`, and waits until the agent has exited. Returns false if no agent
/// is listening.
///
/// # Errors
/// Fails on a socket error, or if the agent answers with an error message.
pub(crate) async fn send_request(dirs: &[&Path], request: Request) -> io::Result<bool> {
    for dir in dirs {
        let (path, _open_dir) = short_socket_path(&dir.join(SOCKET_FILE_NAME))?;
        match UnixStream::connect(path).await {
            Ok(stream) => return send_and_wait(stream, request).await,
            Err(error)
                if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}

/// Sends `request` and waits until the connection closes. On success the result is always `true`, because an agent was listening.
async fn send_and_wait(stream: UnixStream, request: Request) -> io::Result<bool> {
    let (read, mut write) = stream.into_split();
    let mut line = serde_json::to_vec(&request)?;
    line.push(b'\n');
    write.write_all(&line).await?;
    let mut lines = BufReader::new(read).lines();
    match lines.next_line().await? {
        Some(answer) if answer == "taken" => {}
        Some(answer) => return Err(io::Error::other(answer)),
        // Either the agent exited before it could answer, or it refused this Unix user. The caller finds out which by waiting
        // for the lock on the data directory, which the agent releases when it exits.
        None => return Ok(true),
    }
    // The agent sends nothing more, so this returns when it exits. A read error means the same as the end of the stream.
    let _ignored = lines.next_line().await;
    Ok(true)
}
