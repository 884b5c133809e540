//! A task goes on after its pull request was merged (rule G9).

use stratavore_chaos::farm::text;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_test_forge::Pull;

use super::changes::{changed_paths, checked_farm, states};

/// Publishes the task, and returns its new pull request with the number of its commits.
fn publish(farm: &ForgeFarm) -> (Pull, usize) {
    farm.line("pr note");
    let pull = farm.await_ready("note");
    let commits = farm.repo.log(&format!("main..{}", pull.branch)).len();
    (pull, commits)
}

fn await_merge(farm: &ForgeFarm, pull: &Pull) {
    farm.await_pull("note", "merged", &pull.url);
}

#[test]
fn g9_work_after_a_merge_builds_on_the_merged_work() {
    let farm = checked_farm();
    let first = format!("run: echo note >src/note; echo line >>src/shared; {}", states("Add", "Adds it."));
    farm.cli(&["run", "--name", "note", &first]).ok();
    let (added, _) = publish(&farm);
    farm.repo.squash("writer", added.number);
    await_merge(&farm, &added);

    farm.stub.teach("Take it out again", "run: rm src/note; echo first >src/shared ;; say: It is gone.");
    farm.cli(&["run", "-c", "note", "Take it out again"]).ok();
    assert_eq!(changed_paths(&farm, "note"), ["src/note", "src/shared"]);
    assert_eq!(Some(text(&farm.session("note")["change"], "base")), farm.repo.head("main"));
    let (removed, commits) = publish(&farm);
    assert_eq!((removed.title.as_str(), commits), ("Take it out again", 1));
    assert!(!removed.body.contains("Adds it."), "{}", removed.body);
    farm.repo.merge("writer", removed.number);
    await_merge(&farm, &removed);
    assert_eq!(farm.repo.file("main", "src/note"), None);
    assert_eq!(farm.repo.file("main", "src/shared").unwrap(), "first\n");

    let third = format!("run: echo a >src/a; echo b >src/b; {}", states("Letters", "Adds two."));
    farm.cli(&["run", "-c", "note", &third]).ok();
    assert_eq!(changed_paths(&farm, "note"), ["src/a", "src/b"]);
    let (letters, _) = publish(&farm);
    assert_eq!(letters.title, "Letters");

    // The cluster pushes a commit before it hears of the merge.
    farm.connect("--poll 1h --ci-wait 1ms", &farm.forge.token()).ok();
    farm.repo.rebase("writer", letters.number);
    farm.cli(&["run", "-c", "note", "run: rm src/a"]).ok();
    farm.connect("--poll 1s --ci-wait 1ms", &farm.forge.token()).ok();
    await_merge(&farm, &letters);
    farm.await_comment(letters.number, "does not include the session's last turn");
    let late = farm.await_ready("note");
    let commits = farm.repo.log(&format!("main..{}", late.branch)).len();
    assert_eq!((changed_paths(&farm, "note"), commits), (vec!["src/a".to_owned()], 1));
    farm.repo.squash("writer", late.number);
    assert_eq!(farm.repo.file("main", "src/a"), None);
    assert_eq!(farm.repo.file("main", "src/b").unwrap(), "b\n");
}

#[test]
fn g9_a_fork_or_a_successor_of_merged_work_can_take_it_out_again() {
    let farm = checked_farm();
    farm.cli(&["run", "--name", "note", "run: echo a >src/forked; echo b >src/following"]).ok();
    let (added, _) = publish(&farm);
    farm.repo.squash("writer", added.number);
    await_merge(&farm, &added);

    farm.cli(&["fork", "note", "-d", "--name", "forked", "-m", "run: rm src/forked"]).ok();
    let task = "run: rm src/following";
    farm.cli(&[
        "launch",
        "web",
        "-d",
        "--name",
        "following",
        "--after",
        "note",
        "--unattended",
        "--task",
        task,
    ])
    .ok();
    for name in ["forked", "following"] {
        farm.line(&format!("wait {name}"));
        farm.line(&format!("pr {name}"));
        let pull = farm.await_ready(name);
        farm.repo.squash("writer", pull.number);
        assert_eq!(farm.repo.file("main", &format!("src/{name}")), None, "{name}");
    }
}

