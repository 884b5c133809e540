//! Measures `run` on a project with a slow suite, beside the same turn of Claude Code and one `npm test` in place.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use stratavore_chaos::farm::Plan;
use stratavore_chaos::sessions::{SessionFarm, real_agent};

use crate::bench::Figure;

/// The suite is 20 files, which run one after the other.
struct Workload {
    name: &'static str,
    seconds_per_file: u32,
    turn_seconds: u32,
    /// The script that `npm ci` runs.
    prepare: &'static str,
    is_host_busy: bool,
    aim: &'static str,
}

const WORKLOADS: [Workload; 2] = [
    Workload {
        name: "busy_host",
        seconds_per_file: 1,
        turn_seconds: 0,
        prepare: "cat src/*; sleep 10",
        is_host_busy: true,
        aim: "<= 3",
    },
    Workload {
        name: "long_turn",
        seconds_per_file: 3,
        turn_seconds: 60,
        prepare: "true",
        is_host_busy: false,
        aim: "<= 1.2",
    },
];

#[must_use]
pub fn run() -> Vec<Figure> {
    WORKLOADS.iter().flat_map(measure).collect()
}

fn project(Workload { seconds_per_file, prepare, .. }: &Workload) -> SessionFarm {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.laptop(&format!(r#"mkdir src test; echo 'module.exports = 1' >src/app.js; echo node_modules >.gitignore
printf 'update-notifier=false\naudit=false\nfund=false\noffline=true\n' >.npmrc
echo '{{"name": "app", "scripts": {{"test": "node --test --test-concurrency=1", "prepare": "{prepare}"}}}}' >package.json
npm install --ignore-scripts
for n in $(seq 20); do echo "const test = require('node:test'); test('t$n', async () => {{
  await require('timers/promises').setTimeout({seconds_per_file}000); require('assert')(require('../src/app') > 0) }})" >test/t$n.js; done
printf 'checks: npm test\nworkspace:\n  setup: npm ci\n' >.stratavore.yaml"#));
    farm.repository();
    farm
}

fn measure(workload: &Workload) -> [Figure; 4] {
    let farm = project(workload);
    let task = format!(
        "wait: {} ;; run: echo 'module.exports = 2' >src/app.js; sed 's/t1/new/; s/> 0/> 1/' test/t1.js >test/new.js",
        workload.turn_seconds
    );
    let time = |work: &dyn Fn()| {
        let began = Instant::now();
        work();
        began.elapsed().as_secs_f64()
    };
    let in_place = || {
        let mut shell = Command::new("sh");
        shell
            .args(["-c", "\"$0\" -p \"$1\" --allowedTools=Bash && test -e test/new.js && npm test"])
            .arg(real_agent("claude"))
            .arg(&task);
        shell
            .current_dir(farm.work())
            .env_clear()
            .envs(farm.login())
            .env("HOME", farm.path("tmp"))
            .env("PATH", std::env::var_os("PATH").unwrap_or_default());
        let output = shell.output().expect("start a shell");
        assert!(output.status.success(), "{output:?}");
    };
    let is_busy = AtomicBool::new(workload.is_host_busy);
    let (ours, alone) = std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while is_busy.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        let both = scope
            .spawn(|| {
                (
                    time(&|| {
                        let output = farm
                            .cli_command(&["run", "--name", "fix", &task])
                            .output()
                            .expect("start the command line");
                        assert!(output.status.success(), "{output:?}");
                    }),
                    time(&in_place),
                )
            })
            .join();
        is_busy.store(false, Ordering::Relaxed);
        both.expect("both runs")
    });
    assert_eq!(farm.session("fix")["result"]["evidence"]["new_tests"]["holds"], true);
    let log = farm.cli(&["logs", "fix"]).ok().stderr;
    log.lines().filter(|line| line.contains("evidence: ")).for_each(|line| eprintln!("{line}"));
    // The host is new, so an earlier trial of the base was this task's.
    let is_whole = |line: &&str| {
        ["checking: ", "evidence: testing", "an earlier result"].iter().any(|words| line.contains(words))
            && !line.contains("only")
    };
    let name = |part: &str| format!("slow_suite_{}_{part}", workload.name);
    [
        Figure::new(name("run"), ours, "s", ""),
        Figure::new(name("in_place"), alone, "s", ""),
        Figure::new(name("ratio"), ours / alone, "ratio", workload.aim),
        Figure::new(name("whole_runs"), log.lines().filter(is_whole).count() as f64, "runs", ""),
    ]
}
