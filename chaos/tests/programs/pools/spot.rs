//! Machines that are taken away, and machines that boot badly.

use std::fs;

use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::SessionFarm;

use super::{await_orders, await_words, calls, set_pool};

const WITH_CLAUDE: &str = r#"PATH=$PWD/bin:$PATH STRATAVORE_AGENT__PROGRAMS=git machine "$@""#;

fn farm() -> SessionFarm {
    let farm = SessionFarm::start(Plan::default(), 0);
    fs::create_dir(farm.path("bin")).unwrap();
    std::os::unix::fs::symlink(Binaries::scripted(), farm.path("bin/claude")).unwrap();
    farm.repository();
    farm
}

#[test]
fn a_session_goes_on_through_more_shutdowns_than_its_pool_has_places() {
    let farm = farm();
    set_pool(&farm, "--max 1 --idle 2s", WITH_CLAUDE);
    let name = farm.chat(&[]);
    for round in 0..2 {
        let host = text(&farm.turn(&name, &format!("run: echo {round} >>rounds")), "host");
        let order = text(&await_orders(&farm, &["serving"])[0], "id");
        let data = farm.path(&format!("machines/{order}/data"));
        run(farm
            .command(&farm.binaries().agent())
            .args(["stop", "--runners", "--shutdown", "--data-dir"])
            .arg(data))
        .ok();
        farm.await_session(&name, "on a new host", |session| {
            session["state"] == "idle" && session["host"] != host.as_str()
        });
        assert!(calls(&farm, "remove").contains(&order));
    }
    assert_eq!(farm.beside(&name, "cat rounds"), "0\n1\n");
}

#[test]
fn a_machine_that_boots_without_the_coding_agent_is_an_alarm_and_is_replaced() {
    let farm = farm();
    let script = format!(r#"if [ -e mended ]; then {WITH_CLAUDE}; else machine "$@"; fi"#);
    set_pool(&farm, "--max 1 --idle 1s", &script);
    drop(farm.launch(
        "web",
        &["--from", ".", "--name", "task", "--isolation=process"],
        &["claude", "-p", "say: done"],
    ));
    for line in ["status", "pools", "explain task"] {
        await_words(&farm, line, "lacks the program claude");
    }
    fs::write(farm.path("mended"), "").unwrap();
    farm.cli(&["wait", "task", "--propagate-exit", "--timeout", "2m"]).ok();
    assert!(!farm.cli(&["status"]).stdout.contains("lacks the program"));
}