#[test]
fn g9_work_that_is_merged_into_a_merged_branch_is_published_again_and_is_then_done() {
    let farm = checked_farm();
    farm.repo.commit("writer", "feature", "Begin the feature", &[("src/feature", "draft\n")]);
    let parent = farm.repo.open_pull("writer", "feature", "A feature", "");
    farm.laptop("git fetch -q; git switch -q feature");
    let task = format!("run: echo note >src/note; {}", states("Add a note", "Adds it."));
    farm.cli(&["run", "--pr", "--name", "note", &task]).ok();
    let stranded = farm.await_ready("note");
    assert_eq!(stranded.base, "feature");
    farm.cli(&["sessions", "delete", "note", "--yes"]).refused(5, &[&stranded.url, "--abandon-pr"]);

    // The session never gets this commit.
    farm.repo.commit("writer", "feature", "Follow the review", &[("src/feature", "reviewed\n")]);
    farm.repo.squash("writer", parent);
    farm.repo.squash("writer", stranded.number);
    farm.await_comment(stranded.number, &format!("has not arrived, because #{parent} had merged"));
    let again = farm.await_ready("note");
    assert_eq!((again.base.as_str(), again.title.as_str()), ("main", "Add a note"));
    assert!(again.body.contains("Adds it."), "{}", again.body);
    assert_eq!(farm.repo.log(&format!("main..{}", again.branch)).len(), 1);
    assert_eq!(changed_paths(&farm, "note"), ["src/note"]);
    farm.repo.squash("writer", again.number);
    await_merge(&farm, &again);
    assert_eq!(farm.repo.file("main", "src/note").unwrap(), "note\n");
    assert_eq!(farm.repo.file("main", "src/feature").unwrap(), "reviewed\n");

    assert!(farm.line("pr note").stdout.contains(&again.url));
    assert_eq!((farm.repo.pulls().len(), text(&farm.session("note"), "stage")), (3, "done".into()));
    let shown = farm.line("sessions show note").stdout;
    assert!(shown.contains(&stranded.url) && shown.contains(&again.url), "{shown}");

    farm.cli(&["run", "-c", "note", "run: echo more >>src/note"]).ok();
    let (open, _) = publish(&farm);
    farm.line("sessions delete note --yes --abandon-pr");
    assert!(farm.repo.pull(open.number).is_open);
}

#[test]
fn g9_a_follow_up_goes_where_its_merged_target_has_gone() {
    let farm = checked_farm();
    farm.repo.commit("writer", "feature", "Begin the feature", &[("src/feature", "draft\n")]);
    let parent = farm.repo.open_pull("writer", "feature", "A feature", "");
    farm.laptop("git fetch -q; git switch -q feature");
    farm.cli(&["run", "--pr", "--name", "note", "run: echo note >src/note"]).ok();
    let first = farm.await_ready("note");
    farm.repo.squash("writer", first.number);
    await_merge(&farm, &first);
    farm.repo.commit("writer", "feature", "Follow the review", &[("src/feature", "reviewed\n")]);
    farm.repo.squash("writer", parent);
    farm.repo.delete_branch("writer", "feature");
    farm.await_session("note", "targeting main", |session| session["change"]["branch"] == "main");

    farm.cli(&["run", "-c", "note", "run: rm src/note; echo more >src/more"]).ok();
    let (second, commits) = publish(&farm);
    assert_eq!((second.base.as_str(), commits), ("main", 1));
    assert_eq!(changed_paths(&farm, "note"), ["src/more", "src/note"]);
    farm.repo.squash("writer", second.number);
    assert_eq!(farm.repo.file("main", "src/note"), None);
    assert_eq!(farm.repo.file("main", "src/feature").unwrap(), "reviewed\n");
}

