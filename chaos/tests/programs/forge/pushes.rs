//! Work goes to the laptop with `pull`, and comes back with `push` (rule G2).

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::text;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::sessions::TIMEOUT;

use super::changes::{GIT, changed_paths, checked_farm, push_to_main};

const AUTHOR: &str = "Laptop <laptop@example.invalid>";

/// Commits what `script` does on the pulled branch, and leaves main checked out.
fn commit(farm: &ForgeFarm, task: &str, subject: &str, script: &str) {
    farm.laptop(&format!(
        "git switch -q stratavore/{task}; {script}; git add -A; git commit -qm '{subject}' --author '{AUTHOR}'; git switch -q main"
    ));
}

fn tip(farm: &ForgeFarm, task: &str) -> String {
    farm.laptop(&format!("git rev-parse stratavore/{task}")).trim().into()
}

fn file(farm: &ForgeFarm, task: &str, path: &str) -> String {
    farm.laptop(&format!("git show stratavore/{task}:{path}"))
}

/// The branch is checked out, so it can only move forward. A second pull leaves it where it is.
#[track_caller]
fn pull_forward(farm: &ForgeFarm, task: &str) {
    farm.laptop(&format!("git switch -q stratavore/{task}"));
    farm.cli(&["pull", task]).ok();
    let pulled = tip(farm, task);
    let again = farm.cli(&["pull", task]).ok();
    assert!(tip(farm, task) == pulled && !again.stderr.contains("old message"), "{again}");
    farm.laptop("git switch -q main");
    assert!(farm.cli(&["push", task]).ok().stdout.contains("nothing to push"));
}

/// The authors of the commits in `range` that add this line.
fn authors_of(farm: &ForgeFarm, range: &str, line: &str) -> Vec<String> {
    let log = format!(
        "git log --no-merges -p --format='author %an <%ae>' {range} | awk '/^author /{{a=substr($0,8)}} $0==\"+{line}\"{{print a}}'"
    );
    farm.laptop(&log).lines().map(String::from).collect()
}

#[test]
fn pushed_commits_are_checked_stay_in_the_change_and_are_described_to_the_model() {
    let farm = checked_farm();
    farm.cli(&["run", "--name", "t", "run: echo agent >src/agent"]).ok();
    farm.cli(&["push", "t"]).refused(2, &["has not been pulled", "stratavore pull t"]);
    farm.line("pull t");
    commit(&farm, "t", "Add mine by hand", "echo mine >src/mine");
    farm.cli(&["run", "-c", "t", "say: Hello."])
        .refused(5, &["has 1 commit that t lacks", "stratavore push t"]);
    farm.cli(&["pull", "t"]).refused(1, &["stratavore push t"]);
    farm.cli(&["sessions", "update", "t", "--branch", "stratavore/t"]).refused(2, &["stratavore push t"]);

    let (requests, mine) = (farm.stub.requests().len(), tip(&farm, "t"));
    farm.cli(&["push", "t"]).ok().says(&["add mine by hand"]);
    assert_eq!(farm.stub.requests().len(), requests);
    assert_eq!(changed_paths(&farm, "t"), ["src/agent", "src/mine"]);
    assert_eq!(farm.session("t")["change"]["checks"], "passed");
    farm.cli(&["rewind", "t", "--to", "0"]).says(&["were merged after"]);
    // Before the next pull, too, the clone knows that nothing is missing.
    farm.cli(&["run", "-c", "t", "run: cat src/mine >>src/agent"]).ok();
    assert!(farm.request_with("cat src/mine").contains("Add mine by hand (Laptop)"));

    // The task has moved on, and its edit conflicts with the next commit.
    commit(&farm, "t", "Edit the same file", "echo laptop >>src/agent");
    farm.cli(&["push", "t"]).ok();
    pull_forward(&farm, "t");
    assert_eq!(file(&farm, "t", "src/agent"), "agent\nlaptop\nmine\n");
    farm.laptop(&format!("git merge-base --is-ancestor {mine} stratavore/t"));

    // What the person has merged of the target branch is no part of the change.
    push_to_main(&farm, "echo other >src/other");
    commit(&farm, "t", "Follow main", "git merge -q --no-edit main; echo again >>src/mine");
    farm.cli(&["push", "t"]).ok();
    assert_eq!(changed_paths(&farm, "t"), ["src/agent", "src/mine"]);

    farm.laptop("git switch -q stratavore/t; echo amended >src/mine; git commit -qa --amend --no-edit; git switch -q main");
    farm.cli(&["push", "t"]).refused(5, &["amended", "--force"]);
    farm.cli(&["push", "t", "--force"]).ok();
    pull_forward(&farm, "t");
    assert_eq!(file(&farm, "t", "src/mine"), "amended\n");

    commit(&farm, "t", "Break it", "echo BAD >src/bad");
    farm.cli(&["push", "t"]).exits(10);

    // The person is asked, and the message goes with the commits.
    pull_forward(&farm, "t");
    commit(&farm, "t", "Mend it", "rm src/bad; echo mended >src/mended");
    let mut terminal = farm.terminal(&["run", "-c", "t", "run: cp src/mended src/copy"], 40, 120);
    terminal.shows("Push first? [Y/n]");
    terminal.type_bytes(b"\r");
    assert!(terminal.wait().success());
    pull_forward(&farm, "t");
    assert_eq!(file(&farm, "t", "src/copy"), "mended\n");
}

