//! Tests unauthenticated clients that can reach the ports: a bounded number of connections that send nothing, or half a request, from
//! this machine to the test's own nodes.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::http;

/// Connections at each port: the number that once left a cluster without a leader.
const SILENT: usize = 300;
/// Connections opened per port and per elapsed `TURN`. A slow loop opens more to catch up, since a port closes them after 5 s.
const SILENT_AT_ONCE: usize = 8;
const TURN: Duration = Duration::from_millis(100);

/// The number of half-sent requests, which exceeds the HTTP port's connection limit.
const HALF: usize = 1_000;

/// Raises the limit on open files, which is too low for this many connections.
pub(super) fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum }).ok();
}

/// Connections that send nothing, and reconnect when the node closes them.
struct Silent {
    ended: Arc<AtomicBool>,
    /// The number of open connections at the port that has the fewest.
    open: Arc<AtomicUsize>,
    thread: Option<JoinHandle<()>>,
}

impl Silent {
    fn at(ports: Vec<u16>) -> Self {
        let (ended, open) = (Arc::<AtomicBool>::default(), Arc::<AtomicUsize>::default());
        let mut crowds: Vec<(u16, Vec<TcpStream>)> =
            ports.into_iter().map(|port| (port, Vec::new())).collect();
        let thread = std::thread::spawn({
            let (ended, open) = (ended.clone(), open.clone());
            move || {
                let mut last = Instant::now();
                while !ended.load(Ordering::Relaxed) {
                    let turns = usize::try_from(last.elapsed().as_millis() / TURN.as_millis()).unwrap_or(1);
                    last = Instant::now();
                    let most = SILENT_AT_ONCE * turns.max(1);
                    crowds.iter_mut().for_each(|(port, crowd)| renew(*port, crowd, most));
                    let fewest = crowds.iter().map(|(_, crowd)| crowd.len()).min();
                    open.store(fewest.unwrap_or(0), Ordering::Relaxed);
                    std::thread::sleep(TURN);
                }
            }
        });
        Self { ended, open, thread: Some(thread) }
    }

    /// Waits until at least half of the connections are open at every port. Some are always reconnecting.
    fn await_most(&self) {
        eventually("silent connections at every port", SOON, || match self.open.load(Ordering::Relaxed) {
            enough if enough >= SILENT / 2 => Ok(()),
            fewer => Err(fewer),
        });
    }
}

impl Drop for Silent {
    fn drop(&mut self) {
        self.ended.store(true, Ordering::Relaxed);
        self.thread.take().map(JoinHandle::join);
    }
}

fn renew(port: u16, crowd: &mut Vec<TcpStream>, most: usize) {
    crowd.retain_mut(|silent| !is_closed(silent));
    // Stop at the first failed attempt: the port's node may be down.
    let more = std::iter::repeat_with(|| silent(port)).map_while(Result::ok);
    crowd.extend(more.take((SILENT - crowd.len()).min(most)));
}

fn silent(port: u16) -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_nonblocking(true)?;
    Ok(stream)
}

fn is_closed(stream: &mut TcpStream) -> bool {
    !matches!(stream.read(&mut [0]), Err(error) if error.kind() == ErrorKind::WouldBlock)
}

fn half_request(port: u16) -> Option<TcpStream> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).ok()?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: ").ok()?;
    Some(stream)
}

fn descriptors(farm: &LocalFarm, node: usize) -> usize {
    let pid = farm.node_pids()[node];
    std::fs::read_dir(format!("/proc/{pid}/fd")).expect("list its descriptors").count()
}

#[test]
fn silent_connections_lock_nobody_out() {
    raise_file_limit();
    let mut farm = Plan::default().nodes(3).start();
    farm.project("demo");
    let ports = farm.nodes.iter().map(|node| node.ports);
    let silent = Silent::at(ports.flat_map(|ports| [ports.raft, ports.grpc, ports.join]).collect());
    silent.await_most();

    let leader = farm.leader();
    farm.kill_node_at(leader);
    farm.await_another_leader(leader);
    farm.running("demo", &[], &["sleep", "100000"]);
    farm.start_node_at(leader);
    farm.await_voters(3);
    farm.join_agent("newcomer", &farm.path("newcomer"));
    silent.await_most();
}

#[test]
fn half_sent_http_requests_use_few_descriptors_and_do_not_block_probes() {
    raise_file_limit();
    let farm = Plan::default().agents(0).start();
    let before = descriptors(&farm, 0);
    let port = farm.ports().metrics;
    let halves: Vec<_> = (0..HALF).map(|_| half_request(port)).collect();
    eventually_true("few descriptors", SOON, || descriptors(&farm, 0) < before + HALF / 2);
    for page in ["/healthz", "/readyz", "/metrics"] {
        assert_eq!(http::get(port, page).expect("an answer").0, 200, "{page}");
    }
    drop(halves);
}
