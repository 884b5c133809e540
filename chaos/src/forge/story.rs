//! One issue from its label to the merge, with the real Claude Code. It is both a test and `make demo-forge`.

use std::collections::BTreeSet;
use std::time::Instant;

use serde_json::Value;
use stratavore_test_forge::{CiState, Kind, Pull, ReviewState, TestForge};

use super::ForgeFarm;
use crate::farm::{Plan, text};
use crate::sessions::SessionFarm;

const TITLE: &str = "Greet people by name";
const FILES: [(&str, &str); 2] =
    [("greet.sh", "echo Hello\n"), (".stratavore.yaml", "checks: sh greet.sh\n")];
const CI_LOG: &str = "greet.sh:1: quote $1";
const REMARK: &str = "Please default to world.";
const LAST_TEXT: &str = "echo Hi \"${1:-world}\"\n";
const LOG_BYTES: usize = 50_000_000;

struct Story {
    farm: ForgeFarm,
    began: Instant,
    name: String,
}

/// Prints each step, and panics if one goes wrong.
pub fn tell(kind: Kind) {
    let farm = ForgeFarm::unconnected(
        SessionFarm::with_real_agents(Plan::default(), 2),
        TestForge::start(kind),
        &FILES,
    );
    farm.connect("--poll 1s --ci-wait 1h", &farm.forge.token()).ok();
    println!("A private {}, two hosts, and Claude Code with a stand-in for its model.\n", kind.name());
    for (words, content, answer) in [
        (CI_LOG, "echo Hello \"$1\"", "The name is quoted now."),
        (REMARK, "echo Hello \"${1:-world}\"", "It defaults to world."),
        ("conflicts with main in greet.sh", LAST_TEXT.trim_end(), "It says Hi, and keeps the name."),
    ] {
        farm.stub.teach(words, &format!("run: echo '{content}' >greet.sh ;; say: {answer}"));
    }
    let (issue, name) =
        farm.assign(TITLE, "run: echo 'echo Hello $1' >greet.sh ;; say: The script takes a name.");
    let mut story = Story { farm, began: Instant::now(), name };
    story.say("writer", &format!("labels issue #{issue}: {TITLE}"));
    let pull = story.through_ci(issue);
    story.through_review(&pull);
    story.end(issue, &pull);
}

impl Story {
    fn say(&self, who: &str, what: &str) {
        println!("{:>3} s  {who:<7} {what}", self.began.elapsed().as_secs());
    }

    /// Returns the new head.
    fn await_reply(&self, pull: &Pull, words: &str) -> String {
        let reply = self.farm.await_comment(pull.number, words);
        let (head, host) = (
            self.farm.repo.head(&pull.branch).expect("a branch"),
            text(&self.farm.session(&self.name), "host"),
        );
        assert!(reply.contains(&head), "{reply}");
        self.say(
            &host,
            &format!("pushes {}, replies: {}", &head[..7], reply.lines().next().unwrap_or_default()),
        );
        head
    }

    fn pass_ci(&self, head: &str) {
        self.farm.repo.post_job(head, "lint", CiState::Passed, "fine", 100);
        self.farm.await_pull(&self.name, "ready", head);
        assert!(!self.farm.await_ready(&self.name).is_draft);
        self.say("CI", "passes, so the pull request is ready for review");
    }

    fn through_ci(&self, issue: u64) -> Pull {
        let farm = &self.farm;
        let pull =
            farm.repo.pull(farm.await_pull(&self.name, "draft", "")["number"].as_u64().expect("a number"));
        let parts = [&format!("Closes #{issue}"), "takes a name", ": passed", "USD", &self.name];
        assert!(
            pull.is_draft && pull.title == TITLE && parts.iter().all(|part| pull.body.contains(part)),
            "{pull:#?}"
        );
        self.say(
            &text(&farm.session(&self.name), "host"),
            &format!("works in a sandbox, passes the checks, opens draft #{}", pull.number),
        );
        farm.repo.post_job(&pull.head, "lint", CiState::Failed, CI_LOG, LOG_BYTES);
        self.say("CI", &format!("fails: {CI_LOG}"));
        self.pass_ci(&self.await_reply(&pull, "quoted now"));
        pull
    }

    fn through_review(&mut self, pull: &Pull) {
        let first = self.farm.host_of(&self.name);
        self.farm.farm.destroy(first);
        self.farm.line(&format!("hosts remove host-{first} --force"));
        self.say(&format!("host-{first}"), "is destroyed, with its disk");
        let repo = &self.farm.repo;
        let own =
            repo.commit("writer", &pull.branch, "Add a note on usage", &[("USAGE", "sh greet.sh NAME\n")]);
        self.say("writer", &format!("pushes {} to the branch", &own[..7]));
        repo.review(
            "writer",
            pull.number,
            ReviewState::ChangesRequested,
            "Nearly.",
            &[("greet.sh", 1, REMARK)],
        );
        self.say("writer", &format!("requests changes at greet.sh:1: {REMARK}"));
        self.await_reply(pull, "defaults to world");
        assert!(self.farm.has_model_read(&format!("Nearly.\\n\\ngreet.sh:1\\n> {REMARK}")));
        repo.commit("writer", "main", "Say Hi", &[("greet.sh", "echo Hi\n")]);
        self.say("writer", "changes the same line on main");
        self.pass_ci(&self.await_reply(pull, "keeps the name"));
        assert!(repo.log(&pull.branch).iter().any(|commit| commit.id == own), "the person's commit is gone");
    }

    fn end(&self, issue: u64, pull: &Pull) {
        let (farm, repo) = (&self.farm, &self.farm.repo);
        let commits = repo.log(&format!("main..{}", pull.branch));
        let trailers = format!("Requested-by: writer\nStratavore-Session: {}", self.name);
        assert_eq!(
            commits.iter().filter(|commit| !commit.message.contains(&trailers)).count(),
            1,
            "{commits:#?}"
        );
        repo.review("writer", pull.number, ReviewState::Approved, "Thanks.", &[]);
        farm.await_pull(&self.name, "ready", "approved");
        repo.merge("writer", pull.number);
        self.say("writer", "approves and merges");
        self.say("bot", farm.await_comment(pull.number, "has ended").lines().next().unwrap_or_default());
        farm.await_comment(issue, "was merged");
        assert_eq!(
            (repo.file("main", "greet.sh").as_deref(), repo.files("main").len()),
            (Some(LAST_TEXT), 3)
        );
        assert_eq!([issue, pull.number].map(|thread| farm.comments_of_bot(thread).len()), [1, 4]);

        let requests = farm.stub.requests();
        let bodies = requests.iter().filter_map(|request| serde_json::from_str::<Value>(&request.body).ok());
        let users = bodies
            .filter_map(|body| serde_json::from_str::<Value>(body["metadata"]["user_id"].as_str()?).ok());
        let conversations = BTreeSet::from_iter(users.map(|user| text(&user, "session_id"))).len();
        let last = farm.request_with("conflicts with main");
        assert!(
            [TITLE, CI_LOG, REMARK].iter().all(|words| last.contains(words)) && last.len() < LOG_BYTES / 100
        );
        assert_eq!((conversations, farm.session_names().len()), (1, 1));
        farm.forge.assert_conforms();
        println!("\n$ stratavore pr --all\n{}", farm.line("pr --all").stdout);
        println!(
            "The model has seen {conversations} conversation of {} turns, on two hosts.",
            farm.session(&self.name)["turns"]
        );
    }
}
