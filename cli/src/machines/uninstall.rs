//! `cluster uninstall`: removes what `cluster create` and `hosts add` have put on machines.

use std::process::ExitCode;

use clap::Args;
use stratavore_cli::destination::{self, Destination};
use stratavore_proto::v1::{GetStatusResponse, HostState};

use super::facts::Member;
use super::machine::{self, Machine};
use super::report::{self, Outcome};
use super::units::{self, Units};
use super::{Role, plan, ssh};
use crate::app::App;
use crate::errors::{Exit, Failure, Result};
use crate::term::prompt::confirm_or_abort;

const UNINSTALL: &str = concat!(include_str!("scripts/undo.sh"), include_str!("scripts/uninstall.sh"));

#[derive(Debug, Clone, Args)]
pub(crate) struct UninstallArgs {
    /// The machines, as you name them to ssh.
    #[arg(required = true, value_name = "[USER@]HOST", value_parser = Destination::parse)]
    machines: Vec<Destination>,
    /// Remove only this from a machine that is both.
    #[arg(long, value_enum)]
    role: Option<Role>,
    /// Also delete the data directory and the service's user. This cannot be undone.
    #[arg(long)]
    delete_data: bool,
    /// Go on although the cluster still has the member, or cannot be asked.
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation.
    #[arg(short = 'y', long)]
    yes: bool,
}

pub(crate) async fn run(app: &App, args: UninstallArgs) -> Result<ExitCode> {
    if !args.yes && (app.globals.no_input || !crate::term::is_interactive()) {
        return Err(Failure::usage("nothing was uninstalled")
            .cause("this command asks first, and cannot ask here")
            .advise("add --yes"));
    }
    // A host stores its sessions' last work on the nodes, so hosts go first.
    let roles = args.role.map_or_else(|| vec![Role::Host, Role::Node], |role| vec![role]);
    let status = if args.force { None } else { Some(machine::status(app).await) };
    let mut outcomes = Vec::new();
    let mut machines = Vec::new();
    for destination in destination::distinct(&args.machines) {
        let checked =
            Machine::inspect(&destination).await.map_err(|failure| (roles[0], failure)).and_then(|machine| {
                roles.iter().try_for_each(|role| {
                    check(&machine, *role, status.as_ref()).map_err(|failure| (*role, failure))
                })?;
                Ok(machine)
            });
        match checked {
            Ok(machine) => machines.push(machine),
            Err((role, failure)) => outcomes.push(Outcome::failed(destination.as_str(), role, &failure)),
        }
    }
    if !machines.is_empty() {
        confirm_or_abort(app, args.yes, &question(&args, &machines))?;
    }
    for role in roles {
        for machine in &machines {
            let removed = remove(machine, role, &args).await;
            outcomes.push(removed.unwrap_or_else(|failure| Outcome::failed(machine.name(), role, &failure)));
        }
    }
    report::print(app.output(), &outcomes)
}

fn question(args: &UninstallArgs, machines: &[Machine]) -> String {
    let names: Vec<&str> = machines.iter().map(Machine::name).collect();
    let roles = args.role.map_or("node and host", Role::word);
    let data = if args.delete_data { "delete the data for good" } else { "keep the data" };
    format!("Stop and uninstall any {roles} on {}, and {data}? [y/N] ", names.join(", "))
}

/// `status` is `None` with `--force`.
fn check(machine: &Machine, role: Role, status: Option<&Result<GetStatusResponse>>) -> Result<()> {
    plan::check_machine(&machine.facts, role)?;
    machine
        .facts
        .member(role)
        .zip(status)
        .map_or(Ok(()), |(member, status)| check_removed(member, role, status))
}

fn check_removed(member: &Member, role: Role, status: &Result<GetStatusResponse>) -> Result<()> {
    let unknown = |cause: String| {
        Failure::new(
            Exit::Conflict,
            format!("cluster {} may still need this {}", member.cluster, role.word()),
        )
        .cause(cause)
        .advise("select that cluster with --context, or add --force if you give it up")
    };
    let status = status.as_ref().map_err(|failure| unknown(failure.render_one_line()))?;
    if status.cluster_id != member.cluster {
        return Err(unknown(format!("the selected cluster is {}", status.cluster_id)));
    }
    let removal = match role {
        Role::Node => {
            let node = status.nodes.iter().find(|node| node.id.to_string() == member.id);
            node.map(|node| format!("cluster remove {}", node.id))
        }
        Role::Host => {
            let host =
                status.hosts.iter().find(|host| host.id == member.id && host.state() != HostState::Removed);
            host.map(|host| format!("hosts remove {}", host.name))
        }
    };
    let Some(removal) = removal else { return Ok(()) };
    Err(Failure::new(Exit::Conflict, format!("it is still a {} of the cluster", role.word()))
        .cause("the cluster counts on it; nothing was changed there")
        .advise(format!("run `stratavore {removal}` first, or add --force if you give up the whole cluster")))
}

async fn remove(machine: &Machine, role: Role, args: &UninstallArgs) -> Result<Outcome> {
    let facts = &machine.facts;
    let files: String =
        Units::built_in().files(facts, role).into_iter().map(|(path, _)| path + "\n").collect();
    let variables = ssh::assignments(&[
        ("files", &files),
        ("setup", &units::setup_path(facts)),
        ("login_home", &facts.home),
        ("deletes_data", if args.delete_data { "yes" } else { "" }),
    ]);
    let reply = machine.ask(role, &(variables + UNINSTALL)).await?;
    let result = if reply.has("changed") { "uninstalled" } else { "not installed" };
    Ok(Outcome::new(
        machine.name(),
        role,
        "",
        result,
        reply.all("note").into_iter().map(str::to_owned).collect(),
    ))
}
