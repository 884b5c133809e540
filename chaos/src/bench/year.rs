//! Benchmarks a node after a year of a team of fifty, beside one with a tenth of that. Both run at once, and are asked in turn.

use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::processes::{cpu_time, memory_kib};
use stratavore_chaos::samples::Samples;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};

use crate::bench::{Figure, runner_count};

const SESSIONS: u32 = 100_000;
const SESSIONS_PER_HOST: u32 = 10;
const ROUNDS: usize = 21;
/// Includes one of the leader's sweeps.
const IDLE: Duration = Duration::from_secs(60);
/// For the first start, which indexes every journal.
const INDEXING_TIMEOUT: Duration = Duration::from_secs(1800);

/// Gives the farm's only node copies of its sessions and of its only host, spread over the last `days`.
pub(super) fn age(farm: &mut SessionFarm, sessions: u32, hosts: u32, days: u32) {
    farm.stop_node_at(0);
    let mut age = Command::new(Binaries::locate().sim());
    age.args(format!("age --sessions {sessions} --hosts {hosts} --days {days}").split(' '));
    assert!(age.arg("--data-dir").arg(farm.node_data()).status().expect("run the simulator").success());
    farm.start_node();
    eventually_true("the node to have indexed the sessions", INDEXING_TIMEOUT, || {
        sleep(Duration::from_secs(2));
        let succeeds = |arguments: &[&str]| farm.cli(arguments).code == Some(0);
        succeeds(&["sessions", "show", &format!("past-{sessions}")])
            && succeeds(&["sessions", "--search", "unsaid"])
    });
}

struct AgedFarm {
    farm: SessionFarm,
    sessions: u32,
    /// In memory, since each journal costs several syncs.
    _disk: tempfile::TempDir,
}

impl AgedFarm {
    fn create(sessions: u32) -> Self {
        let disk = tempfile::tempdir_in("/dev/shm").expect("a directory in /dev/shm");
        let data = disk.path().join("node");
        let mut farm = SessionFarm::with_real_agents(Plan::default().node_data(&data), 1);
        farm.repository();
        farm.project("web");
        farm.cli(&["pools", "set", "spot", "--", "false"]).ok();
        let name = farm.chat(&[]);
        farm.turn(&name, "hello");
        farm.rest(&name);
        age(&mut farm, sessions, sessions / SESSIONS_PER_HOST, 365);
        Self { farm, sessions, _disk: disk }
    }

    fn node(&self) -> i32 {
        self.farm.node_pids()[0]
    }

    fn time(&self, line: &str) -> Duration {
        let line = line.replace("OLDEST", &format!("past-{}", self.sessions));
        let began = Instant::now();
        self.farm.cli(&Vec::from_iter(line.split(' '))).ok();
        let took = began.elapsed();
        // A session that is starting would take processor time from the next command.
        if line.starts_with("launch") {
            let busy = ["sessions", "--state", "pending,starting,running,storing", "-o", "json"];
            eventually_true("the session to rest", TIMEOUT, || {
                self.farm.cli(&busy).ok().items("SessionList").is_empty()
            });
        }
        took
    }
}

fn compared(name: &str, [year, tenth]: [f64; 2], unit: &'static str, aim: &'static str) -> [Figure; 2] {
    [
        Figure::new(format!("year_{name}"), year, unit, ""),
        Figure::new(format!("year_{name}_to_tenth"), year / tenth, "ratio", aim),
    ]
}

#[must_use]
pub fn beside_a_tenth() -> Vec<Figure> {
    let sessions = runner_count(SESSIONS);
    let farms = [sessions, sessions / 10].map(AgedFarm::create);
    // A minute after its start, a node begins to look for damaged files.
    sleep(IDLE);
    let before = farms.each_ref().map(|farm| cpu_time(farm.node()));
    sleep(IDLE);
    let percent =
        [0, 1].map(|at| cpu_time(farms[at].node()).saturating_sub(before[at]).div_duration_f64(IDLE) * 100.0);
    let mut figures = Vec::from(compared("idle_cpu", percent, "%", "<= 2"));
    figures.extend(compared(
        "rss",
        farms.each_ref().map(|farm| memory_kib(farm.node()).0 as f64 / 1024.0),
        "MiB",
        "",
    ));
    for (name, line, rounds, aim) in [
        ("show_recent", "sessions show past-2", ROUNDS, "<= 2"),
        ("show_oldest", "sessions show OLDEST", ROUNDS, "<= 2"),
        ("sessions", "sessions --limit 100", ROUNDS, "<= 2"),
        ("sessions_working", "sessions --state working", ROUNDS, "<= 2"),
        ("sessions_all", "sessions --limit 0", 3, ""),
        ("runners", "runners", ROUNDS, "<= 2"),
        ("hosts", "hosts", ROUNDS, "<= 2"),
        ("status", "status", ROUNDS, "<= 2"),
        ("launch", "launch web --from . -- true", ROUNDS, "<= 2"),
    ] {
        let mut samples = [Samples::default(), Samples::default()];
        for at in [0, 1].repeat(rounds) {
            samples[at].push(farms[at].time(line));
        }
        figures.extend(compared(name, samples.map(|samples| samples.p50()), "ms", aim));
    }
    figures
}
