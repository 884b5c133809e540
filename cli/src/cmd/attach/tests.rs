//! Tests that the stream of `stratavore attach` resumes correctly. A fake node serves a runner's output through a TCP proxy whose
//! connections the test cuts repeatedly.

use std::sync::{Arc, Mutex};

use stratavore_certs::tls::KeyStatus;
use stratavore_proto::v1::attach_response::Message;
use stratavore_proto::v1::terminal_service_server::{TerminalService, TerminalServiceServer};
use stratavore_proto::v1::{self, AttachOpen, AttachResponse, attach_request};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use super::progress::{AttachAction, AttachOptions, Progress};
use super::wire::{Event, ReconnectingStream};
use crate::client::Client;
use crate::client::testing::{CuttableProxy, Pki, node};
use crate::errors::Exit;

/// The size of the runner's output. It is several times larger than all buffers on the way, so a cut always interrupts it.
const OUTPUT_BYTES: u64 = 16 << 20;

/// The connection is cut each time this many more bytes have been shown.
const CUT_AFTER: usize = 3 << 20;

/// The runner's output offset at the time of attaching.
const ATTACH_OFFSET: u64 = 500;

const CHUNK_BYTES: u64 = 9_973;

/// The byte of the runner's output at this offset.
fn output_byte(offset: u64) -> u8 {
    b'a' + u8::try_from((offset / 7) % 26).unwrap()
}

#[derive(Clone)]
struct FakeTerminalService {
    /// All open requests that the fake node has received.
    opens: Arc<Mutex<Vec<AttachOpen>>>,
    /// Whether another user is already the driver.
    has_other_driver: bool,
}

type Stream<T> = ReceiverStream<Result<T, Status>>;

impl FakeTerminalService {
    async fn serve(self, open: AttachOpen, out: mpsc::Sender<Result<AttachResponse, Status>>) -> Option<()> {
        let ready = v1::AttachReady {
            epoch: Some(v1::Epoch { incarnation: 1, index: 9 }),
            driver: !open.observe,
            tty: true,
            ..Default::default()
        };
        let send = async |message| out.send(Ok(AttachResponse { message: Some(message) })).await.ok();
        send(Message::Ready(ready)).await?;
        let begin = open.from_offset.unwrap_or(ATTACH_OFFSET);
        if open.from_offset.is_none() && !open.raw {
            let snapshot = v1::AttachSnapshot { data: "screen".into(), offset: begin, ..Default::default() };
            send(Message::Snapshot(snapshot)).await?;
        }
        // Repeat a few bytes after a reconnect. The client must skip them by their offsets.
        let mut at = begin.saturating_sub(if open.from_offset.is_some() { 5 } else { 0 });
        while at < OUTPUT_BYTES {
            let end = (at + CHUNK_BYTES).min(OUTPUT_BYTES);
            let data: Vec<u8> = (at..end).map(output_byte).collect();
            send(Message::Output(v1::AttachOutput { data: data.into(), offset: at, stderr: false })).await?;
            at = end;
        }
        let exit = v1::Exit { code: Some(3), ..Default::default() };
        send(Message::Exit(v1::AttachExit { exit: Some(exit) })).await
    }
}

#[tonic::async_trait]
impl TerminalService for FakeTerminalService {
    type AttachStream = Stream<AttachResponse>;
    type ReadLogsStream = Stream<v1::ReadLogsResponse>;

    async fn attach(
        &self,
        request: Request<Streaming<v1::AttachRequest>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let mut requests = request.into_inner();
        let Some(attach_request::Message::Open(open)) = requests.message().await?.and_then(|r| r.message)
        else {
            return Err(Status::invalid_argument("no open"));
        };
        self.opens.lock().unwrap().push(open.clone());
        if self.has_other_driver && !open.steal && !open.observe {
            return Err(Status::failed_precondition("bob drives"));
        }
        let (out, answers) = mpsc::channel(4);
        tokio::spawn(self.clone().serve(open, out));
        Ok(Response::new(ReceiverStream::new(answers)))
    }

    async fn read_logs(
        &self,
        _: Request<v1::ReadLogsRequest>,
    ) -> Result<Response<Self::ReadLogsStream>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn get_screen(
        &self,
        _: Request<v1::GetScreenRequest>,
    ) -> Result<Response<v1::GetScreenResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn send_input(
        &self,
        _: Request<v1::SendInputRequest>,
    ) -> Result<Response<v1::SendInputResponse>, Status> {
        Err(Status::unimplemented(""))
    }
}

