//! Measures the delivery of one changed line in a small and a large repository, beside a commit and a checkout by hand.

use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

use stratavore_chaos::farm::text;
use stratavore_chaos::samples::median;

use super::sandbox::{NOW, PROJECT, farm, start_host};
use super::start::Bench;
use crate::bench::Figure;

/// The size of the large repository, if not the usual one.
const FILES_VARIABLE: &str = "STRATAVORE_BENCH_FILES";
const ROUNDS: usize = 3;
const STEPS: [&str; 7] = ["by_hand", "verdict", "diff", "pull", "git_push", "push", "push_verdict"];

/// Small files, 16 in a directory.
fn write_tree(to: &mut impl Write, files: u64) -> std::io::Result<()> {
    writeln!(to, "commit refs/heads/main\ncommitter Tester <tester@example.invalid> 1700000000 +0000")?;
    writeln!(to, "data 4\nall\nM 100644 inline README\ndata 6\nfirst")?;
    for file in 1..files {
        writeln!(to, "M 100644 inline part{}/module{}/file{file}.c", file / 1600, file / 16)?;
        writeln!(to, "data 16\n{file:015}")?;
    }
    to.flush()
}

/// The seconds of each of [`STEPS`].
fn deliver(bench: &Bench, round: usize) -> [f64; 7] {
    let by_hand = bench.seconds(&format!(
        "echo {round} >>README; git add -A && git commit -qm edit; git worktree add -q --detach ../checkout{round}"
    ));
    let farm = &bench.farm;
    let flags = ["--from", ".", "--isolation", "sandbox", "--check", "grep -q edited README"];
    let script = format!("echo edited >>README; echo edited at $({NOW})");
    let name = text(&farm.launch(PROJECT, &flags, &["sh", "-c", &script]), "name");
    bench.seconds(&format!("sv wait {name} --propagate-exit"));
    let ended = UNIX_EPOCH.elapsed().expect("a clock after 1970");
    let log = farm.cli(&["logs", &name]).ok().stdout;
    let edited = log.lines().find_map(|line| line.trim().strip_prefix("edited at ")?.parse().ok());
    let verdict = ended.saturating_sub(Duration::from_nanos(edited.expect("the time of the edit")));
    let diff = bench.seconds(&format!("sv sessions diff {name}"));
    let pull = bench.seconds(&format!("sv pull {name}"));
    // Plain git updates the files of the repository that it pushes to, as `push` does.
    bench.seconds(&format!(
        "git clone -q -b stratavore/{name} . ../remote{round}; git -C ../remote{round} config receive.denyCurrentBranch updateInstead
        git switch -q stratavore/{name}; echo by hand >>README; git commit -qam 'by hand'; git switch -q -"
    ));
    let git_push = bench.seconds(&format!("git push -q ../remote{round} stratavore/{name}"));
    let push = bench.seconds(&format!("sv push -d {name}"));
    let push_verdict = push + bench.seconds(&format!("sv wait {name} --propagate-exit"));
    [by_hand, verdict.as_secs_f64(), diff, pull, git_push, push, push_verdict]
}

fn measure(files: u64) -> Vec<Figure> {
    let mut farm = farm();
    start_host(&mut farm);
    farm.laptop("git config --global user.name Bench; git config --global user.email bench@example.invalid");
    let bench = Bench { farm };
    bench.import(|to| write_tree(to, files));
    bench.seconds("sleep 1; git status");
    let rounds = Vec::from_iter((0..ROUNDS).map(|round| deliver(&bench, round)));
    let mut figures = Vec::new();
    for (at, step) in STEPS.into_iter().enumerate() {
        let seconds = median(rounds.iter().map(|round| round[at]));
        figures.push(Figure::new(format!("delivery_{files}_files_{step}"), seconds, "s", ""));
    }
    figures
}

#[must_use]
pub fn run() -> Vec<Figure> {
    let large = std::env::var(FILES_VARIABLE).map_or(50_000, |text| text.parse().expect("a number of files"));
    [measure(200), measure(large)].concat()
}
