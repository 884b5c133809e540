//! What is pushed, and what is not (rules G2 and G6).

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::receivers::Webhook;
use stratavore_chaos::sessions::{CLAUDE, TIMEOUT};
use stratavore_test_forge::Kind;

use super::{farm, mention};
use crate::roles::words;

#[test]
fn g2_secrets_and_ci_definitions_wait_for_a_person_and_commits_of_people_stay() {
    let farm = farm(Kind::Gitea);
    farm.cli_with_input(&words("secrets set DEPLOY_KEY --project web"), "a-value-to-keep").ok();
    let git = "git -c user.name=M -c user.email=m@example.invalid";
    let (issue, name) = farm.assign(
        "leak",
        &format!(
            "run: echo $DEPLOY_KEY >key; git add key; {git} commit -qm key; git rm -q key; echo made >new"
        ),
    );
    assert!(!farm.await_comment(issue, "This needs a person").contains("a-value-to-keep"));
    farm.answer(
        &name,
        "secret",
        &[
            "--text",
            "run: git reset -q origin/main; mkdir -p .gitea/workflows; echo on >.gitea/workflows/x.yml",
        ],
    );
    farm.await_pull(&name, "stuck", ".gitea/workflows/x.yml");
    assert_eq!(farm.repo.branches(), ["main"]);
    farm.answer(&name, "CI definition", &["publish"]);
    let pull = farm.await_ready(&name);

    mention(
        &farm,
        pull.number,
        "slowly",
        "run: until rm go; do sleep 0.2; done 2>/dev/null; echo made >slow ;; say: Slowly done",
    );
    farm.request_with("slowly");
    let theirs = farm.repo.commit("writer", &pull.branch, "meanwhile", &[("theirs", "")]);
    farm.beside(&name, "touch go");
    farm.await_comment(pull.number, "Slowly done");
    assert!(farm.repo.log(&pull.branch).iter().any(|commit| commit.id == theirs));
    assert_eq!(farm.session(&name)["turns"], 3, "a clean merge needs no model");
    farm.await_session(&name, "closed", |session| session["closed"] == true);
    farm.cli(&["rewind", &name, "--to", "1"]).refused(5, &["would undo their edits"]);

    farm.repo.force_commit("writer", &pull.branch, "main", "anew", &[("anew", "")]);
    mention(&farm, pull.number, "on top", "run: echo made >top ;; say: On top");
    farm.await_comment(pull.number, "On top");
    assert_eq!(farm.repo.files(&pull.branch), ["README", "anew", "top"]);
}

#[test]
fn g6_it_says_when_it_has_changed_nothing_or_its_checks_fail_or_its_budget_ends() {
    let (farm, receiver) = (farm(Kind::GitHub), Webhook::start());
    farm.line(&format!("notify add webhook --url {}", receiver.url));
    farm.repo.commit(
        "writer",
        "main",
        "checks",
        &[(".stratavore.yaml", "checks: {commands: [test ! -e bad], rounds: 1}")],
    );
    let (issue, name) = farm.assign("vague", "say: Which colour");
    farm.await_comment(issue, "Which colour");
    farm.await_question(&name, "Which colour");
    receiver.accepted(&name);
    mention(&farm, issue, "green", "run: touch bad good");
    farm.await_pull(&name, "stuck", "checks still fail");
    eventually_true("a draft", TIMEOUT, || {
        farm.repo.pulls().iter().any(|pull| pull.is_draft && pull.body.contains("exited with 1"))
    });
    farm.answer(&name, "checks still fail", &["--text", "run: rm bad"]);
    let pull = farm.await_ready(&name);
    assert!(receiver.accepted("pull.ready").body.contains(&pull.url));
    assert!(farm.line("tokens --by pr").stdout.contains(&format!("#{}", pull.number)));
    assert!(farm.line("sessions").stdout.contains(&format!("#{}", pull.number)));

    farm.line("forge set web --token-limit 10");
    let (issue, name) = farm.assign("costly", "run: touch one ;; run: touch two");
    assert!(farm.await_comment(issue, "This needs a person").contains("budget"));
    farm.await_question(&name, "budget");
}

