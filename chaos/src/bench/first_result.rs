//! Measures the way from a fresh clone without a project file to the result of its first task, beside the same installation and tests by hand.

use std::time::Instant;

use stratavore_chaos::farm::Plan;
use stratavore_chaos::sessions::SessionFarm;

use crate::bench::Figure;

const TEST_FILES: u32 = 10;
/// Each has its name, the seconds that its installation and its tests wait, and the aim.
const WORKLOADS: [(&str, u32, u32, &str); 3] =
    [("empty", 0, 0, ""), ("slow_install", 60, 10, "<= 1.3"), ("slow_tests", 10, 60, "<= 1.3")];
const EDIT: &str = "echo 'module.exports = 2' >app.js";

fn application(install_seconds: u32, test_seconds: u32) -> String {
    let pause_ms = test_seconds * 1000 / TEST_FILES;
    format!(
        r#"mkdir -p test .github/workflows; echo 'module.exports = 1' >app.js; echo node_modules >.gitignore
printf 'update-notifier=false\naudit=false\nfund=false\noffline=true\n' >.npmrc
echo '{{"name": "app", "scripts": {{"test": "node --test --test-concurrency=1", "prepare": "sleep {install_seconds}"}}}}' >package.json
npm install --ignore-scripts
for n in $(seq {TEST_FILES}); do echo "require('node:test')('t$n', async () => {{
  await require('timers/promises').setTimeout({pause_ms}); require('assert')(require('../app') > 0) }})" >test/t$n.js; done
printf 'on: pull_request\njobs:\n  test:\n    steps: [run: npm ci, run: npm test]\n' >.github/workflows/ci.yml"#
    )
}

fn seconds(work: impl FnOnce()) -> f64 {
    let began = Instant::now();
    work();
    began.elapsed().as_secs_f64()
}

fn measure((workload, install_seconds, test_seconds, aim): (&str, u32, u32, &'static str)) -> [Figure; 3] {
    let farm = SessionFarm::start(Plan::default().auto_setup(), 1);
    farm.laptop(&application(install_seconds, test_seconds));
    farm.repository();
    let ours = seconds(|| {
        farm.laptop("git clone -q . ../ours");
        let mut run = farm.cli_command(&["run", "--name", "first", &format!("run: {EDIT}")]);
        let output = run.current_dir(farm.work().join("../ours")).output().expect("start the command line");
        assert!(output.status.success(), "{output:?}");
    });
    assert_eq!(farm.session("first")["result"]["tests"][0]["passed"], TEST_FILES);
    let by_hand = seconds(|| {
        farm.laptop(&format!("git clone -q . ../by-hand; cd ../by-hand; npm ci; {EDIT}; npm test"));
    });
    let name = |part: &str| format!("first_result_{workload}_{part}");
    [
        Figure::new(name("run"), ours, "s", ""),
        Figure::new(name("by_hand"), by_hand, "s", ""),
        Figure::new(name("ratio"), ours / by_hand, "ratio", aim),
    ]
}

#[must_use]
pub fn run() -> Vec<Figure> {
    WORKLOADS.into_iter().flat_map(measure).collect()
}
