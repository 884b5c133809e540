//! A team's first week, in a repository with conventions and with the real Claude Code.

use serde_json::json;
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::forge::team::{change, state};
use stratavore_chaos::sessions::TIMEOUT;
use stratavore_test_forge::conformance::PNG_BASE64;
use stratavore_test_forge::{CiState, Kind, ReviewState};

use super::mention;

const WAIT: &str = "touch /tmp/waits; until rm /tmp/go; do sleep 0.2; done 2>/dev/null";

on_each_forge!(
    questions_go_both_ways_and_bad_input_is_named,
    a_colleagues_pull_request_is_reviewed_as_it_is_now_and_mended,
    g2_own_commits_are_rewritten_and_those_of_people_never,
    g6_each_job_counts_and_a_merged_pull_request_is_followed_up,
    g4_writers_stop_and_retry_and_only_linked_people_approve_or_spend
);

/// Does something while the session runs [`WAIT`].
fn meanwhile<T>(farm: &ForgeFarm, name: &str, act: impl FnOnce() -> T) -> T {
    eventually_true("the turn", TIMEOUT, || {
        farm.cli(&["sessions", "show", name]).stdout.contains("working")
            && farm.cli(&["exec", name, "--", "rm", "/tmp/waits"]).code == Some(0)
    });
    let done = act();
    drop(farm.cli(&["exec", name, "--", "touch", "/tmp/go"]));
    done
}

fn await_reaction(farm: &ForgeFarm, comment: u64) {
    eventually_true("a reaction", TIMEOUT, || farm.repo.reactions(comment) == ["bot"]);
}

fn questions_go_both_ways_and_bad_input_is_named(kind: Kind) {
    let (farm, _) = ForgeFarm::of_team(kind, 1);
    let repo = &farm.repo;
    let png = data_encoding::BASE64.decode(PNG_BASE64.as_bytes()).unwrap();
    let issue = repo.open_issue("writer", "The admin page", "");
    let name = "web-issue-1";
    let image = repo.attach("writer", issue, "shot", png.clone());
    let dump = repo.attach("writer", issue, "core.bin", vec![0; 200_000_000]);
    repo.edit_body("writer", issue, &format!("The <select> stays empty. Keep the signature.\n\n<img width=\"600\" src=\"{image}\">\n\n[dump]({dump}) ![](http://localhost:9/a.png)"));
    let look = r#"tool: Read {"file_path": "/run/stratavore/forge/attachment-1.png"}"#;
    mention(&farm, issue, "is it thread safe?", &format!("{look} ;; run: {WAIT} ;; say: It is **safe**."));
    meanwhile(&farm, name, || {
        farm.stub.teach("since when?", "say: Since 2.0.");
        let misspelt = repo.comment("writer", issue, "@bto and since when?");
        (0..3).for_each(|_| farm.forge.let_time_pass());
        // With an attachment it cannot join the running turn.
        repo.edit_comment("writer", misspelt, &format!("@bot and since when? ![]({image})"));
        await_reaction(&farm, misspelt);
    });
    let first = farm.await_comment(issue, "It is **safe**.");
    for words in ["larger than 25 MiB", "not an attachment on the forge"] {
        assert!(first.contains(words) && farm.has_model_read(words), "{first}");
    }
    assert!(farm.has_model_read("Keep the signature.") && farm.has_model_read("image/png"));
    assert!(!farm.await_comment(issue, "Since 2.0.").contains("25 MiB"));
    farm.await_pull(name, "resting", "answered");
    assert!(
        !farm.comments_of_bot(issue).concat().contains("a person")
            && !farm.line("inbox").stdout.contains(name)
    );

    repo.commit("writer", "main", "feat: move on", &[("later", "")]);
    repo.comment("owner", issue, "concepts.rst please");
    mention(&farm, issue, "go ahead", "ask: Which digest? | sha256 | sha512");
    farm.await_comment(issue, "Which digest?");
    assert!(farm.request_with("go ahead").contains("concepts.rst please"));
    let stated = state(
        json!({"title": "docs: name the digest", "closes_issue": false, "screenshots": ["/tmp/page.png", "/etc/passwd"]}),
    );
    farm.stub.teach("the longer one", &format!("run: test -e later && echo sha512 >concepts.rst; cp /run/stratavore/forge/*.png /tmp/page.png; echo '{{' >.stratavore-result.json ;; say: It names {}.", "`sha512`"));
    farm.stub.teach("Write it again", &stated);
    repo.comment("writer", issue, "the longer one");
    let pull = farm.await_draft(name);
    assert!(
        pull.title == "docs: name the digest"
            && pull.body.contains("It names `sha512`.\n\nAfter")
            && pull.body.contains("Done.\n\nPart of #1."),
        "{pull:?}"
    );
    farm.await_comment(issue, "is no PNG");
    eventually_true("the screenshot", TIMEOUT, || repo.pull(pull.number).body.contains("page](http"));
    assert_eq!(repo.images(pull.number), [png]);

    let broken = "run: echo '[]' >.stratavore-result.json";
    farm.stub.teach("Write it again", broken);
    mention(&farm, pull.number, "once more", &format!("{broken} ;; say: Nothing to add."));
    assert!(farm.await_comment(pull.number, "Nothing to add.").contains("cannot be used"));
    farm.forge.assert_conforms();
}

