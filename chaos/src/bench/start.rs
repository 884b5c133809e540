//! Measures the time from typing a launch to Claude Code's first request, beside Claude Code in place and beside `git clone`.

use std::io::{BufWriter, Write};
use std::path::Path;
use std::process::{ChildStdin, Stdio};
use std::time::{Duration, SystemTime};

use stratavore_chaos::eventually::eventually;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::samples::median;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};

use crate::bench::Figure;

const FILES: u64 = 1500;
/// Each commit rewrites this many files of 12 kB, which adds 100 kB of history.
const FILES_PER_COMMIT: u64 = 14;
const COMMITS_PER_MB: u64 = 10;
const ROUNDS: usize = 5;
/// Claude Code in place has no sandbox either.
const PROCESS: &str = "--isolation process";
const SETUP: &str = r#"echo deps/ >.gitignore; echo 'workspace: {setup: sh install.sh}' >.stratavore.yaml
echo 'sleep 60 & for n in $(seq 300); do mkdir -p deps/$n; head -c 800000 /dev/urandom | split -b 8000 - deps/$n/; done; wait' >install.sh"#;

pub(super) struct Bench {
    pub(super) farm: SessionFarm,
}

impl Bench {
    /// Three nodes, one host, and a repository with about this much history.
    fn start(megabytes: u64) -> Self {
        let farm = SessionFarm::with_real_agents(Plan::default().nodes(3), 1);
        let bench = Self { farm };
        bench.import(|to| write_history(to, megabytes * COMMITS_PER_MB));
        bench.farm.project("web");
        bench
    }

    /// Three nodes, and hosts that run as this user, as those of `up` do. The project has no quota to speak of.
    pub(super) fn local(hosts: usize) -> Self {
        Self::local_with(Plan::default().own_sessions(), hosts)
    }

    pub(super) fn local_with(plan: Plan, hosts: usize) -> Self {
        let mut farm = SessionFarm::around(plan.nodes(3).slots(1000).agents(0).start());
        let path = format!(
            "{}:{}",
            stratavore_stub::programs().display(),
            std::env::var("PATH").unwrap_or_default()
        );
        farm.environment
            .extend([("PATH".into(), path.into()), ("STRATAVORE_AGENT__PROGRAMS".into(), "git".into())]);
        farm.login()
            .iter()
            .filter(|(name, _)| !name.ends_with("TMPDIR"))
            .for_each(|(name, value)| farm.secret(name, value));
        farm.laptop(
            "git config --global user.name Bench; git config --global user.email bench@example.invalid",
        );
        for at in 0..hosts {
            let data = farm.path(&format!("a{at}"));
            farm.join_agent(&format!("host-{at}"), &data);
            farm.start_agent(at);
        }
        farm.cli(&["new", "web", "--max-runners", "1000"]).ok();
        Self { farm }
    }

    /// Makes the laptop's repository from input for `git fast-import`.
    pub(super) fn import(&self, write: impl FnOnce(&mut BufWriter<ChildStdin>) -> std::io::Result<()>) {
        let farm = &self.farm;
        farm.laptop("git init -qb main");
        let mut import = farm.command("git".as_ref());
        let mut import = import
            .args(["-c", "core.compression=1", "fast-import", "--quiet"])
            .stdin(Stdio::piped())
            .spawn()
            .expect("start git");
        write(&mut BufWriter::new(import.stdin.take().expect("a pipe"))).expect("write the history");
        assert!(import.wait().expect("wait for git").success());
        farm.laptop("git reset -q --hard; sync");
    }

    /// Seconds from the call of `start` to the first request with the prompt that it is given.
    fn time(&self, start: impl FnOnce(&str)) -> f64 {
        let (prompt, began) = (format!("p{}", uuid::Uuid::new_v4().simple()), SystemTime::now());
        start(&prompt);
        let request = eventually("the first request", TIMEOUT, || {
            std::thread::sleep(Duration::from_millis(500));
            self.farm.stub.requests().into_iter().find(|request| request.body.contains(&prompt)).ok_or("none")
        });
        request.at.duration_since(began).expect("a clock that goes forward").as_secs_f64()
    }

    /// Runs Claude Code on the laptop, after the shell command `before`.
    pub(super) fn by_hand(&self, before: &str) -> f64 {
        self.time(|prompt| {
            self.seconds(&format!(
                "{before}; exec '{}' -p {prompt}",
                stratavore_stub::programs().join("claude").display()
            ));
        })
    }

    pub(super) fn in_place(&self) -> f64 {
        self.by_hand("true");
        median_of(|| self.by_hand("true"))
    }

    /// Runs `line` with the prompt at its end, which is also the session's name. Returns that too, once the session has ended.
    pub(super) fn session(&self, line: &str, before_prompt: &str) -> (f64, String) {
        let mut name = String::new();
        let seconds = self.time(|prompt| {
            name = prompt[..12].into();
            let line = format!("{line} --detach --name {name} {before_prompt} {prompt}");
            let output = self
                .farm
                .cli_command(&Vec::from_iter(line.split_whitespace()))
                .output()
                .expect("start the command line");
            assert!(output.status.success(), "{output:?}");
        });
        let session = self.farm.await_session(&name, "closed", |session| session["closed"] == true);
        let phases = session["start"]["phases"].as_array().into_iter().flatten();
        let phases = Vec::from_iter(
            phases.map(|phase| format!("{} {}", phase["name"].as_str().unwrap_or_default(), phase["ms"])),
        );
        eprintln!("{line}: {seconds:.2} s; ms on the host: {}", phases.join(", "));
        (seconds, name)
    }

