//! The steps for profiles, workflows, sandboxes, environments, overlaps and messages.

use crate::release::sessions::PROJECT;
use crate::sessions::{CLAUDE, KEY};

use super::Scenario;

/// The only turn of the sandboxed chat `boxed`. Git ignores `deps` and `local`, so only the host has what is written there.
pub const FIRST_MESSAGE: &str =
    "run: echo apricot >README; cp deps/stamp first-stamp; echo banana >local; echo cherry >deps/1";
/// It waits for `boxed` to be resumed.
pub const WAITING_MESSAGE: &str = "run: echo damson >>delivered";

/// The stamp tells one run of the setup from another. With so many files, `deps` is mounted as an overlay.
const SETUP: &str = r"printf 'deps/\nlocal\n' >.gitignore
echo 'workspace: {setup: sh install.sh, refresh: echo started >>~/starts}' >.stratavore.yaml
echo 'mkdir -p deps; cd deps; touch $(seq 200); cat /proc/sys/kernel/random/uuid >stamp' >install.sh
git add .; git commit -qm setup";

impl Scenario {
    pub(super) fn project_and_profiles(&mut self) {
        self.farm.laptop(
            "git config --global user.name Tester; git config --global user.email tester@example.invalid",
        );
        self.farm.repository();
        self.farm.line(&format!("new {PROJECT} --path /tmp --max-runners 20"));
        self.farm.secret("ANTHROPIC_BASE_URL", &self.farm.stub.url());
        self.farm.secret("ANTHROPIC_API_KEY", KEY);
        let options = "--isolation sandbox --token-limit 2M --instructions Mind-the-details.";
        self.does("profiles set", &format!("careful --project {PROJECT} {options}"));
        self.does("profiles set", "removed --check true");
        self.does("profiles show", "removed");
        self.does("profiles remove", "removed");
    }

    #[track_caller]
    pub(in crate::release) fn launch_script(&self, project: &str, flags: &str, script: &str) {
        let line = format!("launch {project} --detach {flags} -- sh -c");
        self.farm.cli(&Vec::from_iter(line.split_whitespace().chain([script]))).ok();
    }

    #[track_caller]
    fn await_closed(&self, names: [&str; 2]) {
        for name in names {
            self.farm.await_session(name, "closed", |session| session["closed"] == true);
        }
    }

    /// Leaves `whole` waiting for a choice between the attempts at `part`, which came after `plan`.
    pub(super) fn workflows(&mut self) {
        let attempts = "--attempts 2 --choose manual";
        self.launch_script(PROJECT, &format!("--name plan --from . {attempts}"), "echo plan >steps");
        self.await_closed(["plan-1", "plan-2"]);
        self.does("sessions choose", "plan-1");
        let part = format!("--name part --after plan-1 --check true {attempts}");
        self.launch_script(PROJECT, &part, "echo part >>steps; echo $STRATAVORE_RUNNER_ID >author");
        self.launch_script(PROJECT, "--name whole --after part-1", "echo whole >>steps");
        self.launch_script(PROJECT, "--name faulty --from . --check false", "true");
        self.await_closed(["part-1", "part-2"]);
        self.await_event("session.checks_failed");
        self.refused("wait faulty --propagate-exit", 10, "wait --propagate-exit, after a failed check");
    }

    /// Leaves `boxed` resting, with its files and its environment on the host.
    pub(super) fn chats(&mut self) {
        self.farm.laptop(SETUP);
        self.does("projects set", &format!("{PROJECT} --network none"));
        for (name, flags, message) in [
            ("boxed", "--profile careful", FIRST_MESSAGE),
            ("rival", "--isolation process", "run: echo other >README"),
        ] {
            let command = CLAUDE.join(" ");
            self.does(
                "launch",
                &format!("{PROJECT} --detach --from . --chat --name {name} {flags} -- {command}"),
            );
            self.farm.await_session(name, "idle", |session| session["state"] == "idle");
            self.farm.turn(name, message);
        }
        self.farm.beside("boxed", &format!("! git ls-remote {}", self.farm.repo.git_url()));
        self.await_event("session.overlapped");
        self.does("sessions overlaps", PROJECT);
        self.does("sessions", "--like boxed");
        self.does("describe", "boxed");
        self.does("environments", "");
        self.does("pause", "boxed");
        self.farm.await_session("boxed", "paused", |session| session["state"] == "paused");
        self.refused("exec boxed -- true", 5, "exec in a paused sandbox");
        self.does("unpause", "boxed");
        self.farm.await_session("boxed", "idle", |session| session["state"] == "idle");
        self.farm.rest("boxed");
        self.farm.rest("rival");
    }

    pub(super) fn waiting_message(&self) {
        self.farm.cli(&["resume", "boxed", "--detach", "-m", WAITING_MESSAGE]).ok();
        self.farm.cli(&["kill", "boxed"]).ok();
    }
}
