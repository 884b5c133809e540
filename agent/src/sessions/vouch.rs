//! Lets a runner call the cluster without a login of its own, as `stratavore mcp` does. The agent accepts the runner's gRPC calls
//! on a local socket, checks which runner is calling, and forwards them to a node together with the runner's id. The node decides
//! what that runner may request.
//!
//! A runner identifies itself with a proof from its environment, which it sends as the first line of each connection.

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

const KEY_FILE: &str = "access.key";
const KEY_BYTES: usize = 32;
/// The maximum number of connections from one Unix user.
const CONNECTIONS_MAX: usize = 1024;
/// The maximum number of calls in flight on one connection.
const STREAMS_MAX: u32 = 4;
/// The maximum number of calls in flight on this host. The host's connection to the node must keep streams free for uploading
/// session data.
const CALLS_MAX: usize = 24;
/// A request is forwarded in one frame, which also needs room for the fields around it.
const REQUEST_BYTES_MAX: usize = FRAME_BYTES_MAX - 4096;
const PATH_BYTES_MAX: usize = 200;
/// The prefix of a gRPC message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;
/// How long a new connection has to send its first line.
const GREETING_TIMEOUT: Duration = Duration::from_secs(30);
const CALL_TIMEOUT: Duration = Duration::from_secs(40);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// gRPC status codes.
const INVALID_ARGUMENT: &str = "3";
const UNIMPLEMENTED: &str = "12";
const UNAVAILABLE: &str = "14";
const UNAUTHENTICATED: &str = "16";

type Body = StreamBody<futures::stream::Iter<std::vec::IntoIter<Result<Frame<Bytes>, Infallible>>>>;

/// Creates and checks the proofs that runners authenticate with.
pub(crate) struct RunnerAuthenticator {
    /// The name of the local socket.
    socket: String,
    /// This host's secret, from which the proofs are derived.
    key: Vec<u8>,
    /// Limits the calls in flight to [`CALLS_MAX`].
    calls: Semaphore,
}

impl std::fmt::Debug for RunnerAuthenticator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RunnerAuthenticator").field("socket", &self.socket).finish_non_exhaustive()
    }
}

impl RunnerAuthenticator {
    /// The key is kept in a file, since runners outlive the agent.
    pub(crate) fn open(dir: &DataDir, host: &str) -> io::Result<Self> {
        let path = dir.root().join(KEY_FILE);
        let mut key = std::fs::read(&path).unwrap_or_default();
        if key.len() != KEY_BYTES {
            key = vec![0; KEY_BYTES];
            getrandom::fill(&mut key).map_err(|error| io::Error::other(error.to_string()))?;
            if let Err(error) = stratavore_settings::write::replace_private(&path, &key) {
                warn!(%error, "{KEY_FILE} cannot be written: runners lose `stratavore mcp` when the agent restarts");
            }
        }
        Ok(Self { socket: format!("stratavore-{host}"), key, calls: Semaphore::new(CALLS_MAX) })
    }

    /// The environment variable with a runner's proof. `uid` is that of the runner's Unix account, if it has its own.
    pub(super) fn variable(&self, runner: &RunnerKey, project: &str, uid: Option<u32>) -> EnvVar {
        let (runner, uid) = (runner.to_string(), uid.unwrap_or_else(|| rustix::process::geteuid().as_raw()));
        let proof = self.proof(&runner, uid);
        let access = Access { socket: self.socket.clone(), project: project.into(), runner, proof };
        EnvVar { name: access::VARIABLE.into(), value: access.text() }
    }

    /// The proof is half of a keyed SHA-256 hash; the truncation rules out length extension. The hash covers the user id, so the
    /// proof is useless to another user who sees it.
    fn proof(&self, runner: &str, uid: u32) -> String {
        // With an empty prefix, `by_content` is the first half of the SHA-256 hash, in hex.
        names::by_content("", &[&self.key[..], &uid.to_be_bytes(), runner.as_bytes()].concat())
    }

    /// Returns the runner that the first line of a connection names, if its proof is valid.
    fn check(&self, line: &[u8], uid: u32) -> Option<RunnerKey> {
        let presented = Access::parse(str::from_utf8(line).ok()?)?;
        // Both proofs are hashed again, so that the timing of the comparison reveals nothing.
        let hash = |proof: &str| names::by_content("", proof.as_bytes());
        (hash(&presented.proof) == hash(&self.proof(&presented.runner, uid)))
            .then(|| presented.runner.parse().ok())?
    }
}

