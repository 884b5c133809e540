//! Follows the tutorial on the local cluster of `stratavore up`, with the real Claude Code and the stub of its model.

use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::LocalFarm;
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::{KEY, SessionFarm, TIMEOUT, real_agent};

use super::path;
use super::reader::Reader;
use super::user::ends_with;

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
    run(farm.command(&demo).arg(farm.binaries().cli())).ok();
    // The harness looks at the cluster with this context, and the page uses the one that `up` has saved.
    let admin = farm.path("home/.local/state/stratavore/local/node-1/admin.yaml");
    std::fs::copy(admin, farm.path("admin.yaml")).unwrap();
    let farm = SessionFarm::around(farm);
    // These keep Claude Code's traffic and temporary files within the farm. The page stores the login itself.
    for (name, value) in farm.login() {
        if !name.starts_with("ANTHROPIC_") && !name.starts_with("OPEN") {
            farm.secret(&name, &value);
        }
    }
    farm.laptop("git config --global user.name You; git config --global user.email you@example.org");
    farm
}

#[test]
fn the_first_half_hour() {
    let (farm, mut page) = (&mut make_up(), Reader::open("docs/guides/tutorial.md"));
    page.is_admin = false;
    assert!(page.through(farm, "stratavore hosts").contains("agent-2"));
    page.through(farm, "stratavore wait");
    assert!(page.through(farm, "stratavore logs").contains("Hello from the farm"));

    page.typing(farm, "secrets set ANTHROPIC_API_KEY", KEY);
    page.means("target/release/stratavore-stub", "stratavore-stub");
    let stub = page.on_terminal(farm, "stratavore-stub");
    let url = eventually("the stub's URL", SOON, || {
        let lines = stub.grid().lines();
        lines.into_iter().find(|line| line.starts_with("http://127.0.0.1:")).ok_or("none")
    });
    page.typing(farm, "secrets set ANTHROPIC_BASE_URL", url.trim());

    page.through(farm, "mkdir");
    page.directory = Some(farm.path("home/shop"));
    page.through(farm, "--detach");
    farm.await_session("shop-1", "idle", |session| session["state"] == "idle");
    page.through(farm, "stratavore send");
    let question = farm.await_question("shop-1", "echo plums");
    page.means("3f2a", &question);
    let attached = page.on_terminal(farm, "stratavore attach");
    attached.shows("echo plums");
    ends_with(attached, b"\x1dd");
    assert!(page.through(farm, "stratavore inbox").contains("echo plums"));
    page.through(farm, "inbox answer");
    farm.await_turn("shop-1", 1);
    farm.await_session("shop-1", "idle", |session| session["state"] == "idle");
    assert!(page.through(farm, "sessions diff").contains("+plums"));

    page.through(farm, "stratavore move");
    farm.await_session("shop-1", "moved", |session| {
        session["host"] == "agent-2" && session["state"] == "idle"
    });
    assert!(page.through(farm, "stratavore exec").contains("apples\npears\nplums\n"));
    // A host reports usage only every two seconds.
    eventually_true("the turn to be billed", TIMEOUT, || {
        !farm.cli_until_ok(&["tokens", "-o", "json"]).items("UsageList").is_empty()
    });
    assert_eq!(page.through(farm, "git show"), "apples\npears\nplums\n");

    page.through(farm, "stratavore kill");
    farm.await_session("shop-1", "closed", |session| session["closed"] == true);
    page.finish(farm);
}