#[test]
fn a_task_that_works_gets_pushed_commits_before_its_checks_and_keeps_them_on_another_host() {
    let mut farm = checked_farm();
    let wait = "until [ -e /tmp/go ]; do sleep 0.1; done";
    let task = format!("run: echo early >src/early; {wait}; echo late >src/late");
    farm.cli(&["run", "-d", "--pr", "--name", "t", &task]).ok();
    eventually_true("the first edit", TIMEOUT, || {
        farm.cli(&["exec", "t", "--", "cat", "src/early"]).code == Some(0)
    });
    farm.line("pull t");
    commit(&farm, "t", "Add mine meanwhile", "echo mine >src/mine");
    farm.cli(&["push", "t", "-d"]).ok().says(&["merges the commits when its turn ends"]);
    assert!(farm.cli(&["push", "t"]).ok().stdout.contains("nothing to push"));
    farm.beside("t", "touch /tmp/go");
    let pull = farm.await_ready("t");
    assert!(farm.has_model_read("Add mine meanwhile (Laptop)"));
    assert_eq!(changed_paths(&farm, "t"), ["src/early", "src/late", "src/mine"]);

    farm.farm.destroy(0);
    farm.cli_until_ok(&["hosts", "remove", "host-0", "--force"]);
    farm.farm.add_host();
    commit(&farm, "t", "Add more", "echo more >src/more");
    farm.cli(&["push", "t"]).ok();
    eventually_true("the push", TIMEOUT, || farm.repo.file(&pull.branch, "src/more").is_some());
    pull_forward(&farm, "t");
    farm.laptop("git fetch -q");
    let range = format!("main..origin/{}", pull.branch);
    for line in ["mine", "more"] {
        assert_eq!(authors_of(&farm, &range, line), [AUTHOR], "{line}");
    }
    for line in ["early", "late"] {
        assert_eq!(authors_of(&farm, &range, line).len(), 1, "{line}");
    }
}

/// The texts of the task's warnings of lost work.
fn losses(farm: &ForgeFarm) -> Vec<String> {
    let session = farm.session("t");
    let all = session["change"]["warnings"].as_array().into_iter().flatten();
    all.filter(|warning| warning["kind"] == "lost_work").map(|warning| text(warning, "text")).collect()
}

