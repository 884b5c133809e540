//! Tests previews with the applications in `chaos/previews`.

mod bad_input;
mod browser;
mod confinement;
mod laptop;
mod listing;
mod secrets;
mod servers;

use std::fs;

use serde_json::Value;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::forge::{ForgeFarm, preview};
use stratavore_chaos::previews::{Visitor, fixture, serve};
use stratavore_chaos::sessions::SessionFarm;
use stratavore_test_forge::Kind;

use crate::roles::words;

const SERVER: &str = "command: python3 server.py, port: 8000";

fn settings(entries: &str) -> String {
    format!("preview: {{{entries}}}\n")
}

/// The laptop has the plain application, whose file `version` says `base`.
fn farm_with(entries: &str) -> SessionFarm {
    stratavore_needs::require_programs(&["bwrap", "python3"]);
    let farm = SessionFarm::start(Plan::default(), 1);
    fs::copy(fixture("plain/server.py"), farm.work().join("server.py")).unwrap();
    fs::write(farm.work().join(".stratavore.yaml"), settings(entries)).unwrap();
    farm.laptop("echo base >version; echo '*.ignored' >.gitignore");
    farm.repository();
    farm.project("web");
    farm
}

/// Runs a script as a sandboxed session, and waits until its files are stored.
#[track_caller]
fn finish(farm: &SessionFarm, name: &str, dir: &str, script: &str) {
    let flags = ["--name", name, "--from", dir, "--isolation", "sandbox", "--no-tty"];
    drop(farm.launch("web", &flags, &["sh", "-ec", script]));
    closed(farm, name);
}

#[track_caller]
fn closed(farm: &SessionFarm, name: &str) -> Value {
    farm.await_session(name, "closed", |session| session["closed"] == true)
}

#[track_caller]
fn visit(farm: &SessionFarm, arguments: &str) -> Visitor {
    Visitor::new(&serve(farm, arguments))
}

fn live_runners(farm: &SessionFarm) -> usize {
    farm.runners()
        .iter()
        .filter(|runner| runner["state"] != "terminated" && runner["state"] != "failed")
        .count()
}

#[test]
fn the_links_of_a_pull_request_open_the_change_and_the_base() {
    preview::tell(&ForgeFarm::of_team_with(preview::plan(), Kind::Gitea, 1).0);
}
