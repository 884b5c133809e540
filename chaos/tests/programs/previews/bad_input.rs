use std::fs;

use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::previews::Visitor;
use stratavore_chaos::sessions::TIMEOUT;

use super::{SERVER, farm_with, finish, live_runners, settings, visit, words};

const SILENT: &str =
    "import socket, time\nserver = socket.create_server(('127.0.0.1', 8000))\ntime.sleep(3000)\n";

#[track_caller]
pub(super) fn assert_fails(visitor: &mut Visitor, parts: &[&str]) {
    let page = visitor.settle();
    assert!(page.status >= 400 && page.text.contains(r#"<main data-preview="failed""#), "{page:?}");
    assert!(parts.iter().all(|part| page.text.contains(part)), "{parts:?}: {page:?}");
}

#[test]
fn a_server_that_does_not_start_shows_the_cause_the_log_and_the_next_step() {
    let farm = farm_with(SERVER);
    fs::write(farm.work().join("silent.py"), SILENT).unwrap();
    fs::write(farm.work().join("greeting"), "<b>from the log\n").unwrap();
    let cases = [
        ("exits", "exit 37", "exit status: 37"),
        ("elsewhere", "PORT=8123 python3 server.py", "listens on port 8123"),
        ("silent", "python3 silent.py", "did not answer"),
    ];
    // All start before the first is judged, since some fail only after a timeout.
    let started = cases.map(|(name, command, cause)| {
        let entries = format!("command: 'cat greeting; {command}', port: 8000, timeout: 20s");
        fs::write(farm.work().join(".stratavore.yaml"), settings(&entries)).unwrap();
        finish(&farm, name, ".", "echo first >version");
        let mut visitor = visit(&farm, name);
        visitor.reload();
        (visitor, cause)
    });
    for (mut visitor, cause) in started {
        assert_fails(&mut visitor, &[cause, "&lt;b&gt;from the log", ".stratavore.yaml"]);
    }
    eventually_true("the failed previews to free their slots", SOON, || live_runners(&farm) == 0);
}

#[test]
fn a_full_quota_and_a_deleted_session_each_show_a_page() {
    let farm = farm_with(&format!("{SERVER}, idle: 15s"));
    finish(&farm, "shop", ".", "echo first >version");
    let mut visitor = visit(&farm, "shop");
    assert_eq!(visitor.read("/version"), "first");
    let other = farm.running("web", &words("--workspace scratch"), &["sleep", "3000"]);
    eventually_true("the idle preview to stop", TIMEOUT, || live_runners(&farm) == 1);
    farm.cli(&words("quotas set web max-runners 1")).ok();
    assert_fails(&mut visitor, &["the quota is full", "quotas set"]);

    farm.cli(&["kill", &other]).ok();
    eventually_true("the preview to use the free slot", SOON, || visitor.settle().status == 200);
    farm.cli_until_ok(&words("sessions delete shop --yes"));
    eventually_true("the preview to end with its session", SOON, || visitor.reload().status == 404);
    assert_fails(&mut visitor, &["session", "Next:"]);
    eventually_true("its runner to end", SOON, || live_runners(&farm) == 0);
}
