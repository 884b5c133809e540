//! Measures what sandboxes and containers add to the start of a session, and what the egress proxy takes from a download.
//! Whatever is compared is measured in turns, so that a busy machine slows both sides.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, SystemTime};

use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::podman::Podman;
use stratavore_chaos::processes::memory_kib;
use stratavore_chaos::ran::{Ran, run};
use stratavore_chaos::samples::{Samples, median};
use stratavore_chaos::sessions::SessionFarm;

use crate::bench::{Effort, Figure};

pub(super) const PROJECT: &str = "bench";
/// Prints the time in nanoseconds. It is the wall clock, since an image has no program that prints a monotonic one.
pub(super) const NOW: &str = "date +%s%N";
const STARTS: u64 = 15;
/// The sessions whose memory is measured together. They share the pages of their programs, as on a host in use.
const TOGETHER: u32 = 10;
/// Long enough for shims to release their start-up memory.
const SETTLING: Duration = Duration::from_secs(3);
/// A sandbox's own loopback is 127.0.0.1, which does not go through the proxy.
const SERVER: &str = "127.0.0.2";
const DOWNLOADS: u64 = 5;
const DOWNLOAD_MIB: usize = 512;

/// Starts a node with the project. The host comes later, when the farm has its environment.
pub(super) fn farm() -> SessionFarm {
    let farm = SessionFarm::around(Plan::default().agents(0).start());
    farm.project(PROJECT);
    farm
}

pub(super) fn start_host(farm: &mut SessionFarm) {
    let data = farm.path("a0");
    farm.join_agent("host-0", &data);
    farm.start_agent(0);
}

/// A session whose command has started.
struct Started {
    name: String,
    /// From the start of the command line to that of the session's command.
    took: Duration,
}

pub(super) fn since(began: SystemTime, stamp: &str) -> Duration {
    let stamped = SystemTime::UNIX_EPOCH + Duration::from_nanos(stamp.trim().parse().expect("a time"));
    stamped.duration_since(began).expect("a clock that goes forward")
}

/// Launches a session in an empty tree. Its command notes the time, and goes on with `then`.
fn launch(farm: &SessionFarm, isolation: &str, more: &[&str], then: &str) -> Started {
    let flags = [&["--workspace", "scratch", "--no-queue", "--isolation", isolation][..], more].concat();
    let (script, began) = (format!("{NOW} >stamp; {then}"), SystemTime::now());
    let runner = farm.launch(PROJECT, &flags, &["sh", "-c", &script]);
    let (name, files) =
        (text(&runner, "name"), farm.agents[0].data.join("sessions").join(text(&runner, "session")));
    let tree = if isolation == "process" { files.join("tree") } else { files.join(isolation).join("tree") };
    // Asking the cluster would take processor time from the start.
    let stamp = eventually(&format!("the command of {name} to start"), SOON, || {
        match fs::read_to_string(tree.join("stamp")) {
            Ok(stamp) if stamp.ends_with('\n') => Ok(stamp),
            _ if began.elapsed().is_ok_and(|time| time > SOON / 2) => {
                Err(farm.cli(&["logs", &name]).to_string())
            }
            _ => Err(String::new()),
        }
    });
    Started { name, took: since(began, &stamp) }
}

/// Times one start, and waits until the session's end cannot disturb the next.
fn time_to_start(farm: &SessionFarm, isolation: &str, more: &[&str]) -> Duration {
    let Started { name, took } = launch(farm, isolation, more, "true");
    farm.await_session(&name, "closed", |session| session["closed"] == true);
    took
}

/// The median times of two kinds of start, in milliseconds. The first of each only warms the caches.
pub(super) fn in_turns(rounds: u64, one: impl Fn() -> Duration, other: impl Fn() -> Duration) -> (f64, f64) {
    let (mut ones, mut others) = (Samples::default(), Samples::default());
    one();
    other();
    for _ in 0..rounds {
        ones.push(one());
        others.push(other());
    }
    (ones.p50(), others.p50())
}

/// The PSS of all processes of an idle session in MiB: its shim, its command, and for a sandbox the warden, bubblewrap, the first
/// process inside and the worker for its files.
fn memory(farm: &SessionFarm, isolation: &str) -> f64 {
    let pids = || Vec::from_iter(farm.processes().iter().map(|process| process.pid));
    let before = pids();
    let sessions = Vec::from_iter((0..TOGETHER).map(|_| launch(farm, isolation, &[], "exec sleep 100000")));
    std::thread::sleep(SETTLING);
    let kib: u64 = pids().into_iter().filter(|pid| !before.contains(pid)).map(|pid| memory_kib(pid).1).sum();
    sessions.iter().for_each(|session| farm.rest(&session.name));
    kib as f64 / f64::from(TOGETHER) / 1024.0
}