    fn launch(&self, flags: &str) -> (f64, String) {
        self.farm.laptop("echo changed >>dir0/file0");
        self.session(&format!("launch web --from . {flags}"), "-- claude -p")
    }

    /// Times a shell script on the laptop, in which `sv` is the command line.
    pub(super) fn seconds(&self, script: &str) -> f64 {
        let cli = self.farm.cli_command(&[]);
        let mut shell = self.farm.command(Path::new("bash"));
        shell
            .args(["-ec", &format!("cli=(\"$0\" \"$@\"); sv() {{ \"${{cli[@]}}\" \"$@\"; }}; {script}")])
            .arg(cli.get_program())
            .args(cli.get_args());
        shell.envs(cli.get_envs().filter_map(|(name, value)| Some((name, value?)))).envs(self.farm.login());
        let began = std::time::Instant::now();
        let output = shell.output().expect("start a shell");
        assert!(output.status.success(), "{script}: {output:?}");
        began.elapsed().as_secs_f64()
    }

    pub(super) fn kilobytes(&self, paths: &str) -> f64 {
        self.farm.laptop(&format!("du -sck {paths} | tail -n 1 | cut -f1")).trim().parse().expect("a size")
    }
}

pub(super) fn median_of(measure: impl FnMut() -> f64) -> f64 {
    median(std::iter::repeat_with(measure).take(ROUNDS))
}

/// The input of `git fast-import`. The files are random hexadecimal text, which git compresses to about half.
fn write_history(to: &mut impl Write, commits: u64) -> std::io::Result<()> {
    const LINES: usize = 700;
    let mut state = 1_u64;
    for commit in 0..commits {
        writeln!(
            to,
            "commit refs/heads/main\ncommitter Tester <tester@example.invalid> {} +0000\ndata 5\nnext",
            1_700_000_000 + commit
        )?;
        for file in (commit * FILES_PER_COMMIT..).take(FILES_PER_COMMIT as usize).map(|number| number % FILES)
        {
            writeln!(to, "M 100644 inline dir{}/file{file}\ndata {}", file / 30, LINES * 17)?;
            for _ in 0..LINES {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                writeln!(to, "{:016x}", state ^ (state >> 32))?;
            }
        }
    }
    to.flush()
}

/// Returns the figures, and the time of a repeated launch.
fn with_history(megabytes: u64) -> (Vec<Figure>, f64) {
    let bench = Bench::start(megabytes);
    let in_place = bench.in_place();
    let cloned = bench.by_hand("git clone -q --no-local . ../clone; cd ../clone");
    bench.farm.laptop("rm -rf ../clone; sync");
    let (first, name) = bench.launch(PROCESS);
    let repeated = median_of(|| bench.launch(PROCESS).0);
    let fork = median_of(|| bench.session(&format!("fork {name}"), "-m").0);

    // The host sees only its own disk.
    bench.farm.laptop(&format!("git clone -q --bare . {}/remote.git", bench.farm.disk(0).display()));
    bench
        .farm
        .cli(&["new", "app", "--repo", &format!("file://{}", bench.farm.path("remote.git").display())])
        .ok();
    let from_url = || bench.session(&format!("launch app {PROCESS}"), "-- claude -p").0;
    let (first_from_url, repeated_from_url) = (from_url(), median_of(from_url));
    let figures = [
        ("history", bench.kilobytes(".git") * 1.024 / 1000.0, "MB", ""),
        ("in_place", in_place, "s", ""),
        ("clone_and_start", cloned, "s", ""),
        ("first_launch_ratio", first / cloned, "ratio", "at most 1.3"),
        ("first_url_launch_ratio", first_from_url / cloned, "ratio", "at most 1.3"),
        ("repeated_launch_added", repeated - in_place, "s", "< 1 s"),
        ("repeated_url_launch_added", repeated_from_url - in_place, "s", "< 1 s"),
        ("fork_added", fork - in_place, "s", "< 1 s"),
    ];
    (
        figures
            .map(|(name, value, unit, aim)| {
                Figure::new(format!("start_{megabytes}mb_{name}"), value, unit, aim)
            })
            .into(),
        repeated,
    )
}

/// Launches and forks with 100 MB of history, and with ten times that.
#[must_use]
pub fn history() -> Vec<Figure> {
    let [(small, repeated), (large, repeated_large)] = [100, 1000].map(with_history);
    let growth =
        Figure::new("start_tenfold_history_ratio", repeated_large / repeated, "ratio", "at most 1.5");
    [small, large, vec![growth]].concat()
}

/// Ten sandboxes whose setup takes a minute and writes 30,000 files.
#[must_use]
pub fn environment() -> Vec<Figure> {
    let bench = Bench::start(100);
    bench.farm.laptop(SETUP);
    let in_place = bench.in_place();
    let times = Vec::from_iter((0..10).map(|_| bench.launch("--isolation sandbox").0));
    let data = bench.farm.disk(0).join("host-0").display().to_string();
    let all = bench.kilobytes(&format!("{data}/sessions {data}/projects {data}/environments"));
    let (trees, one) =
        (10.0 * bench.kilobytes("dir*"), bench.kilobytes(&format!(".git {data}/environments/*/files")));
    vec![
        Figure::new("start_with_setup_first", times[0], "s", ""),
        Figure::new(
            "start_with_environment_added",
            median(times[1..].iter().copied()) - in_place,
            "s",
            "< 2 s",
        ),
        Figure::new("ten_sessions_history_and_environment", (all - trees) / one, "copies", ""),
    ]
}
