//! `cluster upgrade`: finds every member's machine, and then upgrades the nodes one at a time and after them the hosts.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use futures::StreamExt;
use futures::future::join_all;
use stratavore_cli::destination::{self, Destination};
use stratavore_proto::release::{self, OLDEST_CLUSTER_VERSION, OLDEST_SUPPORTED};
use stratavore_proto::v1::{GetStatusResponse, HostState};

use super::facts::Member;
use super::known::Known;
use super::machine::{self, Machine};
use super::plan::{self, Plan};
use super::release::Release;
use super::report::{self, Outcome};
use super::upgrade_backup::{Backup, Moment};
use super::upgrade_maintenance::UpgradeMaintenance;
use super::{PARALLEL, ReleaseArg, Role, tools};
use crate::app::App;
use crate::client::{Unsupported, is_unsupported_host};
use crate::errors::{Exit, Failure, Result};
use crate::view;

/// A refusal names at most this many hosts.
const NAMES_MAX: usize = 10;

const CONFIRM: &str = concat!(include_str!("scripts/undo.sh"), include_str!("scripts/confirm.sh"));
const GO_BACK: &str = concat!(include_str!("scripts/undo.sh"), include_str!("scripts/go-back.sh"));

#[derive(Debug, Clone, Args)]
pub(crate) struct UpgradeArgs {
    /// Where ssh reaches members that it does not reach as they were installed, nor by their address or name.
    #[arg(value_name = "[USER@]HOST", value_parser = Destination::parse)]
    machines: Vec<Destination>,
    #[command(flatten)]
    source: ReleaseArg,
    /// Write the backup to this file; by default it replaces the last upgrade's, in `backups` beside the contexts.
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,
    /// Finalize once every machine is upgraded. There is no way back after that.
    #[arg(long)]
    pub(crate) finalize: bool,
}

/// A node or a host that has to be found.
#[derive(Debug)]
struct Sought {
    role: Role,
    member: Member,
    /// A node's id or a host's name.
    name: String,
    /// Where it might be, the likeliest first.
    guesses: Vec<Destination>,
    /// The upgrade is complete without it, since machines of its kind come and go.
    is_ephemeral: bool,
}

#[derive(Debug)]
struct Step {
    name: String,
    machine: Machine,
    plan: Plan,
}

/// An upgrade that is planned and has changed nothing yet.
#[derive(Debug)]
pub(crate) struct Upgrade {
    cluster: String,
    /// The steps' files are in its temporary directory.
    release: Release,
    nodes: Vec<Step>,
    hosts: Vec<Step>,
    outcomes: Vec<Outcome>,
    is_stopped: bool,
    left_out: usize,
    /// Whether a node runs the release already.
    is_continued: bool,
}

/// The machines that have been asked.
type Inspected = Vec<(Destination, Result<Machine>)>;

impl Upgrade {
    pub(crate) async fn prepare(app: &App, args: &UpgradeArgs) -> Result<Self> {
        let status = machine::status(app).await?;
        let (release, known) = (Release::open(&args.source).await?, Known::of(app)?);
        check_releases(&status, release.version())?;
        let sought = members(&status, &known);
        let inspected = search(&args.machines, &sought).await;
        let mut upgrade = Self {
            cluster: status.cluster_id,
            release,
            nodes: Vec::new(),
            hosts: Vec::new(),
            outcomes: Vec::new(),
            is_stopped: false,
            left_out: 0,
            is_continued: false,
        };
        for (destination, machine) in
            inspected.iter().filter(|(destination, _)| args.machines.contains(destination))
        {
            let failure = match machine {
                Ok(machine) if sought.iter().any(|one| one.is_on(machine)) => continue,
                Ok(machine) => no_member(machine),
                Err(failure) => failure.clone(),
            };
            upgrade.outcomes.push(Outcome::failed(destination.as_str(), Role::Host, &failure));
        }
        for one in &sought {
            let planned = match one.find(&inspected) {
                Some(machine) => {
                    known.remember(one.role, &one.member, &machine.destination);
                    Box::pin(upgrade.plan(one, machine))
                        .await
                        .map_err(|failure| (machine.name().to_owned(), failure))
                }
                None if one.is_ephemeral => {
                    let note = "ssh does not reach it; give the new release to the machines that its pool or fleet creates next";
                    upgrade.outcomes.push(Outcome::new(
                        &one.name,
                        one.role,
                        &one.name,
                        "left out",
                        vec![note.into()],
                    ));
                    upgrade.left_out += 1;
                    continue;
                }
                None => Err((format!("{} {}", one.role.word(), one.name), one.not_found(&inspected))),
            };
            if let Err((machine, failure)) = planned {
                upgrade.outcomes.push(Outcome::failed(&machine, one.role, &failure));
                // Nodes come first, and all of them are needed.
                upgrade.is_stopped |= one.role == Role::Node;
            }
        }
        Ok(upgrade)
    }

