//! The steps that connect a forge, and leave a pull request in each state.

use stratavore_test_forge::{CiState, ReviewState};

use crate::eventually::{SOON, eventually_true};
use crate::farm::text;
use crate::receivers::Webhook;
use crate::sessions::KEY;

use super::Scenario;

/// The name of the project, and of its repository.
pub const PROJECT: &str = "web";
/// The directory of the saved forge, in the record's archive.
pub const FORGE: &str = "forge";
/// The working pull's session is queued with this review.
pub const REVIEW: &str = "Add sorrel";
/// This comment waits in the working pull's notes.
pub const COMMENT: &str = "Add quince";

/// The session of the stuck pull, which has changed nothing.
pub const STUCK: &str = "web-issue-1";
/// The session of the working pull. The sessions of the other four are named after their states.
pub const WORKING: &str = "web-issue-2";

impl Scenario {
    pub(in crate::release) fn forge_project(&mut self) {
        self.does("new", &format!("{PROJECT} --max-runners 20 --repo {}", self.farm.repo.git_url()));
        for (name, value) in
            [("ANTHROPIC_BASE_URL", self.farm.stub.url().as_str()), ("ANTHROPIC_API_KEY", KEY)]
        {
            self.farm.cli_with_input(&["secrets", "set", name, "--project", PROJECT], value).ok();
        }
    }

    pub(super) fn connect_forge(&mut self) {
        self.forge_project();
        let connection = format!("{PROJECT} --poll 1s");
        self.gives("forge connect", &connection, &self.farm.forge.token());
        self.farm.forge.revoke_token();
        self.await_event("forge.failed");
        self.does("forge", "");
        self.does("forge disconnect", &format!("{PROJECT} --yes"));
        self.gives("forge connect", &connection, &self.farm.forge.new_token());
        self.does("forge set", &format!("{PROJECT} --ci-wait 1h --link owner=admin --bot helper"));
        self.does("environments clear", &format!("--project {PROJECT}"));
    }

    pub(super) fn pulls(&mut self) {
        let webhook = Webhook::start();
        self.farm.line(&format!("notify add webhook --url {}", webhook.url));
        let (issue, _) = self.farm.assign("Paint it", "say: Which colour");
        self.farm.assign("Plant rhubarb", "run: echo rhubarb >plants ;; say: Rhubarb is planted");
        for name in ["draft", "ready", "merged", "closed"] {
            self.launch_script(
                PROJECT,
                &format!("--name {name} --pr --check true"),
                &format!("touch {name}"),
            );
        }
        self.farm.await_comment(issue, "Which colour");
        self.farm.await_pull("draft", "draft", "waits for CI");
        for name in ["ready", "merged", "closed", WORKING] {
            let pull = self.farm.await_pull(name, "draft", "waits for CI");
            self.farm.repo.post_ci(&text(&pull, "pushed"), "tests", CiState::Passed, "All is well.");
        }
        self.farm.await_ready("ready");
        self.farm.await_ready(WORKING);
        self.does("pr", "ready");
        let merged = self.farm.await_ready("merged").number;
        let closed = self.farm.await_ready("closed").number;
        self.farm.repo.merge("writer", merged);
        self.farm.repo.close("writer", closed);
        for name in ["merged", "closed"] {
            self.farm.await_pull(name, name, "");
        }
        webhook.accepted("pull.ready");
        for event in webhook.events().iter().filter(|event| event["type"] == "pull.ready") {
            self.seen.notifications.add_value("webhook of pull.ready", event);
        }
        self.farm.line("notify remove webhook");
    }

    pub(super) fn working_pull(&self) {
        let number = self.farm.await_ready(WORKING).number;
        self.farm.repo.review(
            "writer",
            number,
            ReviewState::ChangesRequested,
            REVIEW,
            &[("plants", 1, "Below this")],
        );
        self.farm.await_pull(WORKING, "working", "");
        self.farm.repo.comment("writer", number, &format!("@bot {COMMENT}"));
        eventually_true("the comment to be in the notes", SOON, || {
            self.farm.line("cluster export").json()["tables"]["pulls"].to_string().contains(COMMENT)
        });
    }
}