#[test]
fn a_push_that_is_withdrawn_refused_or_undone_does_not_pass_for_merged() {
    let farm = checked_farm();
    let wait = |gate: &str| format!("touch /tmp/at-{gate}; until [ -e /tmp/{gate} ]; do sleep 0.1; done");
    let await_gate = |gate: &str| {
        let file = format!("/tmp/at-{gate}");
        eventually_true(&file, TIMEOUT, || farm.cli(&["exec", "t", "--", "cat", &file]).code == Some(0));
    };
    farm.cli(&["run", "-d", "--name", "t", &format!("run: echo agent >src/agent; {}", wait("first"))]).ok();
    await_gate("first");
    farm.line("pull t");
    commit(&farm, "t", "Add mine", "echo mine >src/mine");

    // A paused task takes no message, so the push can be withdrawn.
    farm.line("pause t");
    let messages = || farm.line("sessions messages t -o json").items("MessageList");
    farm.line("push t -d");
    assert!(farm.line("push t -d").stdout.contains("nothing to push"));
    farm.line(&format!("sessions messages t --withdraw {}", text(messages().last().unwrap(), "id")));
    farm.line("push t -d").says(&["pushing 1 commit"]);
    farm.line("unpause t");

    // The run goes on after it has refused commits without a common history.
    farm.stub.teach("Begin anew", &format!("run: {}", wait("second")));
    farm.laptop(
        "git switch -q --orphan apart; git commit -q --allow-empty -m 'Begin anew'; git switch -q main",
    );
    farm.line("push t -d --branch apart");
    farm.beside("t", "touch /tmp/first");
    await_gate("second");
    assert!(farm.line("push t -d --branch stratavore/t").stdout.contains("nothing to push"));
    farm.line("push t -d --branch apart").says(&["pushing 1 commit"]);
    farm.beside("t", "touch /tmp/second");
    farm.line("wait t");
    assert!(text(&farm.session("t")["result"], "reason").contains("share no history"));

    pull_forward(&farm, "t");
    commit(&farm, "t", "Add more", "echo more >src/more");
    farm.line("push t");
    // The model may move and extend what was pushed. The last run's notes are not shown again.
    let script = "run: mv src/mine src/moved; echo extended >>src/moved; rm src/more";
    let undone = farm.cli(&["run", "-c", "t", script]).ok();
    assert!(!undone.stderr.contains("were merged"), "{undone}");
    assert!(format!("{undone}").contains("undone what was pushed"), "{undone}");
    assert!(matches!(&losses(&farm)[..], [loss] if loss.contains("pushed to src/more;")));
}

/// What happens to the task between a pull and the push.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Meanwhile {
    Nothing,
    FollowUp,
    Conflict,
    Update,
    Colleague,
    ModelAmends,
    PersonRebases,
    Squashed,
}

