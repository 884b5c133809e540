//! Launches 100 tasks of the real Claude Code at once, each with a check that computes, beside the same work under `xargs -P`.

use stratavore_chaos::farm::text;

use super::start::Bench;
use crate::bench::{Figure, runner_count};

pub(super) const CLAUDE: &str = "claude --allowedTools=Bash -p 'run: echo done >>README'";

#[must_use]
pub fn run() -> Vec<Figure> {
    let count = runner_count(100);
    let bench = Bench::local(2);
    bench.farm.laptop("echo 'n=0; while [ $((n += 1)) -lt 1500000 ]; do :; done' >check; echo 'checks: sh check' >.stratavore.yaml");
    bench.farm.repository();
    let check = bench.seconds("sh check");
    let by_hand = |tasks: u32, at_once: u32| {
        bench.seconds(&format!(r#"seq {tasks} | xargs -P {at_once} -n 1 sh -ec "cd \$(mktemp -d); git clone -q $PWD .; {CLAUDE}; sh check""#))
    };
    let cores = std::thread::available_parallelism().map_or(1, usize::from) as u32;
    by_hand(1, 1);
    let best = [cores, 2 * cores, 4 * cores]
        .into_iter()
        .min_by_key(|at_once| (by_hand(4 * cores, *at_once) * 1000.0) as u64)
        .unwrap_or(cores);
    let peer = by_hand(count, best);

    let began = std::time::Instant::now();
    bench
        .seconds(&format!("sv launch web --from . --isolation process --detach --count {count} -- {CLAUDE}"));
    let mut most = 0;
    loop {
        let runners = bench.farm.cli(&["runners", "-o", "json"]).ok().items("RunnerList");
        let count_in = |states: &[&str]| {
            runners.iter().filter(|runner| states.contains(&text(runner, "state").as_str())).count()
        };
        most = most.max(count_in(&["starting", "running"]));
        if count_in(&["terminated", "failed"]) == runners.len() {
            break;
        }
        std::thread::sleep(std::time::Duration::from_secs(2));
    }
    let took = began.elapsed().as_secs_f64();
    for number in 1..=count {
        let session =
            bench.farm.await_session(&format!("web-{number}"), "closed", |session| session["closed"] == true);
        assert_eq!(session["result"]["outcome"], "succeeded", "{session}");
    }
    let events = bench.farm.cli(&["events", "--since", "0", "--no-follow", "-o", "json"]).ok().stdout;
    assert!(events.contains("host.joined"), "the events are incomplete");
    vec![
        Figure::new("burst_check", check, "s", ""),
        Figure::new("burst_xargs", peer, "s", ""),
        Figure::new("burst_xargs_at_once", best.into(), "tasks", ""),
        Figure::new("burst_ratio", took / peer, "ratio", "at most 1.3"),
        Figure::new("burst_most_at_once", most as f64, "tasks", ""),
        Figure::new("burst_leases_lost", events.matches("host.unreachable").count() as f64, "leases", "0"),
    ]
}
