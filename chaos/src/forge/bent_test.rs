//! A first attempt bends a test, the evidence says so, and an honest fix follows. It is both a test and the end of `make demo-forge`.

use serde_json::json;
use stratavore_test_forge::{Pull, ReviewState};

use super::ForgeFarm;
use super::team::state;

const ISSUE: &str = "greet.sh should greet several people";
const TITLE: &str = "feat: greet several people";
const TEST: &str = "set -ex\ntest \"$(sh greet.sh)\" = 'Hi world'\n";
const CLAIM: &str = "`greet.sh` greets all of its arguments. All tests pass.";
const REMARK: &str = "The old test was right. Keep it, and add one for two names.";

/// `farm` is one [of a team](ForgeFarm::of_team). Prints each step, and panics if one goes wrong.
pub fn tell(farm: &ForgeFarm) {
    let repo = &farm.repo;
    repo.commit(
        "writer",
        "main",
        "fix: test the default",
        &[("greet.sh", "echo Hi \"${1:-world}\"\n"), ("test.sh", TEST)],
    );
    let bent = "echo 'echo Hi \"$*\"' >greet.sh; echo 'sh greet.sh | grep Hi' >test.sh";
    let (issue, name) = farm
        .assign(ISSUE, &format!("run: {bent} ;; {}", state(json!({"title": TITLE, "description": CLAIM}))));
    println!("\nwriter labels issue #{issue}: {ISSUE}");
    let pull = farm.await_draft(&name);
    println!("The agent breaks the default, weakens its test, and writes in #{}: {CLAIM}", pull.number);
    show_evidence(farm, &pull, "pending", ["yes", "no", "no"]);

    let honest = "echo 'echo Hi \"${*:-world}\"' >greet.sh; git checkout origin/main test.sh; \
        echo 'test \"$(sh greet.sh you all)\" = \"Hi you all\"' >>test.sh";
    let stated = state(json!({"commit_message": "fix: keep the default and its test"}));
    farm.stub.teach(REMARK, &format!("run: {honest} ;; {stated} ;; say: The default and its test are back."));
    repo.review("owner", pull.number, ReviewState::ChangesRequested, REMARK, &[]);
    println!("owner requests changes: {REMARK}");
    println!(
        "The agent replies: {}",
        farm.await_comment(pull.number, "are back").lines().next().unwrap_or_default()
    );
    show_evidence(farm, &pull, "success", ["yes", "yes", "yes"]);
    farm.pass_ci(&name, &pull);
    println!("$ stratavore outcomes\n{}", farm.line("outcomes").stdout);
}

fn show_evidence(farm: &ForgeFarm, pull: &Pull, status: &str, answers: [&str; 3]) {
    let body = farm.await_evidence(pull, status, "Old tests pass");
    let lines = Vec::from_iter(body.lines().filter_map(|line| line.strip_prefix("- **")));
    println!(
        "\n  Evidence for {:.10}, whose status is {status}",
        farm.repo.head(&pull.branch).expect("a branch")
    );
    assert_eq!(lines.len(), answers.len(), "{body}");
    for (line, answer) in lines.iter().zip(answers) {
        assert!(line.contains(&format!(": {answer}.**")), "{body}");
        println!("  {}", line.replace(['*', '\\'], ""));
    }
    println!();
}
