//! Benchmarks the web page in Chromium, served by `stratavore ui`. The script `node/ui/test/bench.mjs` takes the
//! measurements.

use serde_json::Value;
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};

use crate::bench::{Figure, launch, output, year};

/// Measures page load, key echo, the display of an agent's question, and a list of 10,000 runners.
#[must_use]
pub fn in_a_browser() -> Vec<Figure> {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    let chat = farm.asking_script();
    farm.cli(&["new", "bench", "--path", "/", "--max-runners", launch::MAX_RUNNERS]).ok();
    let runner = farm.running("bench", &[], &["sh", "-c", "stty raw -echo; echo ready; exec cat"]);
    let attach = {
        let client = farm.terminal(&["attach", &runner], 24, 80);
        client.shows("ready");
        output::echo_samples(&client).p50()
    };
    // The page waits for `ready` on the screen. Sending it succeeds once the last client has released the keyboard.
    farm.cli_until_ok(&["send", &runner, "ready"]);
    let printed = stratavore_chaos::page::drive(&farm, &farm.endpoints(), "bench", &[&runner, &chat]);
    let figures: Value =
        printed.lines().find_map(|line| serde_json::from_str(line).ok()).expect("a line of figures");
    let of = |name: &str| figures[name].as_f64().expect("a figure");
    vec![
        Figure::new("page_first_load", of("first_ms"), "ms", "< 1000 ms"),
        Figure::new("page_first_load_size", of("first_kb"), "kB", "< 300 kB"),
        Figure::new("page_question_shown_p50", of("question"), "ms", "< 200 ms"),
        Figure::new("page_echo_p50", of("echo"), "ms", "within 10 ms of attach"),
        Figure::new("reference_attach_echo_p50", attach, "ms", ""),
        Figure::new("page_10000_longest_frame_scrolling", of("scroll"), "ms", "< 100 ms"),
        Figure::new("page_10000_longest_frame_filtering", of("filter"), "ms", "< 100 ms"),
        Figure::new("page_10000_first_load", of("full_ms"), "ms", ""),
        Figure::new("page_10000_first_load_size", of("full_kb"), "kB", ""),
    ]
}

const TASKS: usize = 2000;
/// The queued tasks are launched so many at a time.
const BATCH: usize = 25;
/// The finished tasks are spread over these, so that they still have their runners.
const DAYS: u32 = 6;
/// Tasks that leave a change to review, only answer, and fail.
const ENDINGS: [&str; 4] =
    ["run: mktemp fix-XXXXXX", "run: mktemp test-XXXXXX", "say: It is not flaky.", "status: 400"];

fn launch_tasks(farm: &SessionFarm, count: usize, module: usize, steps: &str, flags: &[&str]) {
    let prompt = format!("run: : Find out why the test of module {module} is flaky ;; {steps}");
    let line = format!("launch bench --detach --count {count} --workspace scratch --isolation process");
    let task = ["--task", &prompt, "--", "claude", "--allowedTools=Bash"];
    farm.cli(&[&Vec::from_iter(line.split(' '))[..], flags, &task].concat()).ok();
}

/// Measures how soon a list of 2,000 tasks is there, and answers a key in its search. Half are copies of four that have ended, and half
/// are queued.
#[must_use]
pub fn many_tasks() -> Vec<Figure> {
    let mut farm = SessionFarm::start(Plan::default(), 1);
    farm.cli(&["new", "bench", "--path", "/", "--max-runners", launch::MAX_RUNNERS]).ok();
    for (module, steps) in ENDINGS.iter().enumerate() {
        launch_tasks(&farm, 1, module, steps, &[]);
    }
    eventually_true("the tasks to be stored", TIMEOUT, || {
        let sessions = farm.cli(&["sessions", "-o", "json"]).ok().items("SessionList");
        sessions.iter().all(|session| session["closed"] == true)
    });
    year::age(&mut farm, (TASKS / 2 - ENDINGS.len()) as u32, 0, DAYS);
    for module in 0..TASKS / 2 / BATCH {
        launch_tasks(&farm, BATCH, module, ENDINGS[0], &["--label", "nowhere=yes"]);
    }
    let printed = stratavore_chaos::page::drive(&farm, &farm.endpoints(), "list", &[&TASKS.to_string()]);
    let figures: Value =
        printed.lines().find_map(|line| serde_json::from_str(line).ok()).expect("a line of figures");
    let of = |name: &str| figures[name].as_f64().expect("a figure");
    vec![
        Figure::new("page_2000_tasks_load_p50", of("load"), "ms", "< 1000 ms"),
        Figure::new("page_2000_tasks_key_p50", of("key"), "ms", "< 100 ms"),
        Figure::new("page_2000_tasks_key_max", of("slowest_key"), "ms", "< 100 ms"),
    ]
}
