//! The *shim*: the process that supervises one runner. The shim owns the runner's terminal, output log, emulated screen and
//! process tree. It outlives the host agent.
//!
//! The shim is the same binary as the host agent, but has no async runtime: one thread runs one `poll` loop. It reads an
//! [`Order`], which says what to start, from stdin and answers with a [`Readiness`] on stdout. From then on it is reachable only
//! through a Unix socket. The runner's directory holds all the shim's state: `shim.lock` (locked while the shim lives),
//! `shim.json` (the shim's [`Identity`]), `exit` (the record of how the runner ended) and `log/` (the runner's output).
//!
//! Shims are usually forked by the zygote. If the fence is a cgroup, the shim's parent process keeps running as a *guardian*,
//! which kills the processes in the cgroup when the shim dies.
//!
//! A runner's *deadline* is the time by which it must be dead, because the cluster might then start it on another host. The host
//! agent keeps postponing the deadline while it has contact with the cluster.

mod clients;
pub(crate) mod countdown;
pub mod deadline;
pub(crate) mod diagnosis;
pub(crate) mod ended;
pub mod exit;
mod failure;
pub mod fence;
mod footprint;
mod fork;
mod freeze;
pub mod identity;
mod input;
pub(crate) mod listeners;
pub mod log;
mod pause;
pub mod prepared_dir;
mod program;
mod queries;
mod requests;
mod serve;
mod signals;
pub(crate) mod state;
pub(crate) mod stop_sequence;
mod viewer;
mod wait;
pub mod wire;
pub mod zygote;

pub(crate) use fork::{die_by_signal, namespaces_of, release_terminal, terminate_namespace};
pub(crate) use state::{DISK_FULL, DISK_LIMIT};

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use prost::Message;
use rustix::fs::FlockOperation;
use rustix::io::Errno;
use stratavore_settings::clock::{signed_unix_ms, unix_ms};

use deadline::Deadline;
use exit::ExitFile;
use fence::{Fence, descendants::Stat, guardian};
use fork::Side;
use identity::Identity;
use listeners::Listeners;
use log::writer::{Limits, LogWriter};
use program::{Program, StartFailure};
use queries::Queries;
use serve::{Shim, ShimParts};
use state::RunnerReport;
use stratavore_screen::{DEFAULT_SIZE, Screen, Size};
use wire::{Order, Readiness};

/// A shim's `oom_score_adj`. The OOM killer should spare a shim, which is small and is the only process that can record how the
/// runner ended.
const OOM_SCORE_ADJ: &str = "-900";

/// Longest path of a unix socket, the terminating zero included.
pub const SOCKET_PATH_MAX: usize = 108;

/// How this process was started.
#[derive(Debug)]
enum Origin {
    /// Exec'd by the host agent, which waits for this process to exit.
    Spawned,
    /// Forked by the zygote, whose command line this process still has. The `CommandLineMemory` is used to overwrite that command
    /// line, so that `ps` shows this process as a shim.
    Forked(Option<zygote::CommandLineMemory>),
}

/// The entry point of `stratavore-agent shim`.
pub fn main() -> ! {
    run(Origin::Spawned)
}

/// Takes the order from stdin and becomes a shim.
fn run(origin: Origin) -> ! {
    let code = match detach_and_run(origin) {
        Ok(()) => 0,
        Err(error) => {
            send_readiness(&Readiness {
                error: diagnosis::describe_system_error(&error),
                ..Default::default()
            });
            1
        }
    };
    fork::exit_now(code)
}

/// Sends the answer to the host agent, which reads stdout to its end.
fn send_readiness(readiness: &Readiness) {
    // If the host agent has died meanwhile, it finds the runner's state in the directory after its restart.
    drop(io::stdout().write_all(&readiness.encode_to_vec()).and_then(|()| io::stdout().flush()));
}

