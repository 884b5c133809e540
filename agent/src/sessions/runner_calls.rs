//! Lets a runner call the cluster's API without credentials of its own. `stratavore mcp` uses this when it is started inside a
//! runner. The host agent accepts the runner's gRPC calls on a local socket, checks which runner is calling, and forwards the
//! calls to a node together with the runner's id. The node decides what that runner is allowed to request.
//!
//! A runner identifies itself with a *proof*, a secret value that the host agent puts in the runner's environment. The runner
//! sends its id and the proof as the first line of each connection.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::{HeaderName, HeaderValue, Request, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use stratavore_journal::names;
use stratavore_proto::access::{self, Access};
use stratavore_proto::frame::FRAME_BYTES_MAX;
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{EnvVar, RunnerAnswer, RunnerCall};
use tokio::io::AsyncReadExt;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::warn;

use super::{Error, Sessions};
use crate::data_dir::DataDir;
use crate::epoch::RunnerKey;

/// The file in the data directory that holds the secret key from which the proofs are derived.
const KEY_FILE: &str = "access.key";
const KEY_BYTES: usize = 32;
/// The maximum number of connections from one Unix user.
const CONNECTIONS_PER_USER_MAX: usize = 1024;
/// The maximum number of calls in flight on one connection.
const CALLS_PER_CONNECTION_MAX: u32 = 4;
/// The maximum number of calls in flight on this host. Each call occupies one stream of the host's connection to the node, and
/// some streams must stay free for uploading the data of coding-agent sessions.
const CALLS_PER_HOST_MAX: usize = 24;
/// The maximum size of a request. It is forwarded to the node inside one message of at most `FRAME_BYTES_MAX`, which also needs
/// room for other fields.
const REQUEST_BYTES_MAX: usize = FRAME_BYTES_MAX - 4096;
/// The length to which a call's path (its gRPC service and method) is cut.
const PATH_CHARS_MAX: usize = 200;
/// The size of the prefix before each gRPC message. The prefix holds a compression flag and the message's length.
const PREFIX_BYTES: usize = 5;
/// How long a new connection has to send its first line.
const FIRST_LINE_TIMEOUT: Duration = Duration::from_secs(30);
const CALL_TIMEOUT: Duration = Duration::from_secs(40);
const RETRY_DELAY: Duration = Duration::from_secs(1);

// gRPC status codes.
const INVALID_ARGUMENT: &str = "3";
const UNIMPLEMENTED: &str = "12";
const UNAVAILABLE: &str = "14";
const UNAUTHENTICATED: &str = "16";

type Body = StreamBody<futures::stream::Iter<std::vec::IntoIter<Result<Frame<Bytes>, Infallible>>>>;

/// Creates and checks the proofs that runners authenticate with.
pub(crate) struct RunnerAuthenticator {
    /// The name of the local socket.
    socket: String,
    /// This host's secret key, from which the proofs are derived.
    key: Vec<u8>,
    /// Limits the calls in flight to [`CALLS_PER_HOST_MAX`].
    call_permits: Semaphore,
}

impl std::fmt::Debug for RunnerAuthenticator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RunnerAuthenticator").field("socket", &self.socket).finish_non_exhaustive()
    }
}

impl RunnerAuthenticator {
    /// Loads the secret key, or creates one. The key is kept in a file, because runners keep running when the host agent
    /// restarts, and their proofs must stay valid.
    pub(crate) fn open(dir: &DataDir, host: &str) -> io::Result<Self> {
        let path = dir.root().join(KEY_FILE);
        let mut key = std::fs::read(&path).unwrap_or_default();
        if key.len() != KEY_BYTES {
            key = vec![0; KEY_BYTES];
            getrandom::fill(&mut key).map_err(|error| io::Error::other(error.to_string()))?;
            if let Err(error) = stratavore_settings::write::replace_private(&path, &key) {
                warn!(%error, "{KEY_FILE} cannot be written: a host agent restart will break `stratavore mcp` in runners");
            }
        }
        Ok(Self {
            socket: format!("stratavore-{host}"),
            key,
            call_permits: Semaphore::new(CALLS_PER_HOST_MAX),
        })
    }