fn a_colleagues_pull_request_is_reviewed_as_it_is_now_and_mended(kind: Kind) {
    let (farm, _) = ForgeFarm::of_team(kind, 1);
    let repo = &farm.repo;
    let head = repo.commit(
        "writer",
        "feature",
        "feat: count",
        &[("count", "first version\n2\n3\n"), ("dropped", "x\n")],
    );
    let theirs = repo.open_pull("writer", "feature", "feat: count", "");
    let name = &farm.session_on(theirs);
    farm.await_approval("feature", "success");
    repo.run_job(&head, "test", CiState::Failed, "off by one");
    repo.review("owner", theirs, ReviewState::Commented, "", &[("count", 2, "Is this right?")]);
    let on = |path: &str, line: u64, body: &str| json!({"path": path, "start_line": line - 1, "line": line, "body": body});
    let review = state(
        json!({"kind": "review", "comments": [on("count", 3, "Count further."), on("count", 80, "Not here.")]}),
    );
    mention(
        &farm,
        theirs,
        "review this",
        &format!(
            "run: git diff origin/main...HEAD; cat /run/stratavore/forge/job*; touch scratch ;; {review} ;; say: Nearly right."
        ),
    );
    eventually_true("a review", TIMEOUT, || {
        repo.line_comments(theirs).len() == 2 && !repo.reviews_of("bot", theirs).is_empty()
    });
    let (verdict, body) = repo.reviews_of("bot", theirs).remove(0);
    assert!(
        verdict.starts_with("COMMENT")
            && ["Nearly right.", "not in the diff:\n\nNot here.", "also changed files"]
                .iter()
                .all(|words| body.contains(words)),
        "{body}"
    );
    assert_eq!(repo.line_comments(theirs)[1].0, "count:3");
    for words in ["+first version", "Is this right?", "test / build", "off by one"] {
        assert!(farm.has_model_read(words), "{words}");
    }

    repo.force_commit(
        "writer",
        "feature",
        "main",
        "feat: count better",
        &[("count", "second version\n2\n3\n")],
    );
    let review = state(json!({"kind": "review", "comments": [on("count", 3, "Still short.")]}));
    mention(
        &farm,
        theirs,
        "look again",
        &format!("run: cat count; rm scratch; {WAIT} ;; {review} ;; say: Looked again."),
    );
    let last = meanwhile(&farm, name, || {
        repo.force_commit("writer", "feature", "main", "feat: add up", &[("sum", "1\n")])
    });
    eventually_true("the comment on a line that is gone", TIMEOUT, || {
        format!("{:?}{:?}", repo.line_comments(theirs), farm.comments_of_bot(theirs)).contains("Still short.")
    });
    assert!(farm.has_model_read("second version") && repo.pulls().len() == 1);

    farm.line("forge set web --push-to-author");
    for (words, message) in [("mend it", "fix: add two"), ("and more", "fix: add more")] {
        mention(&farm, theirs, words, &change("echo 2 >>sum", message, &format!("Done, {words}.")));
        assert!(
            farm.await_comment(theirs, &format!("Done, {words}.")).contains(&repo.head("feature").unwrap())
        );
    }
    assert_eq!(farm.subjects("feature"), ["feat: add up", "fix: add two", "fix: add more"]);
    assert_eq!(repo.log("feature")[2].id, last);
    repo.protect("feature");
    mention(&farm, theirs, "a last one", &change("echo 3 >>sum", "fix: add three", "Added."));
    farm.await_comment(theirs, "is protected");
    let stacked = farm.await_draft(name);
    assert_eq!(
        (stacked.base.as_str(), farm.subjects(&stacked.branch).len(), farm.subjects("feature").len()),
        ("feature", 4, 3)
    );
    farm.forge.assert_conforms();
}

