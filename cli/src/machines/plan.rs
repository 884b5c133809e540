//! Decides from a machine's facts what is to be done there. Nothing here does any I/O.

use std::path::PathBuf;

use stratavore_adapter::shell::quote;

use super::facts::{CLI, Facts, Package, Rights};
use super::ssh::assignments;
use super::{Role, Scope, units};
use crate::errors::{Exit, Failure, Result};

const INSTALL: &str = include_str!("scripts/install.sh");
const ISOLATION: &str = include_str!("scripts/isolation.sh");

/// Room that has to remain beside the programs.
const SPARE_KIB: u64 = 16 * 1024;

/// How many times its own size a package takes, together with what is unpacked from it.
const PACKAGE_GROWTH: u64 = 5;

const GIT_MIN: [u32; 2] = [2, 39];

/// A file on this machine that can be sent to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Payload {
    pub(super) name: String,
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
    pub(super) checksum: String,
}

/// What a release has for one role on one machine.
#[derive(Debug, Clone)]
pub(super) struct Offer {
    pub(super) version: String,
    /// The role's program, or the package.
    pub(super) main: Payload,
    /// The command line, unless it is in the package.
    pub(super) cli: Option<Payload>,
    /// The person has named the release, and so may mean an older one.
    pub(super) is_named: bool,
}

impl Offer {
    fn record(&self) -> String {
        format!("{} {}", self.version, self.main.checksum)
    }
}

/// How a machine comes into the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Entry {
    Found {
        advertise: String,
    },
    Node {
        advertise: String,
    },
    Host {
        name: String,
        labels: Vec<(String, String)>,
    },
    /// It is a member already.
    Stay,
}

#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) role: Role,
    pub(super) files: Vec<Payload>,
    pub(super) entry: Entry,
    /// Restart the service even if it runs.
    pub(super) restarts: bool,
    /// What to record once the service runs, or an empty text.
    pub(super) record: String,
}

/// Refuses a machine that cannot have the role in any cluster.
pub(super) fn check_machine(facts: &Facts, role: Role) -> Result<()> {
    if facts.kernel != "Linux" {
        return Err(Failure::new(Exit::Conflict, format!("it runs {}", facts.kernel))
            .cause("nodes and hosts need Linux")
            .advise("name another machine"));
    }
    if !["x86_64", "aarch64"].contains(&facts.architecture.as_str()) {
        return Err(Failure::new(Exit::Conflict, format!("its architecture is {}", facts.architecture))
            .cause("releases are built for x86_64 and aarch64")
            .advise("build the programs there, and install them by hand as docs/guides/install.md says"));
    }
    if !facts.has_systemd {
        return Err(Failure::new(Exit::Conflict, "it does not run systemd")
            .cause("the programs are installed as services of systemd")
            .advise("join it by hand as docs/guides/install.md says, and start the program with the machine's own tools"));
    }
    if facts.member(role).is_none() && facts.system.service(role).is_locked {
        return Err(needs_root(facts, &format!("root has installed a {} there", role.word())));
    }
    Ok(())
}

fn needs_root(facts: &Facts, why: &str) -> Failure {
    Failure::new(Exit::Permission, format!("{} has no sudo without a password", facts.login))
        .cause(why)
        .advise("connect as root, or allow this user sudo without a password")
}

/// Refuses a machine that belongs to another cluster than `cluster`, or whose id is not among the role's `members`.
pub(super) fn check_membership(facts: &Facts, role: Role, cluster: &str, members: &[String]) -> Result<()> {
    let start_anew = |role: Role| {
        format!(
            "to give that up, stop {} there, delete {}, and run this command again",
            role.program(),
            facts.data_directory(role)
        )
    };
    for held in [Role::Node, Role::Host] {
        if let Some(member) = facts.member(held).filter(|member| member.cluster != cluster) {
            return Err(Failure::new(Exit::Conflict, "it belongs to another cluster")
                .cause(format!("it is a {} of cluster {}", held.word(), member.cluster))
                .advise(start_anew(held)));
        }
    }
    match facts.member(role) {
        Some(member) if !members.contains(&member.id) => {
            Err(Failure::new(Exit::Conflict, "it was removed from this cluster")
                .cause(format!("it still has the data of {} {}", role.word(), member.id))
                .advise(start_anew(role)))
        }
        _ => Ok(()),
    }
}