    /// Returns the environment variable that carries a runner's proof. A `RunnerKey` is not a secret: it identifies one start of
    /// a runner. `uid` is the runner's Unix user id, or `None` if the runner runs as the same user as the host agent.
    pub(super) fn proof_env_var(&self, runner: &RunnerKey, project: &str, uid: Option<u32>) -> EnvVar {
        let (runner, uid) = (runner.to_string(), uid.unwrap_or_else(|| rustix::process::geteuid().as_raw()));
        let proof = self.compute_proof(&runner, uid);
        let access = Access { socket: self.socket.clone(), project: project.into(), runner, proof };
        EnvVar { name: access::VARIABLE.into(), value: access.text() }
    }

    /// Computes a proof: half of the SHA-256 hash of the secret key, the user id and the runner's id. The truncation rules out
    /// length-extension attacks. Because the hash covers the user id, the proof is useless to another Unix user who sees it.
    fn compute_proof(&self, runner: &str, uid: u32) -> String {
        // With an empty first argument, `with_content_hash` returns the first half of the SHA-256 hash of its second argument, in
        // hex.
        names::with_content_hash("", &[&self.key[..], &uid.to_be_bytes(), runner.as_bytes()].concat())
    }

    /// Returns the runner that the first line of a connection names, if its proof is valid.
    fn authenticate(&self, line: &[u8], uid: u32) -> Option<RunnerKey> {
        let presented = Access::parse(str::from_utf8(line).ok()?)?;
        // Both proofs are hashed again, so that the timing of the comparison reveals nothing.
        let hash = |proof: &str| names::with_content_hash("", proof.as_bytes());
        (hash(&presented.proof) == hash(&self.compute_proof(&presented.runner, uid)))
            .then(|| presented.runner.parse().ok())?
    }
}

/// Accepts the runners' connections for as long as the host agent runs. `sessions` manages this host's coding-agent sessions, and
/// is used here only for its authenticator and its connection to a node.
pub(super) async fn accept_connections(sessions: Arc<Sessions>) {
    let (address, mut has_warned) = (Access::address(&sessions.authenticator.socket), false);
    let listener = loop {
        match UnixListener::bind(&address) {
            Ok(listener) => break listener,
            Err(error) if !std::mem::replace(&mut has_warned, true) => {
                warn!(%error, socket = sessions.authenticator.socket, "runners cannot use `stratavore mcp` until this socket is free");
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY_DELAY).await;
    };
    let mut permits_by_user: BTreeMap<u32, Arc<Semaphore>> = BTreeMap::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        };
        let Ok(uid) = stream.peer_cred().map(|peer| peer.uid()) else { continue };
        // Forget the users who have no open connection. Each permit holds a reference to its user's semaphore.
        permits_by_user.retain(|_, user_permits| Arc::strong_count(user_permits) > 1);
        let user_permits =
            permits_by_user.entry(uid).or_insert_with(|| Arc::new(Semaphore::new(CONNECTIONS_PER_USER_MAX)));
        let Ok(permit) = Arc::clone(user_permits).try_acquire_owned() else { continue };
        let sessions = Arc::clone(&sessions);
        tokio::spawn(async move {
            Box::pin(serve(sessions, stream, uid)).await;
            drop(permit);
        });
    }
}

/// Serves one connection from the Unix user `uid`.
async fn serve(sessions: Arc<Sessions>, mut stream: UnixStream, uid: u32) {
    let Ok(Ok(line)) = timeout(FIRST_LINE_TIMEOUT, read_first_line(&mut stream)).await else { return };
    let runner = sessions.authenticator.authenticate(&line, uid);
    // An unauthenticated connection stays open only for a limited time, which is enough for its calls to receive an error.
    let lifetime_max = if runner.is_some() { Duration::MAX } else { FIRST_LINE_TIMEOUT };
    let service = hyper::service::service_fn(move |request| {
        let (sessions, runner) = (Arc::clone(&sessions), runner.clone());
        Box::pin(async move {
            let answer = timeout(CALL_TIMEOUT, forward_call(&sessions, runner, request)).await;
            let answer =
                answer.unwrap_or_else(|_| error_answer(UNAVAILABLE, "this host got no answer from any node"));
            Ok::<_, Infallible>(to_http_response(answer))
        })
    });
    let mut server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    server.max_concurrent_streams(CALLS_PER_CONNECTION_MAX);
    timeout(lifetime_max, server.serve_connection(TokioIo::new(stream), service)).await.ok();
}

