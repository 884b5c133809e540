//! Tests terminal requests that a node relays between a client (the viewer) and a fake agent: bytes pass both ways, the host's refusals
//! keep their reason, and when either side closes the stream, the other notices.

use stratavore_proto::frame::{self, FrameReader};
use stratavore_proto::v1::{
    self, HostStreamReply, agent_message, attach_request, attach_response, host_stream_reply, stream_header,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use crate::client::{Client, reason, request_id};
use crate::fake_agent::{Agent, Host, Streams, exited, observation};
use crate::harness::{Node, eventually, with_timeout};

/// A node, a host and a running runner.
struct Fixture {
    node: Node,
    agent: Agent,
    client: Client,
    order: v1::DesiredRunner,
}

impl Fixture {
    async fn new() -> Self {
        let node = Node::start().await;
        let host = Host::join(&node, "h1").await;
        let mut agent = host.connect(&node).await;
        let mut client = Client::admin(&node).await;
        client.project("demo").await;
        let id = client.launch("demo", 1).await.runners[0].id.clone();
        let order = agent.order(&id, v1::Want::Run).await;
        Self { node, agent, client, order }
    }

    async fn running() -> Self {
        let mut fixture = Box::pin(Self::new()).await;
        fixture.agent.report(vec![observation(&fixture.order, 1, v1::RunnerState::Running)]).await;
        fixture.agent.acknowledged().await;
        fixture
    }
}

/// One stream as the agent sees it.
pub(crate) struct HostStream {
    pub(crate) send: quinn::SendStream,
    pub(crate) reader: FrameReader<quinn::RecvStream>,
    pub(crate) header: stream_header::Request,
}

impl HostStream {
    pub(crate) async fn accept(streams: &Streams) -> Self {
        with_timeout("a stream from the gateway", streams.lock().await.recv()).await.unwrap()
    }

    pub(crate) async fn reply(&mut self, reply: host_stream_reply::Reply) {
        frame::write(&mut self.send, &HostStreamReply { reply: Some(reply) }).await.unwrap();
    }

    pub(crate) async fn attached(&mut self, message: attach_response::Message) {
        self.reply(host_stream_reply::Reply::Attach(v1::AttachResponse { message: Some(message) })).await;
    }

    pub(crate) async fn refuse(&mut self, code: &str) {
        let error = v1::StreamError { code: code.into(), message: format!("said the host: {code}") };
        self.reply(host_stream_reply::Reply::Error(error)).await;
    }
}

pub(crate) fn open(runner: &str) -> v1::AttachRequest {
    let open = v1::AttachOpen { runner: runner.into(), ..Default::default() };
    v1::AttachRequest { message: Some(attach_request::Message::Open(open)) }
}

pub(crate) fn input(bytes: &[u8]) -> v1::AttachRequest {
    v1::AttachRequest { message: Some(attach_request::Message::Input(bytes.to_vec().into())) }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attach_carries_bytes_both_ways_and_ends_with_the_exit() {
    let mut fixture = Fixture::running().await;
    let streams = fixture.agent.streams.clone();
    let runner = fixture.order.runner.clone();
    let host = tokio::spawn(async move {
        let mut stream = HostStream::accept(&streams).await;
        let stream_header::Request::Attach(header) = stream.header.clone() else { panic!("not an attach") };
        assert_eq!((header.viewer.as_str(), header.runner.len()), ("user/admin", 10));
        assert!(header.epoch.is_some());
        stream
            .attached(attach_response::Message::Ready(v1::AttachReady { driver: true, ..Default::default() }))
            .await;
        let typed: v1::AttachRequest =
            with_timeout("the input", stream.reader.next()).await.unwrap().unwrap();
        assert_eq!(typed, input(b"ls\n"));
        // Send more than all flow-control windows and queues between host and client hold.
        for n in 0..200u64 {
            let data = vec![u8::try_from(n % 256).unwrap(); 32 * 1024];
            let output = v1::AttachOutput { data: data.into(), offset: n * 32 * 1024, stderr: false };
            stream.attached(attach_response::Message::Output(output)).await;
        }
        let exit = v1::AttachExit { exit: Some(v1::Exit { code: Some(3), ..Default::default() }) };
        stream.attached(attach_response::Message::Exit(exit)).await;
        stream.send.finish().unwrap();
        with_timeout("the end of the stream", stream.send.stopped()).await.ok();
    });
    let (up, requests) = mpsc::channel(4);
    up.send(open(&runner)).await.unwrap();
    let mut down = fixture.client.terminal.attach(ReceiverStream::new(requests)).await.unwrap().into_inner();
    let ready = with_timeout("ready", down.message()).await.unwrap().unwrap().message.unwrap();
    assert!(matches!(ready, attach_response::Message::Ready(ready) if ready.driver));
    up.send(input(b"ls\n")).await.unwrap();
    let (mut next_offset, mut code) = (0, None);
    while let Some(message) = with_timeout("output", down.message()).await.unwrap() {
        match message.message.unwrap() {
            attach_response::Message::Output(output) => {
                assert_eq!(output.offset, next_offset);
                next_offset += u64::try_from(output.data.len()).unwrap();
            }
            attach_response::Message::Exit(exit) => code = exit.exit.unwrap().code,
            other => panic!("{other:?}"),
        }
    }
    assert_eq!((next_offset, code), (200 * 32 * 1024, Some(3)));
    host.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_viewer_that_goes_away_ends_its_stream_at_the_host() {
    let mut fixture = Fixture::running().await;
    let (up, requests) = mpsc::channel(4);
    up.send(open(&fixture.order.runner)).await.unwrap();
    let down = fixture.client.terminal.attach(ReceiverStream::new(requests)).await.unwrap();
    let mut stream = HostStream::accept(&fixture.agent.streams).await;
    drop((up, down));
    with_timeout("STOP_SENDING", stream.send.stopped()).await.unwrap();
    let rest = with_timeout("the end of the input", stream.reader.next::<v1::AttachRequest>()).await;
    assert!(!matches!(rest, Ok(Some(_))), "{rest:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attach_waits_for_a_start_that_is_under_way() {
    let mut fixture = Fixture::new().await;
    let (up, requests) = mpsc::channel(4);
    up.send(open(&fixture.order.runner)).await.unwrap();
    let mut terminal = fixture.client.terminal.clone();
    let attaching = tokio::spawn(async move { terminal.attach(ReceiverStream::new(requests)).await });
    fixture.agent.report(vec![observation(&fixture.order, 1, v1::RunnerState::Running)]).await;
    let stream = HostStream::accept(&fixture.agent.streams).await;
    assert!(matches!(stream.header, stream_header::Request::Attach(_)));
    with_timeout("the attach", attaching).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_of_the_host_keep_their_reason() {
    let mut fixture = Fixture::running().await;
    for (code, expected, status_code) in [
        ("driver_taken", "driver_taken", Code::FailedPrecondition),
        ("ended", "runner_ended", Code::FailedPrecondition),
        ("no_terminal", "no_terminal", Code::FailedPrecondition),
        ("not_found", "runner_not_found", Code::NotFound),
        ("internal", "host_disconnected", Code::Unavailable),
    ] {
        let streams = fixture.agent.streams.clone();
        let host = tokio::spawn(async move { HostStream::accept(&streams).await.refuse(code).await });
        let request = v1::SendInputRequest {
            runner: fixture.order.runner.clone(),
            data: b"x".to_vec().into(),
            ..Default::default()
        };
        let status = fixture.client.terminal.send_input(request).await.unwrap_err();
        assert_eq!((status.code(), reason(&status).as_str()), (status_code, expected));
        host.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn screen_input_and_log_requests_are_forwarded_to_the_host() {
    let mut fixture = Fixture::running().await;
    let runner = fixture.order.runner.clone();
    let streams = fixture.agent.streams.clone();
    let host = tokio::spawn(async move {
        let mut stream = HostStream::accept(&streams).await;
        let screen = v1::GetScreenResponse { rows: vec!["hello".into()], ..Default::default() };
        stream.reply(host_stream_reply::Reply::Screen(screen)).await;
        let mut stream = HostStream::accept(&streams).await;
        let stream_header::Request::Input(header) = stream.header.clone() else {
            panic!("not an input request")
        };
        assert_eq!((header.data.as_ref(), header.request_id.as_str()), (&b"typed"[..], "once"));
        stream.reply(host_stream_reply::Reply::Input(v1::SendInputResponse::default())).await;
        let mut stream = HostStream::accept(&streams).await;
        let stream_header::Request::Logs(header) = stream.header.clone() else {
            panic!("not a logs request")
        };
        assert_eq!(header.read.unwrap().tail_lines, Some(2));
        for n in 0..3 {
            let chunk =
                v1::ReadLogsResponse { data: vec![b'x'; 10].into(), offset: n * 10, ..Default::default() };
            stream.reply(host_stream_reply::Reply::Logs(chunk)).await;
        }
        stream.send.finish().unwrap();
        with_timeout("the end of the stream", stream.send.stopped()).await.ok();
    });
    let terminal = &mut fixture.client.terminal;
    let screen =
        terminal.get_screen(v1::GetScreenRequest { runner: runner.clone() }).await.unwrap().into_inner();
    assert_eq!(screen.rows, ["hello"]);
    let typed = v1::SendInputRequest {
        runner: runner.clone(),
        data: b"typed".to_vec().into(),
        steal: true,
        request_id: "once".to_owned(),
    };
    terminal.send_input(typed).await.unwrap();
    let read = v1::ReadLogsRequest { runner: runner.clone(), tail_lines: Some(2), ..Default::default() };
    let mut logs = terminal.read_logs(read).await.unwrap().into_inner();
    let mut bytes = 0;
    while let Some(chunk) = with_timeout("a chunk", logs.message()).await.unwrap() {
        bytes += chunk.data.len();
    }
    assert_eq!(bytes, 30);
    host.await.unwrap();
    let too_large = v1::SendInputRequest { runner, data: vec![0; 100_000].into(), ..Default::default() };
    let status = terminal.send_input(too_large).await.unwrap_err();
    assert_eq!(reason(&status), "bad_argument");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unavailable_terminal_is_refused_at_once_with_the_reason() {
    let mut fixture = Fixture::running().await;
    let screen = |runner: &str| v1::GetScreenRequest { runner: runner.into() };
    let status = fixture.client.terminal.get_screen(screen("nobody")).await.unwrap_err();
    assert_eq!(reason(&status), "runner_not_found");
    // A runner that is killed while queued never had a terminal.
    let quota = v1::SetQuotaRequest {
        request_id: request_id(),
        project: "demo".into(),
        max_runners: 1,
        ..Default::default()
    };
    fixture.client.projects.set_quota(quota).await.unwrap();
    let waiting = fixture.client.launch("demo", 1).await.runners[0].id.clone();
    let kill = v1::KillRunnersRequest {
        request_id: request_id(),
        runners: vec![waiting.clone()],
        ..Default::default()
    };
    fixture.client.runners.kill_runners(kill).await.unwrap();
    let status = fixture.client.terminal.get_screen(screen(&waiting)).await.unwrap_err();
    assert_eq!(reason(&status), "runner_ended");
    // The running runner's host disconnects.
    fixture.agent.quic.close(0u32.into(), b"");
    let runner = fixture.order.runner.clone();
    eventually("the node noticing that the host has disconnected", || async {
        let mut terminal = fixture.client.terminal.clone();
        let status = terminal.get_screen(screen(&runner)).await.unwrap_err();
        assert_eq!(reason(&status), "host_disconnected");
        // Until the node has noticed the disconnect, the error is a broken stream and names no host.
        status.message().contains("h1").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_does_not_wait_for_viewers() {
    let mut fixture = Fixture::running().await;
    let (up, requests) = mpsc::channel(4);
    up.send(open(&fixture.order.runner)).await.unwrap();
    let mut down = fixture.client.terminal.attach(ReceiverStream::new(requests)).await.unwrap().into_inner();
    let _stream = HostStream::accept(&fixture.agent.streams).await;
    with_timeout("the drain", Box::pin(fixture.node.stop())).await;
    let end = with_timeout("the end of the attach", down.message()).await;
    assert!(!matches!(end, Ok(Some(_))), "{end:?}");
    with_timeout("the end of the agent's connection", fixture.agent.quic.closed()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_on_a_host_raises_an_alarm() {
    let mut fixture = Fixture::running().await;
    let load = v1::LoadReport { disk_full: true, last_rtt_us: 900, ..Default::default() };
    fixture.agent.send_message(agent_message::Message::Load(load)).await;
    let alarm = eventually("the alarm", || async {
        fixture.client.clone().status().await.alarms.into_iter().find(|alarm| alarm.contains("h1"))
    })
    .await;
    assert!(alarm.contains("disk is full"), "{alarm}");
    fixture.agent.report(vec![exited(&fixture.order, 2)]).await;
    fixture.agent.acknowledged().await;
}