    async fn plan(&mut self, sought: &Sought, machine: &Machine) -> Result<()> {
        let (facts, role) = (&machine.facts, sought.role);
        plan::check_machine(facts, role)?;
        plan::check_replaceable(facts, role)?;
        match plan::upgrade(facts, role, &self.release.offer(facts, role).await?)? {
            None => {
                self.is_continued |= role == Role::Node;
                self.outcomes.push(Outcome::new(machine.name(), role, &sought.name, "unchanged", Vec::new()))
            }
            Some(plan) => {
                let steps = if role == Role::Node { &mut self.nodes } else { &mut self.hosts };
                steps.push(Step { name: sought.name.clone(), machine: machine.clone(), plan });
            }
        }
        Ok(())
    }

    /// The backup to take first, or `None` if nothing is going to change.
    pub(crate) fn backup(&self, app: &App, args: &UpgradeArgs) -> Result<Option<Backup>> {
        if self.is_stopped || (self.nodes.is_empty() && self.hosts.is_empty()) {
            return Ok(None);
        }
        let moment = if self.is_continued { Moment::During } else { Moment::Before };
        Backup::prepare(app, &self.cluster, moment, args.backup.as_deref()).map(Some)
    }

    /// Takes the steps, and returns whether every member runs the release now.
    pub(crate) async fn carry_out(&mut self, app: &App) -> bool {
        let (nodes, hosts) = (std::mem::take(&mut self.nodes), std::mem::take(&mut self.hosts));
        // One host tries the release before several do.
        let (trial, others) = hosts.split_at(hosts.len().min(1));
        let mut maintenance = UpgradeMaintenance::default();
        for steps in nodes.chunks(1).chain(trial.chunks(1)).chain(others.chunks(PARALLEL)) {
            if self.is_stopped {
                self.outcomes.extend(steps.iter().map(|step| {
                    Outcome::new(step.machine.name(), step.plan.role, &step.name, "not begun", Vec::new())
                }));
                continue;
            }
            Box::pin(maintenance.prolong(app)).await;
            let version = self.release.version();
            let taken = join_all(steps.iter().map(|step| step.take(app, version))).await;
            for (step, outcome) in steps.iter().zip(taken) {
                // A host that failed before its restart works as before, and holds up no other.
                self.is_stopped |= outcome.exit == Exit::Timeout
                    || (outcome.exit != Exit::Ok && step.plan.role == Role::Node);
                self.outcomes.push(outcome);
            }
        }
        Box::pin(maintenance.end(app)).await;
        let is_complete = report::exit_of(&self.outcomes) == Exit::Ok;
        view::print_message(&if is_complete && self.left_out > 0 {
            format!(
                "every machine runs release {}, except {} of pools and fleets",
                self.release.version(),
                self.left_out
            )
        } else if is_complete {
            format!("every machine runs release {}", self.release.version())
        } else {
            "the upgrade is not complete, and nothing was finalized; next: remove the cause and run this command again, \
             or go back by running it with the earlier release"
                .to_owned()
        });
        is_complete
    }

    pub(crate) fn print(&self, app: &App) -> Result<ExitCode> {
        report::print(app.output(), &self.outcomes)
    }
}

impl Step {
    async fn take(&self, app: &App, version: &str) -> Outcome {
        let (machine, role) = (&self.machine, self.plan.role);
        let take = async {
            if role == Role::Node {
                self.await_other_nodes(app).await?;
            }
            report::progress(
                machine.name(),
                &format!("upgrading {} {} to {version}", role.word(), self.name),
            );
            let applied = machine.apply(app, &self.plan).await?;
            match machine.await_ready(app, role, applied).await {
                Ok(outcome) => Ok(self.confirm(outcome).await),
                Err(failure) => Ok(self.go_back(&failure).await),
            }
        };
        Box::pin(take)
            .await
            .unwrap_or_else(|failure: Failure| Outcome::failed(machine.name(), role, &failure))
    }

