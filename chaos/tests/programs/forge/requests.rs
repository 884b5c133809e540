//! Requests that refer to the forge, requests for a review, rules to remember, and the summary of a week.

use serde_json::{Value, json};
use stratavore_chaos::eventually::{eventually, eventually_true};
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::forge::team::state;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_test_forge::{Kind, TestForge};

use super::mention;
use crate::roles::words;

const FILES: [(&str, &str); 4] = [
    (".stratavore.yaml", "project: {name: web}\nchecks: {commands: [sh check], rounds: 1}\n"),
    ("check", "! grep -r BAD src\n"),
    ("src/shared", "first\n"),
    ("AGENTS.md", "# Notes\n\nBe brief.\n"),
];

on_each_forge!(
    g4_a_task_gets_the_issue_that_it_names_and_closes_it,
    a_requested_review_has_the_results_of_the_checks,
    a_remark_becomes_a_rule_in_the_pull_request
);

fn start(sessions: SessionFarm, kind: Kind) -> ForgeFarm {
    let farm = ForgeFarm::start(sessions, TestForge::start(kind), &FILES);
    farm.laptop(&format!("git clone -q {} .", farm.repo.git_url_as("writer")));
    farm
}

fn farm(kind: Kind) -> ForgeFarm {
    start(SessionFarm::start(Plan::default(), 1), kind)
}

fn await_file(farm: &ForgeFarm, branch: &str, path: &str, words: &str) -> String {
    eventually(&format!("{words:?} in {path}"), TIMEOUT, || {
        let text = farm.repo.file(branch, path).unwrap_or_default();
        if text.contains(words) { Ok(text) } else { Err(text) }
    })
}

fn g4_a_task_gets_the_issue_that_it_names_and_closes_it(kind: Kind) {
    let farm = farm(kind);
    let repo = &farm.repo;
    let issue = repo.open_issue("reader", "Lists crash", "visible words <!-- unheard -->");
    let background = repo.open_issue("writer", "How lists work", "the background");
    repo.comment("reader", issue, "unheard");
    let file = repo.attach("writer", background, "shown.txt", "an attachment".into());
    repo.comment("writer", background, &format!("a hint, and [a file]({file})"));
    let statement = state(
        json!({"description": "Guards the list.\n\nFixes #1", "commit_message": "Guard lists\n\nFixes #1"}),
    );
    farm.stub.teach(
        "visible words",
        &format!("run: cat /run/stratavore/forge/*; env; echo fixed >src/new ;; {statement}"),
    );

    let prompt = format!("fix issue #{issue}. See #{background} and #99");
    let ran = farm.cli(&["run", "--pr", "--name", "fix", &prompt]).ok();
    ran.says(&[
        "#1 \"lists crash\"; a pull request with this work will close it",
        "hidden text of #1",
        "does not get #99",
    ]);
    assert!(["the background", "a hint", "an attachment"].iter().all(|words| farm.has_model_read(words)));
    let pull = farm.await_ready("fix");
    assert!(pull.body.contains("Closes #1.") && pull.body.contains("Refers to #2."), "{}", pull.body);
    assert!(!pull.body.contains("the issue #1"), "{}", pull.body);
    assert_eq!(farm.session("fix")["request"], prompt);

    // What the reader writes later has not been admitted.
    repo.edit_body("reader", issue, "unheard");
    mention(&farm, pull.number, "look again", "run: cat /run/stratavore/forge/* ;; say: Looked.");
    farm.await_comment(pull.number, "Looked.");
    assert!(!farm.has_model_read("unheard"));
    farm.await_ready("fix");
    repo.merge("writer", pull.number);
    farm.await_pull("fix", "merged", "");
    if kind == Kind::Gitea {
        eventually_true("the issue to be closed", TIMEOUT, || {
            repo.api("writer", "GET", "/issues/1", Value::Null)["state"] == "closed"
        });
    }
}

