//! Lets tests share one RabbitMQ broker, each with its own vhost, because starting a broker takes seconds of CPU time.
//!
//! Tests are separate processes, so the broker is owned by `stratavore-chaos share-broker`. The first test starts that
//! process, which exits when the broker has been unused for a while. Each test that uses the broker holds a shared lock
//! on the file `users`.

use std::fs::{self, File, OpenOptions};
use std::ops::Deref;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};

use crate::binaries::Binaries;
use crate::eventually::eventually;
use crate::services::{Rabbitmq, Vhost};

/// Name prefix of the directory; each user has their own, since users cannot write each other's files.
const DIRECTORY: &str = "/tmp/stratavore-chaos-broker";

/// The number of vhosts, which exceeds the number of tests that need one. Empty vhosts hardly slow the start.
const VHOSTS: usize = 32;

/// The idle time after which the broker exits. It is longer than the gap between tests.
const UNUSED_FOR: Duration = Duration::from_secs(30);

/// The timeout for starting the broker on a busy machine.
const READY_WITHIN: Duration = Duration::from_secs(420);

/// A vhost for one test on the shared broker, which the test cannot stop.
#[derive(Debug)]
pub struct SharedRabbitmq {
    vhost: Vhost,
    _in_use: File,
}

impl Deref for SharedRabbitmq {
    type Target = Vhost;

    fn deref(&self) -> &Vhost {
        &self.vhost
    }
}

impl SharedRabbitmq {
    /// Claims an unused vhost, starting the shared broker if necessary.
    ///
    /// # Panics
    /// When the broker does not start, or all its vhosts are taken.
    #[must_use]
    #[track_caller]
    pub fn start() -> Self {
        let directory = directory();
        fs::create_dir_all(&directory).expect("make the shared broker's directory");
        let in_use =
            lock(&directory.join("users"), FlockOperation::LockShared).expect("use the shared broker");
        let port = running(&directory).unwrap_or_else(|| started(&directory));
        let try_claim = |name: &String| {
            let claim = directory.join(port.to_string()).join(name);
            OpenOptions::new().create_new(true).write(true).open(claim).is_ok()
        };
        let name = (0..VHOSTS).map(|number| number.to_string()).find(try_claim);
        let name = name.expect("a vhost that was never used; raise VHOSTS");
        Self { vhost: Vhost { port, name }, _in_use: in_use }
    }
}

fn directory() -> PathBuf {
    format!("{DIRECTORY}-{}", rustix::process::getuid().as_raw()).into()
}

fn lock(path: &Path, how: FlockOperation) -> Option<File> {
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(path).expect("open a lock");
    flock(&file, how).ok().map(|()| file)
}

/// Returns the running broker's port. The port file counts only while it is locked, since a killed process leaves a
/// stale one.
fn running(directory: &Path) -> Option<u16> {
    let file = directory.join("port");
    let port = fs::read_to_string(&file).ok()?.parse().ok()?;
    lock(&file, FlockOperation::NonBlockingLockShared).is_none().then_some(port)
}

/// Starts the broker unless another test has just done so, and returns its port.
#[track_caller]
fn started(directory: &Path) -> u16 {
    let _start_lock = lock(&directory.join("starting"), FlockOperation::LockExclusive);
    if let Some(port) = running(directory) {
        return port;
    }
    let log = File::create(directory.join("log")).expect("write a log");
    let mut server = Command::new(Binaries::directory().join("stratavore-chaos"));
    // In its own process group, so that it outlives this test and whatever kills this test.
    server
        .arg("share-broker")
        .current_dir("/")
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log);
    let mut server = server.spawn().expect("start stratavore-chaos");
    eventually("the shared broker to be up", READY_WITHIN, || {
        let read_log = || fs::read_to_string(directory.join("log")).unwrap_or_default();
        if let Ok(Some(status)) = server.try_wait() {
            panic!("the shared broker ended with {status}:\n{}", read_log());
        }
        running(directory).ok_or_else(read_log)
    })
}

/// Runs the broker until nobody has used it for a while.
///
/// # Panics
/// When it does not start.
pub fn serve() {
    let directory = directory();
    let broker = Rabbitmq::with_vhosts(VHOSTS);
    let claims = directory.join(broker.port.to_string());
    drop(fs::remove_dir_all(&claims));
    fs::create_dir(&claims).expect("create the directory of vhost claims");
    let port = directory.join("port");
    let port_lock =
        lock(&port.with_extension("new"), FlockOperation::LockExclusive).expect("lock the port file");
    fs::write(port.with_extension("new"), broker.port.to_string()).expect("write the port");
    fs::rename(port.with_extension("new"), &port).expect("publish the port file");
    let mut last_used = Instant::now();
    loop {
        std::thread::sleep(Duration::from_secs(1));
        // A test that arrives during shutdown waits for this lock, then finds no port file and starts another broker.
        let exclusive_lock = lock(&directory.join("users"), FlockOperation::NonBlockingLockExclusive);
        if exclusive_lock.is_none() {
            last_used = Instant::now();
        } else if last_used.elapsed() > UNUSED_FOR {
            fs::remove_file(&port).expect("remove the port file");
            fs::remove_dir_all(&claims).expect("remove the vhost claims");
            drop((broker, port_lock));
            return;
        }
    }
}