/// Reads the order, locks the directory, detaches from the host agent, sets up the fence, and runs the shim.
fn detach_and_run(origin: Origin) -> io::Result<()> {
    let order = read_order()?;
    let dir = PathBuf::from(&order.dir);
    let Some(lock) = lock_unused_dir(&dir)? else {
        send_readiness(&Readiness {
            already_started: true,
            error: "the directory is or was used by another shim".into(),
            ..Default::default()
        });
        return Ok(());
    };
    match origin {
        Origin::Spawned => {
            if let Side::Parent(_) = fork::fork()? {
                // The parent exits at once, because the host agent is waiting for that exit. The child continues as the shim.
                return Ok(());
            }
            fork::ignore_terminal_and_pipe_signals();
            fork::minimize_memory();
        }
        // The zygote has already set up signals and memory.
        Origin::Forked(Some(command_line)) => command_line.overwrite(&order),
        Origin::Forked(None) => {}
    }
    rustix::process::setsid()?;
    let fence = Fence::prepare(&order.fence.clone().unwrap_or_default());
    let fence = match fence {
        Ok(fence) => fence,
        Err(error) => return record_early_failure(&order, &dir, "limits_refused", error.to_string()),
    };
    // The *leaf* is the runner's own cgroup. Without a leaf there is no guardian.
    let Some(leaf) = &fence.leaf else { return run_shim(order, &dir, fence, lock, None) };
    // This process becomes the guardian, and its child becomes the shim. Each must be a subreaper, which adopts its orphaned
    // descendants. A child does not inherit that setting, so `run_shim` sets it again.
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    let (read_end, write_end) = rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC)?;
    match fork::fork()? {
        Side::Parent(shim) => {
            drop((write_end, lock));
            guardian::run(read_end, leaf, shim)
        }
        Side::Child => {
            drop(read_end);
            rustix::process::setsid()?;
            run_shim(order, &dir, fence, lock, Some(write_end))
        }
    }
}

fn read_order() -> io::Result<Order> {
    let mut bytes = Vec::new();
    io::stdin().take(wire::ORDER_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > wire::ORDER_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the start order is too long"));
    }
    let order = Order::decode(bytes.as_slice()).map_err(io::Error::other)?;
    if order.dir.is_empty() || order.socket.is_empty() || order.socket.len() >= SOCKET_PATH_MAX {
        let message = "start order without a directory, or with a socket path longer than 107 bytes";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
    }
    Ok(order)
}

/// Locks the directory. Returns `None` if another shim holds the lock, or if a command has already been started in this
/// directory. A command must never be started twice (rule P2 in docs/internals/protocol.md).
fn lock_unused_dir(dir: &Path) -> io::Result<Option<File>> {
    let lock = open_lock(dir)?;
    match rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(Errno::WOULDBLOCK) => return Ok(None),
        Err(error) => return Err(error.into()),
    }
    let used = exit::read(dir)?.is_some() || Identity::read(dir)?.is_some();
    Ok((!used).then_some(lock))
}

fn open_lock(dir: &Path) -> io::Result<File> {
    let path = identity::lock_path(dir);
    OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(path)
}

/// Whether the peer is allowed to send requests. It must run as the same Unix user as this process, or as root.
fn is_peer_allowed(stream: &UnixStream) -> bool {
    let ours = rustix::process::geteuid();
    rustix::net::sockopt::socket_peercred(stream).is_ok_and(|peer| peer.uid == ours || peer.uid.is_root())
}

/// Durably records a start that failed before the exit file was created, and reports it.
fn record_early_failure(order: &Order, dir: &Path, reason: &str, message: String) -> io::Result<()> {
    let mut state = RunnerReport::starting(order.runner.clone(), order.epoch, order.boot_id.clone());
    state.mark_failed(reason, message, unix_ms());
    let exit_file = ExitFile::create(dir)?;
    exit_file.write(state.record())?;
    exit_file.sync()?;
    send_readiness(&Readiness { record: Some(state.record().clone()), ..Default::default() });
    Ok(())
}