#[test]
fn g5_only_a_guarded_session_gets_a_thread_whether_or_not_it_is_published() {
    let farm = start(SessionFarm::with_real_agents(Plan::default(), 1), Kind::Gitea);
    let repo = &farm.repo;
    let issue = repo.open_issue(
        "writer",
        "A long story",
        &format!("the beginning {} the very end", "words ".repeat(4000)),
    );
    let link = text(&repo.api("writer", "GET", &format!("/issues/{issue}"), Value::Null), "html_url");

    farm.cli(&["run", "--isolation", "process", "--name", "open", "say: about #1"])
        .ok()
        .says(&["does not get the text of #1"]);
    farm.cli(&["run", "--name", "quoted", "say: about `#1`"]).ok();
    assert!(!farm.has_model_read("the beginning"));

    // The second turn edits the checks, which must not count for the third.
    farm.stub.teach("Read the rest in", "run: tail -c 40 /run/stratavore/forge/thread-1.md; echo true >other; echo 'checks: sh other' >.stratavore.yaml");
    farm.cli(&["run", "-c", "quoted", &format!("Now fix {link}")])
        .says(&["a long story", "has read text from a forge"]);
    assert!(farm.has_model_read("the beginning") && farm.has_model_read("the very end"));
    farm.cli(&["run", "-c", "quoted", "run: git checkout .stratavore.yaml; echo BAD >src/bad"]).exits(10);
    farm.cli(&["run", "-c", "quoted", "run: rm other; echo good >src/bad"]).ok();
    farm.line("pr quoted");
    assert!(farm.await_ready("quoted").body.contains("Closes #1."));
    farm.cli(&["run", "-d", "--name", "twice", &link]).ok().says(&["already says that it closes #1"]);

    farm.forge.set_away(true);
    farm.cli(&["run", "fix issue 1"]).refused(2, &["cannot be read now"]);
}

fn a_requested_review_has_the_results_of_the_checks(kind: Kind) {
    let farm = farm(kind);
    let repo = &farm.repo;
    let head = repo.commit("writer", "feature", "Add a file", &[("src/theirs", "BAD habit\n")]);
    let theirs = repo.open_pull("writer", "feature", "Add a file", "");
    let review = state(json!({"kind": "review"}));
    farm.stub.teach(
        "requests your review",
        &format!("run: echo good >src/theirs ;; {review} ;; say: It has a habit."),
    );
    repo.request_review("writer", theirs, "bot");
    let posted = |words: &str| {
        eventually(&format!("a review with {words:?}"), TIMEOUT, || {
            let all = match kind {
                Kind::GitLab => farm.comments_of_bot(theirs),
                _ => repo
                    .reviews_of("bot", theirs)
                    .into_iter()
                    .map(|(_, body)| body)
                    .chain(farm.comments_of_bot(theirs))
                    .collect(),
            };
            all.iter().find(|body| body.contains(words)).cloned().ok_or_else(|| format!("{all:#?}"))
        })
    };
    let body = posted("It has a habit.");
    for part in [
        &format!("**Checks** on {head:.10}"),
        "`sh check`: **exited with 1**. It passes without this pull request.",
    ] {
        assert!(body.contains(part), "{body}");
    }
    assert!(farm.has_model_read("src/theirs:BAD habit"));
    assert!(kind == Kind::GitLab || repo.reviews_of("bot", theirs).len() == 1);
    assert_eq!(repo.branches(), ["feature", "main"]);

    // Other words, which the model takes for a review.
    let head = repo.commit("writer", "feature", "Mend it", &[("src/theirs", "good\n")]);
    mention(&farm, theirs, "is it better now", &format!("{review} ;; say: Much better."));
    let body = posted("Much better.");
    assert!(body.contains(&format!("{head:.10}")) && body.contains("`sh check`: passed."), "{body}");
}

#[test]
fn the_checks_of_a_review_have_the_setups_edits_on_both_sides() {
    let settings = "project: {name: web}
workspace: {setup: 'touch made; echo set >edited', refresh: 'rm -f removed'}
checks: 'test -e made && grep -q set edited && test ! -e removed && test ! -e bad'
";
    let files = [(".stratavore.yaml", settings), ("edited", "first\n"), ("removed", "first\n")];
    let farm =
        ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::start(Kind::GitHub), &files);
    farm.stub.teach("requests your review", &format!("{} ;; say: Read.", state(json!({"kind": "review"}))));
    for (file, result) in [("good", "`: passed."), ("bad", "It passes without this pull request.")] {
        farm.repo.commit("writer", file, "Add a file", &[(file, "new\n")]);
        let theirs = farm.repo.open_pull("writer", file, "Add a file", "");
        farm.repo.request_review("writer", theirs, "bot");
        let body = eventually("the review", TIMEOUT, || {
            let reviews = farm.repo.reviews_of("bot", theirs).into_iter().map(|(_, body)| body);
            let mut all = reviews.chain(farm.comments_of_bot(theirs));
            all.find(|body| body.contains("Read.")).ok_or_else(String::new)
        });
        assert!(body.contains(result), "{body}");
    }
}

