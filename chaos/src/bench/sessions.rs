//! Benchmarks agent sessions: transcript storage, moves between hosts, checkpoints and search. Most figures are timed
//! through the CLI, so they include its start-up and TLS handshake.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::processes;
use stratavore_chaos::ran::run;
use stratavore_chaos::samples::Samples;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};

use crate::bench::Figure;

const IDLE: [&str; 2] = ["sleep", "100000"];

fn session_directory(farm: &SessionFarm, name: &str) -> PathBuf {
    farm.agents[farm.host_of(name)].data.join("sessions").join(text(&farm.session(name), "id"))
}

fn append(file: &Path, line: &str) {
    let mut file = OpenOptions::new().append(true).open(file).expect("open a file");
    file.write_all(format!("{line}\n").as_bytes()).expect("append a line");
}

fn answer(session: &str, n: u64, words: &str) -> Value {
    let message =
        json!({"id": format!("m{n}"), "role": "assistant", "content": [{"type": "text", "text": words}]});
    json!({"type": "assistant", "sessionId": session, "uuid": format!("u{n}"), "message": message})
}

/// Measures moves between hosts, memory per session, and the time until `sessions show` has a new transcript line. A
/// line is shown only after it is durably stored (rule S6 in docs/internals/protocol.md).
#[must_use]
pub fn conversation() -> Vec<Figure> {
    let farm = SessionFarm::with_real_agents(Plan::default().nodes(3), 2);
    farm.repository();
    farm.project("web");
    let name = farm.chat(&[]);
    let own_id = text(&farm.turn(&name, "hello"), "own_id");
    let (mut moves, mut lines) = (Samples::default(), Samples::default());
    for _ in 0..10 {
        let (to, began) = (format!("host-{}", 1 - farm.host_of(&name)), Instant::now());
        farm.cli(&["move", &name, "--to", &to]).ok();
        farm.await_session(&name, "idle", |session| session["state"] == "idle");
        moves.push(began.elapsed());
    }
    let file =
        farm.laptop(&format!("ls {}/agent/projects/*/*.jsonl", session_directory(&farm, &name).display()));
    for n in 0..100 {
        // Vary the delay, so that the samples do not synchronise with the agent's polling.
        std::thread::sleep(Duration::from_millis(n * 37 % 200));
        let (words, began) = (format!("line {n}"), Instant::now());
        append(file.trim().as_ref(), &answer(&own_id, n, &words).to_string());
        farm.await_session(&name, "stored", |session| session["last_sentence"] == words.as_str());
        lines.push(began.elapsed());
    }
    let agent_kib = || {
        let is_agent = |pid: &i32| {
            fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|exe| exe.ends_with("stratavore-agent"))
        };
        farm.processes()
            .iter()
            .map(|process| process.pid)
            .filter(is_agent)
            .map(|pid| processes::memory_kib(pid).1)
            .sum::<u64>()
    };
    let before = agent_kib();
    (0..10).for_each(|_| drop(farm.turn(&farm.chat(&[]), "hello")));
    vec![
        Figure::new("session_line_durable_p50", lines.p50(), "ms", "< 1000 ms"),
        Figure::new("session_line_durable_p99", lines.p99(), "ms", "< 3000 ms"),
        Figure::new("session_move_p50", moves.p50(), "ms", "< 5000 ms"),
        Figure::new(
            "session_memory",
            agent_kib().saturating_sub(before) as f64 / 10.0 / 1024.0,
            "MiB",
            "< 6 MiB",
        ),
    ]
}

