//! Runs the examples of the reference pages in `docs/` on a test cluster.

use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::Plan;
use stratavore_chaos::receivers::{MailServer, Ntfy, Telegram, Webhook};
use stratavore_chaos::sessions::{KEY, SessionFarm};
use stratavore_needs as needs;

use super::id_of;
use super::reader::Reader;
use super::user::laptop;

/// The examples of the page on sandboxes need a host above this heading, and none below it.
const ACCOUNTS: &str = "## An account for each person";

/// The examples of the page on the queue need no host above this heading, and one below it.
const PLACEMENT: &str = "## Placement";

/// Runs a page on a farm with the project `web` and the given number of hosts.
fn follow(page: &str, hosts: usize, prepare: impl FnOnce(&mut SessionFarm, &mut Reader)) -> SessionFarm {
    follow_part(Reader::open(page), hosts, prepare)
}

/// Like [`follow`], for the part of a page that `reader` has opened.
fn follow_part(
    mut reader: Reader,
    hosts: usize,
    prepare: impl FnOnce(&mut SessionFarm, &mut Reader),
) -> SessionFarm {
    let mut farm = laptop(hosts);
    farm.project("web");
    prepare(&mut farm, &mut reader);
    reader.finish(&mut farm);
    farm
}

#[test]
fn pages_that_need_only_a_project() {
    follow("docs/reference/configuration.md", 0, |_, _| {});
    follow_part(Reader::below("docs/concepts/queue.md", PLACEMENT), 1, |_, _| {});
    follow_part(Reader::below("docs/concepts/sandbox.md", ACCOUNTS), 0, |_, _| {});
    follow("docs/concepts/quotas.md", 0, |farm, _| drop(farm.cli(&["projects", "remove", "web"]).ok()));
}

#[test]
fn the_queue() {
    follow_part(Reader::above("docs/concepts/queue.md", PLACEMENT), 0, |farm, _| {
        let page = super::read("docs/concepts/queue.md");
        let tasks = page.split("```yaml\n").nth(1).unwrap().split("```").next().unwrap();
        std::fs::write(farm.work().join("tasks.yaml"), tasks).unwrap();
        farm.project("api");
        farm.cli(&["projects", "set", "web", "--", "claude"]).ok();
    });
}

#[test]
fn output_formats() {
    let farm = follow("docs/reference/output.md", 0, |farm, _| drop(farm.launch("web", &[], &["true"])));
    assert_ne!(farm.runner(&id_of(&farm, "web-1"))["state"], "pending");
}

#[test]
fn roles() {
    follow("docs/reference/roles.md", 0, |farm, page| {
        farm.project("api");
        let token = farm.token("user", &[]).display().to_string();
        farm.bare(&[
            "login",
            "--server",
            &farm.nodes[0].join_server(),
            "--token-file",
            &token,
            "--user",
            "guest",
        ])
        .ok();
        page.means("colleague", "guest");
    });
}

#[test]
fn pools_of_accounts() {
    follow("docs/concepts/budgets.md", 0, |farm, page| {
        page.typing(farm, "ANTHROPIC_API_KEY__", KEY);
        page.typing(farm, "OAUTH_TOKEN__", KEY);
    });
}

#[test]
fn runners() {
    let (farm, mut page) = (&mut Plan::default().start(), Reader::open("docs/concepts/runners.md"));
    page.means("/srv/web", &farm.work().display().to_string());
    page.through(farm, "stratavore launch");
    farm.await_runner(&id_of(farm, "web-1"), "running");
    page.through(farm, "stratavore send");
    eventually_true("the answer", SOON, || farm.cli(&["screen", "web-1"]).stdout.contains("42"));
    assert!(page.through(farm, "stratavore logs").contains("42"));
    page.finish(farm);
}

#[test]
fn sessions() {
    let (farm, mut page) = (&mut laptop(1), Reader::open("docs/concepts/sessions.md"));
    farm.laptop("echo notes >notes.md");
    page.through(farm, "stratavore launch");
    farm.await_session("web-1", "idle", |session| session["state"] == "idle");
    farm.turn("web-1", "run: echo flaky >report.html");
    farm.turn("web-1", "run: echo again >>report.html");
    page.through(farm, "stratavore kill");
    farm.await_session("web-1", "closed", |session| session["closed"] == true);
    page.finish(farm);
    assert_eq!(farm.laptop("cat report.html"), "flaky\nagain\n");
}

