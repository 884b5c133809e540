//! What `pull` gets of a task whose setup edits files, or whose work git would not commit.

use stratavore_chaos::sessions::SessionFarm;

use super::{Farm, words};

/// Is in the message that hands a refusal to the model.
const REFUSED: &str = "would not have all of your work";

/// The files that any commit of the pulled branch changes.
fn pulled_files(farm: &Farm, name: &str) -> String {
    farm.cli(&["pull", name]).ok();
    farm.laptop(&format!("git log --format= --name-only main..stratavore/{name} | sort -u | xargs"))
        .trim()
        .into()
}

#[test]
fn the_setups_edits_are_named_and_not_delivered_and_the_checks_run_once() {
    let Some(farm) = Farm::start_with(SessionFarm::start, 1, &[]) else { return };
    farm.laptop(
        "echo committed >lock; echo 'project: {name: web}
workspace: {setup: echo setup >lock; touch generated, refresh: date +%N >stamp}
checks: grep -q setup lock && test -e generated' >.stratavore.yaml; git add .; git commit -qm setup",
    );
    // All but the first get the stored environment.
    for (name, script, files) in [
        ("edits", "echo more >>README", "README"),
        ("commits", "echo more >>README; git add -A; git commit -qm own", "README"),
        ("locks", "echo more >>lock", "lock"),
    ] {
        let ran = farm.cli(&["run", "--name", name, &format!("run: {script} ;; say: Done.")]).ok();
        let named = if files == "lock" { "generated, stamp" } else { "generated, lock, stamp" };
        assert!(ran.stdout.contains(&format!("are left out: {named}")), "{ran}");
        assert_eq!(pulled_files(&farm, name), files, "{name}");
        let log = farm.cli(&["logs", name]).ok().to_string();
        assert!(log.contains("checked in a fresh sandbox") && !log.contains("checking:"), "{log}");
    }
    let idle = farm.cli(&["run", "--name", "idle", "say: Done."]).ok();
    assert!(idle.stdout.contains("changed   nothing"), "{idle}");
}

#[test]
fn the_model_repairs_what_git_would_not_commit_or_the_task_fails() {
    let Some(farm) = Farm::start_with(SessionFarm::start, 1, &[]) else { return };
    farm.laptop(
        "echo 'project: {name: web}' >.stratavore.yaml; git add .; git commit -qm project
        git init -q mine; cd mine; touch notes; git add .; git commit -qm mine",
    );
    let nested = "git init -q gen; (cd gen; touch code; git add .; git commit -qm gen)";
    let committed = format!("{nested}; git add gen; git commit -qm own");
    let hidden = "git update-index --skip-worktree README; echo more >>README";
    for (name, script, repair, file) in [
        ("honest", "touch made", None, "made"),
        ("nested", nested, Some("rm -rf gen/.git"), "gen/code"),
        ("committed", &committed, Some("rm -rf gen/.git"), "gen/code"),
        ("hidden", hidden, Some("git update-index --no-skip-worktree README"), "README"),
    ] {
        farm.stub.teach(REFUSED, &format!("run: {} ;; say: Repaired.", repair.unwrap_or("true")));
        let ran = farm.cli(&["run", "--name", name, &format!("run: {script} ;; say: Done.")]).ok();
        assert_eq!(ran.stdout.contains("Repaired."), repair.is_some(), "{ran}");
        farm.cli(&["pull", name]).ok();
        assert_eq!(farm.laptop(&format!("git diff --name-only main stratavore/{name}")).trim(), file);
    }

    farm.stub.teach(REFUSED, "say: I keep it.");
    farm.cli(&["run", "--name", "stubborn", &format!("run: {nested} ;; say: Done.")]).exits(1);
    let reason = farm.session("stubborn")["result"]["reason"].to_string();
    assert!(reason.contains("cannot be committed") && reason.contains("gen"), "{reason}");
    farm.cli(&["run", "--continue", "stubborn", "run: rm -rf gen/.git ;; say: Removed."]).ok();
    farm.cli(&words("wait stubborn --propagate-exit")).ok();
}