#[test]
fn a_review_has_its_cost_and_is_not_stuck_once_its_session_is_deleted() {
    let farm = farm(Kind::GitHub);
    farm.stub.teach("requests your review", &format!("{} ;; say: Read.", state(json!({"kind": "review"}))));
    farm.repo.commit("writer", "feature", "Add a file", &[("src/theirs", "new\n")]);
    let theirs = farm.repo.open_pull("writer", "feature", "Add a file", "");
    farm.repo.request_review("writer", theirs, "bot");
    let name = farm.session_on(theirs);
    assert!(farm.await_pull(&name, "resting", "")["cost_micro_usd"].as_u64() > Some(0));
    farm.line(&format!("sessions delete {name} --yes"));
    for _ in 0..3 {
        farm.forge.let_time_pass();
        let pulls = farm.line("pr --all -o json").items("PullList");
        assert_eq!(pulls[0]["state"], "resting", "{pulls:?}");
    }
}

#[test]
fn g5_work_after_a_merge_has_the_merged_rules_and_only_its_own_cost() {
    let farm = farm(Kind::GitHub);
    farm.repo.open_issue("writer", "Lists crash", "the story");
    farm.stub.teach(
        "the story",
        &format!("run: touch src/one ;; {}", state(json!({"rules": ["Sort all imports."]}))),
    );
    farm.cli(&["run", "--pr", "--name", "t", "fix #1"]).ok();
    let first = farm.await_ready("t");
    farm.repo.squash("writer", first.number);
    farm.await_pull("t", "merged", &first.url);
    farm.cli(&["run", "-c", "t", "run: cp AGENTS.md src/seen"]).ok();
    farm.line("pr t");
    let second = farm.await_ready("t");
    assert!(farm.repo.file(&second.branch, "src/seen").unwrap().contains("Sort all imports."));
    let pulls = farm.line("pr --all -o json").items("PullList");
    let costs = Vec::from_iter(pulls.iter().map(|pull| pull["cost_micro_usd"].as_u64().unwrap()));
    assert_eq!((costs.len(), Some(costs.iter().sum())), (2, farm.session("t")["cost_micro_usd"].as_u64()));
}

fn a_remark_becomes_a_rule_in_the_pull_request(kind: Kind) {
    let farm = farm(kind);
    let (_, name) = farm.assign("Add a file", "run: echo made >src/new");
    let pull = farm.await_ready(&name);

    // The model does nothing, so the comment's words serve.
    mention(&farm, pull.number, "remember: module state has a leading underscore", "say: Noted.");
    assert!(farm.await_comment(pull.number, "Noted.").contains("`AGENTS.md` has a new rule"));
    assert_eq!(farm.subjects(&pull.branch).iter().filter(|it| *it == "Add a rule to AGENTS.md").count(), 1);
    // The session now sees only the base's version of that file.
    let stated = state(json!({"kind": "answer", "rules": ["Sort all imports."]}));
    mention(&farm, pull.number, "remember this", &format!("{stated} ;; say: Sorted."));
    farm.await_comment(pull.number, "Sorted.");
    mention(&farm, pull.number, "remember it", "say: Which?");
    assert!(farm.await_comment(pull.number, "Which?").contains("No rule was recorded"));
    farm.await_ready(&name);
    farm.await_session(&name, "closed", |session| session["closed"] == true);
    farm.cli(&["run", "-c", &name, "Remember that the server is down"]).ok().says(&["no rule was recorded"]);
    farm.cli(&["run", "-c", &name, "Remember: tests never sleep"]).ok().says(&["has a new rule"]);
    assert_eq!(
        await_file(&farm, &pull.branch, "AGENTS.md", "sleep"),
        "# Notes\n\nBe brief.\n\n## Rules\n\n- module state has a leading underscore\n- Sort all imports.\n- tests never sleep\n"
    );
    assert!(
        !farm
            .repo
            .files(&pull.branch)
            .iter()
            .any(|file| file.contains("CLAUDE") || file.contains("proposed"))
    );
}

