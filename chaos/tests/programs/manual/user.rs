//! Runs the examples of the README and of the user's pages in `docs/guides/`, with the real Claude Code.

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::ports::Ports;
use stratavore_chaos::receivers::Telegram;
use stratavore_chaos::rest::{Rest, device_link};
use stratavore_chaos::sessions::{KEY, SessionFarm, TIMEOUT};
use stratavore_chaos::terminal::Terminal;
use stratavore_test_forge::{CiState, TestForge};

use super::reader::Reader;
use super::tutorial::FIX;

/// The README's examples need a forge from this heading on.
pub(super) const BACKLOG: &str = "## From a backlog to pull requests";

/// Starts a farm whose simulated laptop has a repository for the project `web`, with uncommitted work.
pub(super) fn laptop(hosts: usize) -> SessionFarm {
    let farm = SessionFarm::with_real_agents(Plan::default(), hosts);
    farm.laptop("echo 'project: {name: web}' >.stratavore.yaml");
    farm.repository();
    farm.laptop("echo uncommitted >draft");
    farm
}

#[track_caller]
pub(super) fn ends_with(mut terminal: Terminal, keys: &[u8]) {
    terminal.type_bytes(keys);
    assert!(terminal.wait().success(), "{}", terminal.grid());
}

/// Sends a message in the terminal of `web-1` that makes the agent change a file, and detaches.
#[track_caller]
fn work_in(farm: &SessionFarm, terminal: Terminal) {
    farm.await_session("web-1", "idle", |session| session["state"] == "idle");
    terminal.shows("Claude Code");
    terminal.type_bytes(b"hello farm");
    terminal.shows("hello farm");
    terminal.type_bytes(b"\r");
    farm.await_turn("web-1", 1);
    farm.beside("web-1", "echo second >>README");
    ends_with(terminal, b"\x1dd");
}

#[test]
fn from_a_laptop_to_the_farm_and_back() {
    let (farm, mut page) = (&mut laptop(1), Reader::open("docs/guides/laptop-to-farm.md"));
    page.typing(farm, "secrets set", KEY);
    let launch = page.on_terminal(farm, "launch --from");
    work_in(farm, launch);
    let attached = page.on_terminal(farm, "stratavore attach");
    attached.shows("Heard: ");
    ends_with(attached, b"\x1dd");
    page.through(farm, "stratavore kill");
    farm.await_session("web-1", "closed", |session| session["closed"] == true);
    page.through(farm, "stratavore resume");
    farm.await_turn("web-1", 2);
    farm.add_host();
    page.through(farm, "stratavore move");
    farm.await_session("web-1", "moved", |session| session["host"] == "host-1" && session["state"] == "idle");
    page.through(farm, "stratavore pull");
    assert_eq!(
        farm.laptop("git show stratavore/web-1:README stratavore/web-1:draft"),
        "first\nsecond\nuncommitted\n"
    );
    let printed = page.through(farm, "sessions import");
    let imported = printed.split_whitespace().find(|word| word.starts_with("web-")).unwrap();
    page.means("web-3f2a", imported);
    assert!(farm.said(imported, "transcript", "person").iter().any(|said| said.contains("hello farm")));
    page.finish(farm);
}

/// Follows the page until it has connected a repository with these files.
fn connected(page: &mut Reader, files: &[(&str, &str)]) -> ForgeFarm {
    let (farm, forge) = (SessionFarm::with_real_agents(Plan::default(), 1), TestForge::gitea());
    let repo = forge.create_repo("web", files);
    page.means("https://git.example.com/owner/web.git", &repo.git_url());
    let mut all = ForgeFarm { farm, forge, repo };
    page.typing(&mut all.farm, "secrets set", KEY);
    for (name, value) in all.stub.environment() {
        all.cli_with_input(&["secrets", "set", &name, "--project", "web"], &value).ok();
    }
    page.typing(&mut all.farm, "forge connect", &all.forge.token());
    all.line("forge set web --poll 1s");
    all
}

