//! `hosts add`: makes machines hosts of the selected cluster.

use std::process::ExitCode;

use clap::Args;
use futures::StreamExt;
use stratavore_cli::destination::{self, Destination};
use stratavore_proto::v1::{GetStatusResponse, HostState};

use super::machine::{self, Machine};
use super::plan::{self, Entry};
use super::release::Release;
use super::report::{self, Outcome};
use super::tools::InstallArg;
use super::{PARALLEL, ReleaseArg, Role, address, readiness};
use crate::app::App;
use crate::args::value;
use crate::errors::{Failure, Result};

#[derive(Debug, Clone, Args)]
pub(crate) struct AddArgs {
    /// The machines, as you name them to ssh.
    #[arg(required = true, value_name = "[USER@]HOST", value_parser = Destination::parse)]
    machines: Vec<Destination>,
    #[command(flatten)]
    source: ReleaseArg,
    #[command(flatten)]
    tools: InstallArg,
    /// A label for the hosts that join.
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = value::parse_key_value)]
    labels: Vec<(String, String)>,
    /// The name of a single host in the cluster; by default the first part of HOST.
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
}

pub(crate) async fn run(app: &App, args: AddArgs) -> Result<ExitCode> {
    let destinations = destination::distinct(&args.machines);
    if args.name.is_some() && destinations.len() > 1 {
        return Err(Failure::usage("--name is for one machine")
            .cause("two hosts cannot have the same name")
            .advise("add the machines one at a time, or omit --name"));
    }
    let status = machine::status(app).await?;
    let release = Release::open(&args.source).await?;
    let (name, labels) = (args.name.as_deref(), &args.labels[..]);
    let joining = Joining { status: &status, release: &release, name, labels };
    let mut outcomes = joining.add_all(app, &destinations).await;
    Box::pin(readiness::complete(app, &args.tools, &mut outcomes)).await?;
    report::print(app.output(), &outcomes)
}

/// What all machines of one command have in common.
pub(super) struct Joining<'a> {
    pub(super) status: &'a GetStatusResponse,
    pub(super) release: &'a Release,
    pub(super) name: Option<&'a str>,
    pub(super) labels: &'a [(String, String)],
}

impl Joining<'_> {
    pub(super) async fn add_all(&self, app: &App, destinations: &[Destination]) -> Vec<Outcome> {
        let adding = destinations.iter().map(|destination| async move {
            let added = Box::pin(add(app, self, destination)).await;
            added.unwrap_or_else(|failure| Outcome::failed(destination.as_str(), Role::Host, &failure))
        });
        futures::stream::iter(adding).buffered(PARALLEL).collect().await
    }
}

async fn add(app: &App, joining: &Joining<'_>, destination: &Destination) -> Result<Outcome> {
    let Joining { status, release, name, labels } = *joining;
    let machine = Machine::inspect(destination).await?;
    let facts = &machine.facts;
    let present = status.hosts.iter().filter(|host| host.state() != HostState::Removed);
    let members: Vec<String> = present.map(|host| host.id.clone()).collect();
    plan::check_machine(facts, Role::Host)?;
    plan::check_membership(facts, Role::Host, &status.cluster_id, &members)?;
    let entry = if facts.member(Role::Host).is_some() {
        Entry::Stay
    } else {
        let name = name.map_or_else(|| address::host_name(destination, facts), str::to_owned);
        Entry::Host { name, labels: labels.to_vec() }
    };
    let applied = machine.install(app, release, Role::Host, entry).await?;
    machine.await_ready(app, Role::Host, applied).await
}
