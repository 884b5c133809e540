//! The scenario for what release 0.5.0 added: providers, verdicts for individual tests, plans and cost limits.

use stratavore_stub::{Fault, Stub};
use stratavore_test_forge::Kind;

use crate::binaries::Binaries;
use crate::eventually::{SOON, eventually_true};
use crate::ports::Ports;
use crate::sessions::SessionFarm;

use super::automation::{self, Scenario};
use super::life;
use super::sessions::PROJECT;

/// The name of the record, below the release's directory.
pub const DIRECTORY: &str = "unattended";
/// The key of every provider.
pub const PROVIDER_KEY: &str = "made-up-key-of-the-provider";
/// The model of every provider.
pub const MODEL: &str = "team-model";

/// The task that failed, with a regression and a known failure.
pub const BROKEN: &str = "broken";
/// The task that succeeded, with a flaky test and a known failure.
pub const EXCUSED: &str = "excused";
/// The task whose plan waits for approval.
pub const PLANNED: &str = "planned";
/// The plan of [`PLANNED`].
pub const PLAN: &str = "First create the file, then test it";
/// The task that waits for [`PLANNED`], and needs its file `made`.
pub const SUCCESSOR: &str = "successor";
/// The task that has reached its cost limit of $1, after it wrote the file `before`.
pub const EXPENSIVE: &str = "expensive";
/// The prompt of [`EXPENSIVE`].
pub const EXPENSIVE_PROMPT: &str = "spend-a-lot";

/// File names, each with the command whose output is recorded in that file.
pub const SHOWN: [(&str, &str); 5] = [
    ("providers.json", "providers --project talk"),
    ("secrets.json", "secrets"),
    ("prices.json", "prices show"),
    ("sessions.json", "sessions"),
    ("inbox.json", "inbox"),
];

/// Each test looks for its own name in `app`, so `three` fails. With `unstable` in `app`, the last test fails on its first run.
const REPOSITORY: &str = r"git config --global user.name Tester; git config --global user.email tester@example.invalid
mkdir test; echo one two >app
cat >test/app.js <<'END'
const test = require('node:test');
const app = require('fs').readFileSync('app', 'utf8');
for (const word of ['one', 'two', 'three']) test(word, () => require('assert').ok(app.includes(word)));
test('timing', () => app.includes('unstable') && require('child_process').execSync('! mkdir ~/once'));
END
cat >.stratavore.yaml <<'END'
quotas: {max_cost_per_task: 25}
workspace: {env: {COLOUR: green}}
preview: {command: node server.js, port: 5173}
checks:
  commands: [{name: unit, run: node --test}]
  known_failures: [three]
  unchecked: [mobile]
  rounds: 0
END";

/// Starts one node and one host from `programs`. The stub has an address that a later test can listen on.
///
/// # Panics
/// When the cluster or the stub does not start.
#[must_use]
#[track_caller]
pub fn found(programs: &Binaries) -> SessionFarm {
    stratavore_needs::require_programs(&["node"]);
    let mut farm = life::empty(programs);
    farm.stub = Stub::start_at((life::address(9), Ports::free().grpc).into()).expect("start the stub");
    life::configure_without_archive(&farm, "");
    automation::start(farm)
}

/// Runs the scenario on the cluster of [`found`]. Afterwards no runner is running.
///
/// # Panics
/// When a command has an unexpected result.
#[must_use]
pub fn run(farm: SessionFarm) -> Scenario {
    let mut scenario = Scenario::with_forge(farm, Kind::GitLab, &[("README", "first\n")]);
    scenario.farm.laptop(REPOSITORY);
    scenario.farm.repository();
    scenario.farm.line(&format!("new {PROJECT}"));
    store_providers(&mut scenario);
    judge_tests(&mut scenario);
    propose_plan(&mut scenario);
    reach_cost_limit(&mut scenario);
    for (_, command) in SHOWN {
        scenario.does(command, "");
    }
    scenario.read_rest(&["sessions", "questions"]);
    scenario
}

fn store_providers(scenario: &mut Scenario) {
    let server = format!("--url {} --model {MODEL}", scenario.farm.stub.url());
    for arguments in [&format!("anthropic --project {PROJECT} --bearer --price 3,15,0.3"), "openai", "gemini"]
    {
        scenario.gives("providers set", &format!("{arguments} {server}"), PROVIDER_KEY);
    }
    scenario.does("providers remove", "gemini");
    scenario.does("providers allow", "https://llm.example.invalid");
}

fn judge_tests(scenario: &mut Scenario) {
    // A regression is only recognised if the base is tested, which is part of the evidence.
    scenario.farm.line(&format!("projects set {PROJECT} --evidence"));
    scenario.farm.stub.teach("drop-a-word", "run: echo one >app");
    scenario.refused(
        &format!("run --project {PROJECT} --name {BROKEN} drop-a-word"),
        10,
        "run, after a regression",
    );
    scenario.farm.line(&format!("projects set {PROJECT} --evidence=false"));
    scenario.farm.stub.teach("add-a-word", "run: echo unstable >>app; mkdir mobile; echo new >mobile/app.js");
    // No check covers `mobile`, so the task needs review.
    let line = ["-o", "json", "run", "--project", PROJECT, "--name", EXCUSED, "add-a-word"];
    let ran = scenario.farm.cli(&line).exits(13);
    scenario.seen.shapes.add("run", &ran.stdout).expect("JSON on stdout");
    for name in [BROKEN, EXCUSED] {
        scenario.does("sessions show", name);
    }
}

fn propose_plan(scenario: &mut Scenario) {
    scenario.farm.stub.teach("create-a-file", &format!("say: {PLAN}"));
    scenario.refused(
        &format!("run --project {PROJECT} --name {PLANNED} --plan create-a-file"),
        12,
        "run, after a plan",
    );
    scenario.farm.line(&format!(
        "launch {PROJECT} --after {PLANNED} --name {SUCCESSOR} --isolation sandbox -- test -e made"
    ));
    scenario.does("sessions show", PLANNED);
}

fn reach_cost_limit(scenario: &mut Scenario) {
    let stub = &scenario.farm.stub;
    // Each response now costs $3.
    stub.set_fault(Some(Fault::Replace(
        "\"input_tokens\":",
        "\"cache_read_input_tokens\":10000000,\"input_tokens\":",
    )));
    stub.teach(EXPENSIVE_PROMPT, "run: echo apricot >>before");
    scenario.does(
        "run",
        &format!("--project {PROJECT} --name {EXPENSIVE} --detach --max-cost 1 {EXPENSIVE_PROMPT}"),
    );
    scenario.farm.await_question(EXPENSIVE, "cost limit of $1.00");
    // The process keeps running until another runner needs its slot. Recorded as running, it would be lost in the power cut.
    let hosts = scenario.farm.line("hosts -o json").items("HostList");
    scenario.farm.line(&format!(
        "launch {PROJECT} --detach --name large --workspace scratch --slots {} -- true",
        hosts[0]["slots"]
    ));
    scenario.farm.line("wait large --propagate-exit");
    // `sessions show` does not say this while the runner is pending.
    eventually_true("all work to be stored", SOON, || {
        let export = scenario.farm.line("cluster export").json();
        let sessions = export["tables"]["sessions"].as_array().expect("the table of sessions");
        sessions.iter().all(|session| session["name"] == SUCCESSOR || session["summary"]["closed"] == true)
    });
    scenario.does("sessions show", EXPENSIVE);
}
