//! The agent attests its runners' identity: it accepts their gRPC calls on a local socket and forwards them to a node, with the name of
//! the runner. The node decides what a runner may request.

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
/// Connections of one user id.
const CONNECTIONS_MAX: usize = 1024;
/// Calls in flight, per connection and per host. Journals and checkpoints need the link's other streams.
const STREAMS_MAX: u32 = 4;
const CALLS_MAX: usize = 24;
const REQUEST_BYTES_MAX: usize = FRAME_BYTES_MAX - 4096;
const PATH_BYTES_MAX: usize = 200;
/// The prefix of a gRPC message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;
const GREETING_TIMEOUT: Duration = Duration::from_secs(30);
const CALL_TIMEOUT: Duration = Duration::from_secs(40);
const RETRY: Duration = Duration::from_secs(1);

/// Codes of gRPC.
const INVALID_ARGUMENT: &str = "3";
const UNIMPLEMENTED: &str = "12";
const UNAVAILABLE: &str = "14";
const UNAUTHENTICATED: &str = "16";

type Body = StreamBody<futures::stream::Iter<std::vec::IntoIter<Result<Frame<Bytes>, Infallible>>>>;

/// Creates and checks the proofs that runners authenticate with.
pub(crate) struct Voucher {
    socket: String,
    key: Vec<u8>,
    calls: Semaphore,
}

impl std::fmt::Debug for Voucher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Voucher").field("socket", &self.socket).finish_non_exhaustive()
    }
}

impl Voucher {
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

    /// For the environment of a runner; `uid` is that of its account, if it has one.
    pub(super) fn variable(&self, runner: &RunnerKey, project: &str, uid: Option<u32>) -> EnvVar {
        let (runner, uid) = (runner.to_string(), uid.unwrap_or_else(|| rustix::process::geteuid().as_raw()));
        let proof = self.proof(&runner, uid);
        let access = Access { socket: self.socket.clone(), project: project.into(), runner, proof };
        EnvVar { name: access::VARIABLE.into(), value: access.text() }
    }

    /// Half of a SHA-256, which rules out length extension. It covers the user id, so it is useless to another user who sees it.
    fn proof(&self, runner: &str, uid: u32) -> String {
        names::by_content("", &[&self.key[..], &uid.to_be_bytes(), runner.as_bytes()].concat())
    }

    fn check(&self, line: &[u8], uid: u32) -> Option<RunnerKey> {
        let shown = Access::parse(str::from_utf8(line).ok()?)?;
        // Hashed again, so that the timing of the comparison reveals nothing.
        let blind = |proof: &str| names::by_content("", proof.as_bytes());
        (blind(&shown.proof) == blind(&self.proof(&shown.runner, uid))).then(|| shown.runner.parse().ok())?
    }
}

/// Runs for the agent's life.
pub(super) async fn run(sessions: Arc<Sessions>) {
    let (address, mut is_told) = (Access::address(&sessions.voucher.socket), false);
    let listener = loop {
        match UnixListener::bind(&address) {
            Ok(listener) => break listener,
            Err(error) if !std::mem::replace(&mut is_told, true) => {
                warn!(%error, socket = sessions.voucher.socket, "runners cannot use `stratavore mcp` until this socket is free");
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY).await;
    };
    let mut places: BTreeMap<u32, Arc<Semaphore>> = BTreeMap::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(RETRY).await;
            continue;
        };
        let Ok(uid) = stream.peer_cred().map(|peer| peer.uid()) else { continue };
        places.retain(|_, of_user| Arc::strong_count(of_user) > 1);
        let of_user = places.entry(uid).or_insert_with(|| Arc::new(Semaphore::new(CONNECTIONS_MAX)));
        let Ok(session_dir) = Arc::clone(of_user).try_acquire_owned() else { continue };
        let sessions = Arc::clone(&sessions);
        tokio::spawn(async move {
            Box::pin(serve(sessions, stream, uid)).await;
            drop(session_dir);
        });
    }
}

async fn serve(sessions: Arc<Sessions>, mut stream: UnixStream, uid: u32) {
    let Ok(Ok(line)) = timeout(GREETING_TIMEOUT, first_line(&mut stream)).await else { return };
    let runner = sessions.voucher.check(&line, uid);
    // An unauthenticated connection stays open long enough to receive the refusal.
    let max_wait = if runner.is_some() { Duration::MAX } else { GREETING_TIMEOUT };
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
    timeout(max_wait, server.serve_connection(TokioIo::new(stream), service)).await.ok();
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

async fn relay(sessions: &Sessions, runner: Option<RunnerKey>, request: Request<Incoming>) -> RunnerAnswer {
    let Some(runner) = runner else {
        return refusal(
            UNAUTHENTICATED,
            "this host did not give that STRATAVORE_RUNNER_ACCESS to a runner of this user",
        );
    };
    let path = request.uri().path().chars().take(PATH_BYTES_MAX).collect();
    let Some(request) = first_message(request.into_body()).await else {
        return refusal(INVALID_ARGUMENT, "the request is no gRPC message, or has over 1 MiB");
    };
    let call =
        RunnerCall { runner: runner.runner().into(), epoch: Some(runner.epoch().into()), path, request };
    let _turn = sessions.voucher.calls.acquire().await;
    match sessions.gateway("", 0).once(Call::Runner(call)).await {
        Ok(answer) => answer.runner.unwrap_or_default(),
        Err(Error::Passing(why)) => refusal(UNAVAILABLE, &why),
        Err(error) => refusal(UNIMPLEMENTED, &error.to_string()),
    }
}

/// Without waiting for the end of the body, which a stream of requests does not have.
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

fn refusal(code: &str, message: &str) -> RunnerAnswer {
    let message = message.replace(|c: char| !c.is_ascii_graphic() || c == '%', "%20");
    let trailers = [("grpc-status".into(), code.into()), ("grpc-message".into(), message)].into();
    RunnerAnswer { response: None, trailers }
}

fn response(answer: RunnerAnswer) -> Response<Body> {
    let message = answer.response.map(|message| {
        let mut framed = BytesMut::with_capacity(PREFIX_BYTES + message.len());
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
