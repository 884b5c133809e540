//! The first process of a sandbox. It starts programs inside at the warden's request, and collects orphans.
//!
//! It exits as soon as its connection to the warden ends, and the kernel then kills everything else in the sandbox. So whatever ends
//! a runner ends its container too, even one that a daemon has started. Nothing inside can stop or trace this process.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixListener, UnixStream};
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, SystemTime};

use parking_lot::{Condvar, Mutex};
use rustix::fs::Mode;
use rustix::process::{DumpableBehavior, Pid, Signal, WaitId, WaitIdOptions, WaitOptions};
use stratavore_adapter::questions::wakeup;

use super::EXEC_INSIDE;
use super::container::root::{self, Account};
use super::sandbox::{AGENT_HOME, BIN, EGRESS_PORT, HOME, MODEL_PORT, OWN_PROGRAM};
use super::skeleton::Skeleton;
use super::wire::{self, Exit, Order, Ready, Request, Run, Setup};

/// In place of the warden's socket: only change to the user that follows, if any, and send a socket over stdin.
pub(super) const PROBE: &str = "--probe";
/// In the same place: only send the mount namespace over stdin.
pub(super) const SEND_MOUNTS: &str = "--send-mounts";
/// In the same place: only print the variables, as a line of JSON after the mark.
pub(super) const PRINT_ENVIRONMENT: &str = "--print-environment";
pub(super) const ENVIRONMENT_MARK: &str = "\0environment:";
/// For an image that names none.
pub(super) const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// How long the remaining processes have after the program's end.
const LEFTOVERS_GRACE: Duration = Duration::from_secs(3);

struct Children {
    /// Set in a container, where this process stays root.
    account: Option<Account>,
    began: SystemTime,
    /// By pid, the connection that waits for the exit. Whoever starts or collects a child holds this lock.
    waiting: Mutex<BTreeMap<i32, Arc<UnixStream>>>,
    /// Notified when a child is started, and when the last one is gone.
    changed: Condvar,
}

/// The entry point. Its argument is the path of the warden's socket.
pub fn main() -> ExitCode {
    let argument = |at| std::env::args().nth(at).unwrap_or_default();
    let result = match argument(2).as_str() {
        PROBE => probe(argument(3).parse().ok()),
        SEND_MOUNTS => io::stdin().as_fd().try_clone_to_owned().and_then(|stdin| send_mounts(&stdin.into())),
        PRINT_ENVIRONMENT => writeln!(io::stdout(), "{ENVIRONMENT_MARK}{}", serde_json::json!(variables())),
        socket => serve(Path::new(socket)),
    };
    ExitCode::from(u8::from(result.inspect_err(|error| eprintln!("{error}")).is_err()))
}

fn probe(uid: Option<u32>) -> io::Result<()> {
    change_user(uid)?;
    let channel = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    wire::send(&channel, &(), &[TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.as_fd()])
}

fn variables() -> BTreeMap<String, String> {
    std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .collect()
}

fn create_skeleton(account: Option<Account>) -> io::Result<()> {
    let create = move || {
        account
            .as_ref()
            .map_or(Ok(()), Account::enter)
            .and_then(|()| Skeleton::load().create(Path::new(HOME)))
    };
    thread::Builder::new().spawn(create)?.join().unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
}

fn send_mounts(channel: &UnixStream) -> io::Result<()> {
    wire::send(channel, &true, &[std::fs::File::open("/proc/self/ns/mnt")?.as_fd()])
}

fn change_user(uid: Option<u32>) -> io::Result<()> {
    uid.map_or(Ok(()), crate::machine::user::switch_user)?;
    rustix::process::umask(Mode::WGRP | Mode::WOTH);
    Ok(rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

fn serve(socket: &Path) -> io::Result<()> {
    let warden = Arc::new(UnixStream::connect(socket)?);
    let (Setup { uid, access_socket, layout }, _) = wire::receive(&warden)?;
    change_user(uid)?;
    let [egress, model] =
        [EGRESS_PORT, MODEL_PORT].map(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)));
    let access = UnixListener::bind_addr(&net::SocketAddr::from_abstract_name(access_socket)?)?;
    let mut env = variables();
    let has_git = std::env::split_paths(env.entry("PATH".into()).or_insert_with(|| DEFAULT_PATH.into()))
        .any(|dir| dir.join("git").exists());
    let account = layout.as_ref().map(Account::of);
    let arranged = account.as_ref().zip(layout).map_or(Ok(()), |(account, layout)| account.arrange(&layout));
    let created = create_skeleton(account.clone());
    let home_problem = arranged.and(created).err().map(|error| error.to_string());
    let upper_dir = account.as_ref().and_then(|_| root::upper_dir());
    let ready = Ready {
        has_shell: Path::new("/bin/sh").exists(),
        has_git,
        home_problem,
        account: account.clone(),
        upper_dir,
        env,
    };
    let wakeups = wakeup::bind_host_agent_socket(Path::new(AGENT_HOME));
    wire::send(&warden, &ready, &[egress?.as_fd(), model?.as_fd(), access.as_fd()])?;
    drop(access);

    let children = Arc::new(Children {
        account,
        began: SystemTime::now(),
        waiting: Mutex::default(),
        changed: Condvar::new(),
    });
    let (shared_children, shared_warden) = (Arc::clone(&children), Arc::clone(&warden));
    thread::Builder::new().spawn(move || shared_children.collect())?;
    thread::Builder::new().spawn(move || wakeups.map(|socket| pass_on_wakeups(&socket, &shared_warden)))?;
    while let Ok((order, mut descriptors)) = wire::receive(&warden) {
        let children = Arc::clone(&children);
        let connection = descriptors.pop().map(UnixStream::from);
        // A failure, as at the limit of processes, closes that one connection.
        let carry_out = move || match order {
            Order::Serve => drop(connection.map(|connection| children.serve(connection))),
            Order::Terminate => crate::shim::terminate_namespace(),
            Order::Finish => children.finish(),
        };
        thread::Builder::new().spawn(carry_out).ok();
    }
    Ok(())
}

