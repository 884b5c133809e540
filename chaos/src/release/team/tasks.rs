//! The steps for `init`, `run`, results, evidence and second opinions.

use crate::release::automation::Scenario;
use crate::release::sessions::PROJECT;
use crate::sessions::KEY;

/// The task that succeeded, with evidence and a second opinion.
pub const FIXED: &str = "fixed";
/// The task whose check failed. Nobody has accepted it.
pub const FAILED: &str = "failed";
/// The model's answer in [`FIXED`].
pub const ANSWER: &str = "It prints two now";
/// Changes what `app` prints, and adds a test that notices it.
pub(super) const FIX: &str = "run: echo 'echo 2' >app; echo '[ $(sh app) = 2 ]' >tests/new";

const REPOSITORY: &str = r"git config --global user.name Tester; git config --global user.email tester@example.invalid
mkdir tests; echo 'echo 1' >app; echo '[ $(sh app) -gt 0 ]' >tests/old
echo 'for one in tests/*; do sh $one || exit 1; done' >check
echo 'checks: {commands: sh check, rounds: 0}' >.stratavore.yaml";

pub(super) fn run(scenario: &mut Scenario) {
    scenario.farm.laptop(REPOSITORY);
    scenario.farm.repository();
    scenario.farm.line(&format!("new {PROJECT}"));
    scenario.farm.secret("ANTHROPIC_BASE_URL", &scenario.farm.stub.url());
    scenario.farm.secret("ANTHROPIC_API_KEY", KEY);
    scenario.gives("secrets set", "COLOUR --plain", "green");
    scenario.does("init", &format!("--project {PROJECT} --yes"));
    scenario.farm.line(&format!("sessions delete {PROJECT}-setup --yes"));

    for (name, script, code, what) in [
        (FAILED, "run: echo 'echo 0' >app", 10, "run, after a failed check"),
        ("accepted", "run: echo false >tests/new", 10, "run, after a failed check"),
        ("asking", "say: Which number should it print?", 12, "run, after a question"),
    ] {
        let prompt = format!("the-{name}-task");
        scenario.farm.stub.teach(&prompt, script);
        scenario.refused(&format!("run --project {PROJECT} --name {name} {prompt}"), code, what);
    }
    scenario.does("sessions accept", "accepted");

    let stub = &scenario.farm.stub;
    stub.teach("print-two", &format!("{FIX} ;; say: {ANSWER}"));
    stub.teach("A reviewer has read your change", "say: The task asks for two");
    stub.teach(
        "Review a change that another",
        r#"say: {"findings": [{"path": "app", "line": 1, "body": "Why two?"}]}"#,
    );
    scenario.farm.line(&format!("profiles set second --project {PROJECT} --model haiku"));
    scenario.does("projects set", &format!("{PROJECT} --evidence --second-opinion second"));
    scenario.does("run", &format!("--project {PROJECT} --name {FIXED} print-two"));
    for command in ["wait", "sessions show", "sessions diff", "pull"] {
        scenario.does(command, FIXED);
    }
}