fn g2_own_commits_are_rewritten_and_those_of_people_never(kind: Kind) {
    let (farm, _) = ForgeFarm::of_team(kind, 1);
    let repo = &farm.repo;
    let (issue, name) =
        farm.assign("[Bug]: list[str] fails", &change("echo TODO >note", "fix: a note", "Noted."));
    assert!(farm.await_comment(issue, "This needs a person").contains("pre-commit hook exited with 1"));
    assert!(repo.branches() == ["main"] && farm.has_model_read("Leave no TODO behind."));
    mention(&farm, issue, "finish the note", "run: sed -i s/TODO/done/ note ;; say: Finished.");
    let pull = farm.await_draft(&name);
    assert_eq!(
        (pull.title.as_str(), farm.subjects(&pull.branch)),
        ("[Bug]: list[str] fails", vec!["fix: a note".into()])
    );

    let main = repo.commit("writer", "main", "feat: one", &[("one", "")]);
    repo.edit_body("writer", pull.number, "My own words.");
    let stated = state(json!({"title": "fix: take lists", "description": "Other words."}));
    mention(
        &farm,
        pull.number,
        "rebase on main",
        &format!(
            "run: git rebase origin/main && git commit --amend -m 'fix: take lists' ;; {stated} ;; say: Rebased."
        ),
    );
    assert!(farm.await_comment(pull.number, "Rebased.").contains("in place of"));
    assert_eq!(
        (farm.subjects(&pull.branch), &repo.log(&pull.branch)[1].id),
        (vec!["fix: take lists".into()], &main)
    );
    farm.await_comment(pull.number, "Other words.");
    let edited = repo.pull(pull.number);
    assert!(
        edited.title == "fix: take lists" && edited.body.starts_with("My own words.\n\n<!-- stratavore-memo"),
        "{edited:?}"
    );

    repo.commit("writer", "main", "feat: two", &[("two", "")]);
    repo.edit_title("writer", pull.number, "WIP: mine");
    let stated = state(json!({"title": "fix: other", "commit_message": "fix: add mine"}));
    mention(
        &farm,
        pull.number,
        "and again",
        &format!("run: git rebase origin/main; touch mine; {WAIT} ;; {stated} ;; say: Rebased again."),
    );
    let theirs =
        meanwhile(&farm, &name, || repo.commit("writer", &pull.branch, "docs: theirs", &[("theirs", "")]));
    assert!(
        farm.await_comment(pull.number, "Rebased again.")
            .contains("not rewritten.** Somebody else has pushed")
    );
    assert!(["mine", "theirs", "two", "note"].iter().all(|file| repo.file(&pull.branch, file).is_some()));
    assert_eq!(farm.subjects(&pull.branch).iter().filter(|subject| *subject == "fix: take lists").count(), 1);
    assert!(repo.pull(pull.number).title.ends_with("mine"));

    mention(
        &farm,
        pull.number,
        "squash",
        "run: git reset --soft origin/main && git commit -m 'fix: all' ;; say: Squashed.",
    );
    assert!(farm.await_comment(pull.number, "Squashed.").contains("not on record as the cluster's own"));
    assert!(
        repo.log(&pull.branch).iter().any(|commit| commit.id == theirs)
            && farm.has_model_read("was not rewritten")
    );
}

