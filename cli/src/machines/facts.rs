//! What a machine is and has, as `scripts/facts.sh` reports it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::Deserialize;

use super::ssh::{Reply, assignments};
use super::{Role, Scope};

/// The name of the command line's program, which every machine gets too: runners call it.
pub(super) const CLI: &str = "stratavore";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Rights {
    Root,
    /// sudo works without a password.
    Sudo,
    #[default]
    User,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Package {
    Deb,
    Rpm,
}

/// A node's or a host's place in a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) cluster: String,
    pub(super) id: String,
}

impl Member {
    /// Reads `node.json` or `agent.json`.
    pub(super) fn parse(json: &str) -> Option<Self> {
        #[derive(Deserialize)]
        struct Identity {
            cluster_id: String,
            node_id: Option<u64>,
            host_id: Option<String>,
        }
        let Identity { cluster_id, node_id, host_id } = serde_json::from_str(json).ok()?;
        Some(Self { cluster: cluster_id, id: host_id.or_else(|| node_id.map(|id| id.to_string()))? })
    }
}

/// The `HOST:PORT` of the API that a `node.json` advertises.
pub(super) fn parse_endpoint(json: &str) -> Option<String> {
    let file: serde_json::Value = serde_json::from_str(json).ok()?;
    let port = u16::try_from(file["ports"]["grpc"].as_u64()?).ok()?;
    Some(stratavore_join::with_default_port(file["advertise"].as_str()?, port))
}

/// What there is of one role in one scope.
#[derive(Debug, Clone, Default)]
pub(super) struct Service {
    pub(super) member: Option<Member>,
    /// What a node advertises.
    pub(super) endpoint: Option<String>,
    /// It has a data directory that this user may not read.
    pub(super) is_locked: bool,
    /// The version and checksum with which these commands last started it, or an empty text.
    pub(super) record: String,
}

/// What there is in one scope.
#[derive(Debug, Clone, Default)]
pub(super) struct Installation {
    /// The directory of the programs.
    pub(super) bin: String,
    /// The checksums of the programs that are there and run.
    pub(super) checksums: BTreeMap<&'static str, String>,
    pub(super) node: Service,
    pub(super) host: Service,
}

impl Installation {
    fn parse(reply: &Reply, scope: Scope) -> Self {
        let key = |name: &str| format!("{}.{name}", scope.word());
        let of = |program: &str, name: &str| key(&format!("{program}.{name}"));
        let service = |role: Role| Service {
            member: Member::parse(reply.get(&of(role.program(), "member"))),
            endpoint: parse_endpoint(reply.get(&of(role.program(), "member"))),
            is_locked: reply.has(&of(role.program(), "locked")),
            record: reply.get(&of(role.program(), "record")).to_owned(),
        };
        let checksums = [CLI, Role::Node.program(), Role::Host.program()]
            .into_iter()
            .map(|program| (program, reply.get(&of(program, "sum")).to_owned()))
            .filter(|(_, checksum)| !checksum.is_empty());
        Self {
            bin: reply.get(&key("bin")).to_owned(),
            checksums: checksums.collect(),
            node: service(Role::Node),
            host: service(Role::Host),
        }
    }

    pub(super) fn service(&self, role: Role) -> &Service {
        match role {
            Role::Node => &self.node,
            Role::Host => &self.host,
        }
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Facts {
    /// As `uname -s` says.
    pub(super) kernel: String,
    pub(super) architecture: String,
    pub(super) hostname: String,
    pub(super) login: String,
    pub(super) home: String,
    pub(super) rights: Rights,
    pub(super) has_systemd: bool,
    /// Its settings may give a node another port than the default.
    pub(super) sets_port: bool,
    pub(super) package: Option<Package>,
    /// The machine's end of the ssh connection.
    pub(super) reached_at: Option<IpAddr>,
    pub(super) addresses: Vec<IpAddr>,
    /// What the name that ssh connected to means on the machine.
    pub(super) resolved: Vec<IpAddr>,
    pub(super) system: Installation,
    pub(super) user: Installation,
}

impl Facts {
    pub(super) fn parse(reply: &Reply) -> Self {
        let address = |word: &str| word.parse::<IpAddr>().ok().map(|address| address.to_canonical());
        let addresses =
            |key: &str| -> Vec<IpAddr> { reply.get(key).split_whitespace().filter_map(address).collect() };
        Self {
            kernel: reply.get("system").to_owned(),
            architecture: reply.get("architecture").to_owned(),
            hostname: reply.get("hostname").to_owned(),
            login: reply.get("user").to_owned(),
            home: reply.get("home").to_owned(),
            rights: match reply.get("rights") {
                "root" => Rights::Root,
                "sudo" => Rights::Sudo,
                _ => Rights::User,
            },
            has_systemd: reply.has("systemd"),
            sets_port: reply.has("sets_port"),
            package: match reply.get("package") {
                "deb" => Some(Package::Deb),
                "rpm" => Some(Package::Rpm),
                _ => None,
            },
            reached_at: reply.get("connection").split_whitespace().nth(2).and_then(address),
            addresses: addresses("addresses"),
            resolved: addresses("resolved"),
            system: Installation::parse(reply, Scope::System),
            user: Installation::parse(reply, Scope::User),
        }
    }

    pub(super) fn installation(&self, scope: Scope) -> &Installation {
        match scope {
            Scope::System => &self.system,
            Scope::User => &self.user,
        }
    }

    pub(super) fn member(&self, role: Role) -> Option<&Member> {
        self.installation(self.scope(role)).service(role).member.as_ref()
    }

    /// Where a role is installed, or else where it would be.
    pub(super) fn scope(&self, role: Role) -> Scope {
        let is_in = |installation: &Installation| installation.service(role).member.is_some();
        if is_in(&self.user) || (self.rights == Rights::User && !is_in(&self.system)) {
            Scope::User
        } else {
            Scope::System
        }
    }

    /// The kind of package that a role's programs come from, if they do.
    pub(super) fn package_of(&self, role: Role) -> Option<Package> {
        self.package.filter(|_| self.installation(self.scope(role)).bin == "/usr/bin")
    }

    pub(super) fn needs_sudo(&self, role: Role) -> bool {
        self.scope(role) == Scope::System && self.rights == Rights::Sudo
    }

    /// The variables that tell a script where a role is installed.
    pub(super) fn variables(&self, role: Role) -> String {
        let scope = self.scope(role);
        let under = |system: &str, user: &str| match scope {
            Scope::System => system.to_owned(),
            Scope::User => format!("{}/{user}", self.home),
        };
        let package = match self.package_of(role) {
            Some(Package::Deb) => "deb",
            Some(Package::Rpm) => "rpm",
            None => "",
        };
        assignments(&[
            ("scope", scope.word()),
            ("program", role.program()),
            ("account", role.account()),
            ("package", package),
            ("bin", &self.installation(scope).bin),
            ("data", &self.data_directory(role)),
            ("records", &under("/usr/local/share/stratavore", ".local/share/stratavore")),
            ("settings", &under("/etc/stratavore", ".config/stratavore")),
        ])
    }

    pub(super) fn data_directory(&self, role: Role) -> String {
        match (self.scope(role), role) {
            (Scope::System, Role::Node) => "/var/lib/stratavore".to_owned(),
            (Scope::System, Role::Host) => "/var/lib/stratavore-agent".to_owned(),
            (Scope::User, _) => format!("{}/.local/state/stratavore/{}", self.home, role.word()),
        }
    }
}