#[test]
fn the_readmes_backlog() {
    let files = [
        (".stratavore.yaml", "checks: node --test\n"),
        ("slug.js", "module.exports = (title) => title.toLowerCase();\n"),
        ("test/case.js", "require(\"assert\").equal(require(\"../slug\")(\"A\"), \"a\");\n"),
    ];
    let mut page = Reader::below("README.md", BACKLOG);
    let mut all = connected(&mut page, &files);
    all.line("forge set web --ci-wait 1ms");
    let add = |name: &str, body: &str, expected: &str| {
        format!(
            r#"run: echo 'module.exports = (title) => {body};' >{name}.js ;; run: echo 'require("assert").equal(require("../{name}")("A b"), {expected});' >test/{name}.js"#
        )
    };
    // The second test expects the spaces that the first change removes.
    let issues = [
        ("Slugs must not have spaces", FIX.to_owned()),
        ("Link to posts", add("link", r#"encodeURI(require("./slug")(title))"#, r#""a%20b""#)),
        ("Count words", add("words", r#"title.split(" ").length"#, "2")),
    ];
    let [slugs, links, words] = issues.map(|(title, script)| all.assign(title, &script).1);
    for (one, other) in [(&slugs, &links), (&links, &slugs)] {
        all.await_pull(one, "ready", &format!("fails together with #{}", all.await_ready(other).number));
    }
    all.await_pull(&words, "ready", "passes on main");
    assert_eq!(page.finish(&mut all.farm).matches("fails together").count(), 2);
}

#[test]
fn from_an_issue_to_a_pull_request() {
    let mut page = Reader::open("docs/guides/pull-request.md");
    let mut all = connected(&mut page, &[("README", "first\n")]);
    let (_, name) = all.assign("Add a licence", "run: echo MIT >LICENSE");
    all.await_pull(&name, "draft", "");
    all.repo.post_ci(&all.repo.pulls()[0].head, "test", CiState::Passed, "");
    all.await_ready(&name);
    assert!(page.through(&mut all.farm, "stratavore pr").contains("Add a licence"));
    page.finish(&mut all.farm);
}

#[test]
fn a_budget() {
    let (farm, mut page) = (&mut laptop(1), Reader::open("docs/guides/budget.md"));
    let session = farm.chat(&[]);
    page.through(farm, "budget status");
    farm.cli(&["budget", "set", "--scope", "project:web", "daily", "1"]).ok();
    // The host allows turns until it has received the new budget, so retry.
    eventually_true("the session to be parked", TIMEOUT, || {
        let turns = farm.session(&session)["turns"].as_u64();
        farm.say(&session, "hello");
        let is_parked = |shown: &serde_json::Value| shown["state"] == "parked";
        is_parked(&farm.await_session(&session, "parked or done with its turn", |shown| {
            is_parked(shown) || shown["turns"].as_u64() > turns
        }))
    });
    assert!(page.through(farm, "--state parked").contains(&session));
    page.through(farm, "daily 80M");
    farm.await_session(&session, "idle", |session| session["state"] == "idle");
    // A host reports usage only every two seconds.
    eventually_true("the turn to be billed", TIMEOUT, || {
        !farm.cli(&["tokens", "-o", "json"]).items("UsageList").is_empty()
    });
    page.finish(farm);
    assert!(farm.laptop("cat bill.csv").lines().count() > 1);
}

#[test]
fn answering_from_the_phone() {
    let address = format!("127.0.0.1:{}", Ports::free().grpc);
    let plan =
        Plan::default().configured(&format!("web: {{listen: '{address}', url: 'http://{address}'}}\n"));
    let (farm, mut page) =
        (&mut SessionFarm::with_real_agents(plan, 1), Reader::open("docs/guides/phone.md"));
    let bot = Telegram::start();
    page.means("--chat 123456789", &format!("--chat 42 --url {}", bot.url));
    page.typing(farm, "notify add telegram", Telegram::TOKEN);
    let session = farm.asking_script();
    let id = farm.ask(&session, "one");
    bot.press(&bot.question("echo one"), "allow");
    assert_eq!(farm.went_on_once(&session, &id, "one")["answered_through"], "message");

    assert!(page.through(farm, "ui --phone").contains(&address));
    let link = device_link(farm, &farm.admin_context());
    drop(Rest::plain(&format!("http://{address}")).admitted(&link));
    let devices = farm.cli(&["users", "devices", "-o", "name"]).ok().stdout;
    page.means("5f3a9c01", devices.lines().next().unwrap());
    page.finish(farm);
}