fn g6_each_job_counts_and_a_merged_pull_request_is_followed_up(kind: Kind) {
    let (farm, _) = ForgeFarm::of_team(kind, 1);
    let repo = &farm.repo;
    farm.line("forge set web --ignore-job cover*");
    repo.post_ci(&repo.head("main").unwrap(), "audit", CiState::Failed, "");
    let (issue, name) = farm.assign("a feature", &change("echo 1 >feature", "feat: one", "Made."));
    let pull = farm.await_draft(&name);
    let others =
        |head: &str| ["audit", "coverage"].map(|job| repo.post_ci(head, job, CiState::Failed, "unheard"));
    others(&pull.head);
    repo.run_job(&pull.head, "test", CiState::Cancelled, "");
    repo.run_job(&pull.head, "lint", CiState::Passed, "");
    assert!(farm.await_comment(pull.number, "was cancelled").contains("test / build"));
    farm.stub.teach("a late failure", &change("echo 2 >feature", "fix: two", "Mended."));
    repo.post_ci(&pull.head, "e2e", CiState::Failed, "a late failure");
    farm.await_comment(pull.number, "Mended.");
    let head = repo.head(&pull.branch).unwrap();
    others(&head);
    repo.post_ci(&head, "e2e", CiState::Passed, "");
    if kind != Kind::Gitea {
        farm.stub
            .teach("connection reset", &format!("{} ;; say: By chance.", state(json!({"rerun_ci": true}))));
        repo.run_job(&head, "test", CiState::Failed, "connection reset");
        farm.await_comment(pull.number, "Rerunning the failed jobs.");
        farm.await_pull(&name, "draft", "pending");
    }
    farm.line("forge set web --ci-timeout 1s");
    farm.await_pull(&name, "stuck", "overdue");
    farm.line("forge set web --ci-timeout 2h");
    farm.pass_ci(&name, &pull);
    assert!(
        repo.pull(pull.number).body.contains("not try to fix them: `audit`")
            && !farm.has_model_read("unheard")
    );
    if kind != Kind::Gitea {
        farm.stub.teach("fails in the queue", &change("echo 3 >feature", "fix: three", "Fit for the queue."));
        repo.fail_in_queue(pull.number, "fails in the queue");
        farm.await_comment(pull.number, "Fit for the queue.");
        farm.pass_ci(&name, &pull);
    }
    let turns = farm.session(&name)["turns"].clone();
    repo.review(
        "writer",
        pull.number,
        ReviewState::Approved,
        "",
        &[("feature", 1, "@owner what do you think?")],
    );
    farm.await_pull(&name, "ready", "approved");
    farm.await_approval(&pull.branch, "pending");
    repo.review("owner", pull.number, ReviewState::Approved, "", &[]);
    farm.await_approval(&pull.branch, "success");
    repo.squash("writer", pull.number);
    farm.await_comment(issue, "was merged");
    assert_eq!(farm.session(&name)["turns"], turns);

    await_reaction(
        &farm,
        mention(&farm, pull.number, "this broke the docs", &change("touch docs", "docs: mend", "Sorry.")),
    );
    let second = farm.await_draft(&name);
    assert!(
        second.branch != pull.branch
            && second.body.contains(&format!("follows up on {}", repo.reference(2)))
            && farm.request_with("broke the docs").contains("a late failure")
    );
    assert_eq!(
        (farm.subjects(&second.branch), farm.session_names()),
        (vec!["docs: mend".into()], vec![name])
    );
    farm.forge.assert_conforms();
}