/// Whether [`install`] needs an offer. A member keeps the programs that it has: changing them is an upgrade.
pub(super) fn needs_programs(facts: &Facts, role: Role) -> bool {
    let present = &facts.installation(facts.scope(role)).checksums;
    let is_whole = present.contains_key(role.program()) && present.contains_key(CLI);
    !is_whole || (facts.member(role).is_none() && facts.package_of(role).is_none())
}

/// Refuses a machine whose programs this user cannot replace.
pub(super) fn check_replaceable(facts: &Facts, role: Role) -> Result<()> {
    let is_roots = facts.package_of(role).is_some() || facts.scope(role) == Scope::System;
    if is_roots && facts.rights == Rights::User {
        return Err(needs_root(facts, "only root can replace the programs that it has installed"));
    }
    if facts.package_of(role).is_some() && facts.scope(role) == Scope::User {
        return Err(Failure::new(Exit::Conflict, "cannot replace its programs")
            .cause("a user's service runs those of the system's package")
            .advise("install the package and restart the service by hand, as docs/guides/upgrade.md says"));
    }
    Ok(())
}

/// Plans a first installation, or the repair of one.
pub(super) fn install(facts: &Facts, role: Role, entry: Entry, offer: Option<&Offer>) -> Plan {
    let mut plan = Plan { role, files: Vec::new(), entry, restarts: false, record: String::new() };
    let Some(offer) = offer else { return plan };
    let present = &facts.installation(facts.scope(role)).checksums;
    let is_new = facts.member(role).is_none();
    let is_unused = facts.member(Role::Node).is_none() && facts.member(Role::Host).is_none();
    let is_wanted = |file: &Payload, may_replace: bool| {
        present.get(file.name.as_str()).is_none_or(|checksum| may_replace && *checksum != file.checksum)
    };
    if is_wanted(&offer.main, is_new) {
        plan.files.push(offer.main.clone());
    }
    // A member's service may still run an earlier program, which the next upgrade has to notice.
    if is_new {
        plan.record = offer.record();
    }
    plan.files.extend(offer.cli.iter().filter(|cli| is_wanted(cli, is_unused)).cloned());
    plan
}

/// Plans an upgrade. `None` means that the service runs this release already.
pub(super) fn upgrade(facts: &Facts, role: Role, offer: &Offer) -> Result<Option<Plan>> {
    let installation = facts.installation(facts.scope(role));
    let (recorded, record) = (&installation.service(role).record, offer.record());
    let version = recorded.split(' ').next().unwrap_or_default();
    if !offer.is_named && numbers(version) > numbers(&offer.version) {
        return Err(Failure::new(Exit::Conflict, format!("it has the newer release {version}"))
            .cause(format!("the programs beside this one are of release {}", offer.version))
            .advise("give --release with the release that it should run"));
    }
    let files: Vec<Payload> = if facts.package_of(role).is_some() {
        // One package serves both roles of a machine.
        let is_installed = installation.node.record == record || installation.host.record == record;
        if is_installed { Vec::new() } else { vec![offer.main.clone()] }
    } else {
        let differs =
            |file: &&Payload| installation.checksums.get(file.name.as_str()) != Some(&file.checksum);
        std::iter::once(&offer.main).chain(&offer.cli).filter(differs).cloned().collect()
    };
    let is_current = files.is_empty() && *recorded == record;
    Ok((!is_current).then_some(Plan { role, files, entry: Entry::Stay, restarts: true, record }))
}

