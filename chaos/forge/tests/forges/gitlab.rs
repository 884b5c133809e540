//! Where GitLab differs from the other forges, and the checks of its fake by GitLab's usual clients.

use serde_json::{Value, json};
use stratavore_forge::{
    CiState, EventKind, Kind, NewPullRequest, Place, ReviewState, Side, StatusState, ThreadId, Update,
};
use stratavore_needs as needs;
use stratavore_test_forge::TestForge;

use crate::{Setup, client_with, new_pull};

const REQUEST: ThreadId = ThreadId::pull_request(1);

/// Also returns its head.
fn with_merge_request() -> (Setup, String) {
    let setup = Setup::new(Kind::GitLab);
    let head = setup.repo.commit("writer", "fix", "mend", &[("a.txt", "zero\none\n2\n")]);
    setup.repo.open_pull("writer", "fix", "Mend it", "");
    (setup, head)
}

async fn jobs(setup: &Setup, commit: &str) -> Vec<String> {
    let jobs = setup.client.ci_jobs(commit).await.unwrap();
    jobs.iter().map(|job| format!("{}: {:?}", job.key, job.state).replace(" (push)", "")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_text_runs_a_quick_action() {
    let (Setup { repo, client, .. }, head) = &with_merge_request();
    let place = Place { path: "a.txt".into(), lines: Some((1, 1)), ..Place::default() };
    let texts = [
        "/merge",
        "\n  /merge",
        "a\n/MERGE now",
        "a\r\n/merge\r\n",
        "a\n\r/mer\rge",
        "```\n/merge\n```",
        "a\n/assign_reviewer @owner",
    ];
    for (index, text) in texts.into_iter().enumerate() {
        let id = client.comment(REQUEST, text).await.unwrap();
        client.edit_comment(REQUEST, id, text).await.unwrap();
        client.edit_description(1, text).await.unwrap();
        client.review(1, head, text, &[(place.clone(), text.into())]).await.unwrap();
        let thread = client.thread(REQUEST).await.unwrap();
        client.reply(1, thread.line_comments().next().unwrap().1, text).await.unwrap();
        let branch = format!("other-{index}");
        repo.commit("writer", &branch, "more", &[]);
        client.open_pull_request(&NewPullRequest { body: text.into(), ..new_pull(&branch) }).await.unwrap();
        assert!(
            thread
                .body
                .replace('\u{2060}', "")
                .split_whitespace()
                .eq(text.replace('\r', "").split_whitespace())
        );
        client.edit_description(1, &thread.body).await.unwrap();
        assert_eq!(repo.pull(1).body, thread.body);

        // From a person, the same text does run one.
        repo.gitlab_api("writer", "POST", "/merge_requests/1/notes", json!({"body": text}));
        assert_eq!(repo.in_gitlab(|project| project.commands()).len(), index + 1, "{text:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_review_that_breaks_off_is_completed_and_approvals_name_their_commit() {
    let (Setup { forge, repo, client }, head) = &with_merge_request();
    let on = |lines, side| (Place { path: "a.txt".into(), lines, side }, "Hm.".to_owned());
    let comments = [
        on(Some((1, 1)), Side::New),
        on(Some((2, 2)), Side::New),
        on(Some((2, 2)), Side::Old),
        on(None, Side::New),
    ];
    let misplaced = [comments[0].clone(), on(Some((9, 9)), Side::New)];
    assert_fails!(client.review(1, head, "Other.", &misplaced), Refused(why) if why.contains("a.txt:9"));
    forge.lose_answers(2);
    assert_fails!(client.review(1, head, "All.", &comments), Unavailable(_));
    forge.lose_answers(0);
    client.review(1, head, "All.", &comments).await.unwrap();
    repo.review("owner", 1, ReviewState::Approved, "", &[]);
    repo.commit("writer", "fix", "more", &[("a.txt", "other\n")]);

    let thread = client.thread(REQUEST).await.unwrap();
    let read = Vec::from_iter(thread.line_comments().map(|(_, comment)| comment));
    assert!(
        read.iter().map(|comment| &comment.place).eq(comments.iter().map(|(place, _)| place)),
        "{read:?}"
    );
    assert!(read.iter().all(|comment| comment.is_outdated));
    assert!(
        read.iter().filter_map(|comment| comment.hunk.as_ref()?.lines().last()).eq(["+zero", " one", "-two"])
    );
    for state in [ReviewState::Approved, ReviewState::Commented] {
        let last = client.thread(REQUEST).await.unwrap().events.pop().unwrap();
        assert_eq!(
            last.kind,
            EventKind::Review { state, commit: Some(head.clone()), body: String::new(), comments: vec![] }
        );
        repo.gitlab_api("owner", "POST", "/merge_requests/1/unapprove", Value::Null);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_newest_pipeline_counts_with_its_children() {
    let (setup, head) = &with_merge_request();
    let repo = &setup.repo;
    let start = || repo.in_gitlab(|project| project.pipelines.add(json!({"sha": head, "ref": "fix"})));
    for (status, may_fail, expected) in [
        ("failed", false, "a: Failed"),
        ("failed", true, "a: Failed"),
        ("manual", false, "a: Blocked"),
        ("manual", true, ""),
        ("skipped", false, ""),
        ("canceled", false, "a: Cancelled"),
        ("waiting_for_resource", false, "a: Running"),
        ("something new", false, "a: Unreadable"),
    ] {
        let pipeline = start();
        assert_eq!(jobs(setup, head).await, ["pipeline: Running"]);
        let job = json!({"name": "a", "status": status, "allow_failure": may_fail});
        repo.in_gitlab(|project| project.pipelines.add_job(pipeline, job, ""));
        assert_eq!(jobs(setup, head).await.concat(), expected);
        assert!(setup.client.ci_jobs(head).await.unwrap().iter().all(|job| job.may_fail == may_fail));
    }
    let pipeline = start();
    repo.in_gitlab(|project| {
        let all = &mut project.pipelines;
        let child = all.add_child(pipeline, json!({"name": "web"}));
        let grandchild = all.add_child(child, json!({"name": "unit"}));
        let optional = all.add_child(pipeline, json!({"name": "extra", "allow_failure": true}));
        for failing in [grandchild, optional] {
            all.add_job(failing, json!({"name": "a", "status": "failed"}), "off by one");
        }
        let foreign = json!({"id": 1, "project_id": 1, "sha": "1", "ref": "main", "status": "failed"});
        all.add_job(
            pipeline,
            json!({"name": "other", "status": "success", "downstream_pipeline": foreign}),
            "",
        );
    });
    assert_eq!(jobs(setup, head).await, ["other: Passed", "extra / a: Failed", "web / unit / a: Failed"]);
    let mut all = setup.client.ci_jobs(head).await.unwrap();
    assert_eq!(Vec::from_iter(all.iter().map(|job| job.may_fail)), [false, true, false]);
    let failed = all.remove(2);
    assert_eq!(setup.client.log(&failed.log.unwrap(), 999).await.unwrap().text, "off by one\n");
    setup.client.update(&Update::Rerun { run: failed.run.unwrap() }).await.unwrap();
    repo.in_gitlab(|project| project.pipelines.has_renamed_bridges = true);
    assert_eq!(jobs(setup, head).await[2], "web / unit / a: Running");

    let invalid = json!({"sha": head, "ref": "fix", "status": "failed", "yaml_errors": "jobs:a is wrong"});
    repo.in_gitlab(|project| project.pipelines.add(invalid));
    let job = setup.client.ci_jobs(head).await.unwrap().remove(0);
    assert_eq!((job.state, job.summary.as_deref()), (CiState::Failed, Some("jobs:a is wrong")));
}

#[tokio::test(flavor = "multi_thread")]
async fn merged_results_count_for_their_commit_and_no_status_takes_their_place() {
    let (setup, head) = &with_merge_request();
    let Setup { repo, client, .. } = setup;
    repo.in_gitlab(|project| {
        let pipeline = project
            .pipelines
            .add(json!({"sha": project.merge_result(1), "ref": "refs/merge-requests/1/merge"}));
        project.pipelines.add_job(pipeline, json!({"name": "a", "status": "failed"}), "");
    });
    let status = |commit: &str, state| Update::Status {
        commit: commit.into(),
        name: "ours".into(),
        state,
        summary: "ü".repeat(300),
    };
    for state in [StatusState::Pending, StatusState::Pending, StatusState::Success] {
        client.update(&status(head, state)).await.unwrap();
    }
    assert_eq!(jobs(setup, head).await, ["a: Failed", "ours: Passed"]);

    let next = repo.commit("writer", "fix", "more", &[]);
    assert_eq!(jobs(setup, &next).await, [""; 0]);
    repo.require_for_merge(&[]);
    let passed = status(&next, StatusState::Success);
    assert_fails!(client.update(&passed), Refused(why) if why.contains("has no pipeline"));
    assert_eq!(
        repo.in_gitlab(|project| project.pipelines.list(|one| one["source"] == "external")),
        json!([])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_free_plan_a_rename_and_features_that_are_off_stop_nothing() {
    let (Setup { forge, repo, .. }, head) = &with_merge_request();
    let client = client_with(repo, forge.token());
    repo.rename("site");
    repo.in_gitlab(|project| project.is_free = true);
    let [first, second] =
        ["owner", "writer"].map(|login| Update::RequestReview { number: 1, reviewer: login.into() });
    client.update(&first).await.unwrap();
    assert_fails!(client.update(&second), Refused(why) if why.contains("only one reviewer"));
    repo.protect("release*");
    let rules = client.branch_rules("release/1").await.unwrap();
    assert!(rules.refuses_pushes && !rules.is_incomplete);

    let issue = repo.open_issue("reader", "title", "- [ ] one");
    repo.edit_body("reader", issue, "- [x] one, and something else");
    assert_eq!(client.may_be_edited_after(ThreadId::issue(issue), 0).await, Ok(true));
    for feature in ["issues_access_level", "builds_access_level"] {
        repo.in_gitlab(|project| project.fields[feature] = json!("disabled"));
    }
    assert_eq!((client.changes(0).await.unwrap().threads.len(), client.ci_jobs(head).await), (1, Ok(vec![])));
}

fn output(command: &mut std::process::Command) -> String {
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "{command:?}: {text}");
    text
}

#[test]
fn glab_works_with_the_fake() {
    let forge = TestForge::start(Kind::GitLab);
    let repo = forge.create_repo("web", &[("a.txt", "one\n")]);
    let head = repo.commit("writer", "fix", "mend", &[("a.txt", "1\n")]);
    repo.open_pull("writer", "fix", "Draft: Mend it", "");
    repo.review("owner", 1, ReviewState::Commented, "", &[("a.txt", 1, "Why a digit?")]);
    repo.run_job(&head, "test", CiState::Failed, "");
    let program = needs::require(needs::program("glab"));
    for (line, expected) in [
        ("issue create --title broken --description badly --yes", "/-/issues/2"),
        ("issue update 2 --label agent", "agent"),
        ("issue note 2 --message hello", "#note_"),
        ("issue view 2 --comments", "hello"),
        ("issue list", "broken"),
        ("mr update 1 --ready --reviewer owner", "ready"),
        ("mr approve 1", "Approved"),
        ("mr diff 1", "-one\n+1"),
        ("mr view 1 --comments", "Why a digit?"),
        ("mr list", "!1"),
        ("ci list", "success"),
    ] {
        let text =
            output(forge.gitlab_client(&program).args(line.split(' ')).args(["--repo", &repo.git_url()]));
        assert!(text.contains(expected), "{line}: {text}");
    }
    assert!(
        !repo.pull(1).is_draft
            && repo.requested_reviewers(1) == ["owner"]
            && repo.issue(2).labels == ["agent"]
    );
}

#[test]
fn python_gitlab_works_with_the_fake() {
    let (Setup { forge, repo, .. }, head) = &with_merge_request();
    repo.run_job(head, "test", CiState::Failed, "off by one");
    repo.rename("site");
    let python =
        needs::require(needs::tool("python-gitlab", "python-gitlab/installed")).with_file_name("bin/python");
    assert_eq!(output(forge.gitlab_client(&python).args(["-c", include_str!("python_gitlab.py")])), "");
    assert_eq!((repo.issues().len(), repo.resolved_threads(1)), (25, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_include_that_the_bot_cannot_read_is_named_and_is_no_failure_of_the_commit() {
    let (Setup { repo, client, .. }, head) = &with_merge_request();
    assert_eq!(client.ci_definition("main").await.unwrap().error, None);
    for (error, state) in [
        ("Project `acme/ci` not found or access denied!", CiState::Unreadable),
        ("jobs:a is wrong", CiState::Failed),
    ] {
        repo.in_gitlab(|project| {
            project.pipelines.lint = Some(json!({"valid": false, "errors": [error]}));
            project.pipelines.add(json!({"sha": head, "ref": "fix", "yaml_errors": error}));
        });
        assert_eq!(client.ci_definition("main").await.unwrap().error.as_deref(), Some(error));
        assert_eq!(client.ci_jobs(head).await.unwrap()[0].state, state);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_about_drafts_are_noticed_and_a_pipeline_can_be_started() {
    let (setup, head) = &with_merge_request();
    for (yaml, expected) in [
        ("if: $CI_MERGE_REQUEST_DRAFT == 'true'", true),
        ("if: $CI_MERGE_REQUEST_TITLE =~ /^Draft:/", true),
        ("if: $CI_MERGE_REQUEST_TITLE =~ /^[Dd]raft/", true),
        ("script: lint $CI_MERGE_REQUEST_TITLE", false),
    ] {
        let lint = json!({"valid": true, "errors": [], "merged_yaml": yaml});
        setup.repo.in_gitlab(|project| project.pipelines.lint = Some(lint));
        assert_eq!(setup.client.ci_definition("main").await.unwrap().depends_on_draft, expected, "{yaml}");
    }
    setup.client.start_ci(1).await.unwrap();
    assert_eq!(jobs(setup, head).await, ["prepare (merge_request_event): Running"]);
}
