//! A pull request goes into the branch that its task began on, and has only that task's commits.

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_test_forge::{Kind, TestForge};

use super::changes::{checked_farm, push_to_main};

/// The base of the task's pull request, and the number of its commits.
fn published(farm: &ForgeFarm, name: &str) -> (String, usize) {
    let pull = farm.await_ready(name);
    let commits = farm.repo.log(&format!("{}..{}", pull.base, pull.branch)).len();
    (pull.base, commits)
}

#[test]
fn a_fix_goes_into_its_release_branch_and_other_commits_need_a_consent() {
    let farm = checked_farm();
    farm.repo.commit("writer", "release", "Bump the version", &[("version", "0.5\n")]);
    farm.laptop("git fetch -q; git switch -q release");
    // The clone is behind, which is no reason to ask.
    farm.repo.commit("writer", "release", "Write the notes", &[("notes", "none\n")]);
    farm.cli(&["run", "--pr", "--name", "fix", "run: echo fix >src/fix"]).ok().says(&["targeting release,"]);
    assert_eq!(published(&farm, "fix"), ("release".into(), 1));

    let task = "run: echo port >src/port";
    let bump = "1 commit that is neither the task's nor in main";
    farm.cli(&["run", "--pr", "--branch", "main", task])
        .refused(5, &[bump, "bump the version", "--include-commits"]);
    farm.cli(&["run", "--branch", "absent", task]).refused(2, &["has no branch absent"]);
    assert_eq!(farm.session_names(), ["fix"]);
    farm.cli(&["run", "--pr", "--branch", "main", "--include-commits", "--name", "port", task]).ok();
    assert_eq!(published(&farm, "port"), ("main".into(), 2));

    farm.laptop("git switch -qc draft main; touch draft; git add draft; git commit -qm 'Try something'");
    farm.cli(&["run", "--name", "late", "run: echo late >src/late"]).ok().says(&["targeting main,"]);
    farm.cli(&["pr", "late"]).refused(5, &["try something", "--branch"]);
    // Nothing is known of a successor's files at its launch, so the leader asks.
    let task = "run: echo next >src/next";
    farm.cli(&[
        "launch",
        "web",
        "-d",
        "--name",
        "next",
        "--after",
        "late",
        "--pr",
        "--unattended",
        "--task",
        task,
    ])
    .ok();
    farm.await_pull("next", "stuck", "Try something");
    assert_eq!(farm.repo.head("stratavore/next"), None);
    farm.answer("next", "Try something", &["publish"]);
    assert_eq!(published(&farm, "next").0, "main");

    farm.laptop("git push -q origin draft");
    farm.line("pr late");
    assert_eq!(published(&farm, "late"), ("draft".into(), 1));
    farm.cli(&["pr", "late", "--branch", "main"]).refused(2, &["already goes into draft"]);
}

#[test]
fn g9_a_turn_after_an_update_a_conflict_or_a_merge_shows_only_the_agents_work() {
    let farm = checked_farm();
    let paths_of_last_turn = || {
        let turn = farm.session("note")["turns"].to_string();
        let diff = farm.line(&format!("sessions diff note {turn} -o json")).json();
        Vec::from_iter(diff["files"].as_array().unwrap().iter().map(|file| text(file, "path")))
    };
    farm.cli(&["run", "--name", "note", "run: echo own >>src/shared"]).ok();
    push_to_main(&farm, "echo a >src/colleague");
    farm.line("sessions update note");
    farm.cli(&["run", "-c", "note", "run: echo note >src/note"]).ok();
    assert_eq!(paths_of_last_turn(), ["src/note"]);

    push_to_main(&farm, "echo theirs >>src/shared; echo b >src/colleague");
    farm.line("sessions update note");
    assert_eq!(paths_of_last_turn(), ["src/shared"]);

    farm.line("pr note");
    let pull = farm.await_ready("note");
    farm.repo.squash("writer", pull.number);
    farm.await_pull("note", "merged", &pull.url);
    farm.repo.commit("writer", "main", "Reword the note", &[("src/note", "reworded\n")]);
    farm.cli(&["run", "-c", "note", "run: echo last >src/last"]).ok();
    assert_eq!(paths_of_last_turn(), ["src/last"]);
}

#[test]
fn a_colleagues_commit_is_pulled_and_its_repair_is_explained() {
    let farm = checked_farm();
    farm.cli(&["run", "--pr", "--name", "note", "run: echo note >src/note ;; say: Added."]).ok();
    let pull = farm.await_ready("note");
    farm.stub.teach("src/theirs:BAD", "run: echo good >src/theirs ;; say: Their word broke the check.");
    let theirs = farm.repo.commit("writer", &pull.branch, "Add mine", &[("src/theirs", "BAD\n")]);
    farm.await_comment(pull.number, "Their word broke the check.");
    farm.await_ready("note");
    farm.line("pull note");
    farm.laptop(&format!("git merge-base --is-ancestor {theirs} stratavore/note"));
    assert_eq!(farm.laptop("git show stratavore/note:src/theirs"), "good\n");
}

#[test]
fn a_colleagues_commit_is_pulled_also_without_checks() {
    let forge = TestForge::start(Kind::Gitea);
    let farm = ForgeFarm::start(SessionFarm::start(Plan::default(), 1), forge, &[("README", "first\n")]);
    farm.laptop(&format!("git clone -q {} .", farm.repo.git_url_as("writer")));
    let (_, name) = farm.assign("Note", "run: echo note >note");
    let pull = farm.await_ready(&name);
    let requests = farm.stub.requests().len();
    let theirs = farm.repo.commit("writer", &pull.branch, "Add mine", &[("theirs", "good\n")]);
    eventually_true("a pull with the colleague's commit", TIMEOUT, || {
        farm.line(&format!("pull {name} -o json")).json()["commit"] == theirs
    });
    assert_eq!(farm.await_ready(&name).head, theirs);
    assert_eq!(farm.stub.requests().len(), requests);

    farm.repo.comment("writer", pull.number, "@bot stop");
    farm.await_pull(&name, "resting", "");
    let later = farm.repo.commit("writer", &pull.branch, "Add more", &[("theirs", "more\n")]);
    let lacks = format!("does not have {later:.7} yet");
    farm.await_pull(&name, "resting", &lacks);
    farm.line(&format!("pull {name}")).says(&[&lacks]);
}