/// Reads the first line byte by byte, so as not to consume any of the HTTP/2 data that follows it.
async fn read_first_line(stream: &mut UnixStream) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    while line.len() < access::LINE_BYTES_MAX {
        match stream.read_u8().await? {
            b'\n' => return Ok(line),
            byte => line.push(byte),
        }
    }
    Err(io::ErrorKind::InvalidData.into())
}

/// Forwards one call to a node. `runner` is `None` if the connection's proof was invalid.
async fn forward_call(
    sessions: &Sessions,
    runner: Option<RunnerKey>,
    request: Request<Incoming>,
) -> RunnerAnswer {
    let Some(runner) = runner else {
        return error_answer(
            UNAUTHENTICATED,
            "the value of STRATAVORE_RUNNER_ACCESS was not issued by this host to a runner of this Unix user",
        );
    };
    let path = request.uri().path().chars().take(PATH_CHARS_MAX).collect();
    let Some(request) = read_first_message(request.into_body()).await else {
        return error_answer(INVALID_ARGUMENT, "the request is not a gRPC message, or is over 1 MiB");
    };
    // A runner can be started several times. The epoch says which of those starts is calling.
    let call =
        RunnerCall { runner: runner.runner_id().into(), epoch: Some(runner.epoch().into()), path, request };
    let _permit = sessions.authenticator.call_permits.acquire().await;
    // The client from `gateway` normally calls on behalf of one start of a session. This call names its runner itself and needs
    // no session, so the client gets placeholder values.
    let (no_session, no_session_epoch) = ("", 0);
    match sessions.gateway(no_session, no_session_epoch).call_once(Call::Runner(call)).await {
        Ok(answer) => answer.runner.unwrap_or_default(),
        Err(Error::Transient(reason)) => error_answer(UNAVAILABLE, &reason),
        Err(error) => error_answer(UNIMPLEMENTED, &error.to_string()),
    }
}

/// Reads the first gRPC message. It does not wait for the end of the body, because a streaming request may never end.
async fn read_first_message(mut body: Incoming) -> Option<Bytes> {
    let mut bytes = BytesMut::new();
    loop {
        if let Some(mut length) = bytes.get(1..PREFIX_BYTES) {
            let end = PREFIX_BYTES + Some(length.get_u32() as usize).filter(|n| *n <= REQUEST_BYTES_MAX)?;
            if bytes.len() >= end {
                return Some(bytes.freeze().slice(PREFIX_BYTES..end));
            }
        }
        bytes.extend_from_slice(&body.frame().await?.ok()?.into_data().ok()?);
    }
}

/// Builds an answer that carries a gRPC error. gRPC requires the message to be percent-encoded. To keep that simple, every
/// character that would need encoding is replaced by `%20`, a space.
fn error_answer(code: &str, message: &str) -> RunnerAnswer {
    let message = message.replace(|c: char| !c.is_ascii_graphic() || c == '%', "%20");
    let trailers = [("grpc-status".into(), code.into()), ("grpc-message".into(), message)].into();
    RunnerAnswer { response: None, trailers }
}

/// Converts a node's answer into a gRPC response.
fn to_http_response(answer: RunnerAnswer) -> Response<Body> {
    let message = answer.response.map(|message| {
        let mut framed = BytesMut::with_capacity(PREFIX_BYTES + message.len());
        // The message is not compressed.
        framed.put_u8(0);
        framed.put_u32(message.len() as u32);
        framed.put(message);
        Frame::data(framed.freeze())
    });
    let to_header = |(name, value): (String, String)| {
        Some((HeaderName::try_from(name).ok()?, HeaderValue::try_from(value).ok()?))
    };
    let trailers = Frame::trailers(answer.trailers.into_iter().filter_map(to_header).collect());
    let frames: Vec<_> = message.into_iter().chain([trailers]).map(Ok).collect();
    let mut response = Response::new(StreamBody::new(futures::stream::iter(frames)));
    response.headers_mut().insert(http::header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}