#[test]
fn g9_a_follow_up_that_is_under_way_at_the_merge_gets_its_own_pull_request() {
    let farm = checked_farm();
    farm.cli(&["run", "--pr", "--name", "note", "run: echo note >src/note"]).ok();
    let first = farm.await_ready("note");
    let waits = format!(
        "run: until test -e /tmp/go; do sleep 0.2; done; echo more >src/more; {}",
        states("Add more", "Adds more.")
    );
    farm.cli(&["run", "-c", "note", "-d", &waits]).ok();
    farm.request_with("/tmp/go");
    farm.repo.squash("writer", first.number);
    farm.await_pull("note", "merged", "gets another pull request");
    farm.beside("note", "touch /tmp/go");

    let second = farm.await_ready("note");
    assert_eq!((second.title.as_str(), changed_paths(&farm, "note")), ("Add more", vec!["src/more".into()]));
    assert!(second.body.contains("Adds more."), "{}", second.body);
    farm.repo.squash("writer", second.number);
    await_merge(&farm, &second);
    farm.await_comment(second.number, "The session has ended");
    assert_eq!((farm.repo.pulls().len(), text(&farm.session("note"), "stage")), (2, "done".into()));
}

#[test]
fn g9_a_follow_up_that_fails_after_the_merge_needs_a_person_and_can_go_on() {
    let farm = checked_farm();
    farm.cli(&["run", "--pr", "--name", "note", "run: echo note >src/note"]).ok();
    let first = farm.await_ready("note");
    let waits = "run: echo more >src/more; until test -e /tmp/go; do sleep 0.2; done ;; status: 400";
    farm.cli(&["run", "-c", "note", "-d", waits]).ok();
    farm.request_with("/tmp/go");
    farm.repo.squash("writer", first.number);
    farm.await_pull("note", "merged", "is still working");
    farm.beside("note", "touch /tmp/go");

    farm.await_pull("note", "merged", "in no pull request");
    farm.await_comment(first.number, "stratavore pull note");
    assert_eq!((farm.repo.pulls().len(), text(&farm.session("note"), "stage")), (1, "needs_you".into()));
    farm.cli(&["run", "-c", "note", "run: echo rest >src/rest"]).ok();
    publish(&farm);
    assert_eq!(changed_paths(&farm, "note"), ["src/more", "src/rest"]);
}

#[test]
fn g9_a_merge_during_the_checks_of_a_persons_commit_leaves_no_work_behind() {
    let farm = checked_farm();
    // A check run checks the commit, unless the checks get a key for a model. Then the session runs, and the merge stops it.
    for (name, has_key_for_checks) in [("resting", false), ("woken", true)] {
        if has_key_for_checks {
            farm.secret("OPENAI_API_KEY", "a-key-for-checks");
        }
        farm.cli(&["run", "--name", name, &format!("run: echo good >src/{name}")]).ok();
        farm.line(&format!("pr {name}"));
        let pull = farm.await_ready(name);
        let runner = farm.session(name)["runner"].clone();

        farm.repo.commit("writer", &pull.branch, "Check for longer", &[("check", "sleep 10\n")]);
        farm.await_session(name, "checking", |session| {
            session["checks"]["state"] == "running" || session["change"]["checks"] == "running"
        });
        farm.repo.squash("writer", pull.number);

        let farewell = farm.await_comment(pull.number, "The session has ended");
        assert!(!farewell.contains("unpublished"), "{name}: {farewell}");
        assert_eq!(farm.await_pull(name, "merged", "")["detail"], "the pull request was merged", "{name}");
        let session = farm.session(name);
        assert_eq!(session["runner"] != runner, has_key_for_checks, "{session}");

        farm.repo.commit("writer", "main", "Check quickly", &[("check", "true\n")]);
        farm.laptop("git pull -q");
    }
}