/// The host agent's socket is in another network namespace.
fn pass_on_wakeups(socket: &net::UnixDatagram, warden: &UnixStream) -> io::Result<()> {
    socket.set_nonblocking(false)?;
    loop {
        socket.recv(&mut [0])?;
        wire::send(warden, &(), &[])?;
    }
}

impl Children {
    fn serve(&self, connection: UnixStream) -> io::Result<()> {
        match wire::receive(&connection)? {
            (Request::Run(run), stdio) => self.run(run, stdio, Arc::new(connection)),
            (Request::Connect(port), _) => {
                let loopback: [SocketAddr; 3] = [
                    (Ipv4Addr::LOCALHOST, port).into(),
                    (Ipv6Addr::LOCALHOST, port).into(),
                    (crate::egress::resolver::OWN_ADDRESS, port).into(),
                ];
                wire::send(&connection, &true, &[TcpStream::connect(&loopback[..])?.as_fd()])
            }
            (Request::Listen(port), _) => {
                wire::send(&connection, &true, &[TcpListener::bind((Ipv4Addr::LOCALHOST, port))?.as_fd()])
            }
            (Request::UnkeptWorktrees(tree), _) => {
                wire::send(&connection, &super::worktrees::unkept(&tree), &[])
            }
            (Request::Mounts, _) => send_mounts(&connection),
            (Request::ImageChanges(secrets), _) => {
                wire::send(&connection, &root::changes_since(self.began, &secrets), &[])
            }
            (Request::Wake, _) => wakeup::wake_all(Path::new(AGENT_HOME)),
        }
    }

    fn run(&self, run: Run, stdio: Vec<OwnedFd>, connection: Arc<UnixStream>) -> io::Result<()> {
        let [stdin, stdout, stderr] =
            <[OwnedFd; 3]>::try_from(stdio).map_err(|_| io::ErrorKind::InvalidInput)?;
        self.account.as_ref().filter(|_| !run.is_root).map_or(Ok(()), Account::enter)?;
        let path = run.env.get("PATH").cloned().or_else(|| std::env::var("PATH").ok());
        let mut command = Command::new(OWN_PROGRAM);
        command.arg(EXEC_INSIDE).args(run.command).envs(run.env).stdin(stdin).stdout(stdout).stderr(stderr);
        let path = format!("{}:{BIN}", path.as_deref().unwrap_or(DEFAULT_PATH));
        command.env("PATH", &path).env(super::toolchains::SAVED_PATH, &path);
        if let Some(dir) = run.dirs.iter().find(|dir| dir.is_dir()) {
            command.current_dir(dir).env("PWD", dir.components().as_path());
        }
        let mut waiting = self.waiting.lock();
        let pid = Pid::from_child(&command.spawn()?);
        waiting.insert(pid.as_raw_pid(), Arc::clone(&connection));
        drop((waiting, command));
        self.changed.notify_all();

        let signal_if_running = |signal: Signal| {
            if self.waiting.lock().contains_key(&pid.as_raw_pid()) {
                rustix::process::kill_process_group(pid, signal)
                    .or_else(|_| rustix::process::kill_process(pid, signal))
                    .ok();
            }
        };
        while let Ok((number, _)) = wire::receive(&connection) {
            Signal::from_named_raw(number).into_iter().for_each(signal_if_running);
        }
        // As at the end of an ssh connection.
        signal_if_running(Signal::HUP);
        Ok(())
    }

    /// Collects every child that ends, and reports the exits that somebody waits for.
    fn collect(&self) {
        loop {
            // Only looks: a child that fails to start must be left to the thread that starts it.
            rustix::process::waitid(WaitId::All, WaitIdOptions::EXITED | WaitIdOptions::NOWAIT).ok();
            let mut waiting = self.waiting.lock();
            match rustix::process::wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) => {
                    let exit = status
                        .terminating_signal()
                        .map_or_else(|| Exit::Code(status.exit_status().unwrap_or(1)), Exit::Signal);
                    waiting.remove(&pid.as_raw_pid()).map(|connection| wire::send(&connection, &exit, &[]));
                }
                Ok(None) => {}
                Err(_) => {
                    self.changed.notify_all();
                    self.changed.wait(&mut waiting);
                }
            }
        }
    }

    fn finish(&self) {
        crate::shim::terminate_namespace();
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
        let has_children = |_: &mut _| rustix::process::waitid(WaitId::All, options).is_ok();
        self.changed.wait_while_for(&mut self.waiting.lock(), has_children, LEFTOVERS_GRACE);
        std::process::exit(0)
    }
}
