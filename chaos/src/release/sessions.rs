//! The part of the scenario that the second release added: sessions and all that came with them. The conversations are those of
//! the scripted agent, so the record holds no text of another program.

use serde_json::{Value, json};

use crate::farm::text;
use crate::inbox::ASKING_CLAUDE;
use crate::ran::Ran;
use crate::receivers::{MailServer, Ntfy, Request, Telegram, Webhook};
use crate::sessions::{CLAUDE, KEY};

use super::life::{HOSTS, Life, address};

pub const PROJECT: &str = "talk";
/// The messages of the session `first`. The fork `branch` has only the first of them.
pub const MESSAGES: [&str; 2] =
    ["run: echo apricot >one", "run: echo banana >two ;; say: Two files are there."];
/// The name and value of a secret of [`PROJECT`].
pub const SECRET: [&str; 2] = ["PASS_WORD", "made-up-word-of-the-project"];
/// What a policy of [`PROJECT`] allows.
pub const ALLOWED: &str = "touch allowed";

impl Life<'_> {
    pub(super) fn second_release(&mut self) {
        self.set_up();
        self.conversations();
        self.mcp_calls();
        self.questions();
        self.spending();
        self.roles_and_schedules();
        self.rest_calls();
    }

    /// [`Self::run_and_record`] with arguments that have no spaces.
    #[track_caller]
    fn does(&mut self, command: &str, arguments: &str) -> Ran {
        self.run_and_record(command, &arguments.split_whitespace().collect::<Vec<_>>())
    }

    /// Like [`Self::does`], with `input` on stdin.
    #[track_caller]
    fn gives(&mut self, command: &str, arguments: &str, input: &str) -> Ran {
        let line = format!("-o json {command} {arguments}");
        self.record(
            command,
            self.farm.cli_with_input(&line.split_whitespace().collect::<Vec<_>>(), input).ok(),
        )
    }

    #[track_caller]
    fn start(&mut self, name: &str, flags: &[&str], command: &[&str]) {
        let line = [
            &[PROJECT, "--from", ".", "--detach", "--name", name, "--host", HOSTS[0]],
            flags,
            &["--"],
            command,
        ];
        self.run_and_record("launch", &line.concat());
    }

    #[track_caller]
    fn await_idle(&self, name: &str, host: &str) {
        self.farm
            .await_session(name, "idle", |session| session["state"] == "idle" && session["host"] == host);
    }

    fn set_up(&mut self) {
        self.farm.laptop(
            "git config --global user.name Tester; git config --global user.email tester@example.invalid",
        );
        self.farm.repository();
        self.run_and_record(
            "new",
            &[&[PROJECT, "--path", "/tmp", "--max-runners", "20", "--"], &CLAUDE[..]].concat(),
        );
        self.does("projects set", &format!("{PROJECT} --sandbox-tasks=false"));
        self.gives("secrets set", "ANTHROPIC_BASE_URL", &self.farm.stub.url());
        self.gives("secrets set", "ANTHROPIC_API_KEY", KEY);
        self.gives("secrets set", &format!("{} --project {PROJECT}", SECRET[0]), SECRET[1]);
        self.gives("secrets set", "REMOVED", "made-up-and-removed");
        self.does("secrets remove", "REMOVED");
        self.does("secrets", "");
        self.does("budget set", "monthly 2000 --usd --time-zone Europe/Berlin");
        self.does("budget set", &format!("--scope project:{PROJECT} daily 50M --action stop"));
    }

    fn conversations(&mut self) {
        let [stays, other, ..] = HOSTS;
        self.start("first", &["--chat"], &CLAUDE);
        for (message, (from, to)) in MESSAGES.into_iter().zip([(stays, other), (other, stays)]) {
            self.await_idle("first", from);
            self.farm.turn("first", message);
            self.does("move", &format!("first --to {to}"));
        }
        self.await_idle("first", stays);
        self.ended(self.farm.cli(&["resume", "first"]), 5, "resuming a live session");
        self.does("cp", "first:one ../copied");
        self.farm.rest("first");
        self.does("fork", &format!("first --at 1 --name branch --host {stays} -m otherwise"));
        self.farm.await_turn("branch", 2);
        self.farm.rest("branch");

        for name in ["task", "deleted"] {
            self.start(name, &[], &[&CLAUDE[..], &["-p", "run: echo once >>count"]].concat());
            self.farm.await_session(name, "done", |it| it["closed"] == true && it["turns"] == 1);
        }
        self.run_and_record("resume", &["task", "--host", stays, "-m", "run: echo twice >>count"]);
        self.farm.await_session("task", "done again", |it| it["closed"] == true && it["turns"] == 2);
        self.does("sessions delete", "deleted --yes");
        for (command, arguments) in [
            ("rewind", "task --to 1"),
            ("salvage list", ""),
            ("sessions", ""),
            ("sessions show", "first --transcript"),
            ("sessions diff", "first 2"),
            ("sessions export", "first"),
            ("sessions export", "first ../exported"),
            ("pull", "first"),
        ] {
            self.does(command, arguments);
        }
    }

    /// Leaves one question open, and one channel in place.
    fn questions(&mut self) {
        // The channel that stays has an address at which a test can listen again.
        let webhook = Webhook::start_at((address(9), 0).into());
        let (slack, bot, ntfy, mail) =
            (Webhook::start(), Telegram::start(), Ntfy::start(), MailServer::start());
        let added = self.does("notify add", &format!("webhook --url {} --events questions", webhook.url));
        self.seen.webhook = [webhook.url.clone(), text(&added.items("ChannelList")[0], "signing_secret")];
        self.gives("notify add", "slack --events questions", &slack.url);
        self.gives(
            "notify add",
            &format!("ntfy --personal --ask-key --url {} --events questions", ntfy.url),
            Ntfy::TOKEN,
        );
        self.gives("notify add", &bot.add_arguments()[2..].join(" "), Telegram::TOKEN);
        self.gives("notify add", &mail.add_arguments()[2..].join(" "), MailServer::PASSWORD);
        let allow = ["allow", "--project", PROJECT, "--tool", "Bash", "--pattern", ALLOWED];
        self.run_and_record("inbox policy add", &allow);
        let removed = self.does("inbox policy add", "deny --tool Write --pattern *").items("PolicyList");
        self.does("inbox policy remove", &text(&removed[0], "id"));
        self.does("inbox policy list", "");

        self.start("asks", &["--chat"], &ASKING_CLAUDE);
        self.await_idle("asks", HOSTS[0]);
        self.farm.turn("asks", &format!("run: {ALLOWED}"));
        let id = self.farm.ask("asks", "quince");
        self.does("notify test", "webhook --message a-test");
        let headers: Value = mail.accepted(&id).headers.iter().filter_map(|it| it.split_once(": ")).collect();
        for (what, payload) in [
            ("webhook of a question", whole(&webhook.accepted(&id))),
            ("webhook of a test", whole(&webhook.accepted("a-test"))),
            ("slack", slack.accepted(&id).json()),
            ("telegram", bot.question("quince")),
            ("ntfy", ntfy.message(&id)),
            ("email", json!({"headers": headers})),
        ] {
            self.seen.notifications.add_value(what, &payload);
        }
        self.does("inbox answer", &format!("{id} allow"));
        self.farm.went_on_once("asks", &id, "quince");
        self.ended(self.farm.cli(&["inbox", "answer", &id, "deny"]), 5, "a second answer");
        for name in ["slack", "telegram", "ntfy", "email"] {
            self.does("notify remove", name);
        }
        self.farm.say("asks", "ask: Which fruit?");
        let open = self.farm.await_question("asks", "Which fruit?");
        webhook.accepted(&open);
        self.does("inbox show", &open);
        self.does("inbox", "--all");
        self.does("notify list", "--all");
    }

    fn spending(&mut self) {
        self.farm.exact_bill("project");
        self.farm.laptop(
            "echo '{date: 2027-01-01, models: {claude-sonnet-4-6: {input: 4, output: 20}}}' >../prices",
        );
        for (command, arguments) in [
            ("prices set", "../prices"),
            ("prices show", ""),
            ("budget set", "--scope session:first total 10M"),
            ("budget set", "--scope project:narrow weekly 1k"),
            ("budget reset", "--scope project:narrow weekly"),
            ("budget remove", "--scope project:narrow weekly"),
            ("budget status", ""),
            ("budget explain", "asks"),
            ("tokens", "--by project,person,model,host,account,day"),
            ("limits", ""),
        ] {
            self.does(command, arguments);
        }
    }

    fn roles_and_schedules(&mut self) {
        let (token, server) =
            (self.farm.token("user", &["--as", "viewer"]), self.farm.nodes[0].join_server());
        let login =
            ["login", "--user", "colleague", "--server", &server, "--name", "colleague", "--token-file"];
        self.farm.bare(&[&login[..], &[&token.to_string_lossy()]].concat()).ok();
        self.does("users set", &format!("colleague --as developer --project {PROJECT} --keep"));
        self.ended(
            self.farm.bare(&["--context", "colleague", "kill", "kept"]),
            4,
            "a request above the role",
        );
        self.run_and_record(
            "launch",
            &["web", "--cron", "0 3 29 2 *", "--time-zone", "Europe/Berlin", "--", "true"],
        );
        let once = self.does("launch", "web --at 2099-01-01T00:00:00Z -- true").items("ScheduleList");
        for (command, arguments) in [
            ("users", ""),
            ("schedules", ""),
            ("schedules remove", &text(&once[0], "id")),
            ("new", "removed --path /tmp"),
            ("projects set", "removed --weight 3"),
            ("hosts resources", "drained gpu=4"),
            ("hosts taint", "drained costly"),
            ("hosts taint", "drained costly-"),
            ("cluster resources", "licence=5"),
            ("resources", ""),
        ] {
            self.does(command, arguments);
        }
        self.farm.cli(&["projects", "remove", "removed", "--yes"]).ok();
    }
}

fn whole(request: &Request) -> Value {
    json!({"headers": request.headers, "body": request.json()})
}
