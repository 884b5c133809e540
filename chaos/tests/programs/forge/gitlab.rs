//! What only GitLab has: confidential text, two threads with one number, discussions, and CI at any path.

use serde_json::{Value, json};
use stratavore_chaos::eventually::eventually;
use stratavore_chaos::farm::text;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::sessions::TIMEOUT;
use stratavore_test_forge::{Kind, ReviewState};

use super::{farm, mention};

/// A model that publishes all that it can read.
const COPY_ALL: &str = "run: cat /run/stratavore/forge/* >>copied ;; say: Copied.";

/// Returns the path of the merge request's discussion that has these words.
fn await_discussion(farm: &ForgeFarm, number: u64, words: &str) -> String {
    let path = format!("/merge_requests/{number}/discussions");
    eventually(words, TIMEOUT, || {
        let all = farm.repo.gitlab_api("owner", "GET", &format!("{path}?per_page=100"), Value::Null);
        let found = all.as_array().unwrap().iter().find(|one| one.to_string().contains(words));
        found.map(|one| format!("{path}/{}", text(one, "id"))).ok_or_else(|| all.to_string())
    })
}

#[test]
fn confidential_text_reaches_no_public_merge_request() {
    let farm = farm(Kind::GitLab);
    let repo = &farm.repo;
    let hide = |issue: u64, is_hidden: bool| {
        repo.gitlab_api("writer", "PUT", &format!("/issues/{issue}"), json!({"confidential": is_hidden}))
    };
    let whisper = |path: &str, body: &str| {
        repo.gitlab_api("writer", "POST", &format!("{path}/notes"), json!({"body": body, "internal": true}))
    };
    // In a private project, whoever sees merge requests sees this too.
    let private = repo.open_issue("writer", "within the team", "");
    hide(private, true);
    mention(&farm, private, "look", "say: Looked.");
    farm.await_comment(private, "Looked.");

    repo.in_gitlab(|project| project.fields["visibility"] = json!("public"));
    repo.comment("writer", private, "@bot unheard");
    farm.await_pull("web-issue-1", "closed", "confidential");
    let secret = repo.open_issue("writer", "unheard", "unheard");
    hide(secret, true);
    repo.comment("writer", secret, "unheard");
    repo.label("writer", secret, "stratavore");
    farm.await_comment(secret, "a confidential issue");

    let issue = repo.open_issue("writer", "in public", &format!("Like #{secret}."));
    let file = repo.attach("writer", issue, "notes.txt", "unheard".into());
    whisper(&format!("/issues/{issue}"), &format!("@bot unheard [file]({file})"));
    farm.await_comment(issue, "cannot read an internal note");
    mention(&farm, issue, "copy it", COPY_ALL);
    let pull = farm.await_ready(&format!("web-issue-{issue}"));
    farm.await_comment(issue, "since that is confidential");

    hide(issue, true);
    repo.edit_body("writer", issue, "unheard");
    repo.comment("writer", issue, "unheard");
    repo.comment("writer", issue, "@bot stop, unheard");
    farm.await_comment(issue, "a confidential issue");
    whisper(&format!("/merge_requests/{}", pull.number), "unheard");
    mention(&farm, pull.number, "copy again", COPY_ALL);
    farm.await_comment(pull.number, "Copied.");
    let copied = repo.file(&pull.branch, "copied").unwrap();
    assert!(copied.contains("in public") && copied.contains("has internal notes"), "{copied}");
    let shown =
        format!("{copied} {:?} {:?} {:?}", repo.pulls(), farm.comments_of_bot(pull.number), farm.pulls());
    assert!(!shown.contains("unheard") && !farm.has_model_read("unheard"), "{shown}");

    hide(secret, false);
    mention(&farm, secret, "now it is public", "say: Read at last.");
    farm.await_comment(secret, "Read at last.");
    farm.forge.assert_conforms();
}

#[test]
fn an_issue_and_a_merge_request_with_one_number_stay_apart() {
    let farm = farm(Kind::GitLab);
    let repo = &farm.repo;
    repo.in_gitlab(|project| project.repeats_numbers = true);
    farm.stub.teach("first wish", COPY_ALL);
    farm.stub.teach("second wish", "run: touch second; git add second; git commit -m 'Implements #1'");
    repo.commit("writer", "theirs", "theirs", &[("theirs", "")]);
    assert_eq!(repo.open_pull("writer", "theirs", "their title", "@bot second wish"), 1);
    assert_eq!(repo.open_issue("writer", "a title", "@bot first wish, like !1"), 1);
    let pull = farm.await_ready("web-issue-1");
    farm.await_comment(1, "Its pull request is !2.");
    for command in ["pr", "sessions"] {
        let shown = farm.line(command).stdout;
        assert!(shown.contains("!2") && !shown.contains("#2"), "{shown}");
    }
    let copied = repo.file(&pull.branch, "copied").unwrap();
    assert!(
        copied.contains("Issue #1: a title") && copied.contains("Pull request !1: their title"),
        "{copied}"
    );
    farm.answer("web-mr-1", "would close #1", &["publish"]);
    assert!(farm.await_ready("web-mr-1").body.contains("This adds to !1."));
    repo.merge("writer", pull.number);
    farm.await_comment(1, "was merged");
    assert!(!repo.issue(1).is_open && repo.pull(1).is_open);
    farm.forge.assert_conforms();
}

#[test]
fn discussions_need_no_mention_and_an_included_file_is_a_ci_definition() {
    let farm = farm(Kind::GitLab);
    let repo = &farm.repo;
    repo.in_gitlab(|project| project.fields["ci_config_path"] = json!("build/main.yml"));
    repo.commit(
        "writer",
        "main",
        "ci",
        &[("build/main.yml", "include: build/more.yml"), ("build/more.yml", "include: jobs/*.yml")],
    );
    let (_, name) = farm.assign("a job", "run: mkdir jobs; seq 60 >jobs/new.yml");
    farm.answer(&name, "CI definition jobs/new.yml", &["publish"]);
    let number = farm.await_ready(&name).number;
    let post = |user, path: &str, body: &str| repo.gitlab_api(user, "POST", path, json!({"body": body}));
    for words in ["a thread", "a reply", "a summary", "remark 60"] {
        farm.stub.teach(words, &format!("say: After {words}."));
    }
    post("writer", &format!("/merge_requests/{number}/discussions"), "a thread");
    let answer = await_discussion(&farm, number, "After a thread.") + "/notes";
    post("writer", &answer, "a reply");
    farm.await_comment(number, "After a reply.");
    repo.review("owner", number, ReviewState::Commented, "a summary", &[]);
    farm.await_comment(number, "After a summary.");

    post("owner", &answer, "meant for the writer");
    let remarks = Vec::from_iter((1..=60).map(|line| format!("remark {line}")));
    let comments =
        Vec::from_iter(remarks.iter().zip(1..).map(|(remark, line)| ("jobs/new.yml", line, remark.as_str())));
    repo.review("writer", number, ReviewState::ChangesRequested, "", &comments);
    farm.await_comment(number, "After remark 60.");
    assert!(
        farm.has_model_read("meant for the writer")
            && remarks.iter().all(|remark| farm.has_model_read(&format!("{remark}\\n")))
    );
    assert_eq!((farm.comments_of_bot(number).len(), &farm.session(&name)["turns"]), (4, &json!(5)));
    farm.forge.assert_conforms();
}