/// Measures the time to checkpoint one changed file among 50,000 on a majority of nodes, and the storage used by a
/// hundred sessions of one repository.
#[must_use]
pub fn checkpoints() -> Vec<Figure> {
    let farm = SessionFarm::with_real_agents(Plan::default().nodes(3), 2);
    farm.laptop("git config --global gc.auto 0; for d in $(seq 500); do mkdir d$d; for f in $(seq 100); do echo $d $f >d$d/f$f; done; done");
    farm.repository();
    farm.running("web", &["--from", "."], &IDLE);
    let store = || farm.cli(&["sessions", "export", "web-1"]).ok().took;
    let bytes = || farm.session("web-1")["checkpoint"]["bytes"].as_f64().unwrap_or(0.0);
    farm.await_session("web-1", "running", |session| session["state"] == "running");
    store();
    let (tree, before, mut times) =
        (session_directory(&farm, "web-1").join("tree"), bytes(), Samples::default());
    for n in 1..=10 {
        append(&tree.join(format!("d{n}/f1")), "changed");
        times.push(store());
    }
    let sent = (bytes() - before) / 10.0;

    farm.laptop("rm -rf .git ./*; head -c 20000000 /dev/urandom >large");
    farm.repository();
    farm.laptop("cp -a . ../disk-0/work; cp -a . ../disk-1/work");
    farm.project("many");
    let stored = || farm.metric(0, "stratavore_store_bytes").expect("the store's size");
    let before = stored();
    farm.cli(&["launch", "many", "--count", "100", "--workspace", "worktree", "--", "true"]).ok();
    (1..=100).for_each(|n| {
        drop(farm.await_session(&format!("many-{n}"), "stored", |session| session["checkpoint"].is_object()))
    });
    vec![
        Figure::new("checkpoint_one_of_50000_p50", times.p50(), "ms", "< 600 ms"),
        Figure::new("checkpoint_one_of_50000_sent", sent, "B", "< 4000 B"),
        Figure::new("repository_copies_of_100_sessions", (stored() - before) / 20e6, "ratio", "about 1"),
    ]
}

/// Compares the first checkpoint of a packed 500 MB repository (ten versions of 2,500 files) with `git bundle`.
#[must_use]
pub fn first_checkpoint() -> Vec<Figure> {
    let farm = SessionFarm::with_real_agents(Plan::default().nodes(3), 0);
    farm.repository();
    for _ in 0..10 {
        farm.laptop("head -c 50000000 /dev/urandom | split -a 4 -b 20000; git -c core.compression=0 add .; git -c gc.auto=0 commit -qm next");
    }
    farm.laptop("git -c pack.compression=0 repack -qad --window=0; sync");
    let (mut bundles, mut firsts) = (Samples::default(), Samples::default());
    for _ in 0..3 {
        let began = Instant::now();
        farm.laptop("git bundle create -q ../bundle --all");
        bundles.push(began.elapsed());
        let began = Instant::now();
        run(farm.command(&farm.binaries().sim()).arg("checkpoint").arg(farm.work()).arg(farm.path("vault")))
            .ok();
        firsts.push(began.elapsed());
        farm.laptop("rm -rf ../bundle ../vault");
    }
    let launch = farm.cli(&["launch", "--from", ".", "--", "true"]).ok().took;
    vec![
        Figure::new("git_bundle_500mb", bundles.p50(), "ms", ""),
        Figure::new("first_checkpoint_500mb_ratio", firsts.p50() / bundles.p50(), "ratio", "at most 1.5"),
        Figure::new("first_checkpoint_500mb_on_three_nodes", launch.as_secs_f64() * 1000.0, "ms", ""),
    ]
}

/// Measures search in a hundred imported conversations of 10,000 lines each, with frequent and rare words.
#[must_use]
pub fn search() -> Vec<Figure> {
    let farm = SessionFarm::with_real_agents(Plan::default(), 0);
    let mut random_state = 1_u64;
    let mut word = || {
        random_state = random_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        format!("w{} ", (random_state >> 48) >> ((random_state >> 32) % 16))
    };
    for _ in 0..100 {
        let id = uuid::Uuid::new_v4().to_string();
        let texts = (0..10_000)
            .map(|n| if n == 9999 { "finally".into() } else { (0..12).map(|_| word()).collect::<String>() });
        let lines: Vec<_> = (0..).zip(texts).map(|(n, words)| answer(&id, n, &words).to_string()).collect();
        let file = farm.path(&format!("{id}.jsonl"));
        fs::write(&file, lines.join("\n") + "\n").expect("write a conversation");
        farm.cli(&["sessions", "import", "--no-files", &file.to_string_lossy()]).ok();
    }
    let search = |words: &str| farm.cli(&["sessions", "--search", words, "-o", "json"]).ok();
    eventually_true("all conversations to be indexed", TIMEOUT, || {
        search("finally").items("SessionList").len() == 100
    });
    let mut times = Samples::default();
    (0..200).for_each(|n| times.push(search(&(0..=n % 3).map(|_| word()).collect::<String>()).took));
    vec![Figure::new("search_million_lines_p95", times.percentile(0.95), "ms", "< 200 ms")]
}