/// Compares a session in a sandbox with the same session outside.
#[must_use]
pub fn start(effort: Effort) -> Vec<Figure> {
    let mut farm = farm();
    start_host(&mut farm);
    let (outside, inside) = in_turns(
        effort.seconds(STARTS),
        || time_to_start(&farm, "process", &[]),
        || time_to_start(&farm, "sandbox", &[]),
    );
    let (memory_outside, memory_inside) = (memory(&farm, "process"), memory(&farm, "sandbox"));
    vec![
        Figure::new("process_session_start_p50", outside, "ms", ""),
        Figure::new("sandbox_start_added_p50", inside - outside, "ms", "< 100 ms"),
        Figure::new("process_session_pss", memory_outside, "MiB", ""),
        Figure::new("sandbox_pss_added", memory_inside - memory_outside, "MiB", "< 5 MiB"),
    ]
}

/// Compares the whole launch of a session in a container with `podman run`, both until the command has started.
#[must_use]
pub fn container(effort: Effort) -> Vec<Figure> {
    let mut farm = farm();
    let store = farm.path("podman");
    fs::create_dir(&store).expect("make a directory for images");
    let podman = Podman::new(&store);
    let image = podman.import("clock", "sh date git", "");
    farm.environment.extend(podman.environment());
    start_host(&mut farm);
    let bare = || {
        let mut command = podman.command(&["run", "--rm", "--network", "none", &image, "sh", "-c", NOW]);
        let began = SystemTime::now();
        since(began, &run(&mut command).ok().stdout)
    };
    let (theirs, ours) =
        in_turns(effort.seconds(STARTS), bare, || time_to_start(&farm, "container", &["--image", &image]));
    vec![
        Figure::new("peer_podman_run_p50", theirs, "ms", ""),
        Figure::new("container_start_added_p50", ours - theirs, "ms", "<= 300 ms"),
    ]
}

/// Starts a server that answers every request with the same large body, until this program ends.
fn serve() -> SocketAddr {
    let listener = TcpListener::bind((SERVER, 0)).expect("listen");
    let address = listener.local_addr().expect("its address");
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // The client reports a broken download.
            answer(&stream).ok();
        }
    });
    address
}

fn answer(mut stream: &TcpStream) -> io::Result<()> {
    for line in BufReader::new(stream).lines() {
        if line?.is_empty() {
            break;
        }
    }
    let head =
        format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n", DOWNLOAD_MIB << 20);
    stream.write_all(head.as_bytes())?;
    let mib = vec![b'x'; 1 << 20];
    (0..DOWNLOAD_MIB).try_for_each(|_| stream.write_all(&mib))
}

/// Compares curl in a sandbox, through a tunnel and with plain HTTP, with curl on the host. Each times itself.
#[must_use]
pub fn downloads(effort: Effort) -> Vec<Figure> {
    let (mut farm, server) = (farm(), serve().to_string());
    farm.environment.push(("STRATAVORE_AGENT__EGRESS_PRIVATE".into(), server.as_str().into()));
    start_host(&mut farm);
    farm.cli(&["projects", "set", PROJECT, "--allow", &server]).ok();
    let name = launch(&farm, "sandbox", &[], "exec sleep 100000").name;
    let url = format!("http://{server}/");
    let options = ["-fsS", "-o", "/dev/null", "-w", "%{speed_download}", url.as_str()];
    let speed = |ran: Ran| ran.ok().stdout.trim().parse::<f64>().expect("bytes per second") / 1e6;
    let outside = || speed(run(farm.command(Path::new("curl")).args(options)));
    let inside = |flag: &str| {
        speed(farm.cli(&[&["exec", name.as_str(), "--", "curl", flag][..], &options[..]].concat()))
    };
    let round = |_| [outside(), inside("--proxytunnel"), inside("--no-proxytunnel")];
    let rounds: Vec<[f64; 3]> = (0..effort.seconds(DOWNLOADS)).map(round).collect();
    let [direct, tunnel, http] = [0_usize, 1, 2].map(|way| median(rounds.iter().map(|speeds| speeds[way])));
    vec![
        Figure::new("download_direct", direct, "MB/s", ""),
        Figure::new("egress_tunnel_ratio", tunnel / direct, "ratio", "at least 0.8"),
        Figure::new("egress_http_ratio", http / direct, "ratio", "at least 0.8"),
    ]
}