fn g4_writers_stop_and_retry_and_only_linked_people_approve_or_spend(kind: Kind) {
    let (farm, warnings) = ForgeFarm::of_team(kind, 1);
    let repo = &farm.repo;
    crate::roles::person(&farm, "dev", "--as developer --project web");
    farm.line("forge set web --link owner=admin --cost-limit 0.000001 --max-open 1 --branch-prefix bot");
    if kind == Kind::GitHub {
        assert!(warnings.contains("the scope workflow"), "{warnings}");
        farm.connect("", &farm.forge.token_with("bot", &["repo", "workflow"])).ok();
    }
    let issue = repo.open_issue("writer", "Check more", "");
    let name = "web-issue-1";
    repo.commit("writer", "release", "fix: theirs", &[("theirs", "")]);
    repo.open_pull("writer", "release", "theirs", "Fixes #1");
    repo.assign("writer", issue, "bot");
    let says = |user, command: &str, answer| {
        repo.comment(user, issue, command);
        farm.await_comment(issue, answer)
    };
    farm.await_comment(issue, &format!("{} is open", repo.reference(2)));
    assert!(farm.session_names().is_empty());
    says("writer", "@bot retry", "a linked operator can raise");
    says("writer", "@bot budget 20 USD", "not linked to a Stratavore user");
    farm.line("forge set web --link writer=dev --cost-limit 20");
    says("writer", "@bot budget 20 USD", "Nothing was done: ");
    farm.stub.teach("Go on where", &format!("run: echo '# more' >>.github/workflows/lint.yml; {WAIT}"));
    says("owner", "@bot budget $20", "budget is now 20.00 USD");
    meanwhile(&farm, name, || says("writer", "@bot Stop, please.", "Stopped."));
    farm.await_session(name, "ended", |session| session["closed"] == true);
    farm.await_pull(name, "resting", "stopped by writer");
    says("writer", "@bot approve", "nothing to approve");
    farm.stub.teach("Go on where", &change("true", "feat: check more", "It checks more."));
    assert!(says("writer", "@bot retry", "```diff").contains("+# more"));
    assert_eq!(repo.branches(), ["main", "release"]);
    repo.comment("writer", issue, "@bot approve");
    let pull = farm.await_draft(name);
    assert_eq!(pull.branch, "bot/web-issue-1");

    let backport = repo.open_issue("writer", "A backport", "");
    mention(
        &farm,
        backport,
        "base release",
        &change("test -e theirs && touch ported", "fix: port", "Ported."),
    );
    farm.await_comment(backport, "fewer of the project's pull requests");
    repo.close("writer", pull.number);
    assert_eq!(farm.await_draft(&format!("web-issue-{backport}")).base, "release");
    mention(&farm, pull.number, "hello?", "");
    farm.await_comment(pull.number, "reopen it");
    farm.forge.assert_conforms();
}

#[test]
fn the_model_hears_once_of_a_new_base_although_claude_code_keeps_its_system_prompt() {
    let (farm, _) = ForgeFarm::of_team(Kind::Gitea, 1);
    farm.repo.commit("writer", "stable", "docs: begin a release", &[("RELEASE", "1\n")]);
    let (_, name) = farm.assign("a change", &change("touch new", "feat: add a file", "Made."));
    let pull = farm.await_draft(&name);
    assert!(pull.body.contains("did not write a description"), "{pull:?}");
    for (base, words, expected) in
        [("main", "first look", [1, 0]), ("stable", "second look", [1, 1]), ("stable", "third look", [1, 1])]
    {
        farm.repo.api("writer", "PATCH", &format!("/pulls/{}", pull.number), json!({"base": base}));
        mention(&farm, pull.number, words, &format!("say: After the {words}."));
        farm.await_comment(pull.number, words);
        let request = farm.request_with(words);
        assert!(request.contains("Keep scratch files"), "{request}");
        assert_eq!(
            ["onto origin/main", "onto origin/stable"].map(|told| request.matches(told).count()),
            expected
        );
    }
}
