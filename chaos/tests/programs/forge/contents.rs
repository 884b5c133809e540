//! An issue's task starts from the real repository: with its Git LFS files, its submodules and its settings.

use std::path::Path;
use std::process::Command;

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::TIMEOUT;
use stratavore_test_forge::Kind;

use super::farm;

/// Runs a script as a person with a home of their own, and returns what it prints.
#[track_caller]
fn in_home(home: &Path, script: &str) -> String {
    let mut shell = Command::new("sh");
    shell.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", home);
    run(shell.env("GIT_CONFIG_NOSYSTEM", "1").current_dir(home).args(["-ec", script])).ok().stdout
}

#[test]
fn an_issue_appends_to_an_lfs_file_and_its_check_uses_a_submodule() {
    stratavore_needs::require_programs(&["git-lfs"]);
    let farm = farm(Kind::Gitea);
    let library = farm.forge.create_repo("library", &[("check.sh", "grep -q Oslo cities.csv\n")]);
    let payroll = farm.forge.create_repo("payroll", &[("salaries", "none of its business\n")]);
    farm.line(&format!("projects set web --remote {}", library.git_url()));
    let home = tempfile::tempdir().unwrap();
    let settings =
        r#"checks: sh library/check.sh && test ! -e payroll/salaries\nclaude: {model: claude-opus-4-5}\n"#;
    let prepare = format!(
        "git config --global user.name Owner; git config --global user.email owner@example.invalid; git lfs install --skip-repo
        git clone -q {} web; cd web; git lfs install --local; git lfs track '*.csv'; echo Oslo >cities.csv
        git submodule add -q ../library.git; git submodule add -q ../payroll.git
        printf '{settings}' >.stratavore.yaml; git add .; git commit -qm Cities; git push -q",
        farm.repo.git_url_as("owner")
    );
    in_home(home.path(), &prepare);

    let (issue, name) = farm.assign(
        "Add Bergen",
        "run: echo Bergen >>cities.csv; echo model=$ANTHROPIC_MODEL ;; say: It is added.",
    );
    let pull = farm.await_ready(&name);
    assert!(farm.repo.file(&pull.branch, "cities.csv").unwrap().ends_with("size 12\n"));
    let fetch = format!("cd web; git fetch -q; git checkout -q {}; cat cities.csv", pull.branch);
    assert_eq!(in_home(home.path(), &fetch), "Oslo\nBergen\n");

    // The login opens no repository that a person has not given to the project.
    let missing = "submodule payroll is not fetched";
    farm.await_comment(issue, missing);
    farm.await_comment(pull.number, missing);
    assert!(farm.has_model_read(missing) && farm.has_model_read(&format!("--remote {}", payroll.git_url())));
    assert!(farm.has_model_read("model=claude-opus-4-5"));
    assert!(!farm.comments_of_bot(pull.number).concat().contains("the quotas and the model"));
}

#[test]
fn the_quotas_of_the_base_branch_apply_and_outlast_an_invalid_file() {
    let farm = farm(Kind::GitHub);
    let push =
        |settings: &str| farm.repo.commit("writer", "main", "Settings", &[(".stratavore.yaml", settings)]);
    let daily_budget = || {
        let budgets = farm.line("budget -o json").items("BudgetList");
        budgets.iter().find(|budget| budget["scope"] == "file:web").unwrap()["amount"].clone()
    };
    // A node answers from its last reading for a moment.
    let await_launch_says = |words: &str| {
        eventually_true("the node to read the file", TIMEOUT, || {
            farm.line("launch web -- true").to_string().contains(words)
        });
    };

    push("quotas: {max_runners: 1, max_tokens_per_day: 5M}");
    farm.line("launch web --name first -- sleep 100000");
    farm.line("wait first --for running");
    let (_, held) = farm.assign("Wait your turn", "run: touch turn ;; say: Done.");
    eventually_true("the issue's task to wait for the quota", TIMEOUT, || {
        farm.cli(&["explain", &held]).stdout.contains("max-runners in .stratavore.yaml is 1")
    });
    assert_eq!(daily_budget(), 5_000_000);
    farm.line("kill first");
    farm.await_ready(&held);

    push("quotas: {max_runners: 999, max_tokens_per_day: 2M}");
    await_launch_says("cannot raise max-runners");
    let (_, lowered) = farm.assign("Spend less", "run: touch less ;; say: Done.");
    farm.await_ready(&lowered);
    assert_eq!(daily_budget(), 2_000_000);

    push("quotas: {max_tokens_per_day: plenty}");
    await_launch_says("the last known version of .stratavore.yaml is used");
    let note = "because the base branch's file is invalid: line 1";
    let (issue, session) = farm.assign("Go on", "run: touch on ;; say: Done.");
    for thread in [issue, farm.await_ready(&session).number] {
        assert!(farm.await_comment(thread, "file is invalid").contains("another version"));
    }
    farm.line("launch web --name scheduled --at 1s -- true");
    eventually_true("the scheduled session to have the note", TIMEOUT, || {
        let shown = farm.cli(&["sessions", "show", "scheduled", "-o", "json"]).stdout;
        shown.contains(note) && shown.contains("another version")
    });
}
