//! The scenario for what release 0.4.0 added: results with evidence, outcomes, single sign-on, GitLab and backups with sessions.
//! Its cluster has no archive, because a backup leaves out the sessions that an archive has.

pub mod merge_requests;
pub mod sign_on;
pub mod tasks;

use std::fs;

use stratavore_test_forge::Kind;

use crate::binaries::Binaries;
use crate::eventually::{SOON, eventually_true};
use crate::farm::LocalFarm;
use crate::sessions::SessionFarm;

use self::sign_on::Site;
use super::automation::{self, Scenario};
use super::life;

/// The name of the record, below the release's directory.
pub const DIRECTORY: &str = "team";
/// The file that `cluster snapshot` wrote.
pub const SNAPSHOT: &str = "backup";
/// The directory with the encrypted scheduled backup.
const BACKUPS: &str = "backups";
/// The files that the record includes in addition to the cluster's data.
pub(super) const FILES: [&str; 5] = [SNAPSHOT, BACKUPS, sign_on::SITE, sign_on::COOKIES, sign_on::CONTEXTS];

/// File names, each with the command whose output is recorded in that file.
pub const SHOWN: [(&str, &str); 7] = [
    ("sessions.json", "sessions"),
    ("outcomes.json", "outcomes --by project,profile,model,week"),
    ("forges.json", "forge"),
    ("pulls.json", "pr --all"),
    ("projects.json", "projects"),
    ("secrets.json", "secrets"),
    ("users.json", "users"),
];

/// Paths below `/api/v1/` that are read once.
const READ: [&str; 6] = ["sessions", "outcomes", "forges", "pulls", "users", "sign-on"];

/// Returns the section of the node's configuration that names the scheduled backups.
#[must_use]
pub fn backup_configuration(farm: &LocalFarm) -> String {
    format!("backup: {{to: {}, password: made-up-password-of-the-backups}}\n", farm.path(BACKUPS).display())
}

/// Starts one node and one host from `programs`.
#[must_use]
#[track_caller]
pub fn found(programs: &Binaries) -> SessionFarm {
    let farm = life::empty(programs);
    life::configure_without_archive(&farm, "");
    automation::start(farm)
}

/// Runs the scenario on the cluster of [`found`]. Afterwards no runner is running.
///
/// # Panics
/// When a command has an unexpected result.
#[must_use]
pub fn run(farm: SessionFarm) -> Scenario {
    let mut scenario = Scenario::with_forge(farm, Kind::GitLab, &merge_requests::FILES);
    tasks::run(&mut scenario);
    merge_requests::run(&mut scenario);

    // A node takes its first scheduled backup at once, so backups are enabled only now that the sessions exist.
    let farm = &mut scenario.farm.farm;
    let site = Site::create(farm);
    fs::create_dir(farm.path(BACKUPS)).expect("make the directory for backups");
    farm.stop_node_at(0);
    life::configure_without_archive(farm, &(site.configuration() + &backup_configuration(farm)));
    farm.start_node();
    eventually_true("the scheduled backup", 2 * SOON, || {
        farm.metric(0, "stratavore_backup_newest_seconds").is_ok_and(|time| time > 0.0)
    });
    sign_on::run(&mut scenario, &site);

    for (_, command) in SHOWN {
        scenario.does(command, "");
    }
    scenario.read_rest(&READ);
    scenario.does("cluster snapshot", &format!("../{SNAPSHOT}"));
    scenario
}
