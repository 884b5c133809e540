//! The host agent's side of a *tunnel*. A tunnel is a QUIC stream through which a user works on a session alongside the coding
//! agent. The user can run a command in the session's directory, connect to one of its ports, take a checkpoint, or
//! rewind the files to an earlier checkpoint.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::OptionFuture;
use futures::future::maybe_done;
use quinn::RecvStream;
use rustix::process::{Pid, Signal};
use rustix::pty::OpenptFlags;
use rustix::termios::Winsize;
use stratavore_proto::frame::FrameReader;
use stratavore_proto::v1::attach_request::Message as Request;
use stratavore_proto::v1::attach_response::Message as Response;
use stratavore_proto::v1::host_stream_reply::Reply;
use stratavore_proto::v1::tunnel_open::Purpose;
use stratavore_proto::v1::{self, AttachRequest};
use stratavore_proto::window::AGENT_STREAMS_MAX;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::sync::{Mutex, Semaphore};
use tokio_util::sync::CancellationToken;

use super::{StreamFailure, Writer};
use crate::sessions::{self, Exec, Ports, SessionRun, Sessions};

const CHUNK_BYTES: usize = 64 * 1024;
/// How long to wait for more output after a command has exited. Its background processes may hold the output open forever.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);
/// How long the end of a command waits for its changes to be stored.
const STORE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a chat stays between two turns for a caller that neither moves it nor goes away.
const HOLD_TIMEOUT: Duration = Duration::from_mins(1);

/// The values of the `stderr` flag of an output message.
const STDOUT: bool = false;
const STDERR: bool = true;

/// Previews leave a quarter of the host's streams for terminals and logs.
static PREVIEW_STREAMS: Semaphore = Semaphore::const_new(AGENT_STREAMS_MAX as usize * 3 / 4);

type ServeResult = Result<(), StreamFailure>;

impl From<sessions::Error> for StreamFailure {
    fn from(error: sessions::Error) -> Self {
        Self::refused("session", &error.to_string())
    }
}

fn attach_reply(message: Response) -> Reply {
    Reply::Attach(v1::AttachResponse { message: Some(message) })
}

fn output_reply(data: Bytes, stderr: bool) -> Reply {
    attach_reply(Response::Output(v1::AttachOutput { data, offset: 0, stderr }))
}

/// *Lends* a project directory to another host: uploads it as a checkpoint, so that a session can start on a host that lacks the
/// directory. The reply describes the checkpoint.
pub(super) async fn lend_directory(
    request: v1::LendStream,
    writer: &mut Writer,
    sessions: &Sessions,
) -> ServeResult {
    writer.write(output_reply(sessions.store_for_other_host(request).await?.into(), STDOUT)).await
}

/// Does what the user opened the tunnel for, and then sends an exit status. A tunnel reuses the `Attach*` messages, which were
/// designed for attaching to a terminal.
pub(super) async fn serve(
    mut tunnel: v1::TunnelStream,
    writer: &mut Writer,
    reader: FrameReader<RecvStream>,
    sessions: &Arc<Sessions>,
) -> ServeResult {
    let open = tunnel.open.take().unwrap_or_default();
    writer.write(attach_reply(Response::Ready(v1::AttachReady::default()))).await?;
    // A `session_run` stands for one start of the session's coding agent. If the coding agent is not running now, `dir_guard`
    // holds a lock on the session's directory.
    let (session_run, dir_guard) = Box::pin(sessions.newest_run(&open.session_id)).await?;
    let mut exit = v1::Exit { code: Some(0), ..v1::Exit::default() };
    let runs_command = matches!(open.purpose, Some(Purpose::Exec(_)));
    match open.purpose {
        Some(Purpose::HoldTurns(_)) => {
            drop(dir_guard);
            hold_turns(&session_run, writer, reader).await?;
        }
        Some(Purpose::Checkpoint(_)) => session_run.checkpoint_now().await?,
        // Restores the files as they were at the end of `turn`.
        Some(Purpose::Rewind(turn)) => session_run.as_person(Box::pin(session_run.rewind(turn))).await?,
        Some(Purpose::Port(port)) => {
            drop(dir_guard);
            let ports = if tunnel.may_reach_host { Ports::OfHost } else { Ports::OfSession };
            let stream = session_run.connect(u16::try_from(port).unwrap_or(0), ports).await?;
            forward_connection(&session_run, stream, writer, reader).await?;
        }
        Some(Purpose::Preview(_)) => {
            drop(dir_guard);
            let _permit = PREVIEW_STREAMS.try_acquire().map_err(|_| {
                StreamFailure::refused(
                    "session",
                    "the host has too many connections to previews; close some of their tabs",
                )
            })?;
            let stream = session_run.connect_to_application(open.preview_server.as_deref()).await?;
            forward_connection(&session_run, stream, writer, reader).await?;
        }
        Some(Purpose::Exec(exec)) => {
            drop(dir_guard);
            // The command might call a language model through a proxy on this host, which holds the real API keys. The proxy
            // accepts the command's requests only while `_proxy_route_lock`, a file lock, is held. So keep the lock until the
            // command has ended.
            let Exec { command, uid, proxy_route_lock: _proxy_route_lock } =
                session_run.prepare_exec(exec.command, tunnel).await?;
            let running = Box::pin(run_command((command, uid), exec.size, writer, Some(reader)));
            exit = session_run.as_person(running).await?;
        }
        Some(Purpose::Commit(publishing)) => {
            exit = Box::pin(commit(&session_run, publishing, tunnel, writer)).await?
        }
        None => {
            return Err(StreamFailure::refused(
                "session",
                "this host agent does not know that kind of tunnel",
            ));
        }
    }
    let mut checkpoint = Box::pin(maybe_done(async {
        if runs_command
            && let Ok((session_run, _dir_guard)) = Box::pin(sessions.newest_run(&open.session_id)).await
        {
            // The command might have changed files, so take a checkpoint. If that fails, the session's row says so.
            session_run.checkpoint_now().await.ok();
        }
    }));
    // The person's next command trusts what is stored of a session that has ended, and does not ask its host.
    if !session_run.is_running() {
        tokio::time::timeout(STORE_TIMEOUT, &mut checkpoint).await.ok();
    }
    let answered = writer.write(attach_reply(Response::Exit(v1::AttachExit { exit: Some(exit) }))).await;
    checkpoint.await;
    answered
}