/// Starts the command, answers the host agent, and runs the `poll` loop. `lock` and `guardian_pipe` stay open until the shim
/// exits; the guardian waits for that pipe to close.
fn run_shim(
    mut order: Order,
    dir: &Path,
    fence: Fence,
    lock: File,
    guardian_pipe: Option<OwnedFd>,
) -> io::Result<()> {
    fork::set_name(identity::PROCESS_NAME);
    install_panic_hook(dir);
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    let inherited_score = lower_oom_score();
    let oom_score_adj = order.oom_score_adj.map(|score| score.to_string().into_bytes()).or(inherited_score);
    let signals = fork::signal_fd()?;
    let prepared = prepare(&order, dir);
    if prepared.is_err() {
        // The host agent might retry this start. If the cgroup still existed, the next shim could reuse it just before this
        // shim's guardian kills everything in it. So remove the cgroup now.
        fence.remove();
        remove_socket(&order);
    }
    let Prepared { exit_file, log, listeners, mut deadline } = prepared?;
    let (log_dir, size) = (log.dir().to_owned(), terminal_size(&order));
    let mut state = RunnerReport::starting(order.runner.clone(), order.epoch, order.boot_id.clone());
    let mut started = start_command(&order, dir, &fence, size, &oom_score_adj, &deadline);
    if started.as_ref().is_err_and(|failure| failure.is_namespace_error) {
        // The PID namespace could not be set up, for example because a container forbids mounting /proc. Start without a
        // namespace.
        order.fence.get_or_insert_default().pid_namespace = false;
        started = start_command(&order, dir, &fence, size, &oom_score_adj, &deadline);
    }
    let (program, identity) = match started {
        Ok(started) => started,
        Err(failure) => {
            fence.remove();
            remove_socket(&order);
            return record_start_failure(state, &exit_file, failure);
        }
    };
    state.mark_running(&identity.fence, identity.started_at_unix_ms, program.program_pid);
    send_readiness(&Readiness { record: Some(state.record().clone()), ..Default::default() });
    // Publish the deadline in the runner's directory, where other processes can read it.
    deadline.write_file();
    fork::silence_stdio()?;
    let screen = order.tty.then(|| Screen::new(size));
    // A terminal size in the order means that the user launched the runner from a terminal. That terminal will attach shortly,
    // and can then answer the command's terminal queries, such as a request for the cursor position.
    let expects_terminal = order.rows > 0;
    let queries = Queries::new(expects_terminal, crate::machine::clock::boottime_ms());
    let kill_grace_ms = order.kill_grace_ms;
    let restarts_after_full_disk = order.restarts_after_full_disk;
    let socket = order.socket.clone();
    drop(order);
    let mut shim = Shim::new(ShimParts {
        restarts_after_full_disk,
        program,
        fence,
        screen,
        queries,
        log,
        log_dir,
        exit_file,
        state,
        kill_grace_ms,
        deadline,
    });
    shim.run(&signals, listeners)?;
    for socket_path in [PathBuf::from(socket), listeners::fallback_socket(dir)] {
        drop(std::fs::remove_file(socket_path));
    }
    drop((lock, guardian_pipe));
    Ok(())
}

/// The resources that must exist before the command is forked.
struct Prepared {
    exit_file: ExitFile,
    log: LogWriter,
    listeners: Listeners,
    deadline: Deadline,
}

/// Creates the [`Prepared`] resources. If this fails, no exit record is written, so the start can be retried.
fn prepare(order: &Order, dir: &Path) -> io::Result<Prepared> {
    identity::preallocate_file(dir)?;
    Ok(Prepared {
        // `order.lease` contains the runner's first deadline.
        deadline: Deadline::arm(order.lease.unwrap_or_default(), order.kill_grace_ms, dir)?,
        exit_file: ExitFile::create(dir)?,
        log: LogWriter::open(&log::dir(dir), log_limits(order))?,
        listeners: Listeners::open(Path::new(&order.socket), dir)?,
    })
}