#[test]
fn g5_a_working_task_gets_a_rule_at_once_and_a_thread_only_if_it_is_guarded() {
    let farm = farm(Kind::Gitea);
    farm.repo.open_issue("writer", "Lists crash", "the first story");
    farm.repo.open_issue("writer", "Maps crash", "the second story");
    let start = |name: &str, about: &str| {
        let script = "run: touch /tmp/here; until [ -e /tmp/go ]; do sleep 0.1; done ;; run: true";
        farm.stub.teach(name, script);
        farm.cli(&["run", "-d", "--name", name, &format!("Wait, {name}. {about}")]).ok();
        eventually_true(name, TIMEOUT, || {
            farm.cli(&["exec", name, "--", "cat", "/tmp/here"]).code == Some(0)
        });
    };
    let finish = |name: &str| {
        farm.beside(name, "touch /tmp/go");
        farm.line(&format!("wait {name} --propagate-exit"));
    };

    start("unguarded-one", "");
    farm.cli(&["run", "-d", "-c", "unguarded-one", "see #2"]).ok().says(&["does not get the text of #2"]);
    farm.cli(&["run", "-d", "-c", "unguarded-one", "remember: tests never sleep"]).ok();
    finish("unguarded-one");
    assert!(farm.has_model_read("not been given the text of #2") && !farm.has_model_read("second story"));
    farm.line("pull unguarded-one");
    assert!(farm.laptop("git show stratavore/unguarded-one:AGENTS.md").ends_with("\n- tests never sleep\n"));

    start("guarded-two", "See #1");
    let sent = farm.cli(&["run", "-d", "-c", "guarded-two", "As #1 says. Also fix #2"]).ok();
    assert!(!sent.says(&["gets #2 \"maps crash\"", "will close #2 only if"]).stderr.contains("#1"));
    finish("guarded-two");
    assert!(farm.has_model_read("the second story"));
}

#[test]
fn a_week_is_summarised_and_its_done_tasks_are_deleted_together() {
    let farm = farm(Kind::GitHub);
    for (name, content) in [("merged", "good"), ("open", "good"), ("failed", "BAD")] {
        farm.cli(&["run", "-d", "--pr", "--name", name, &format!("run: echo {content} >src/{name}")]).ok();
    }
    farm.cli(&words("wait merged open mistyped")).exits(3);
    let waited = farm.cli(&words("wait merged open failed --propagate-exit -o json")).exits(10);
    assert_eq!(waited.items("RunnerList").len(), 3);
    farm.repo.merge("writer", farm.await_ready("merged").number);
    farm.await_ready("open");
    let (_, of_forge) = farm.assign("From the forge", "run: echo good >src/forge");
    farm.repo.merge("writer", farm.await_ready(&of_forge).number);
    for name in ["merged", &of_forge] {
        farm.await_session(name, "done", |session| session["stage"] == "done");
    }

    let names = |line: &str| {
        let mut names =
            Vec::from_iter(farm.line(line).items("SessionList").iter().map(|session| text(session, "name")));
        names.sort();
        names
    };
    assert_eq!(names("sessions --since 7d --stage done -o json"), ["merged", of_forge.as_str()]);
    assert!(names("sessions --since 2999-01-01T00:00:00Z -o json").is_empty());
    let week = farm.line("sessions --since 7d").says(&["4 in all (2 done, ", "apart from subscriptions: $"]);
    assert!(week.stdout.contains("COST"), "{week}");
    assert!(farm.session("merged")["cost_micro_usd"].as_u64() > Some(0));
    let history = farm.line("pr --all").stdout;
    assert!(history.contains("LIST PRICE") && history.contains('$'), "{history}");
    assert!(farm.line("pr --since 2999-01-01T00:00:00Z -o json").items("PullList").is_empty());

    farm.cli(&words("sessions delete --stage done")).exits(2).says(&["merged of ", "add --yes"]);
    assert!(names("sessions delete --stage done --before 1d -o json").is_empty());
    farm.cli(&words("sessions delete merged mistyped --yes")).exits(3);
    assert!(names("sessions delete --stage done --before 1d --yes -o json").is_empty());
    assert_eq!(names("sessions delete --stage done --yes -o json"), ["merged"]);
    farm.cli(&["sessions", "delete", "open", &of_forge, "--yes"])
        .exits(5)
        .says(&["would stay open", "1 of 2"]);
    assert_eq!(farm.session_names(), ["failed", "open"]);
}