    async fn confirm(&self, mut outcome: Outcome) -> Outcome {
        let role = self.plan.role;
        if let Err(failure) = self.machine.ask(role, CONFIRM).await {
            outcome.note(format!("the earlier programs stay on its disk: {}", failure.render_one_line()));
        }
        tools::notes(&tools::survey(&self.machine, role, &[]).await)
            .into_iter()
            .for_each(|note| outcome.note(note));
        outcome
    }

    async fn go_back(&self, failure: &Failure) -> Outcome {
        let mut outcome = Outcome::failed(self.machine.name(), self.plan.role, failure);
        outcome.note(match self.machine.ask(self.plan.role, GO_BACK).await {
            Ok(reply) => reply.get("result").to_owned(),
            Err(failure) => format!("cannot go back to the earlier release: {}", failure.render_one_line()),
        });
        outcome
    }

    /// A node that works is restarted only while all others do.
    async fn await_other_nodes(&self, app: &App) -> Result<()> {
        let look = |status: &GetStatusResponse| {
            let down = status.nodes.iter().filter(|node| !node.reachable || !node.quarantined.is_empty());
            let down: Vec<String> = down.map(|node| node.id.to_string()).collect();
            if down.is_empty() || down.contains(&self.name) {
                Ok(())
            } else {
                Err(format!("node {} does not work, so a restart might cost the quorum", down.join(", ")))
            }
        };
        machine::await_status(app, look).await.map_err(|cause| {
            Failure::new(Exit::Conflict, "it was not restarted")
                .cause(cause)
                .advise("stratavore cluster status")
        })
    }
}

/// Refuses an upgrade to the release `target` during which members of the cluster could not work together.
fn check_releases(status: &GetStatusResponse, target: &str) -> Result<()> {
    if let Some(unsupported) = Unsupported::find(status) {
        return Err(unsupported.into());
    }
    let refusal = Failure::new(Exit::Conflict, format!("cannot change the cluster to release {target}"));
    // Nodes of that release accept any host, and know no later cluster version.
    if target.starts_with(&format!("{}.{}.", OLDEST_SUPPORTED.major, OLDEST_SUPPORTED.minor)) {
        if status.cluster_version > OLDEST_CLUSTER_VERSION {
            return Err(refusal
                .cause(format!(
                    "the cluster is finalized at version {}, which that release cannot read",
                    status.cluster_version
                ))
                .advise("stay on this release, or restore a backup from before the upgrade"));
        }
        return Ok(());
    }
    let connected = status.hosts.iter().filter(|host| !host.gateway.is_empty());
    let names =
        Vec::from_iter(connected.filter(|host| is_unsupported_host(host)).map(|host| host.name.as_str()));
    if names.is_empty() {
        return Ok(());
    }
    Err(refusal
        .cause(format!(
            "the new nodes would refuse the hosts that run a release below {OLDEST_SUPPORTED}, whose runners would then stop: {}",
            view::name_first(&names, NAMES_MAX)
        ))
        .advise(format!("{}; then run this command again", release::host_upgrade_step())))
}

/// All members in the order of the upgrade. A node that is down has nothing to lose; the leader is last, so that it changes once.
fn members(status: &GetStatusResponse, known: &Known) -> Vec<Sought> {
    let machines = known.load().remove(&status.cluster_id).unwrap_or_default();
    let sought = |role: Role, id: String, name: String, guess: &str| {
        let guesses =
            machines.destination(role, &id).into_iter().chain(Destination::parse(guess).ok()).collect();
        Sought {
            role,
            member: Member { cluster: status.cluster_id.clone(), id },
            name,
            guesses,
            is_ephemeral: false,
        }
    };
    let mut nodes: Vec<_> = status.nodes.iter().collect();
    nodes.sort_by_key(|node| (node.reachable, node.role == "leader", node.id));
    let nodes = nodes.into_iter().map(|node| {
        sought(Role::Node, node.id.to_string(), node.id.to_string(), destination::without_port(&node.address))
    });
    let hosts = status.hosts.iter().filter(|host| host.state() != HostState::Removed);
    nodes
        .chain(hosts.map(|host| {
            let mut sought = sought(Role::Host, host.id.clone(), host.name.clone(), &host.name);
            // Each attempt at a vanished machine would wait for ssh's timeout.
            sought.guesses.retain(|_| !host.ephemeral || host.state() == HostState::Ready);
            Sought { is_ephemeral: host.ephemeral, ..sought }
        }))
        .collect()
}