/// Starts the command. `shim.json` is written before the command execs.
fn start_command(
    order: &Order,
    dir: &Path,
    fence: &Fence,
    size: Size,
    oom_score_adj: &Option<Vec<u8>>,
    deadline: &Deadline,
) -> Result<(Program, Identity), StartFailure> {
    let mut identity = None;
    let program = Program::start(order, fence, size, oom_score_adj, |child, fence_kind| {
        let new_identity = build_identity(order, child.as_raw_pid(), fence_kind);
        new_identity.write(dir)?;
        // Refuse to start if the deadline is too close. This is the last check before the command execs (rule P10).
        deadline.check_can_start()?;
        identity = Some(new_identity);
        Ok(())
    })
    .map_err(|failure| if deadline.is_kill_due() { deadline::too_late_failure() } else { failure })?;
    match identity {
        Some(identity) => Ok((program, identity)),
        None => Err(io::Error::other("the command started without an identity").into()),
    }
}

/// Makes a panic write its message to the runner's directory, since a shim has no log for its own diagnostics.
fn install_panic_hook(dir: &Path) {
    let path = dir.join("shim.panic");
    std::panic::set_hook(Box::new(move |panic| drop(std::fs::write(&path, format!("{panic}\n")))));
}

/// Durably records that the command could not be started, and reports it.
fn record_start_failure(
    mut state: RunnerReport,
    exit_file: &ExitFile,
    failure: StartFailure,
) -> io::Result<()> {
    state.mark_failed(failure.reason, failure.message, unix_ms());
    exit_file.write(state.record())?;
    exit_file.sync()?;
    send_readiness(&Readiness { record: Some(state.record().clone()), ..Default::default() });
    Ok(())
}

fn log_limits(order: &Order) -> Limits {
    let default = Limits::default();
    let segments = usize::try_from(order.log_segments).unwrap_or(default.segments);
    Limits {
        segment_bytes: if order.log_segment_bytes == 0 {
            default.segment_bytes
        } else {
            order.log_segment_bytes
        },
        segments: if segments == 0 { default.segments } else { segments },
    }
}

fn terminal_size(order: &Order) -> Size {
    if order.rows == 0 || order.cols == 0 { DEFAULT_SIZE } else { Size::clamped(order.rows, order.cols) }
}

fn remove_socket(order: &Order) {
    drop(std::fs::remove_file(&order.socket));
}

/// Builds the content of `shim.json`. `child` is the pid of the shim's child: the command, or the init process of the command's
/// PID namespace.
fn build_identity(order: &Order, child: i32, fence_kind: fence::Kind) -> Identity {
    let pid = rustix::process::getpid().as_raw_pid();
    let epoch = order.epoch.unwrap_or_default();
    let start_ticks = |pid| Stat::read(pid).map_or(0, |stat| stat.start_ticks);
    Identity {
        protocol: wire::PROTOCOL_MAX,
        runner: order.runner.clone(),
        incarnation: epoch.incarnation,
        index: epoch.index,
        pid,
        start_ticks: start_ticks(pid),
        child,
        child_ticks: start_ticks(child),
        boot_id: order.boot_id.clone(),
        socket: PathBuf::from(&order.socket),
        fence: fence_kind.name().to_owned(),
        cgroup: order.fence.as_ref().map(|fence| PathBuf::from(&fence.cgroup)).unwrap_or_default(),
        started_at_unix_ms: signed_unix_ms(),
    }
}

/// Lowers this process's `oom_score_adj` if that is allowed. Returns the previous value, so that the command can be given that
/// value instead of inheriting the lowered one.
fn lower_oom_score() -> Option<Vec<u8>> {
    let path = "/proc/self/oom_score_adj";
    let before = std::fs::read(path).ok()?;
    std::fs::write(path, OOM_SCORE_ADJ).ok()?;
    Some(before)
}
