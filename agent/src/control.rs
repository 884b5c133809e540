//! The agent's control socket, through which `stratavore-agent stop` reaches a running agent. Only the user that runs the agent, and
//! root, are served.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::shell::Input;
use crate::shim::listeners::short_socket_path;
use crate::supervisor::HaltCause;

/// The socket's file name. It is bound both in the data directory and in the runtime socket directory. The first release looks for
/// it in the latter.
pub(crate) const SOCKET: &str = "agent.sock";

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
    /// Stop every runner because the machine is shutting down, report the ends to the cluster, then exit.
    Shutdown,
}

/// Serves requests until the process ends.
#[derive(Debug)]
pub(crate) struct Control {
    listeners: Vec<UnixListener>,
}

impl Control {
    /// Binds a socket in each of `dirs`, replacing any that is there. The caller holds the data directory's lock, so such a socket is a
    /// dead agent's.
    ///
    /// # Errors
    /// File system errors, if no socket can be bound.
    pub(crate) fn bind(dirs: &[&Path]) -> io::Result<Self> {
        let bind = |dir: &Path| {
            // A path that is too long for a socket is replaced by one through the open directory, which must therefore stay open.
            let (path, _open_dir) = short_socket_path(&dir.join(SOCKET))?;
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

    /// Starts a task for each socket. A request to exit cancels `exit`; the others go through `inputs` to the task that supervises
    /// the runners.
    pub(crate) fn run(self, inputs: &mpsc::Sender<Input>, exit: &CancellationToken) {
        for listener in self.listeners {
            tokio::spawn(accept(listener, inputs.clone(), exit.clone()));
        }
    }
}

async fn accept(listener: UnixListener, inputs: mpsc::Sender<Input>, exit: CancellationToken) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                tokio::spawn(serve(stream, inputs.clone(), exit.clone()));
            }
            Err(error) => {
                warn!(%error, "the control socket cannot accept a connection");
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            }
        }
    }
}

/// Accepts one request, confirms it with the line `taken`, and then keeps the connection open. When the connection closes, the caller
/// knows that the agent has exited.
async fn serve(stream: UnixStream, inputs: mpsc::Sender<Input>, exit: CancellationToken) {
    let allowed = stream
        .peer_cred()
        .is_ok_and(|peer| peer.uid() == 0 || peer.uid() == rustix::process::geteuid().as_raw());
    if !allowed {
        return warn!("a request from another user is refused");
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
            let _ended = inputs.send(Input::Halt(HaltCause::HostStopped)).await;
        }
        Ok(Request::Shutdown) => {
            info!("the machine is shutting down; stopping every runner");
            let _ended = inputs.send(Input::Halt(HaltCause::HostShutdown)).await;
        }
        Err(error) => {
            let _gone = write.write_all(format!("{error}\n").as_bytes()).await;
            return;
        }
    }
    let _gone = write.write_all(b"taken\n").await;
    std::future::pending::<()>().await;
}

/// Sends `request` to the agent that listens in one of `dirs`, and waits until it has exited. Returns false when no agent listens.
///
/// # Errors
/// Socket errors, and the agent's refusal.
pub(crate) async fn send_request(dirs: &[&Path], request: Request) -> io::Result<bool> {
    for dir in dirs {
        let (path, _open_dir) = short_socket_path(&dir.join(SOCKET))?;
        match UnixStream::connect(path).await {
            Ok(stream) => return send_and_wait(stream, request).await,
            Err(error)
                if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}

async fn send_and_wait(stream: UnixStream, request: Request) -> io::Result<bool> {
    let (read, mut write) = stream.into_split();
    let mut line = serde_json::to_vec(&request)?;
    line.push(b'\n');
    write.write_all(&line).await?;
    let mut lines = BufReader::new(read).lines();
    match lines.next_line().await? {
        Some(answer) if answer == "taken" => {}
        Some(answer) => return Err(io::Error::other(answer)),
        // The agent exited before it could answer, or it refused this user. The caller tells which by waiting for the agent's lock.
        None => return Ok(true),
    }
    // Waits for the agent to exit, in whatever way.
    let _gone = lines.next_line().await;
    Ok(true)
}
