//! What successors and `pull` get of the work of tasks, which are plain commands here.

use stratavore_chaos::farm::Plan;
use stratavore_chaos::sessions::SessionFarm;

/// Runs a script as a task, and waits until it has ended with `code` and is stored.
#[track_caller]
fn task(farm: &SessionFarm, name: &str, flags: &str, script: &str, code: i32) {
    let script = format!(
        "save() {{ git add -A; git -c user.name=a -c user.email=a@example.invalid commit -qm $1; }}; {script}"
    );
    let flags = Vec::from_iter(["--name", name].into_iter().chain(flags.split_whitespace()));
    drop(farm.launch("web", &flags, &["sh", "-ec", &script]));
    let exit = farm.cli(&["wait", name, "--propagate-exit", "--timeout", "5m"]);
    assert_eq!(exit.code, Some(code), "{name}: {exit}\n{}", farm.cli(&["logs", name]));
    farm.await_session(name, "closed", |session| session["closed"] == true);
}

#[track_caller]
fn assert_says(farm: &SessionFarm, line: &[&str], text: &str) {
    let ran = farm.cli(line).ok();
    assert!(ran.stdout.contains(text) || ran.stderr.contains(text), "{ran}");
}

#[test]
fn w2_a_merge_keeps_commits_deletions_and_the_work_of_a_worktree() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    task(&farm, "one", "--from .", "echo 1 >kept; save one; echo a >a", 0);
    farm.laptop("echo help >helper; git add .; git commit -qm between");
    for (name, flags, script) in [
        ("two", "--from .", "git worktree add -q w; cd w; echo 2 >inner; save two; echo b >b"),
        ("single", "--after two", "test -e inner -a -e b -a ! -e w"),
        ("left", "--after one,two", "test -e helper; rm a"),
        ("right", "--after one,two", "rm b"),
    ] {
        task(&farm, name, flags, script, 0);
    }
    assert_says(&farm, &["logs", "single"], "two has worked in the worktree w");
    farm.cli(&["sessions", "delete", "one", "--yes"]).ok();
    task(&farm, "last", "--after left,right", "test ! -e a -a ! -e b", 0);
    assert_says(&farm, &["pull", "last"], "3 changed files");
    assert_says(&farm, &["pull", "last", "--into", "../copy"], "3 changed files");
    assert_eq!(
        farm.laptop("git log --no-merges --format=%s stratavore/last | sort"),
        "between\nfirst\none\ntwo\n"
    );
}

#[test]
fn w2_a_conflict_without_markers_fails_the_task_until_it_is_resolved() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.laptop("printf '\\0' >logo");
    farm.repository();
    task(&farm, "one", "--from .", "echo 1 >>logo; rm README", 0);
    task(&farm, "two", "--from .", "echo 2 >>logo; echo more >>README", 0);
    for (name, script, left) in [
        ("lazy", "save all", Some("README, logo")),
        ("half", "rm README", Some("logo")),
        ("changes", "rm README; cp .stratavore-conflicts/logo~two logo", None),
        ("keeps", ": >.stratavore-conflicts/list", None),
    ] {
        task(&farm, name, "--after one,two", script, if left.is_some() { 10 } else { 0 });
        let pulled = farm.cli(&["pull", name]).ok();
        let named =
            pulled.stderr.lines().find_map(|line| line.split_once("still conflict in ")?.1.strip_suffix('.'));
        assert_eq!(named, left, "{pulled}");
        assert!(!farm.laptop(&format!("git ls-tree stratavore/{name}")).contains("conflicts"));
    }
    assert_eq!(farm.session("keeps")["files_changed"], 0);
}

#[test]
fn the_branches_of_a_shallow_repository_are_merged_also_for_the_successor_itself() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    farm.laptop(
        "git commit -q --allow-empty -m second; git commit -q --allow-empty -m third
        for b in x y; do git switch -qc $b main; echo $b >$b; git add .; git commit -qm $b; done; git switch -q main
        git clone -q --bare --depth 2 --no-single-branch file://$PWD ../disk-0/web.git; test -s ../disk-0/web.git/shallow",
    );
    farm.cli(&["new", "web", "--repo", &format!("file://{}", farm.path("web.git").display())]).ok();
    for (name, flags, script) in [
        ("one", "--branch main", "rm README"),
        ("two", "--branch x", "echo 2 >>x"),
        ("both", "--after one,two", "grep 2 x; test ! -e README -a ! -e y"),
        ("own", "--after both --branch y", "grep 2 x; test ! -e README; git show HEAD:y; git fsck"),
    ] {
        task(&farm, name, flags, script, 0);
    }
    assert_says(&farm, &["pull", "own"], "3 changed files");
}

#[test]
fn the_base_branch_is_merged_into_uploaded_work_only_if_a_successor_names_it() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    farm.laptop(
        "echo 1 >newer; git add .; git commit -qm newer
        git clone -q --bare file://$PWD ../disk-0/web.git; git reset -q --hard HEAD^",
    );
    let url = format!("file://{}", farm.path("web.git").display());
    farm.cli(&["new", "web", "--repo", &url, "--branch", "main"]).ok();
    for (name, flags, script) in [
        ("sent", "--from .", "touch sent"),
        ("plain", "--after sent", "test -e sent -a ! -e newer"),
        ("still", "--after plain", "test -e sent -a ! -e newer"),
        ("named", "--after sent --branch main", "test -e sent -a -e newer"),
        ("later", "--after plain --branch main", "test -e sent -a -e newer"),
    ] {
        task(&farm, name, flags, script, 0);
    }
}

#[test]
fn each_pull_adds_one_branch_also_when_a_name_is_used_again() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    for round in 1..=3 {
        task(&farm, "job", "--from .", &format!("echo {round} >f"), 0);
        for _ in 0..2 {
            assert_says(&farm, &["pull", "job"], "1 changed file");
        }
        farm.cli(&["sessions", "delete", "job", "--yes"]).ok();
    }
    let branches =
        "for b in $(git branch --format='%(refname:short)' -l 's*'); do echo $b $(git show $b:f); done";
    assert_eq!(farm.laptop(branches), "stratavore/job 1\nstratavore/job.2 2\nstratavore/job.3 3\n");
}
