//! The scenario for what the third release added: pull requests, sandboxes, workflows and pools. It has a small cluster and a
//! record of its own, so that [`super::life`] needs neither sandboxes nor a forge.

pub mod pools;
pub mod pulls;
pub mod sessions;

use std::net::TcpListener;

use stratavore_test_forge::{Kind, TestForge};

use crate::binaries::Binaries;
use crate::eventually::{SOON, eventually_true};
use crate::farm::LocalFarm;
use crate::forge::ForgeFarm;
use crate::ports::Ports;
use crate::ran::Ran;
use crate::rest::{self, Rest};
use crate::sessions::SessionFarm;

use super::life::{self, HOSTS, Seen, address};

/// The name of the record, below the release's directory.
pub const DIRECTORY: &str = "automation";
/// The only host. It is recorded with a cordon, which keeps the queued work from starting.
pub const HOST: &str = HOSTS[0];
/// The nodes' configuration.
pub const BACKUPS: &str = "backup: {to: archive, password: made-up-password-of-the-backups}\n";

/// File names, each with the command whose output is recorded in that file.
pub const SHOWN: [(&str, &str); 8] = [
    ("forges.json", "forge"),
    ("pulls.json", "pr --all"),
    ("pools.json", "pools"),
    ("profiles.json", "profiles"),
    ("attempts.json", "sessions attempts part"),
    ("messages.json", "sessions messages boxed"),
    ("network.json", "sessions network boxed"),
    ("projects.json", "projects"),
];

/// Paths below `/api/v1/` that are read once.
const READ: [&str; 9] = [
    "forges",
    "pulls",
    "pools",
    "profiles",
    "environments",
    "projects",
    "sessions/whole",
    "sessions/boxed/messages",
    "sessions/part/attempts",
];

/// Starts one node and [`HOST`] from `programs`.
#[must_use]
#[track_caller]
pub fn found(programs: &Binaries) -> SessionFarm {
    let farm = life::empty(programs);
    life::configure(&farm, BACKUPS);
    start(farm)
}

#[track_caller]
pub(super) fn start(mut farm: SessionFarm) -> SessionFarm {
    farm.nodes[0].address = address(5);
    farm.init_node();
    farm.start_node();
    let data = farm.path("agent");
    farm.join_agent(HOST, &data);
    farm.start_agent(0);
    farm
}

/// Whether the connected [`HOST`] can start sandboxes on this machine.
#[must_use]
#[track_caller]
pub fn offers_sandboxes(farm: &LocalFarm) -> bool {
    let hosts = farm.cli(&["hosts", "-o", "json"]).ok().items("HostList");
    hosts
        .iter()
        .any(|host| host["name"] == HOST && host["features"].to_string().contains("isolation:sandbox"))
}

/// A cluster that has run the scenario, with what was observed.
#[derive(Debug)]
pub struct Scenario {
    pub farm: ForgeFarm,
    pub seen: Seen,
}

impl Scenario {
    /// Runs the scenario on the cluster of [`found`]. Afterwards no runner is running.
    ///
    /// # Panics
    /// When a command has an unexpected result.
    #[must_use]
    pub fn run(farm: SessionFarm) -> Self {
        let mut scenario = Self::with_forge(farm, Kind::GitHub, &[("README", "first\n")]);
        scenario.project_and_profiles();
        scenario.workflows();
        scenario.chats();
        scenario.connect_forge();
        scenario.pulls();
        scenario.removed_pools();
        scenario.farm.line(&format!("hosts cordon {HOST}"));
        scenario.waiting_message();
        scenario.working_pull();
        scenario.open_order();
        scenario.read_everything();
        scenario
    }

    /// Starts a forge with one repository that has `files`.
    pub(super) fn with_forge(farm: SessionFarm, kind: Kind, files: &[(&str, &str)]) -> Self {
        let listener = TcpListener::bind((address(9), Ports::free().grpc)).expect("a port for the forge");
        let forge = TestForge::start_at(kind, listener);
        let repo = forge.create_repo(pulls::PROJECT, files);
        Self { farm: ForgeFarm { farm, forge, repo }, seen: Seen::default() }
    }

    /// Runs a command that has to succeed, and records the fields that it prints. The arguments have no spaces.
    #[track_caller]
    pub(super) fn does(&mut self, command: &str, arguments: &str) -> Ran {
        self.gives(command, arguments, "")
    }

    /// Like [`Self::does`], with `input` on stdin.
    #[track_caller]
    pub(super) fn gives(&mut self, command: &str, arguments: &str, input: &str) -> Ran {
        let line = format!("-o json {command} {arguments}");
        let ran = self.farm.cli_with_input(&Vec::from_iter(line.split_whitespace()), input).ok();
        if let Err(error) = self.seen.shapes.add(command, &ran.stdout) {
            panic!("stdout is not JSON ({error}): {ran}");
        }
        ran
    }

    /// Checks that a command exits with `code`, and records the code under the description `what`.
    #[track_caller]
    pub(super) fn refused(&mut self, line: &str, code: i32, what: &str) {
        self.farm.cli(&Vec::from_iter(line.split_whitespace())).exits(code);
        self.seen.codes.insert(format!("{what}: {code}"));
    }

    #[track_caller]
    fn await_event(&self, kind: &str) {
        eventually_true(kind, SOON, || self.farm.events().iter().any(|event| event["type"] == kind));
    }

    fn read_everything(&mut self) {
        for (_, command) in SHOWN {
            self.does(command, "");
        }
        for (command, arguments) in [
            ("sessions", ""),
            ("sessions show", "boxed"),
            ("explain", "whole"),
            ("inbox", ""),
            ("tokens", "--by pr"),
            ("token create", "--role host --uses 3"),
            ("token list", ""),
            ("cluster prune", "--dry-run"),
            ("events", "--no-follow"),
        ] {
            self.does(command, arguments);
        }
        self.read_rest(&READ);
    }

    /// Records the fields of the answers for `paths` below `/api/v1/`.
    pub(super) fn read_rest(&mut self, paths: &[&str]) {
        let (_, token) = rest::api_token(&self.farm, "--as admin");
        let client = Rest::anonymous(&self.farm).bearing(&token);
        for path in paths {
            self.seen.answers.add_value(&format!("GET {path}"), &client.get(path).ok());
        }
    }
}
