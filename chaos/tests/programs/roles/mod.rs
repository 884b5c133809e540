//! Tests which requests each role (viewer, developer, operator, admin) may make.

mod colleagues;
mod people;
mod rest;
mod spending;
mod table;
mod variables;

use std::path::PathBuf;

use stratavore_chaos::farm::LocalFarm;
use stratavore_chaos::ran::{Ran, run};

/// Logs in a user with a token created with `options`, and returns their context file (saved login).
pub(super) fn person(farm: &LocalFarm, name: &str, options: &str) -> PathBuf {
    let (token, file) = (farm.token("user", &words(options)), farm.path(&format!("{name}.yaml")));
    let line = format!(
        "login --user {name} --server {} --token-file {} --config {}",
        farm.nodes[0].join_server(),
        token.display(),
        file.display()
    );
    farm.bare(&words(&line)).ok();
    file
}

#[track_caller]
fn by(farm: &LocalFarm, name: &str, line: &str) -> Ran {
    run(&mut farm.cli_command_as(&farm.path(&format!("{name}.yaml")), &words(line)))
}

pub(super) fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Creates a project with the running session `NAME-1`, and returns the session's id.
fn project_with_session(farm: &LocalFarm, name: &str) -> String {
    farm.project(name);
    let runner = farm.running(
        name,
        &words("--workspace scratch -e KEY=hunter2"),
        &["sh", "-c", "echo ready; exec cat"],
    );
    farm.terminal(&["attach", "--observe", &runner], 24, 80).shows("ready");
    farm.runner(&runner)["session"].as_str().unwrap().to_owned()
}