/// Keeps a chat from beginning another turn while the tunnel is open, and sends one output when its current turn has ended.
async fn hold_turns(
    session_run: &SessionRun,
    writer: &mut Writer,
    reader: FrameReader<RecvStream>,
) -> ServeResult {
    let hold = session_run.hold_turns();
    let announce = async {
        if hold.await_end_of_turn().await {
            writer.write(output_reply("the turn has ended\n".into(), STDOUT)).await?;
            tokio::time::sleep(HOLD_TIMEOUT).await;
        }
        Ok(())
    };
    tokio::select! {
        announced = announce => announced,
        () = forward_input(reader, tokio::io::sink(), None, || ()) => Err(StreamFailure::Closed),
    }
}

/// Merges and commits in the session, and stores the result before it answers.
async fn commit(
    session_run: &Arc<SessionRun>,
    publishing: v1::Publishing,
    tunnel: v1::TunnelStream,
    writer: &mut Writer,
) -> Result<v1::Exit, StreamFailure> {
    let outcome = match session_run.prepare_commit(publishing, tunnel.clone()).await {
        Ok((Exec { command, uid, .. }, _only_one, note)) => {
            let exit = run_command((command, uid), None, writer, None).await?;
            if let Some(note) = note.filter(|_| exit.code == Some(0)) {
                writer.write(output_reply(note.into(), STDERR)).await?;
            }
            match Box::pin(session_run.store_commit()).await {
                Ok(()) if exit.code == Some(0) && !session_run.is_resting() => {
                    Box::pin(session_run.begin_live_checks(tunnel)).await.map(|()| exit)
                }
                stored => stored.map(|()| exit),
            }
        }
        Err(error) => Err(error),
    };
    match outcome {
        Ok(exit) => Ok(exit),
        // A refusal, unlike an exit code, says that a later try can succeed.
        Err(error @ sessions::Error::Transient(_)) => Err(error.into()),
        Err(error) => {
            writer.write(output_reply(error.to_string().into(), STDOUT)).await?;
            Ok(v1::Exit { code: Some(1), ..v1::Exit::default() })
        }
    }
}

/// Connects the tunnel to a TCP port on the session's loopback interface, until either side closes.
async fn forward_connection(
    session_run: &SessionRun,
    stream: tokio::net::TcpStream,
    writer: &mut Writer,
    reader: FrameReader<RecvStream>,
) -> ServeResult {
    stream.set_nodelay(true).ok();
    let (from_port, to_port) = stream.into_split();
    let (writer, never_cancelled) = (Mutex::new(writer), CancellationToken::new());
    tokio::select! {
        forwarded = forward_output(Some(from_port), STDOUT, &writer, &never_cancelled) => forwarded,
        () = forward_input(reader, to_port, None, || session_run.record_visit()) => Err(StreamFailure::Closed),
    }
}

/// The file descriptors through which this process talks to a command: its side of the command's terminal or pipes.
struct CommandIo {
    input: pipe::Sender,
    output: pipe::Receiver,
    /// The command's stderr; `None` with a terminal, which merges it into `output`.
    error_output: Option<pipe::Receiver>,
    /// The terminal's master side, kept for resizing.
    terminal: Option<OwnedFd>,
}

