//! Follows the README, the tutorial and the pages on `init` and `run` on the local cluster of `stratavore up`,
//! with the real Claude Code and the stub of its model.

use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::LocalFarm;
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::{KEY, SessionFarm, real_agent};

use super::path;
use super::reader::Reader;
use super::user::{BACKLOG, ends_with};

/// Does what `make up` does after the build, on ports of the test's own and with the coding agents on the `PATH`.
fn make_up() -> SessionFarm {
    let claude = real_agent("claude");
    let mut farm = LocalFarm::empty();
    let programs = format!("{}:{}", claude.parent().unwrap().display(), std::env::var("PATH").unwrap());
    farm.environment.push(("PATH".into(), programs.into()));
    // Asking the coding agents for their versions would cost each host a second.
    farm.environment.push(("STRATAVORE_AGENT__PROGRAMS".into(), "git".into()));
    farm.up(&["--nodes", "3", "--agents", "2"]).ok();
    let demo = path("chaos/demos/shell.sh").canonicalize().unwrap();
    let advice = run(farm.command(&demo).arg(farm.binaries().cli())).ok().stdout;
    let cli = farm.binaries().cli();
    let after_path = advice.split(cli.to_str().unwrap()).skip(1);
    let commands: Vec<_> = after_path.filter_map(|rest| rest.split_whitespace().next()).collect();
    assert_eq!(commands, ["run", "attach", "status", "down"], "{advice}");
    // The harness looks at the cluster with this context, and the page uses the one that `up` has saved.
    let admin = farm.path("home/.local/state/stratavore/local/node-1/admin.yaml");
    std::fs::copy(admin, farm.path("admin.yaml")).unwrap();
    let farm = SessionFarm::around(farm);
    // These keep Claude Code's traffic and temporary files within the farm. The page stores the login itself.
    for (name, value) in farm.login() {
        if !name.starts_with("ANTHROPIC_") && !name.starts_with("OPEN") {
            farm.cli(&["secrets", "set", &format!("{name}={value}"), "--plain"]).ok();
        }
    }
    farm.laptop("git config --global user.name You; git config --global user.email you@example.org");
    farm
}

#[test]
fn the_first_half_hour() {
    let (farm, mut page) = (&mut make_up(), Reader::open("docs/guides/tutorial.md"));
    page.is_admin = false;
    page.through(farm, "mkdir");
    page.directory = Some(farm.path("home/shop"));
    page.through(farm, "git add");

    page.typing(farm, "secrets set ANTHROPIC_API_KEY", KEY);
    page.means("target/release/stratavore-stub", "stratavore-stub");
    let stub = page.on_terminal(farm, "stratavore-stub");
    let url = eventually("the stub's URL", SOON, || {
        let lines = stub.grid().lines();
        lines.into_iter().find(|line| line.starts_with("http://127.0.0.1:")).ok_or("none")
    });
    page.typing(farm, "secrets set ANTHROPIC_BASE_URL", url.trim());

    let first = page.through(farm, "stratavore run");
    assert!(first.contains("shop-1: succeeded") && first.contains("passed: sh test.sh"), "{first}");
    assert_eq!(page.through(farm, "git show"), "apples\npears\nplums\n");
    assert!(page.through(farm, "stratavore hosts").contains("agent-2"));
    page.through(farm, "--detach");
    farm.await_session("shop-2", "idle", |session| session["state"] == "idle");
    page.through(farm, "stratavore send");
    let question = farm.await_question("shop-2", "echo quinces");
    page.means("3f2a", &question);
    let attached = page.on_terminal(farm, "stratavore attach");
    attached.shows("echo quinces");
    ends_with(attached, b"\x1dd");
    assert!(page.through(farm, "stratavore inbox").contains("echo quinces"));
    page.through(farm, "inbox answer");
    farm.await_turn("shop-2", 1);
    farm.await_session("shop-2", "idle", |session| session["state"] == "idle");
    assert!(page.through(farm, "sessions diff").contains("+quinces"));

    page.through(farm, "stratavore move");
    farm.await_session("shop-2", "moved", |session| {
        session["host"] == "agent-2" && session["state"] == "idle"
    });
    assert!(page.through(farm, "stratavore exec").contains("apples\npears\nquinces\n"));

    page.through(farm, "stratavore kill");
    farm.await_session("shop-2", "closed", |session| session["closed"] == true);
    page.finish(farm);
}

const PACKAGE: &str = r#"mkdir -p ~/web/test; cd ~/web; git init -qb main
echo '{"name": "web", "scripts": {"test": "node --test"}}' >package.json
echo '{"name": "web", "lockfileVersion": 3, "packages": {}}' >package-lock.json
printf 'audit=false\nupdate-notifier=false\n' >.npmrc
echo 'module.exports = (title) => title.toLowerCase();' >slug.js
echo 'require("assert").equal(require("../slug")("A"), "a");' >test/case.js
git add .; git commit -qm first"#;
pub(super) const FIX: &str = r#"run: sed -i 's/Case()/&.replace(\/ +\/g, "-")/' slug.js ;; run: sed 's/"A"/"A b"/; s/"a"/"a-b"/' test/case.js >test/spaces.js ;; say: Spaces now become hyphens, and a new test covers that."#;

fn in_a_package(mut page: Reader) -> (SessionFarm, Reader) {
    let farm = make_up();
    farm.secret("ANTHROPIC_API_KEY", KEY);
    farm.secret("ANTHROPIC_BASE_URL", &farm.stub.url());
    farm.laptop(PACKAGE);
    farm.stub.teach("slugs must not have spaces", FIX);
    page.is_admin = false;
    page.directory = Some(farm.path("home/web"));
    (farm, page)
}

#[test]
fn the_readme_examples() {
    let (mut farm, mut page) = in_a_package(Reader::above("README.md", BACKLOG));
    assert!(page.through(&mut farm, "stratavore run").contains("tests notice it? yes"));
    page.finish(&mut farm);
}

#[test]
fn the_page_on_init() {
    let (mut farm, page) = in_a_package(Reader::open("docs/guides/init.md"));
    assert!(page.finish(&mut farm).contains("wrote .stratavore.yaml"));
}

#[test]
fn the_page_on_run() {
    let (mut farm, mut page) = in_a_package(Reader::open("docs/guides/run.md"));
    farm.laptop("printf 'checks: npm test\\nquotas: {max_cost_per_task: 25}\\n' >~/web/.stratavore.yaml");
    assert!(page.through(&mut farm, "stratavore run").contains("web-1: succeeded"));
    page.finish(&mut farm);
}
