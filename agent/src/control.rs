//! The agent's own socket: how `stop` reaches a running agent. Only the user that runs the agent, and root, are served.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::shell::Input;
use crate::shim::listeners::short;
use crate::supervisor::Finish;

/// File name in the data directory, and beside the shims' sockets, where the first release looks for it.
pub(crate) const SOCKET: &str = "agent.sock";

/// A request is a few words.
const REQUEST_BYTES_MAX: u64 = 256;

/// One line of JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Exit, leaving runners running.
    Leave,
    /// Stop every runner, then exit.
    StopRunners,
    /// The same, because the machine is shutting down; every runner's end is reported to the cluster first.
    Shutdown,
}

/// Serves requests until the process ends.
#[derive(Debug)]
pub(crate) struct Control {
    listeners: Vec<UnixListener>,
}

impl Control {
    /// Binds in each of `places`, replacing a dead agent's socket; the data directory's lock proves that it is dead.
    ///
    /// # Errors
    /// File system errors, if no place can be bound.
    pub(crate) fn bind(places: &[&Path]) -> io::Result<Self> {
        let bind = |place: &Path| {
            let (path, _dir) = short(&place.join(SOCKET))?;
            match std::fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            UnixListener::bind(path)
        };
        let (mut listeners, mut failed) = (Vec::new(), None);
        for place in places {
            match bind(place) {
                Ok(listener) => listeners.push(listener),
                // Not every file system has sockets.
                Err(error) => failed = Some(error),
            }
        }
        match failed {
            Some(error) if listeners.is_empty() => Err(error),
            _ => Ok(Self { listeners }),
        }
    }

    /// Serves every place.
    pub(crate) fn run(self, inputs: &mpsc::Sender<Input>, leave: &CancellationToken) {
        for listener in self.listeners {
            tokio::spawn(accept(listener, inputs.clone(), leave.clone()));
        }
    }
}

async fn accept(listener: UnixListener, inputs: mpsc::Sender<Input>, leave: CancellationToken) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                tokio::spawn(serve(stream, inputs.clone(), leave.clone()));
            }
            Err(error) => {
                warn!(%error, "the control socket cannot accept");
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            }
        }
    }
}

/// Accepts one request and then holds the connection: its closing tells the caller that the agent has exited.
async fn serve(stream: UnixStream, inputs: mpsc::Sender<Input>, leave: CancellationToken) {
    let allowed = stream
        .peer_cred()
        .is_ok_and(|peer| peer.uid() == 0 || peer.uid() == rustix::process::geteuid().as_raw());
    if !allowed {
        return warn!("a request of another user is refused");
    }
    let (read, mut write) = stream.into_split();
    let mut line = String::new();
    let mut reader = BufReader::new(read.take(REQUEST_BYTES_MAX));
    let request = match reader.read_line(&mut line).await {
        Ok(_) => serde_json::from_str::<Request>(&line),
        Err(_) => return,
    };
    match request {
        Ok(Request::Leave) => {
            info!("told to exit; runners keep running");
            leave.cancel();
        }
        Ok(Request::StopRunners) => {
            info!("told to stop every runner");
            let _ended = inputs.send(Input::Halt(Finish::HostStopped)).await;
        }
        Ok(Request::Shutdown) => {
            info!("the machine goes down: every runner is stopped");
            let _ended = inputs.send(Input::Halt(Finish::HostShutdown)).await;
        }
        Err(error) => {
            let _gone = write.write_all(format!("{error}\n").as_bytes()).await;
            return;
        }
    }
    let _gone = write.write_all(b"taken\n").await;
    std::future::pending::<()>().await;
}

/// Sends `request` to the agent that listens in one of `places` and waits until it has exited. False when there is none.
///
/// # Errors
/// Socket errors, and the agent's refusal.
pub(crate) async fn ask(places: &[&Path], request: Request) -> io::Result<bool> {
    for place in places {
        let (path, _dir) = short(&place.join(SOCKET))?;
        match UnixStream::connect(path).await {
            Ok(stream) => return tell(stream, request).await,
            Err(error)
                if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}

async fn tell(stream: UnixStream, request: Request) -> io::Result<bool> {
    let (read, mut write) = stream.into_split();
    let mut line = serde_json::to_vec(&request)?;
    line.push(b'\n');
    write.write_all(&line).await?;
    let mut lines = BufReader::new(read).lines();
    match lines.next_line().await? {
        Some(answer) if answer == "taken" => {}
        Some(answer) => return Err(io::Error::other(answer)),
        None => return Ok(true),
    }
    // Waits for the agent to exit, in whatever way.
    let _gone = lines.next_line().await;
    Ok(true)
}
