//! Measures starts and other work on a tree of 80,000 files and 1 GB, beside Claude Code in place, `git worktree add` and `git clone`.

use std::io::Write;
use std::time::{Duration, Instant};

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::rest::Rest;
use stratavore_chaos::samples::median;

use super::start::{Bench, median_of};
use crate::bench::Figure;

const FILES: u64 = 80_000;
const LINES: usize = 250;
const SANDBOX: &str = "--isolation sandbox";
/// Names a repository to use in place of the generated one. It needs a `README`.
pub(super) const TREE_VARIABLE: &str = "STRATAVORE_BENCH_TREE";

/// Like source code, it has 16 files in a directory, and compresses to about a quarter.
fn write_tree(to: &mut impl Write) -> std::io::Result<()> {
    writeln!(
        to,
        "commit refs/heads/main\ncommitter Tester <tester@example.invalid> 1700000000 +0000\ndata 4\nall"
    )?;
    writeln!(to, "M 100644 inline README\ndata 6\nfirst")?;
    let mut state = 1_u64;
    for file in 0..FILES {
        writeln!(
            to,
            "M 100644 inline part{}/module{}/file{file}.c\ndata {}",
            file / 1600,
            file / 16,
            LINES * 50
        )?;
        for _ in 0..LINES {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            writeln!(to, "static const long long mask = 0x{:016x};", state ^ (state >> 32))?;
        }
    }
    to.flush()
}

fn figure(name: &str, value: f64, unit: &'static str, aim: &'static str) -> Figure {
    eprintln!("{name}: {value:.2} {unit}");
    Figure::new(format!("large_tree_{name}"), value, unit, aim)
}

impl Bench {
    fn launch_edited(&self, flags: &str) -> (f64, String) {
        self.farm.laptop("echo changed >>README");
        self.session(&format!("launch web --from . {flags}"), "-- claude -p")
    }

    /// Waits until the hosts have written all the spares that they want.
    fn settle(&self) {
        let mut busy_at = Instant::now();
        eventually_true("the hosts to be idle", Duration::from_mins(30), || {
            std::thread::sleep(Duration::from_millis(500));
            if !self.farm.laptop("ls -d ../a?/spare-trees/*/unfinished || true").is_empty() {
                busy_at = Instant::now();
            }
            busy_at.elapsed() > Duration::from_secs(12)
        });
        self.seconds("sync");
    }

    /// The fastest of five runs of `command`, inside a session and on the laptop.
    fn inside_ratio(&self, session: &str, command: &str) -> f64 {
        let script = format!(
            "for n in 1 2 3 4 5; do a=$(date +%s%N); {command} >/dev/null || true; echo $(($(date +%s%N) - a)); done | sort -n | head -n 1"
        );
        let number = |text: String| text.trim().parse::<f64>().expect("a time");
        number(self.farm.beside(session, &script)) / number(self.farm.laptop(&script))
    }

    fn evidence(&self) -> Vec<Figure> {
        self.seconds(&format!("sv launch web -d --name tried --from . {SANDBOX} --check true -- sh -c 'echo 1 | tee README a_test.go'; sv wait tried"));
        vec![figure(
            "trial",
            median(super::evidence::trial_seconds(&self.farm.cli(&["logs", "tried"]).ok().stdout)),
            "s",
            "",
        )]
    }

