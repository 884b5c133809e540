//! The steps that the commands take with one machine: ask for its facts, carry out a plan, and wait for the cluster to see it.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use stratavore_cli::destination::Destination;
use stratavore_proto::v1::{GetStatusResponse, HostState};
use tokio::time::Instant;

use super::facts::{Facts, Member, parse_endpoint};
use super::known::Known;
use super::plan::{self, Entry, Plan};
use super::release::Release;
use super::report::{self, Outcome};
use super::{Role, Scope, address, ssh};
use crate::app::App;
use crate::errors::{Exit, Failure, Result};
use crate::token::{HolderKind, TokenSpec, create_join_token};
use crate::{client, cluster_reads};

const FACTS: &str = include_str!("scripts/facts.sh");

/// How long a member may take to be ready, unless `--timeout` says otherwise.
const READY_TIMEOUT: Duration = Duration::from_secs(180);

const POLL_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Clone)]
pub(super) struct Machine {
    pub(super) destination: Destination,
    /// The name or address that ssh connects to.
    ssh_host: String,
    pub(super) facts: Facts,
}

/// What a plan has led to.
#[derive(Debug)]
pub(super) struct Applied {
    pub(super) member: Member,
    /// What a node advertises.
    pub(super) endpoint: Option<String>,
    /// What the installed program calls itself. A release may be numbered differently.
    version: String,
    result: &'static str,
    notes: Vec<String>,
}

impl Machine {
    pub(super) async fn inspect(destination: &Destination) -> Result<Self> {
        report::progress(destination.as_str(), "checking");
        let ssh_host = ssh::configured_host(destination).await;
        let script = ssh::assignments(&[("ssh_host", ssh_host.as_str())]) + FACTS;
        let with_sudo = false;
        let reply = Box::pin(ssh::ask(destination, with_sudo, &script)).await?;
        Ok(Self { destination: destination.clone(), ssh_host, facts: Facts::parse(&reply) })
    }

    pub(super) fn name(&self) -> &str {
        self.destination.as_str()
    }

    async fn resolve_here(&self) -> Vec<IpAddr> {
        let found = tokio::net::lookup_host((self.ssh_host.as_str(), 0)).await;
        found.into_iter().flatten().map(|address| address.ip()).collect()
    }

    pub(super) async fn own_address(&self) -> Result<String> {
        address::to_advertise(&self.facts, &self.ssh_host, &self.resolve_here().await)
    }

    /// The address that ssh dials, if that is translated on the way.
    pub(super) async fn public_address(&self) -> Option<&str> {
        address::translated(&self.facts, &self.ssh_host, &self.resolve_here().await)
    }

    /// Where the person might reach this machine's node, beginning with the `HOST:PORT` that it advertises.
    pub(super) async fn endpoints(&self, advertised: &str) -> Vec<String> {
        let mut endpoints = vec![advertised.to_owned()];
        let public = Vec::from_iter(self.public_address().await.map(str::to_owned));
        endpoints.extend(stratavore_join::translated_addresses(&public, &endpoints));
        endpoints
    }

    /// Runs a script that needs no input, with the rights and the variables of a role.
    pub(super) async fn ask(&self, role: Role, script: &str) -> Result<ssh::Reply> {
        let script = self.facts.variables(role) + script;
        Box::pin(ssh::ask(&self.destination, self.facts.needs_sudo(role), &script)).await
    }

    /// Installs or repairs a role. `app` is asked for a token if `entry` needs one.
    pub(super) async fn install(
        &self,
        app: &App,
        release: &Release,
        role: Role,
        entry: Entry,
    ) -> Result<Applied> {
        let mut offer = None;
        if plan::needs_programs(&self.facts, role) {
            plan::check_replaceable(&self.facts, role)?;
            offer = Some(Box::pin(release.offer(&self.facts, role)).await?);
        }
        self.apply(app, &plan::install(&self.facts, role, entry, offer.as_ref())).await
    }

    pub(super) async fn apply(&self, app: &App, plan: &Plan) -> Result<Applied> {
        let (role, known) = (plan.role, Known::of(app)?);
        if !plan.files.is_empty() {
            let megabytes = plan.bytes().div_ceil(1_000_000);
            report::progress(self.name(), &format!("copying the programs ({megabytes} MB)"));
        }
        let files: Vec<PathBuf> =
            plan.files.iter().chain(plan.entry.inputs()).map(|file| file.path.clone()).collect();
        let (script, with_sudo) = (plan.script(&self.facts), self.facts.needs_sudo(role));
        let last_lines = Box::pin(self.servers_and_token(app, plan));
        let reply = Box::pin(ssh::run(&self.destination, with_sudo, &script, &files, last_lines)).await?;
        let member = Member::parse(reply.get("member")).ok_or_else(|| {
            Failure::new(Exit::Generic, "cannot read its identity")
                .cause(format!("the files in {} are damaged", self.facts.data_directory(role)))
                .advise(format!("run there: {}", self.facts.scope(role).journal(role)))
        })?;
        known.remember(role, &member, &self.destination);
        let mut notes = Vec::new();
        if self.facts.scope(role) == Scope::User {
            notes.push(format!("it runs as a service of the user {}", self.facts.login));
        }
        notes.extend(reply.all("note").into_iter().map(str::to_owned));
        if reply.has("no_linger") {
            let login = &self.facts.login;
            notes.push(format!(
                "the service stops when {login} logs out; have root run there: loginctl enable-linger {login}"
            ));
        }
        let result = match plan.entry {
            Entry::Stay if plan.restarts => "upgraded",
            Entry::Stay if reply.has("changed") => "repaired",
            Entry::Stay => "unchanged",
            Entry::Restore { .. } => "restored",
            Entry::Found { .. } | Entry::Node { .. } | Entry::Host { .. } => "installed",
        };
        let version = reply.get("version").split(' ').nth(1).unwrap_or_default().to_owned();
        Ok(Applied { member, endpoint: parse_endpoint(reply.get("member")), version, result, notes })
    }

