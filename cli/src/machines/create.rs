//! `cluster create`: makes machines the nodes of a new cluster, and logs the person in as its admin. A second run finds that
//! cluster on the machines and completes it.

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::Args;
use futures::future::join_all;
use stratavore_cli::destination::{self, Destination};
use stratavore_proto::v1::GetStatusResponse;

use super::add::Joining;
use super::known::{FOUNDING, Known, Machines};
use super::login::{self, load_contexts, log_in, parse_context_name, refuse_taken_name};
use super::machine::{self, Applied, Machine};
use super::plan::{self, Entry};
use super::release::Release;
use super::report::{self, Outcome};
use super::tools::InstallArg;
use super::{ReleaseArg, Role, advertise, readiness};
use crate::app::App;
use crate::errors::{Failure, Result};
use crate::view;

#[derive(Debug, Clone, Args)]
pub(crate) struct CreateArgs {
    /// One, three or five machines, as you name them to ssh.
    #[arg(required = true, value_name = "[USER@]HOST", value_parser = Destination::parse)]
    machines: Vec<Destination>,
    /// Then make these machines hosts, as `hosts add` does.
    #[arg(long, value_name = "[USER@]HOST", value_delimiter = ',', value_parser = Destination::parse)]
    hosts: Vec<Destination>,
    #[command(flatten)]
    source: ReleaseArg,
    #[command(flatten)]
    tools: InstallArg,
    /// The address at which the other nodes reach a machine; by default its own, or its public one if they reach only that.
    #[arg(long, value_name = "HOST=ADDRESS", value_parser = parse_advertise)]
    advertise: Vec<(String, String)>,
    /// Name of the context to write; by default the first 8 digits of the cluster's id.
    #[arg(long, value_name = "CONTEXT", value_parser = parse_context_name)]
    name: Option<String>,
}

impl CreateArgs {
    fn address_of(&self, machine: &Machine) -> Option<&str> {
        let given = self.advertise.iter().rfind(|(host, _)| is_meant(host, &machine.destination));
        given.map(|(_, address)| address.as_str())
    }
}

fn parse_advertise(text: &str) -> std::result::Result<(String, String), String> {
    let parts = text.split_once('=').filter(|(host, address)| !host.is_empty() && !address.is_empty());
    let (host, address) = parts.ok_or("write HOST=ADDRESS")?;
    Ok((host.to_owned(), address.to_owned()))
}

fn is_meant(host: &str, destination: &Destination) -> bool {
    host == destination.as_str() || host == destination.host()
}

