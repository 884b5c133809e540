//! One issue from its label to the merge, with the real Claude Code. It is both a test and `make demo-forge`.

use std::collections::BTreeSet;
use std::time::Instant;

use serde_json::{Value, json};
use stratavore_test_forge::{CiState, Kind, Pull, ReviewState};

use super::ForgeFarm;
use super::team::{change, state};
use crate::eventually::eventually_true;
use crate::farm::{Plan, text};
use crate::sessions::TIMEOUT;

const ISSUE: &str = "[Idea]: greet.sh should know who I am!!";
const TITLE: &str = "feat: greet people by name";
const QUESTION: &str = "Should the name be an argument, or come from `$USER`?";
const ANSWER: &str = "An argument, as in the attached wish.";
const CI_LOG: &str = "FAILED: two spaces in a name become one";
const REMARK: &str = "Please default to world.";
const LAST_TEXT: &str = "echo Hi \"${1:-world}\"\n";

struct Story {
    farm: ForgeFarm,
    began: Instant,
    name: String,
}

fn description(more: &str) -> String {
    format!(
        "## What and why\n\n<!-- One paragraph. -->\n`greet.sh` takes a name as its first argument, so that scripts can greet anybody.{more}\n\n\
         ## How it was tested\n\n- `sh greet.sh team` greets the team.\n\nFixes #1"
    )
}

/// Prints each step, and panics if one goes wrong. The forge runs until the result is dropped.
pub fn tell(kind: Kind) -> ForgeFarm {
    tell_with(Plan::default(), kind)
}

pub fn tell_with(plan: Plan, kind: Kind) -> ForgeFarm {
    let (farm, warnings) = ForgeFarm::of_team_with(plan, kind, 2);
    println!("A private {}, two hosts, and Claude Code with a stand-in for its model.", kind.name());
    println!("\n$ stratavore forge connect web");
    warnings.lines().filter_map(|line| line.split("; next:").next()).for_each(|line| println!("{line}"));
    println!("\nThe project gets a signing key, a reviewer and the second approval.\n");
    assert!(
        ["only signed commits", "requester's own is enough"].iter().all(|words| warnings.contains(words))
            && (kind == Kind::GitLab || warnings.contains("requires these jobs")),
        "{warnings}"
    );
    let mut story = Story { farm, began: Instant::now(), name: "web-issue-1".into() };
    let issue = story.through_question();
    let pull = story.through_ci(issue);
    story.through_review(&pull);
    story.end(issue, &pull);
    story.farm
}

impl Story {
    fn say(&self, who: &str, what: &str) {
        println!("{:>3} s  {who:<7} {what}", self.began.elapsed().as_secs());
    }

    fn host(&self) -> String {
        text(&self.farm.session(&self.name), "host")
    }

    fn await_reply(&self, pull: &Pull, words: &str) {
        let reply = self.farm.await_comment(pull.number, words);
        let head = self.farm.repo.head(&pull.branch).expect("a branch");
        assert!(reply.contains(&head), "{reply}");
        self.say(
            &self.host(),
            &format!("pushes {}, replies: {}", &head[..7], reply.lines().next().unwrap_or_default()),
        );
    }

    fn through_question(&self) -> u64 {
        let ForgeFarm { farm, repo, .. } = &self.farm;
        let stated = state(
            json!({"kind": "change", "title": TITLE, "description": description(""), "commit_message": "Take a name"}),
        );
        farm.stub.teach(
            ISSUE,
            &format!("run: cat /run/stratavore/forge/attachment-1.txt | tee scratch ;; say: {QUESTION}"),
        );
        farm.stub.teach(
            ANSWER,
            &format!("run: rm scratch; echo 'echo Hello $1' >greet.sh ;; {stated} ;; say: The name is an argument now."),
        );
        farm.stub.teach("Begin with feat:", &state(json!({"commit_message": TITLE})));
        let issue = repo.open_issue("writer", ISSUE, "");
        let link = repo.attach("writer", issue, "wish.txt", "Hello team".into());
        repo.edit_body("writer", issue, &format!("It says only Hello. I would like [this output]({link})."));
        repo.label("writer", issue, "stratavore");
        self.say("writer", &format!("labels issue #{issue}: {ISSUE}"));
        self.farm.await_comment(issue, QUESTION);
        assert!(
            ["Hello team", "## How it was tested", "docs: write down"]
                .iter()
                .all(|words| self.farm.has_model_read(words))
        );
        self.say(&self.host(), &format!("reads the attachment, asks: {QUESTION}"));
        repo.comment("writer", issue, ANSWER);
        self.say("writer", &format!("answers: {ANSWER}"));
        issue
    }

