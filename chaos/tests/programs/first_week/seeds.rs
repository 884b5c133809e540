//! The first commands of the product's original guide, as they are written there.

use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::sessions::SessionFarm;

use super::words;

#[test]
fn a_project_whose_name_resembles_a_command_is_offered() {
    let farm = LocalFarm::start();
    let first = farm.terminal(&["myproject"], 24, 140);
    first.shows("a similar command exists: project");
    first.type_bytes(b"y\n");
    first.receives("attached to myproject-1");
}

#[test]
fn a_model_a_token_limit_or_a_claude_section_mean_claude_code_where_no_command_is_named() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.laptop("mkdir -p ../disk-0/work");
    farm.cli(&words("new my-project")).ok();
    let agent_of = |line: &str| {
        let runner = farm.cli(&words(&format!("{line} -o json"))).ok().items("RunnerList").remove(0);
        let agent = runner["session"].as_str().map(|session| text(&farm.session(session), "agent"));
        drop(farm.cli(&["kill", &text(&runner, "id")]));
        agent
    };
    assert_eq!(agent_of("launch my-project"), None);
    assert_eq!(agent_of("my-project --model claude-3-opus").unwrap(), "claude");
    assert_eq!(agent_of("my-project --token-limit 100000").unwrap(), "claude");
    farm.laptop("printf 'claude:\\n  model: claude-3-sonnet\\n' >.stratavore.yaml");
    assert_eq!(agent_of("launch my-project").unwrap(), "claude");
    assert_eq!(agent_of("launch my-project --agent command"), None);
}

#[test]
fn daemon_starts_and_stops_a_cluster_on_this_machine() {
    let farm = LocalFarm::empty();
    let ports = farm.ports().flags();
    farm.bare(&[words("daemon start"), ports.iter().map(String::as_str).collect()].concat()).ok();
    assert!(farm.bare(&words("daemon status -o json")).ok().stdout.contains("\"quorum\""));
    farm.bare(&words("token create --role user")).ok().says(&["your admin credentials"]);
    farm.bare(&words("daemon stop")).ok();
    farm.leaves_no_process();
}

#[test]
fn a_resumed_task_says_where_it_was_and_that_it_waits_for_a_line() {
    let farm = SessionFarm::start(Plan::default(), 1);
    drop(farm.launch(
        "web",
        &["--from", ".", "--isolation=process"],
        &["claude", "-p", "say: All is mended."],
    ));
    farm.await_session("web-1", "closed", |session| session["closed"] == true);
    let terminal = farm.terminal(&words("resume web-1"), 24, 140);
    terminal.shows("the last answer ended with: All is mended.");
    terminal.shows("type a message");
}