fn numbers(version: &str) -> Vec<u32> {
    version.split('.').map_while(|part| part.parse().ok()).collect()
}

/// What the person should know about a machine that has its role.
pub(super) fn notes(facts: &Facts, role: Role) -> Vec<String> {
    let scope = facts.scope(role);
    let installation = facts.installation(scope);
    let git = installation.git.split(' ').nth(2).unwrap_or_default();
    let mut notes = Vec::new();
    if scope == Scope::User {
        notes.push(format!("it runs as a service of the user {}", facts.login));
    }
    match role {
        Role::Node if git.is_empty() => {
            notes.push("git is missing; the web page needs it for diffs".to_owned())
        }
        Role::Host if git.is_empty() => notes.push("git is missing; sessions need it".to_owned()),
        Role::Host if numbers(git).as_slice() < GIT_MIN.as_slice() => {
            notes.push(format!("git {git} is too old; sessions need {}.{}", GIT_MIN[0], GIT_MIN[1]));
        }
        Role::Node | Role::Host => {}
    }
    if role == Role::Node && !facts.has_tzdata {
        notes.push("tzdata is missing; schedules need it for time zones".to_owned());
    }
    if role == Role::Host && !installation.has_claude {
        let place = if scope == Scope::User { "~/.local/bin" } else { "/usr/local/bin" };
        notes.push(format!("Claude Code is missing; to use it, install claude in {place}"));
    }
    notes
}

impl Plan {
    pub(super) fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    /// The script that carries the plan out.
    pub(super) fn script(&self, facts: &Facts) -> String {
        let (role, scope) = (self.role, facts.scope(self.role));
        let bin = facts.installation(scope).bin.as_str();
        let (package, staging, growth) = match facts.package_of(role) {
            Some(Package::Deb) => ("deb", "/var/tmp", PACKAGE_GROWTH),
            Some(Package::Rpm) => ("rpm", "/var/tmp", PACKAGE_GROWTH),
            None => ("", bin, 1),
        };
        let (entry, option) = match &self.entry {
            Entry::Found { advertise } => ("init", format!("--advertise={advertise}")),
            Entry::Node { advertise } => ("join", format!("--advertise={advertise}")),
            Entry::Host { name, .. } => ("join", format!("--name={name}")),
            Entry::Stay => ("", String::new()),
        };
        let records = match scope {
            Scope::System => "/usr/local/share/stratavore".to_owned(),
            Scope::User => format!("{}/.local/share/stratavore", facts.home),
        };
        let files: Vec<String> = self
            .files
            .iter()
            .map(|file| format!("{} {} {}\n", file.name, file.bytes, file.checksum))
            .collect();
        let flag = |is_set: bool| if is_set { "yes" } else { "" };
        let variables = assignments(&[
            ("scope", scope.word()),
            ("program", role.program()),
            ("bin", bin),
            ("data", &facts.data_directory(role)),
            ("member_file", if role == Role::Node { "node.json" } else { "agent.json" }),
            ("records", &records),
            ("record", &self.record),
            ("package", package),
            ("staging", staging),
            ("files", &files.concat()),
            ("needed_kib", &(self.bytes() / 1024 * growth + SPARE_KIB).to_string()),
            ("entry", entry),
            ("option", &option),
            ("restarts", flag(self.restarts)),
            ("replaces_units", flag(self.restarts || self.entry != Entry::Stay)),
            ("journal", &scope.journal(role)),
            ("setup", &units::setup_path(facts)),
        ]);
        let units: Vec<String> = units::files(facts, role)
            .into_iter()
            .chain(units::setup_file(facts, role))
            .map(|(path, text)| format!("put_unit {} {}\n", quote(&path), quote(&text)))
            .collect();
        format!("{variables}write_units() {{\n:\n{}}}\n{ISOLATION}{INSTALL}", units.concat())
    }
}