    fn through_ci(&self, issue: u64) -> Pull {
        let farm = &self.farm;
        let pull = farm.await_draft(&self.name);
        let parts = [
            &format!("Closes #{issue}"),
            "## What and why",
            "`greet.sh` takes",
            ": passed",
            "USD",
            &self.name,
        ];
        assert!(
            pull.is_draft && pull.title == TITLE && parts.iter().all(|part| pull.body.contains(part)),
            "{pull:#?}"
        );
        assert!(!pull.body.contains(QUESTION) && !pull.body.contains("One paragraph"), "{pull:#?}");
        farm.await_comment(pull.number, "The name is an argument now.");
        self.say(&self.host(), &format!("mends what a hook refuses, opens draft #{}: {TITLE}", pull.number));
        let mend = "head -1 /run/stratavore/forge/job-1-*.log; echo 'echo Hello \"$1\"' >greet.sh";
        farm.stub.teach(
            CI_LOG,
            &change(
                mend,
                "fix: keep the spaces in a name",
                "The shell split the name at its spaces, so it is quoted now.",
            ),
        );
        let noise = "database: checkpoint complete\n".repeat(400);
        farm.repo.run_job(
            &pull.head,
            "test",
            CiState::Failed,
            &format!(
                "the first line\n{noise}{CI_LOG}\n##[error]Process completed with exit code 1.\n{noise}"
            ),
        );
        farm.repo.run_job(&pull.head, "lint", CiState::Passed, "fine");
        self.say("CI", &format!("passes one job called build, and in the other says {CI_LOG}"));
        self.await_reply(&pull, "quoted now");
        assert!(farm.has_model_read("Z the first line"));
        farm.pass_ci(&self.name, &pull);
        eventually_true("a reviewer", TIMEOUT, || farm.repo.requested_reviewers(pull.number) == ["owner"]);
        assert!(!farm.repo.pull(pull.number).is_draft && farm.repo.assignees(pull.number) == ["writer"]);
        self.say("CI", "passes, so it is ready, with writer assigned and owner asked for a review");
        pull
    }