pub(crate) async fn run(app: &App, args: CreateArgs) -> Result<ExitCode> {
    let named = destination::distinct(&args.machines);
    if let Some((host, _)) =
        args.advertise.iter().find(|(host, _)| !named.iter().any(|one| is_meant(host, one)))
    {
        return Err(Failure::usage(format!("--advertise names {host}"))
            .cause("that is none of the machines")
            .advise("write --advertise HOST=ADDRESS with one of the machines as HOST"));
    }
    let (release, known) = (Release::open(&args.source).await?, Known::of(app)?);
    let (mut machines, mut outcomes) = (Vec::new(), Vec::new());
    for (destination, inspected) in named.iter().zip(join_all(named.iter().map(Machine::inspect)).await) {
        match inspected.and_then(|machine| plan::check_machine(&machine.facts, Role::Node).map(|()| machine))
        {
            Ok(machine) => machines.push(machine),
            Err(failure) => outcomes.push(Outcome::failed(destination.as_str(), Role::Node, &failure)),
        }
    }
    let found: Vec<(&str, Option<&str>)> = machines
        .iter()
        .map(|machine| {
            (machine.name(), machine.facts.member(Role::Node).map(|member| member.cluster.as_str()))
        })
        .collect();
    let logins: Vec<String> =
        load_contexts(app)?.contexts.into_values().map(|context| context.cluster_id).collect();
    let existing = existing_cluster(&named, &found, &known.load(), &logins);
    refuse_taken_name(app, args.name.as_deref(), existing.as_deref())?;
    for machine in machines.iter().filter(|_| existing.is_some()) {
        args.address_of(machine).map_or(Ok(()), |given| advertise::check_unchanged(machine, given))?;
    }
    let nodes = machines.iter().map(|machine| machine.destination.clone()).collect();
    let creation = Creation { args: &args, release: &release, nodes };
    let hosts = destination::distinct(&args.hosts);
    let not_begun =
        || hosts.iter().map(|host| Outcome::new(host.as_str(), Role::Host, "", "not begun", Vec::new()));
    let Some((cluster, first)) = Box::pin(creation.start(app, existing, &mut machines, &mut outcomes)).await
    else {
        outcomes.extend(not_begun());
        return report::print(app.output(), &outcomes);
    };
    known.edit(FOUNDING, |founding| founding.created_with.clear());
    known.edit(&cluster, |known| known.created_with = named.iter().map(ToString::to_string).collect());
    let context = Box::pin(log_in(app, args.name.as_ref(), &cluster, first.as_ref())).await?;
    let app = &App::new(app.globals.with_context(&context));
    // The other members of an earlier run may be needed for a quorum, so they are repaired before anything is waited for.
    let (members, others): (Vec<Machine>, Vec<Machine>) = machines.into_iter().partition(|machine| {
        machine.facts.member(Role::Node).is_some_and(|member| member.cluster == cluster)
    });
    let first = async {
        let (machine, applied) = first?;
        Some(outcome(&machine, machine.await_ready(app, Role::Node, applied).await))
    };
    let repairs = join_all(members.iter().map(|machine| creation.repair(app, machine)));
    let (first, repaired) = tokio::join!(Box::pin(first), repairs);
    outcomes.extend(first.into_iter().chain(repaired));
    let status = machine::status(app).await;
    outcomes.extend(join_all(others.iter().map(|machine| creation.join(app, machine, &status))).await);
    if let Ok(status) = &status {
        Box::pin(conclude(app, &context, &cluster, &outcomes)).await?;
        // The hosts are given the addresses that were just stored.
        let app = &App::new(app.globals.clone());
        let joining = Joining { status, release: &release, name: None, labels: &[] };
        outcomes.extend(joining.add_all(app, &hosts).await);
        Box::pin(readiness::complete(app, &args.tools, &mut outcomes)).await?;
        if hosts.is_empty() && status.hosts.is_empty() {
            view::print_message("next: stratavore hosts add HOST");
        }
    } else {
        outcomes.extend(not_begun());
    }
    report::print(app.output(), &outcomes)
}

/// The cluster that an earlier run has begun, or that the person wants to enlarge by naming one of its nodes first. `found` has
/// the usable machines, each with the cluster that it is a node of, and `logins` the clusters that the person has a context for.
pub(super) fn existing_cluster(
    named: &[Destination],
    found: &[(&str, Option<&str>)],
    known: &BTreeMap<String, Machines>,
    logins: &[String],
) -> Option<String> {
    let first = named.first()?.as_str();
    for (name, cluster) in found.iter().filter_map(|(name, cluster)| Some((*name, (*cluster)?))) {
        let is_own = known.contains_key(cluster) || logins.iter().any(|login| login == cluster);
        let was_founding = known.get(FOUNDING).is_some_and(|founding| founding.created_with == [name]);
        if (name == first && is_own) || was_founding {
            return Some(cluster.to_owned());
        }
    }
    // A node that cannot be asked now must not lead to a second cluster.
    let is_silent = |node: &String| {
        named.iter().any(|one| one.as_str() == node) && !found.iter().any(|(name, _)| name == node)
    };
    let (cluster, _) = known.iter().find(|(cluster, machines)| {
        machines.created_with.iter().any(|name| name == first)
            && (found.iter().any(|(_, of)| *of == Some(cluster.as_str()))
                || machines.nodes.values().any(is_silent))
    })?;
    Some(cluster.clone())
}

fn outcome(machine: &Machine, result: Result<Outcome>) -> Outcome {
    result.unwrap_or_else(|failure| Outcome::failed(machine.name(), Role::Node, &failure))
}

struct Creation<'a> {
    args: &'a CreateArgs,
    release: &'a Release,
    /// All machines that are, or are to become, nodes.
    nodes: Vec<Destination>,
}

