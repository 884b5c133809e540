//! Decides from a machine's facts what is to be done there. Nothing here does any I/O.

use std::path::PathBuf;

use stratavore_adapter::shell::quote;
use stratavore_cli::destination::without_port;
use stratavore_join::with_default_port;

use super::facts::{CLI, Facts, Rights};
use super::ssh::assignments;
use super::units::{self, Units};
use super::{Role, Scope};
use crate::errors::{Exit, Failure, Result};

const INSTALL: &str = concat!(
    include_str!("scripts/packages.sh"),
    include_str!("scripts/isolation.sh"),
    include_str!("scripts/undo.sh"),
    include_str!("scripts/node.sh"),
    include_str!("scripts/install.sh")
);

/// Room that has to remain beside the programs.
const SPARE_KIB: u64 = 16 * 1024;

/// How many times its own size a package takes, together with what is unpacked from it.
const PACKAGE_GROWTH: u64 = 5;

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
    /// `None` if they are in the package.
    pub(super) units: Option<Units>,
    /// The person has named the release, and so may mean an older one.
    pub(super) is_named: bool,
}

impl Offer {
    fn record(&self, role: Role) -> String {
        let units = self.units.as_ref().map(|units| format!(" {}", units.checksum(role)));
        format!("{} {}{}", self.version, self.main.checksum, units.unwrap_or_default())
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
    Restore {
        advertise: String,
        /// Of `stratavored restore`, which runs in the directory that has `inputs`.
        options: Vec<String>,
        inputs: Vec<Payload>,
    },
    /// It is a member already.
    Stay,
}

impl Entry {
    /// The files that are sent after the programs.
    pub(super) fn inputs(&self) -> &[Payload] {
        if let Self::Restore { inputs, .. } = self { inputs } else { &[] }
    }

    fn advertised_host(&self) -> Option<String> {
        match self {
            Self::Found { advertise } | Self::Node { advertise } | Self::Restore { advertise, .. } => {
                Some(without_port(&with_default_port(advertise, 0)).to_owned())
            }
            Self::Host { .. } | Self::Stay => None,
        }
    }

    /// The program's command, and its options.
    fn command(&self) -> (&'static str, Vec<String>) {
        match self {
            Self::Found { advertise } => ("init", vec![format!("--advertise={advertise}")]),
            Self::Node { advertise } => ("join", vec![format!("--advertise={advertise}")]),
            Self::Host { name, .. } => ("join", vec![format!("--name={name}")]),
            Self::Restore { advertise, options, .. } => {
                ("restore", options.iter().cloned().chain([format!("--advertise={advertise}")]).collect())
            }
            Self::Stay => ("", Vec::new()),
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) role: Role,
    pub(super) files: Vec<Payload>,
    units: Units,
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
            "to give that up, run `stratavore cluster uninstall MACHINE --role {} --delete-data`, and then this command again",
            role.word()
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
    let units = offer.and_then(|offer| offer.units.clone()).unwrap_or_else(Units::built_in);
    let mut plan = Plan { role, files: Vec::new(), units, entry, restarts: false, record: String::new() };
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
        plan.record = offer.record(role);
    }
    plan.files.extend(offer.cli.iter().filter(|cli| is_wanted(cli, is_unused)).cloned());
    plan
}

/// Plans an upgrade. `None` means that the service runs this release already.
pub(super) fn upgrade(facts: &Facts, role: Role, offer: &Offer) -> Result<Option<Plan>> {
    let installation = facts.installation(facts.scope(role));
    let (recorded, record) = (&installation.service(role).record, offer.record(role));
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
    let units = offer.units.clone().unwrap_or_else(Units::built_in);
    Ok((!is_current).then_some(Plan { role, files, units, entry: Entry::Stay, restarts: true, record }))
}

pub(super) fn numbers(version: &str) -> Vec<u32> {
    version.split('.').map_while(|part| part.parse().ok()).collect()
}

impl Plan {
    pub(super) fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    /// The script that carries the plan out.
    pub(super) fn script(&self, facts: &Facts) -> String {
        let (role, scope) = (self.role, facts.scope(self.role));
        let bin = facts.installation(scope).bin.as_str();
        let is_packaged = facts.package_of(role).is_some();
        let growth = if is_packaged { PACKAGE_GROWTH } else { 1 };
        let (entry, options) = self.entry.command();
        let flag = |is_set: bool| if is_set { "yes" } else { "" };
        let variables = assignments(&[
            ("member_file", if role == Role::Node { "node.json" } else { "agent.json" }),
            ("record", &self.record),
            ("staging", if is_packaged { "/var/tmp" } else { bin }),
            ("files", &listing(&self.files)),
            ("inputs", &listing(self.entry.inputs())),
            ("needed_kib", &(self.bytes() / 1024 * growth + SPARE_KIB).to_string()),
            ("entry", entry),
            ("advertised", &self.entry.advertised_host().unwrap_or_default()),
            ("is_upgrade", flag(self.restarts)),
            ("replaces_units", flag(self.restarts || self.entry != Entry::Stay)),
            ("journal", &scope.journal(role)),
            ("setup", &units::setup_path(facts)),
        ]);
        let units: Vec<String> = self
            .units
            .files(facts, role)
            .into_iter()
            .map(|(path, text)| format!("put_unit {} {}\n", quote(&path), quote(&text)))
            .collect();
        let options: Vec<String> = options.iter().map(|option| format!(" {}", quote(option))).collect();
        format!(
            "{}{variables}write_units() {{\n:\n{}}}\nwith_options() {{ \"$@\"{}; }}\n{INSTALL}",
            facts.variables(role),
            units.concat(),
            options.concat()
        )
    }
}

/// The lines by which the script receives files.
fn listing(files: &[Payload]) -> String {
    let lines: Vec<String> =
        files.iter().map(|file| format!("{} {} {}\n", file.name, file.bytes, file.checksum)).collect();
    lines.concat()
}