    /// What follows a start, each for one changed file.
    fn later_work(&self) -> Vec<Figure> {
        self.seconds(&format!("sv hosts uncordon host-1; sv launch web -d --name work --from . {SANDBOX} --prefer host:host-1 --chat -- claude"));
        let await_idle = |host: &str| {
            self.farm.await_session("work", "idle", |session| {
                session["state"] == "idle" && session["host"] == host
            })
        };
        await_idle("host-1");
        self.settle();
        let began = Instant::now();
        self.seconds("sv move work --to host-0");
        await_idle("host-0");
        let moved = figure("move", began.elapsed().as_secs_f64(), "s", "");
        self.settle();
        let rest = Rest::certified(&self.farm, &self.farm.admin_context(), true);
        let page = |fresh: bool| {
            let began = Instant::now();
            let request = serde_json::json!({"session": "work", "by_file": true, "fresh": fresh});
            while rest.post("rpc/GetDiff", &request).ok()["is_pending"] == true {}
            began.elapsed().as_secs_f64()
        };
        let edit = || self.farm.beside("work", "echo more >>README");
        let after_edit = |script| {
            median_of(|| {
                edit();
                self.seconds(script)
            })
        };
        vec![
            moved,
            figure("git_status_ratio", self.inside_ratio("work", "git status"), "ratio", "at most 1.2"),
            figure(
                "search_ratio",
                self.inside_ratio("work", "grep -r --exclude-dir=.git no_such_word ."),
                "ratio",
                "at most 1.2",
            ),
            figure("checkpoint_and_diff", after_edit("sv sessions diff work"), "s", ""),
            figure("checkpoint_and_pull", after_edit("sv pull work"), "s", ""),
            figure("page_diff_first", page(false), "s", ""),
            figure("page_diff", median_of(|| page(false)), "s", ""),
            figure(
                "checkpoint_and_page_diff",
                median_of(|| {
                    edit();
                    page(true)
                }),
                "s",
                "",
            ),
        ]
    }
}

#[must_use]
pub fn run() -> Vec<Figure> {
    let bench = Bench::local(2);
    // The second host is only for the move, and makes no spares.
    bench.seconds("sv hosts cordon host-1; touch ../a1/spare-trees");
    match std::env::var(TREE_VARIABLE) {
        Ok(source) => drop(bench.seconds(&format!("git clone -q '{source}' ."))),
        Err(_) => bench.import(write_tree),
    }
    bench.seconds("sleep 1; git status; sync");
    let in_place = bench.in_place();
    // Nothing is removed in between, since ext4 is slow to create files where many were just deleted.
    let cloned = bench.by_hand("git clone -q --no-local . ../clone; cd ../clone");
    bench.seconds("sync");
    let worktree = bench.by_hand("git -C ../clone worktree add -q ../worktree; cd ../worktree");
    bench.seconds("sync");
    let mut figures = vec![
        figure("in_place", in_place, "s", ""),
        figure("clone", cloned, "s", ""),
        figure("worktree", worktree, "s", ""),
    ];
    let (first, name) = bench.launch_edited(SANDBOX);
    figures.push(figure("first_launch_ratio", first / cloned, "ratio", "at most 1.3"));
    figures.push(figure("launch_without_spare", bench.launch_edited(SANDBOX).0, "s", ""));
    bench.settle();
    let forks = median((0..3).map(|_| bench.session(&format!("fork {name}"), "-m").0));
    figures.push(figure("fork_added", forks - in_place, "s", "< 2 s"));
    bench.settle();
    let in_a_row = [(); 5].map(|()| bench.launch_edited(SANDBOX).0 - in_place);
    figures.push(figure("launch_added", median(in_a_row), "s", "< 2 s"));
    figures.push(figure("slowest_of_five_added", in_a_row.into_iter().fold(0.0, f64::max), "s", "< 2 s"));
    bench.settle();
    let tree = bench.kilobytes("../worktree");
    figures.push(figure("ten_sessions", bench.kilobytes("../a0/sessions") / tree, "trees", ""));
    figures.push(figure("spares", bench.kilobytes("../a0/spare-trees/*/ready") / tree, "trees", ""));
    let as_process = median((0..3).map(|_| bench.launch_edited("--isolation process").0));
    figures.push(figure("process_launch_ratio", as_process / worktree, "ratio", "at most 0.5"));
    bench.settle();
    [figures, bench.evidence(), bench.later_work()].concat()
}