/// After each push, the pull request has every edit once and by its author, and the pulled branch moves forward to the same files.
fn go_back_and_forth(farm: &ForgeFarm, events: &[Meanwhile]) {
    farm.cli(&["run", "--pr", "--name", "t", "run: echo agent >src/agent"]).ok();
    let mut pull = farm.await_ready("t");
    farm.line("pull t");
    let (mut mine, mut others) = (Vec::new(), vec!["agent".to_owned()]);
    for (round, event) in events.iter().enumerate() {
        let (own, other) = (format!("mine{round}"), format!("other{round}"));
        let follow_up = |script: &str| farm.cli(&["run", "-c", "t", &format!("run: {script}")]).ok();
        match event {
            Meanwhile::Nothing => {}
            Meanwhile::FollowUp => _ = follow_up(&format!("echo {other} >src/{other}")),
            Meanwhile::Conflict => _ = follow_up(&format!("echo {other} >>src/mine")),
            Meanwhile::ModelAmends => {
                follow_up(&format!(
                    "echo {other} >src/{other}; git add -A; {GIT} commit -q --amend --no-edit"
                ));
            }
            Meanwhile::Colleague => {
                farm.repo.commit(
                    "writer",
                    &pull.branch,
                    "Help",
                    &[(&format!("src/{other}"), &format!("{other}\n"))],
                );
            }
            Meanwhile::Update => {
                push_to_main(farm, &format!("echo main >src/main{round}"));
                farm.line("sessions update t");
            }
            Meanwhile::PersonRebases => {
                push_to_main(farm, &format!("echo main >src/main{round}"));
                farm.laptop("git rebase -q main stratavore/t; git switch -q main");
            }
            Meanwhile::Squashed => {
                farm.await_ready("t");
                farm.repo.squash("writer", pull.number);
                farm.await_pull("t", "merged", &pull.url);
                (mine, others) = Default::default();
            }
        }
        if [Meanwhile::FollowUp, Meanwhile::Conflict, Meanwhile::ModelAmends, Meanwhile::Colleague]
            .contains(event)
        {
            others.push(other);
        }
        commit(farm, "t", &format!("Add {own}"), &format!("echo {own} >>src/mine"));
        let force: &[&str] = if *event == Meanwhile::PersonRebases { &["--force"] } else { &[] };
        farm.cli(&[&["push", "t"], force].concat()).ok();
        if *event == Meanwhile::Squashed {
            farm.line("pr t");
            pull = farm.await_ready("t");
        }
        eventually_true(&format!("the push after {event:?}"), TIMEOUT, || {
            farm.repo.file(&pull.branch, "src/mine").is_some_and(|text| text.contains(&own))
        });
        mine.push(own);
        farm.await_ready("t");
        pull_forward(farm, "t");
        let published = format!("origin/{}", pull.branch);
        farm.laptop(&format!("git fetch -q; git diff --exit-code {published} stratavore/t"));
        let range = format!("origin/main..{published}");
        let graph = farm.laptop(&format!("git log --graph --stat --format='%h %an %s' {range}"));
        for line in &mine {
            assert_eq!(authors_of(farm, &range, line), [AUTHOR], "{line} after {event:?}:\n{graph}");
        }
        for line in &others {
            assert_eq!(
                farm.laptop(&format!("git grep -hw {line} {published}")),
                format!("{line}\n"),
                "{event:?}"
            );
            // The resolution of a conflict can add its side again.
            let is_once = authors_of(farm, &range, line).len() == 1;
            assert!(is_once || events.contains(&Meanwhile::Conflict), "{line} after {event:?}:\n{graph}");
        }
        assert!(!graph.contains("src/main"), "commits of main are copied after {event:?}:\n{graph}");
    }
}

#[test]
fn g2_a_pull_request_has_every_pushed_edit_once_whatever_has_happened_since_the_pull() {
    use Meanwhile::{Colleague, FollowUp, Nothing, Update};
    go_back_and_forth(&checked_farm(), &[Nothing, FollowUp, Colleague, Update]);
}

#[test]
fn g2_pushed_edits_arrive_once_after_a_squash_and_after_the_persons_rebase() {
    use Meanwhile::{Nothing, PersonRebases, Squashed};
    go_back_and_forth(&checked_farm(), &[Nothing, PersonRebases, Squashed, Nothing]);
}

#[test]
fn g2_pushed_commits_keep_their_author_where_commits_are_signed_and_rebased() {
    use Meanwhile::{Conflict, FollowUp, ModelAmends, Nothing, Update};
    let farm = checked_farm();
    farm.repo.allow_only_rebase();
    farm.line(&format!("forge set web --signing-key {}", farm.repo.add_signing_key("bot").display()));
    go_back_and_forth(&farm, &[Nothing, Update, FollowUp, Conflict, ModelAmends]);
}

#[test]
fn a_conversation_is_imported_into_a_project_from_a_url() {
    let farm = checked_farm();
    let line = r#"{"type":"user","sessionId":"11111111-1111-4111-8111-111111111111","uuid":"u1","message":{"role":"user","content":"begun at home"}}"#;
    farm.laptop(&format!("echo '{line}' >../talk.jsonl; echo local >src/local"));
    for (flags, files) in [("", "local\nshared\n"), ("--no-files", "shared\n")] {
        let imported = farm.line(&format!("sessions import ../talk.jsonl --project web {flags} -o json"));
        let name = text(&imported.items("SessionList")[0], "name");
        farm.cli(&["run", "-c", &name, "run: ls src >list"]).ok();
        farm.line(&format!("pull {name}"));
        assert_eq!(file(&farm, &name, "list"), files, "{flags}");
        assert_eq!(farm.session(&name)["change"]["checks"], "passed", "{flags}");
    }
}