/// Starts the command on a new terminal of the given `size`, or on pipes if `size` is `None`. `uid` is set if the session runs
/// under a separate Unix account.
fn spawn(
    (mut command, uid): (Command, Option<u32>),
    size: Option<v1::WindowSize>,
) -> io::Result<(Child, CommandIo)> {
    let chown_stdio =
        |fds: &[BorrowedFd<'_>]| uid.map_or(Ok(()), |uid| crate::machine::user::chown_stdio(fds, uid));
    let command_io = if let Some(size) = size {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let master = rustix::pty::openpt(flags)?;
        rustix::pty::grantpt(&master)?;
        rustix::pty::unlockpt(&master)?;
        let slave = rustix::pty::ioctl_tiocgptpeer(&master, flags)?;
        resize(&master, size);
        chown_stdio(&[slave.as_fd()])?;
        rustix::io::ioctl_fionbio(&master, true)?;
        command.stdin(slave.try_clone()?).stdout(slave.try_clone()?).stderr(slave);
        let input = pipe::Sender::from_owned_fd_unchecked(master.try_clone()?)?;
        let output = pipe::Receiver::from_owned_fd_unchecked(master.try_clone()?)?;
        CommandIo { input, output, error_output: None, terminal: Some(master) }
    } else {
        let ((input, stdin), (stdout, output), (stderr, error_output)) =
            (pipe::pipe()?, pipe::pipe()?, pipe::pipe()?);
        chown_stdio(&[stdin.as_fd(), stdout.as_fd(), stderr.as_fd()])?;
        command
            .stdin(Stdio::from(stdin.into_blocking_fd()?))
            .stdout(stdout.into_blocking_fd()?)
            .stderr(stderr.into_blocking_fd()?);
        CommandIo { input, output, error_output: Some(error_output), terminal: None }
    };
    Ok((command.spawn()?, command_io))
}

/// Runs the command and forwards its input and output, until it has exited or the user has disconnected.
async fn run_command(
    command: (Command, Option<u32>),
    size: Option<v1::WindowSize>,
    writer: &mut Writer,
    reader: Option<FrameReader<RecvStream>>,
) -> Result<v1::Exit, StreamFailure> {
    let to_failure =
        |error: io::Error| StreamFailure::refused("session", &format!("the command cannot be run: {error}"));
    let (mut child, command_io) = spawn(command, size).map_err(to_failure)?;
    let user_stopped_reading = writer.send.stopped();
    let (writer, command_exited) = (Mutex::new(writer), CancellationToken::new());
    let wait_for_exit = async {
        let status = child.wait().await;
        command_exited.cancel();
        status.map_err(to_failure)
    };
    let run_to_end = async {
        tokio::try_join!(
            wait_for_exit,
            forward_output(Some(command_io.output), STDOUT, &writer, &command_exited),
            forward_output(command_io.error_output, STDERR, &writer, &command_exited)
        )
    };
    let input = OptionFuture::from(
        reader.map(|reader| forward_input(reader, command_io.input, command_io.terminal, || ())),
    );
    let result = tokio::select! {
        result = run_to_end => result,
        Some(()) = input => Err(StreamFailure::Closed),
        _ = user_stopped_reading => Err(StreamFailure::Closed),
    };
    // If the command is still running, the user has disconnected. Send the command SIGHUP, as at the end of an ssh connection.
    if let Some(group) = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
        rustix::process::kill_process_group(group, Signal::HUP).ok();
    }
    let (status, ..) = result?;
    Ok(v1::Exit { code: status.code(), signal: status.signal(), ..v1::Exit::default() })
}

/// Reads `from`, and sends the data to the user. The token `command_exited` is cancelled when the command exits. After that, a
/// silence of [`DRAIN_TIMEOUT`] counts as the end of the output.
async fn forward_output(
    from: Option<impl AsyncRead + Unpin>,
    stderr: bool,
    writer: &Mutex<&mut Writer>,
    command_exited: &CancellationToken,
) -> ServeResult {
    let (Some(mut from), mut chunk) = (from, vec![0; CHUNK_BYTES]) else { return Ok(()) };
    loop {
        let quiet = async {
            command_exited.cancelled().await;
            tokio::time::sleep(DRAIN_TIMEOUT).await;
        };
        // A terminal signals its end with a read error, so any error counts as the end of the output.
        let length = tokio::select! {
            biased;
            read = from.read(&mut chunk) => read.unwrap_or(0),
            () = quiet => 0,
        };
        if length == 0 {
            return Ok(());
        }
        writer.lock().await.write(output_reply(Bytes::copy_from_slice(&chunk[..length]), stderr)).await?;
    }
}

/// Forwards the user's input and window size to the command or port. Returns when the user has disconnected.
async fn forward_input(
    mut reader: FrameReader<RecvStream>,
    to: impl AsyncWrite + Unpin,
    terminal: Option<OwnedFd>,
    on_input: impl Fn(),
) {
    let mut to = Some(to);
    while let Ok(Some(AttachRequest { message })) = reader.next().await {
        on_input();
        match (message, &mut to) {
            (Some(Request::Input(data)), Some(to)) => drop(to.write_all(&data).await),
            (Some(Request::CloseInput(_)), to) => *to = None,
            (Some(Request::Resize(size)), _) => terminal.iter().for_each(|master| resize(master, size)),
            _ => {}
        }
    }
}

fn resize(master: &OwnedFd, size: v1::WindowSize) {
    let [ws_row, ws_col] = [size.rows, size.cols].map(|cells| u16::try_from(cells).unwrap_or(u16::MAX));
    rustix::termios::tcsetwinsize(master, Winsize { ws_row, ws_col, ws_xpixel: 0, ws_ypixel: 0 }).ok();
}