    /// The last lines of the script's input.
    async fn servers_and_token(&self, app: &App, plan: &Plan) -> Result<String> {
        let (holder_kind, labels) = match &plan.entry {
            Entry::Node { .. } => (HolderKind::Node, Vec::new()),
            Entry::Host { labels, .. } => (HolderKind::Host, labels.clone()),
            Entry::Found { .. } | Entry::Restore { .. } | Entry::Stay => return Ok(String::new()),
        };
        let spec = TokenSpec { holder_kind, roles: None, ttl: None, uses: None, labels, request_id: None };
        let (token, answer) = create_join_token(app, spec).await?;
        report::progress(self.name(), "joining");
        Ok(format!("{}\n{}\n", answer.join_addresses.join(","), token.reveal().as_str()))
    }

    /// Waits until the cluster sees the member at work.
    pub(super) async fn await_ready(&self, app: &App, role: Role, applied: Applied) -> Result<Outcome> {
        let Applied { member, version, result, notes, .. } = applied;
        // Only a restart makes sure that the program on the disk is the one that runs.
        let version = (result == "upgraded").then_some(version.as_str());
        let mut reached_index = None;
        let is_ready = |status: &GetStatusResponse| match role {
            Role::Host => ready_host(status, &member.id, version),
            Role::Node => {
                let newest = status.nodes.iter().map(|node| node.last_applied).max().unwrap_or_default();
                ready_node(status, &member.id, version, *reached_index.get_or_insert(newest))
            }
        };
        match await_status(app, is_ready).await {
            Ok(name) => {
                report::progress(self.name(), &format!("{} {name} is ready", role.word()));
                Ok(Outcome::new(self.name(), role, &name, result, notes).on(self))
            }
            Err(cause) => {
                notes.iter().for_each(|note| report::progress(self.name(), note));
                let ports = if role == Role::Node { "50051 to 50054" } else { "50052" };
                Err(Failure::new(Exit::Timeout, format!("the {} has not become ready", role.word()))
                    .cause(cause)
                    .advise(format!(
                        "check that the nodes' addresses can be reached at port {ports}, and run there: {}",
                        self.facts.scope(role).journal(role)
                    )))
            }
        }
    }
}

/// What a look at the cluster's status has found, or what is still lacking.
pub(super) type Seen<T> = std::result::Result<T, String>;

pub(super) async fn status(app: &App) -> Result<GetStatusResponse> {
    let stale = false;
    Box::pin(cluster_reads::fetch_status(app.client()?, stale, client::READ_TIMEOUT)).await
}

/// Looks at the cluster's status until `look` is content or the time is up.
pub(super) async fn await_status<T>(
    app: &App,
    mut look: impl FnMut(&GetStatusResponse) -> Seen<T>,
) -> Seen<T> {
    let (start, limit) = (Instant::now(), app.globals.timeout.unwrap_or(READY_TIMEOUT));
    loop {
        let seen =
            status(app).await.map_err(|failure| failure.render_one_line()).and_then(|status| look(&status));
        if seen.is_ok() || start.elapsed() >= limit {
            return seen;
        }
        tokio::time::sleep(POLL_PAUSE).await;
    }
}

fn ready_host(status: &GetStatusResponse, id: &str, version: Option<&str>) -> Seen<String> {
    let host = status.hosts.iter().find(|host| host.id == id).ok_or("the cluster does not list it")?;
    if host.state() != HostState::Ready || host.gateway.is_empty() {
        Err("its agent is not connected to a node".to_owned())
    } else if version.is_some_and(|version| version != host.agent_version) {
        Err(format!("its agent still has version {}", host.agent_version))
    } else {
        Ok(host.name.clone())
    }
}

fn ready_node(status: &GetStatusResponse, id: &str, version: Option<&str>, index: u64) -> Seen<String> {
    let node =
        status.nodes.iter().find(|node| node.id.to_string() == id).ok_or("the cluster does not list it")?;
    // The store of a node without a vote never counts as caught up.
    let awaits_store = version.is_some() && node.voter && node.store_catching_up;
    if !node.reachable {
        Err(format!("it does not answer at {}", node.address))
    } else if !node.quarantined.is_empty() {
        Err(node.quarantined.clone())
    } else if version.is_some_and(|version| version != node.version) {
        Err(format!("it still has version {}", node.version))
    } else if !status.quorum || node.last_applied < index || awaits_store {
        Err("it has not caught up with the other nodes".to_owned())
    } else {
        Ok(id.to_owned())
    }
}