#[test]
fn launches_resting_sessions_and_schedules_are_published() {
    let farm = farm(Kind::GitHub);
    farm.repo.commit("writer", "stratavore/task", "somebody else's", &[("theirs", "")]);
    drop(farm.launch(
        "web",
        &words("--pr --name task --check true --isolation process"),
        &[&CLAUDE[..], &["-p", "run: touch new"]].concat(),
    ));
    let pull = farm.await_ready("task");
    assert_eq!(
        [pull.branch.as_str(), "stratavore/task"].map(|branch| farm.repo.files(branch).remove(1)),
        ["new", "theirs"]
    );
    farm.repo.close("writer", pull.number);
    farm.await_comment(pull.number, "has ended");
    farm.repo.reopen("writer", pull.number);
    farm.await_ready("task");

    farm.laptop(&format!("git clone -q {} .; echo draft >draft", farm.repo.git_url_as("writer")));
    drop(farm.launch(
        "web",
        &words("--from . --name later --isolation process"),
        &[&CLAUDE[..], &["-p", "run: touch new"]].concat(),
    ));
    farm.await_session("later", "closed", |session| session["closed"] == true);
    farm.line("pr later -d --include-uncommitted");
    assert_eq!(farm.repo.files(&farm.await_ready("later").branch), ["README", "draft", "new"]);
    assert_eq!(farm.session("later")["turns"], 1);

    farm.cli(&[
        "launch",
        "web",
        "--pr",
        "--name",
        "nightly",
        "--cron",
        "* * * * *",
        "--",
        "sh",
        "-c",
        "echo night >>nights",
    ])
    .ok();
    let pull = farm.await_ready("nightly");
    eventually_true("a second night", TIMEOUT, || {
        farm.repo.file(&pull.branch, "nights").unwrap().starts_with("night\nnight\n")
    });
    assert_eq!(farm.repo.pulls().len(), 3);
    farm.forge.assert_conforms();
}

#[test]
fn w4_of_several_attempts_only_the_chosen_one_becomes_a_pull_request() {
    let farm = farm(Kind::GitHub);
    let script = "git branch --show-current >made; grep -q 2 made";
    farm.cli(&["launch", "web", "--name", "part", "--attempts", "2", "--pr", "--", "sh", "-c", script]).ok();
    eventually_true("a pull request", TIMEOUT, || !farm.repo.pulls().is_empty());
    let loser = farm.cli(&["pr", "part-1"]);
    assert!(loser.code == Some(2) && loser.stderr.contains("only the chosen one is published"), "{loser}");
    assert_eq!(Vec::from_iter(farm.repo.pulls().into_iter().map(|pull| pull.branch)), ["stratavore/part-2"]);
}

#[test]
fn a_label_names_a_profile_and_an_unknown_one_can_be_corrected() {
    let farm = farm(Kind::Gitea);
    farm.line("profiles set careful --project web -e CARE=much --check true");
    farm.line("profiles set mine");
    farm.stub.teach("gently", "run: echo $CARE >care");
    let issue = farm.repo.open_issue("writer", "gently", "Please.");
    farm.repo.label("writer", issue, "stratavore:mine");
    farm.await_comment(issue, "there is no profile");
    farm.repo.label("writer", issue, "Stratavore:Careful");
    let name = format!("web-issue-{issue}");
    eventually_true("a pull request", TIMEOUT, || !farm.repo.pulls().is_empty());
    let session = farm.session(&name);
    assert!(session["profile"] == "careful" && session["checks"]["state"] == "passed", "{session}");
    assert_eq!(farm.beside(&name, "cat care"), "much\n");
    farm.repo.label("writer", issue, "stratavore:late");
    farm.await_comment(issue, "label was not applied");
}

#[test]
fn g6_an_editable_install_does_not_blame_the_base_and_a_stop_during_the_trial_loses_nothing() {
    stratavore_needs::require_programs(&["python3"]);
    let farm = farm(Kind::GitHub);
    let settings = "
workspace:
  setup: python3 -m venv --without-pip .venv && echo $PWD/src >$(echo .venv/lib/*/site-packages)/app.pth
checks:
  rounds: 0
  commands:
    - .venv/bin/python -c 'import app; assert app.one == 1'
    - test -e hangs && touch .venv/hang; test -e hangs -o ! -e .venv/hang || { touch .venv/tried; sleep 999; }; false
";
    let files =
        [(".stratavore.yaml", settings), (".gitignore", ".venv\n__pycache__\n"), ("src/app.py", "one = 1\n")];
    farm.repo.commit("writer", "main", "a package", &files);
    let (_, name) = farm.assign("broken", "run: echo 'one = 2' >src/app.py");
    farm.await_pull(&name, "stuck", "checks still fail");
    let checks = farm.session(&name)["result"]["checks"].clone();
    let is_red = |at: usize| checks[at]["failure"].to_string().contains("fails on the base too");
    assert!(!is_red(0) && is_red(1), "{checks}");
    farm.line(&format!("sessions accept {name}"));
    farm.await_ready(&name);
    eventually_true("the acceptance", TIMEOUT, || farm.repo.pulls()[0].body.contains("a person accepted"));

    let (_, name) = farm.assign("harmless", "run: git worktree add -q inner && touch inner/new");
    farm.await_pull(&name, "stuck", "checks still fail");
    let result = farm.session(&name)["result"].clone();
    assert!(
        result["succeeded"] == false && result["reason"].to_string().contains("proves nothing"),
        "{result}"
    );
    farm.line(&format!("sessions accept {name}"));
    assert!(farm.repo.file(&farm.await_ready(&name).branch, "new").is_some());

    let (_, name) = farm.assign("stopped", "run: touch hangs");
    farm.await_session(&name, "checking", |session| session["checks"]["state"] == "running");
    farm.beside(&name, "until test -e .venv/tried; do sleep 0.1; done");
    farm.rest(&name);
    farm.line(&format!("pull {name} --into pulled"));
    assert!(farm.work().join("pulled/hangs").exists());
}