/// Accepts the runners' connections for as long as the agent runs. `sessions.voucher` is the [`RunnerAuthenticator`].
pub(super) async fn run(sessions: Arc<Sessions>) {
    let (address, mut has_warned) = (Access::address(&sessions.voucher.socket), false);
    let listener = loop {
        match UnixListener::bind(&address) {
            Ok(listener) => break listener,
            Err(error) if !std::mem::replace(&mut has_warned, true) => {
                warn!(%error, socket = sessions.voucher.socket, "runners cannot use `stratavore mcp` until this socket is free");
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
        permits_by_user.retain(|_, of_user| Arc::strong_count(of_user) > 1);
        let of_user = permits_by_user.entry(uid).or_insert_with(|| Arc::new(Semaphore::new(CONNECTIONS_MAX)));
        let Ok(permit) = Arc::clone(of_user).try_acquire_owned() else { continue };
        let sessions = Arc::clone(&sessions);
        tokio::spawn(async move {
            Box::pin(serve(sessions, stream, uid)).await;
            drop(permit);
        });
    }
}

/// Serves one connection from the Unix user `uid`.
async fn serve(sessions: Arc<Sessions>, mut stream: UnixStream, uid: u32) {
    let Ok(Ok(line)) = timeout(GREETING_TIMEOUT, first_line(&mut stream)).await else { return };
    let runner = sessions.voucher.check(&line, uid);
    // An unauthenticated connection stays open long enough to receive the refusal.
    let lifetime_max = if runner.is_some() { Duration::MAX } else { GREETING_TIMEOUT };
    let service = hyper::service::service_fn(move |request| {
        let (sessions, runner) = (Arc::clone(&sessions), runner.clone());
        Box::pin(async move {
            let answer = timeout(CALL_TIMEOUT, relay(&sessions, runner, request)).await;
            let answer = answer.unwrap_or_else(|_| refusal(UNAVAILABLE, "no node answers this host"));
            Ok::<_, Infallible>(response(answer))
        })
    });
    let mut server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    server.max_concurrent_streams(STREAMS_MAX);
    timeout(lifetime_max, server.serve_connection(TokioIo::new(stream), service)).await.ok();
}

/// Reads byte by byte, since HTTP/2 follows immediately.
async fn first_line(stream: &mut UnixStream) -> io::Result<Vec<u8>> {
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
async fn relay(sessions: &Sessions, runner: Option<RunnerKey>, request: Request<Incoming>) -> RunnerAnswer {
    let Some(runner) = runner else {
        return refusal(
            UNAUTHENTICATED,
            "this host did not give that STRATAVORE_RUNNER_ACCESS to a runner of this user",
        );
    };
    let path = request.uri().path().chars().take(PATH_BYTES_MAX).collect();
    let Some(request) = first_message(request.into_body()).await else {
        return refusal(INVALID_ARGUMENT, "the request is not a gRPC message, or is over 1 MiB");
    };
    let call =
        RunnerCall { runner: runner.runner().into(), epoch: Some(runner.epoch().into()), path, request };
    let _permit = sessions.voucher.calls.acquire().await;
    // The gateway is the node that this agent is connected to. The empty session and epoch 0 mean that the call concerns no session.
    match sessions.gateway("", 0).call_once(Call::Runner(call)).await {
        Ok(answer) => answer.runner.unwrap_or_default(),
        Err(Error::Transient(why)) => refusal(UNAVAILABLE, &why),
        Err(error) => refusal(UNIMPLEMENTED, &error.to_string()),
    }
}

/// Reads the first gRPC message. It does not wait for the end of the body, because a streaming request may never end.
async fn first_message(mut body: Incoming) -> Option<Bytes> {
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

/// Builds a gRPC error. Its message is percent-encoded text, so each character that would need encoding becomes an encoded space.
fn refusal(code: &str, message: &str) -> RunnerAnswer {
    let message = message.replace(|c: char| !c.is_ascii_graphic() || c == '%', "%20");
    let trailers = [("grpc-status".into(), code.into()), ("grpc-message".into(), message)].into();
    RunnerAnswer { response: None, trailers }
}

/// Converts a node's answer into a gRPC response.
fn response(answer: RunnerAnswer) -> Response<Body> {
    let message = answer.response.map(|message| {
        let mut framed = BytesMut::with_capacity(PREFIX_BYTES + message.len());
        // The message is not compressed.
        framed.put_u8(0);
        framed.put_u32(message.len() as u32);
        framed.put(message);
        Frame::data(framed.freeze())
    });
    let header = |(name, value): (String, String)| {
        Some((HeaderName::try_from(name).ok()?, HeaderValue::try_from(value).ok()?))
    };
    let trailers = Frame::trailers(answer.trailers.into_iter().filter_map(header).collect());
    let frames: Vec<_> = message.into_iter().chain([trailers]).map(Ok).collect();
    let mut response = Response::new(StreamBody::new(futures::stream::iter(frames)));
    response.headers_mut().insert(http::header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}