#[test]
fn sandboxes() {
    needs::require_programs(&["bwrap", "curl"]);
    follow_part(Reader::above("docs/concepts/sandbox.md", ACCOUNTS), 1, |farm, page| {
        // The task stays until the question has been shown. The name is never looked up, since nobody allows it.
        page.means("fix the flaky test", "run: curl -sm 1 -p example.org:443; sleep 600");
        page.through(farm, "stratavore launch");
        farm.await_question("web-1", "example.org:443");
        eventually_true("the record", SOON, || {
            farm.cli(&["sessions", "network", "web-1"]).stdout.contains("example.org")
        });
    });
}

#[test]
fn environments() {
    needs::require_programs(&["npm"]);
    follow("docs/concepts/environments.md", 1, |farm, _| {
        farm.laptop(
            r#"echo 'workspace: {setup: npm ci}' >.stratavore.yaml; echo node_modules >>.gitignore
            mkdir left-pad; echo '{"name": "left-pad", "version": "1.0.0"}' >left-pad/package.json
            echo '{"dependencies": {"left-pad": "file:left-pad"}}' >package.json
            printf 'offline=true\naudit=false\nupdate-notifier=false\n' >.npmrc; npm install --package-lock-only"#,
        );
    });
}

#[test]
fn the_inbox() {
    follow("docs/concepts/inbox.md", 1, |farm, page| {
        let session = farm.asking_script();
        let id = farm.ask(&session, "one");
        page.means("3f2a", &id);
        let watching = page.on_terminal(farm, "--watch");
        watching.shows("echo one");
        page.through(farm, "allow");
        farm.went_on_once(&session, &id, "one");
        page.means("7b1c", &farm.ask(&session, "two"));
        page.through(farm, "policy list");
        let policies = farm.cli(&["inbox", "policy", "list", "-o", "name"]).ok().stdout;
        page.means("9d4e", policies.lines().next().unwrap());
    });
}

#[test]
fn notifications() {
    let (bot, ntfy, mail, hook) = (Telegram::start(), Ntfy::start(), MailServer::start(), Webhook::start());
    follow("docs/guides/notifications.md", 0, |farm, page| {
        page.means("--chat 123456789", &format!("--chat 42 --url {}", bot.url));
        page.means("https://ntfy.example.org/farm", &ntfy.url);
        page.means("smtps://mail.example.org", &format!("'{}'", mail.url));
        page.means("https://example.org/hook", &hook.url);
        page.typing(farm, "add telegram", Telegram::TOKEN);
        page.typing(farm, "add ntfy", Ntfy::TOKEN);
        page.typing(farm, "add slack", &hook.url);
        page.typing(farm, "add email", MailServer::PASSWORD);
    });
    assert!(!bot.messages().is_empty());
}

#[test]
fn the_dashboard() {
    follow("docs/guides/top.md", 0, |farm, page| {
        drop(farm.launch("web", &[], &["true"]));
        page.on_terminal(farm, "stratavore top").shows("web-1");
        page.on_terminal(farm, "stratavore top web").shows("web-1");
    });
}

#[test]
fn similar_sessions() {
    let (farm, mut page) = (&mut Plan::default().agents(0).start(), Reader::open("docs/concepts/similar.md"));
    let [login, logout, invoice] = [
        ["Fix the login that fails after an hour", "The session cookie expired too early."],
        ["Clear the session cookie at logout", "The cookie is cleared, and the next login works."],
        ["Round the tax on invoices", "The tax is now rounded after the sum."],
    ]
    .map(|said| crate::sessions::like::import(farm, "web", said));
    page.means("web-1", &login);
    page.means("web-2", &logout);
    page.means("web-3", &invoice);
    assert!(page.through(farm, "--like").contains(&logout));
    assert!(page.finish(farm).contains(&login));
}