/// Asks the machines that the person has named, and then each guess for a member that is still missing.
async fn search(named: &[Destination], sought: &[Sought]) -> Inspected {
    let mut inspected = Inspected::new();
    let mut round = named.to_vec();
    loop {
        let asking = destination::distinct(&round).into_iter().map(|destination| async move {
            let machine = Machine::inspect(&destination).await;
            (destination, machine)
        });
        let answers: Inspected = futures::stream::iter(asking).buffered(PARALLEL).collect().await;
        inspected.extend(answers);
        let is_new = |guess: &&Destination| inspected.iter().all(|(asked, _)| asked != *guess);
        let missing = sought.iter().filter(|one| one.find(&inspected).is_none());
        round = missing.filter_map(|one| one.guesses.iter().find(is_new).cloned()).collect();
        if round.is_empty() {
            return inspected;
        }
    }
}

impl Sought {
    fn is_on(&self, machine: &Machine) -> bool {
        machine.facts.member(self.role) == Some(&self.member)
    }

    fn find<'a>(&self, inspected: &'a Inspected) -> Option<&'a Machine> {
        inspected.iter().filter_map(|(_, machine)| machine.as_ref().ok()).find(|machine| self.is_on(machine))
    }

    fn not_found(&self, inspected: &Inspected) -> Failure {
        let tried = inspected.iter().filter(|(destination, _)| self.guesses.contains(destination));
        let reasons: Vec<String> = tried
            .map(|(destination, machine)| {
                let failure = match machine {
                    Ok(machine) => plan::check_machine(&machine.facts, self.role).err(),
                    Err(failure) => Some(failure.clone()),
                };
                let absent = || format!("this {} is not installed there", self.role.word());
                format!("{destination}: {}", failure.map_or_else(absent, |failure| failure.render_one_line()))
            })
            .collect();
        Failure::new(Exit::NotFound, "cannot reach its machine")
            .cause(reasons.join("; "))
            .advise("name the machine as an argument, [USER@]HOST, or upgrade it by hand as docs/guides/upgrade.md says")
    }
}

fn no_member(machine: &Machine) -> Failure {
    let refusal =
        [Role::Node, Role::Host].into_iter().find_map(|role| plan::check_machine(&machine.facts, role).err());
    refusal.unwrap_or_else(|| {
        Failure::new(Exit::Conflict, "it is no member of this cluster")
            .cause("it has no node and no host that the cluster lists")
            .advise("leave it out, or select its cluster with --context")
    })
}

#[cfg(test)]
mod tests {
    use stratavore_proto::v1::{Host, Node};

    use super::super::release::check_supported;
    use super::*;

    #[test]
    fn an_upgrade_is_refused_if_members_could_not_work_together() {
        const NEW: &str = release::CURRENT;
        // The cluster's version, a second node's release, a host's release and gateway, the target, and a part of the refusal.
        let cases = [
            (10, "0.6.0", ("0.6.0", "1"), NEW, None),
            (10, NEW, (NEW, "1"), "0.6.0", None),
            (11, NEW, ("0.6.0", "1"), NEW, None),
            (10, "0.6.0", ("0.5.0", ""), NEW, None),
            (10, "0.6.0", ("", ""), NEW, None),
            (10, "0.6.0", ("0.5.0", "1"), "0.6.0", None),
            (10, "0.6.0", ("0.5.0", "1"), NEW, Some("would then stop: big-1")),
            (9, "0.6.0", ("0.6.0", "1"), NEW, Some("its version is 9")),
            (9, "0.5.0", ("0.6.0", "1"), NEW, Some("node 2 runs release 0.5.0")),
            (11, NEW, (NEW, "1"), "0.6.0", Some("finalized at version 11")),
            (10, "0.6.0", ("0.6.0", "1"), "0.5.0", Some("cannot install release 0.5.0")),
        ];
        for (cluster_version, node, (agent, gateway), target, expected) in cases {
            let status = GetStatusResponse {
                version: "0.6.0".into(),
                cluster_version,
                nodes: vec![Node { id: 2, version: node.into(), ..Default::default() }],
                hosts: vec![Host {
                    name: "big-1".into(),
                    agent_version: agent.into(),
                    gateway: gateway.into(),
                    ..Default::default()
                }],
                ..Default::default()
            };
            match (check_supported(target).and_then(|()| check_releases(&status, target)), expected) {
                (Ok(()), None) => {}
                (Err(failure), Some(part)) => {
                    assert_eq!(failure.exit_status(), Exit::Conflict);
                    assert!(failure.render_one_line().contains(part), "{}", failure.render());
                }
                (outcome, _) => panic!("{outcome:?} for {target} and {status:?}"),
            }
        }
    }
}