struct Fixture {
    proxy: CuttableProxy,
    client: Client,
    opens: Arc<Mutex<Vec<AttachOpen>>>,
}

async fn set_up(has_other_driver: bool) -> Fixture {
    let pki = Pki::new();
    let opens = Arc::default();
    let (proxy, listener) = CuttableProxy::new().await;
    let terminal = FakeTerminalService { opens: Arc::clone(&opens), has_other_driver };
    let address = node(&pki, KeyStatus::Admit, Routes::new(TerminalServiceServer::new(terminal))).await;
    proxy.forward_to(listener, address);
    Fixture { client: Client::new(pki.dialer(vec![proxy.endpoint.clone()]), None, false), proxy, opens }
}

/// Reads the stream to its end, cutting the connection at intervals. Returns the bytes that were shown, and the exit status.
async fn follow(fixture: &Fixture, options: AttachOptions) -> (Vec<u8>, v1::Exit) {
    // `Progress` tracks how far the output has been shown. `ReconnectingStream` reopens itself with the request that it is given.
    let mut progress = Progress::new(options);
    let (mut wire, first) =
        ReconnectingStream::open(&fixture.client, "attach", progress.open_request(None)).await.unwrap();
    let mut shown = Vec::new();
    let mut cut_at = CUT_AFTER;
    let mut action = progress.on_message(first);
    loop {
        if shown.len() >= cut_at {
            fixture.proxy.cut();
            cut_at += CUT_AFTER;
        }
        match action {
            AttachAction::Draw { snapshot, .. } => shown.extend_from_slice(&snapshot.data),
            AttachAction::Show { data, lost, .. } => {
                assert_eq!(lost, 0);
                shown.extend_from_slice(&data);
            }
            AttachAction::Ended(exit) => return (shown, exit),
            AttachAction::Ready(_) | AttachAction::QueryTerminal(_) | AttachAction::Nothing => {}
        }
        action = match wire.next(&progress.open_request(None)).await {
            Event::Message(message) => progress.on_message(message),
            Event::Lost => AttachAction::Nothing,
            other => panic!("{other:?}"),
        };
    }
}

fn options() -> AttachOptions {
    AttachOptions { runner: "r".to_owned(), raw: false, from_start: false, ..Default::default() }
}

#[tokio::test]
async fn no_byte_is_lost_or_repeated_when_the_connection_is_cut() {
    let has_other_driver = false;
    let fixture = set_up(has_other_driver).await;
    let (shown, exit) = follow(&fixture, AttachOptions { raw: true, from_start: true, ..options() }).await;
    assert_eq!(exit.code, Some(3));
    assert_eq!(shown.len() as u64, OUTPUT_BYTES);
    assert!(shown.iter().enumerate().all(|(at, shown)| *shown == output_byte(at as u64)));
    assert!(fixture.opens.lock().unwrap().len() > 2, "the client reconnected several times");
}

#[tokio::test]
async fn a_terminal_gets_one_snapshot_and_then_resumes_from_its_offset() {
    let has_other_driver = false;
    let fixture = set_up(has_other_driver).await;
    let (shown, _) = follow(&fixture, options()).await;
    assert_eq!(&shown[..6], b"screen");
    assert_eq!(shown.len() as u64, 6 + OUTPUT_BYTES - ATTACH_OFFSET);
    let opens = fixture.opens.lock().unwrap();
    assert!(!opens[0].steal && opens[0].from_offset.is_none() && opens[0].epoch.is_none());
    let reopen = opens.last().unwrap();
    assert!(reopen.from_offset.unwrap() > ATTACH_OFFSET && reopen.epoch.unwrap().index == 9);
    assert!(reopen.steal, "the client takes over as driver from its own lost connection");
}

#[tokio::test]
async fn a_refusal_is_reported_without_retries() {
    let has_other_driver = true;
    let fixture = set_up(has_other_driver).await;
    let refused =
        ReconnectingStream::open(&fixture.client, "attach", Progress::new(options()).open_request(None))
            .await;
    assert_eq!(refused.unwrap_err().exit_status(), Exit::Conflict);
    let stolen = AttachOptions { steal: true, ..options() };
    assert!(
        ReconnectingStream::open(&fixture.client, "attach", Progress::new(stolen).open_request(None))
            .await
            .is_ok()
    );
}