    fn through_review(&mut self, pull: &Pull) {
        let first = self.farm.host_of(&self.name);
        self.farm.farm.destroy(first);
        self.farm.line(&format!("hosts remove host-{first} --force"));
        self.say(&format!("host-{first}"), "is destroyed, with its disk");
        let ForgeFarm { farm, repo, forge } = &self.farm;
        let own = repo.commit(
            "writer",
            &pull.branch,
            "docs: add a note on usage",
            &[("USAGE", "sh greet.sh NAME\n")],
        );
        self.say("writer", &format!("pushes {} to the branch", &own[..7]));
        // The script needs the id of the review's thread.
        let replies =
            json!([{"thread": "THREAD", "body": "It does now, with `${1:-world}`.", "resolve": true}]);
        let stated = state(
            json!({"commit_message": "feat: greet the world without a name", "description": description(" Without one, it greets the world."), "replies": replies}),
        );
        let stated = stated.replace(
            "\"THREAD\"",
            r"'$(sed -n 's/^(thread \([0-9]*\).*/\1/p' /run/stratavore/forge/thread-*2.md)'",
        );
        farm.stub.teach(REMARK, &format!("run: echo 'echo Hello \"${{1:-world}}\"' >greet.sh ;; {stated} ;; say: The name defaults to world."));
        repo.review(
            "owner",
            pull.number,
            ReviewState::ChangesRequested,
            "Nearly.",
            &[("greet.sh", 1, REMARK)],
        );
        self.say("owner", &format!("requests changes at greet.sh:1: {REMARK}"));
        self.await_reply(pull, "defaults to world");
        assert!(farm.request_with(&format!("greet.sh:1\\n> {REMARK}")).contains("> Nearly."));
        assert!(
            matches!(&repo.line_comments(pull.number)[..], [_, (place, reply)] if place == "greet.sh:1" && reply.body.starts_with("It does now"))
        );
        assert!(repo.pull(pull.number).body.contains("it greets the world"));
        eventually_true("the thread to be resolved", TIMEOUT, || {
            forge.kind() == Kind::Gitea || repo.resolved_threads(pull.number) == 1
        });
        self.say("bot", "replies at that line too, and rewrites the description");
        farm.stub.teach(
            "conflicts with main in greet.sh",
            &format!(
                "run: echo '{}' >greet.sh ;; say: It says Hi like `main`, and keeps the name.",
                LAST_TEXT.trim_end()
            ),
        );
        repo.commit("writer", "main", "feat: say Hi", &[("greet.sh", "echo Hi\n")]);
        self.say("writer", "changes the same line on main");
        self.await_reply(pull, "keeps the name");
        self.farm.pass_ci(&self.name, pull);
        assert!(repo.log(&pull.branch).iter().any(|commit| commit.id == own), "the person's commit is gone");
    }

    fn end(&self, issue: u64, pull: &Pull) {
        let farm = &self.farm;
        let repo = &farm.repo;
        assert_eq!(
            farm.subjects(&pull.branch),
            [
                TITLE,
                "fix: keep the spaces in a name",
                "docs: add a note on usage",
                "feat: greet the world without a name",
                "Merge branch 'main'"
            ]
        );
        for commit in repo
            .log(&format!("main..{}", pull.branch))
            .iter()
            .filter(|commit| !commit.author.starts_with("writer"))
        {
            let trailers = format!(
                "\n\nRequested-by: writer\nStratavore-Session: {}\nSigned-off-by: {}",
                self.name, commit.author
            );
            assert!(
                commit.author.starts_with("bot <")
                    && commit.message.replace("by: owner", "by: writer").ends_with(&trailers),
                "{commit:?}"
            );
        }
        farm.await_approval(&pull.branch, "pending");
        eventually_true("a second request for a review", TIMEOUT, || repo.review_requests(pull.number) == 2);
        repo.review("owner", pull.number, ReviewState::Approved, "Thanks.", &[]);
        farm.await_approval(&pull.branch, "success");
        repo.merge("writer", pull.number);
        self.say("owner", "approves, and writer merges");
        self.say("bot", farm.await_comment(pull.number, "has ended").lines().next().unwrap_or_default());
        farm.await_comment(issue, "was merged");
        assert_eq!(
            (repo.file("main", "greet.sh").as_deref(), repo.files("main").len()),
            (Some(LAST_TEXT), 9)
        );
        assert_eq!([issue, pull.number].map(|thread| farm.comments_of_bot(thread).len()), [4, 5]);

        let requests = farm.stub.requests();
        let bodies = requests.iter().filter_map(|request| serde_json::from_str::<Value>(&request.body).ok());
        let users = bodies
            .filter_map(|body| serde_json::from_str::<Value>(body["metadata"]["user_id"].as_str()?).ok());
        let conversations = BTreeSet::from_iter(users.map(|user| text(&user, "session_id"))).len();
        let last = farm.request_with("conflicts with main");
        assert!([ISSUE, CI_LOG, REMARK].iter().all(|words| last.contains(words)));
        assert_eq!((conversations, farm.session_names().len()), (1, 1));
        farm.forge.assert_conforms();
        println!("\n$ stratavore pr --all\n{}", farm.line("pr --all").stdout);
        println!(
            "The model has seen {conversations} conversation of {} turns, on two hosts.",
            farm.session(&self.name)["turns"]
        );
    }
}