impl Creation<'_> {
    /// Starts the first node that can be started, and takes it and those that fail out of `machines`. Returns the cluster's id.
    async fn start(
        &self,
        app: &App,
        existing: Option<String>,
        machines: &mut Vec<Machine>,
        outcomes: &mut Vec<Outcome>,
    ) -> Option<(String, Option<(Machine, Applied)>)> {
        if let Some(cluster) = existing {
            let is_member = |machine: &Machine| {
                machine.facts.member(Role::Node).is_some_and(|member| member.cluster == cluster)
            };
            let Some(at) = machines.iter().position(is_member) else { return Some((cluster, None)) };
            let machine = machines.remove(at);
            return match machine.install(app, self.release, Role::Node, Entry::Stay).await {
                Ok(applied) => Some((cluster, Some((machine, applied)))),
                Err(failure) => {
                    outcomes.push(outcome(&machine, Err(failure)));
                    Some((cluster, None))
                }
            };
        }
        while !machines.is_empty() {
            let machine = machines.remove(0);
            match Box::pin(self.found(app, &machine)).await {
                Ok(applied) => return Some((applied.member.cluster.clone(), Some((machine, applied)))),
                Err(failure) => outcomes.push(outcome(&machine, Err(failure))),
            }
            // It may have founded the cluster before it failed, and then the next one must not found another.
            let was_free = machine.facts.member(Role::Node).is_none();
            let again = if was_free { Machine::inspect(&machine.destination).await.ok() } else { None };
            if again.is_some_and(|again| again.facts.member(Role::Node).is_some()) {
                let rest = machines.drain(..);
                outcomes.extend(
                    rest.map(|left| Outcome::new(left.name(), Role::Node, "", "not begun", Vec::new())),
                );
            }
        }
        None
    }

    async fn found(&self, app: &App, machine: &Machine) -> Result<Applied> {
        // Any cluster that it belongs to is another one.
        plan::check_membership(&machine.facts, Role::Node, "", &[])?;
        let advertise = self.address(machine).await?;
        advertise::check_reachable(machine, &advertise).await?;
        // If the answer is lost, the next run has to recognise the cluster as the person's own.
        Known::of(app)?.edit(FOUNDING, |founding| founding.created_with = vec![machine.name().to_owned()]);
        machine.install(app, self.release, Role::Node, Entry::Found { advertise }).await
    }

    async fn repair(&self, app: &App, machine: &Machine) -> Outcome {
        let repair = async {
            let applied = machine.install(app, self.release, Role::Node, Entry::Stay).await?;
            machine.await_ready(app, Role::Node, applied).await
        };
        outcome(machine, Box::pin(repair).await)
    }

    async fn join(&self, app: &App, machine: &Machine, status: &Result<GetStatusResponse>) -> Outcome {
        let join = async {
            let status = status.as_ref().map_err(Failure::clone)?;
            plan::check_membership(&machine.facts, Role::Node, &status.cluster_id, &[])?;
            let advertise = self.address(machine).await?;
            let applied = machine.install(app, self.release, Role::Node, Entry::Node { advertise }).await?;
            machine.await_ready(app, Role::Node, applied).await
        };
        outcome(machine, Box::pin(join).await)
    }

    async fn address(&self, machine: &Machine) -> Result<String> {
        advertise::choose(machine, self.args.address_of(machine), &self.nodes).await
    }
}

/// Waits for the nodes' votes, and stores their addresses in the context.
async fn conclude(app: &App, context: &str, cluster: &str, outcomes: &[Outcome]) -> Result<()> {
    let have_votes = |status: &GetStatusResponse| {
        let reachable = status.nodes.iter().filter(|node| node.reachable).count();
        let voters = status.nodes.iter().filter(|node| node.voter).count();
        // Nodes get their votes in pairs.
        if voters + 1 >= reachable.min(5) {
            Ok(())
        } else {
            Err(format!("only {voters} nodes have a vote so far"))
        }
    };
    if let Err(lack) = machine::await_status(app, have_votes).await {
        view::print_message(&lack);
    }
    let nodes = machine::status(app).await?.nodes;
    let machines: Vec<_> = outcomes.iter().filter_map(|outcome| outcome.ready(Role::Node)).collect();
    login::store_endpoints(app, &nodes, &machines).await?;
    if nodes.len().is_multiple_of(2) {
        view::print_message("the number of nodes is even, so one has no vote until another joins");
    }
    let user = &app.target()?.context.user;
    view::print_message(&format!("logged in to cluster {cluster} as {user} (context {context})"));
    Ok(())
}
