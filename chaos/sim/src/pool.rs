//! Simulates a pool: the leader's loop around the product's decisions, and a provider whose calls fail, whose machines boot late or
//! never, and that takes machines away. The checks judge by the provider's own list of machines.

use std::collections::{BTreeMap, BTreeSet};

use stratavore_model::command::{AdvanceOrder, Joiner, OrderHost, OrderStep, RedeemToken, SetPool};
use stratavore_model::pool::OrderState;
use stratavore_model::{
    Command, Entry, HostId, HostState, Labels, Millis, Reply, Role, RunnerRecord, RunnerState, TokenId,
};
use stratavore_node::sans_io::remaining_host_wait;
use stratavore_scheduler::View;
use stratavore_scheduler::pools::{Action, decide};

use super::acts::drawn;
use super::clients::Question;
use super::clock::{MS, Ns, SECOND};
use super::invariants::Exemption;
use super::node::{Done, Failure};
use super::random::Random;
use super::taken::named;
use super::world::{SimEvent, World};

const MACHINES_MAX: u32 = 2;
const IDLE_MS: u64 = 8000;
const JOIN_TIMEOUT_MS: u64 = 12_000;
/// The share of calls that fail, and of machines that never boot, until everything heals.
const FAILURES_PER_MILLE: u64 = 120;
const CALL_TIME: Ns = 700 * MS;

/// What a leader's loop remembers during its term.
#[derive(Debug, Default)]
pub(super) struct PoolLoop {
    proposals: usize,
    calling: BTreeSet<TokenId>,
}

#[derive(Debug)]
pub(super) enum ProviderEvent {
    Booted(TokenId),
    Destroyed(TokenId),
}

/// A machine that is paid for.
#[derive(Debug, Clone, Copy)]
struct Rented {
    ordered_in_incarnation: u64,
    /// Set once it has joined.
    machine: Option<usize>,
}

#[derive(Debug)]
pub(super) struct Provider {
    random: Random,
    ever_ordered: BTreeSet<TokenId>,
    rented: BTreeMap<TokenId, Rented>,
}

impl Provider {
    pub(super) fn new(seed: u64) -> Self {
        Self { random: Random::new(seed, "provider"), ever_ordered: BTreeSet::new(), rented: BTreeMap::new() }
    }
}

impl World {
    /// Adds the pool, or lets one of its machines vanish.
    pub(super) fn add_or_disturb_pool(&mut self, whom: u64, how: u64) {
        if self.log.mirror.pools().len() > 0 {
            let machines = self.provider.rented.values().filter_map(|rented| rented.machine).collect();
            drawn(machines, whom).into_iter().for_each(|machine| self.scrap(machine));
        } else if let Ok(name) = "spot".parse() {
            self.ask(Command::SetPool(Box::new(SetPool {
                name,
                command: vec!["provider".into()],
                webhook: None,
                labels: Labels::new(),
                removed_labels: Vec::new(),
                min: Some(how.is_multiple_of(2).into()),
                max: Some(MACHINES_MAX),
                slots: Some(2),
                idle_ms: Some(IDLE_MS),
                join_timeout_ms: Some(JOIN_TIMEOUT_MS),
            })));
        }
    }

    pub(super) fn pool_turn(&mut self, node: usize) {
        if self.nodes[node].state.pools().len() == 0 {
            return;
        }
        let now = self.stamp(node);
        let subject = &self.nodes[node];
        let Some(lead) = subject.lead.as_ref().filter(|lead| lead.has_begun() && lead.pools.proposals == 0)
        else {
            return;
        };
        let expects_hosts =
            remaining_host_wait(&subject.state, lead.moment(subject.clock.at(self.now))).is_some();
        for action in
            decide(&View::of(&subject.state).expecting_hosts(expects_hosts), now.max(subject.state.now()))
        {
            match action {
                Action::Advance(step) => self.propose_pool_step(node, Command::AdvanceOrder(step)),
                Action::Order(pool) => {
                    let token = self.fresh_token(Role::Host);
                    self.propose_pool_step(
                        node,
                        Command::OrderHost(OrderHost {
                            pool,
                            id: token.id,
                            secret_sha256: token.secret_sha256,
                        }),
                    );
                }
                Action::Remove(id) => self.call_remove(node, id),
            }
        }
    }

    fn propose_pool_step(&mut self, node: usize, command: Command) {
        if let Some(lead) = &mut self.nodes[node].lead {
            lead.pools.proposals += 1;
            self.propose_as_leader(node, command, None, Done::Pool);
        }
    }

    pub(super) fn pool_step_done(&mut self, node: usize, entry: &Entry, outcome: &Result<Reply, Failure>) {
        let Some(lead) = self.nodes[node].lead.as_mut().filter(|lead| Some(lead.term) == entry.term) else {
            return;
        };
        lead.pools.proposals -= 1;
        if let Command::OrderHost(order) = &entry.command
            && outcome.as_ref().is_ok_and(|reply| reply.rejected().is_none())
        {
            self.call_create(node, order.id);
        }
    }

    fn provider_fails(&mut self) -> bool {
        !self.healed && self.provider.random.chance(FAILURES_PER_MILLE)
    }

    /// A call that fails has made a machine all the same.
    fn call_create(&mut self, node: usize, id: TokenId) {
        self.provider.ever_ordered.insert(id);
        let incarnation = self.nodes[node].state.incarnation();
        self.provider.rented.insert(id, Rented { ordered_in_incarnation: incarnation, machine: None });
        let count = self.provider.rented.keys().filter(|id| self.log.mirror.order(**id).is_some()).count();
        if count > 2 * MACHINES_MAX as usize {
            return self
                .broken("pools", format!("a pool of at most {MACHINES_MAX} pays for {count} machines"));
        }
        if !self.provider_fails() {
            let longest = if self.provider_fails() { 2 * JOIN_TIMEOUT_MS * MS } else { 3 * SECOND };
            let after = self.provider.random.below(longest);
            self.at(self.now + after, SimEvent::Provider(ProviderEvent::Booted(id)));
        }
        if self.provider_fails() {
            self.at_node(
                node,
                CALL_TIME,
                SimEvent::ProviderAnswer(AdvanceOrder::new(id, OrderStep::NotCreated).into()),
            );
        }
    }

    fn call_remove(&mut self, node: usize, id: TokenId) {
        if !self.nodes[node].lead.as_mut().is_some_and(|lead| lead.pools.calling.insert(id)) {
            return;
        }
        let step = if self.provider_fails() { OrderStep::NotRemoved } else { OrderStep::Removed };
        if step == OrderStep::Removed {
            self.at(self.now + CALL_TIME / 2, SimEvent::Provider(ProviderEvent::Destroyed(id)));
        }
        self.at_node(node, CALL_TIME, SimEvent::ProviderAnswer(AdvanceOrder::new(id, step).into()));
    }

    pub(super) fn provider_answered(&mut self, node: usize, step: AdvanceOrder) {
        if let Some(lead) = &mut self.nodes[node].lead {
            lead.pools.calling.remove(&step.id);
        }
        self.propose_pool_step(node, Command::AdvanceOrder(step));
    }

    pub(super) fn provider_turn(&mut self, event: ProviderEvent) {
        match event {
            ProviderEvent::Booted(token) if self.provider.rented.contains_key(&token) => {
                let name = format!("spot-{token}").parse().ok();
                let joiner = Joiner::Host { id: self.fresh_host_id(), name, labels: Labels::new(), slots: 2 };
                let spki = self.fresh_spki();
                self.question(Question::Join(RedeemToken { token, secret_sha256: [7; 32], spki, joiner }));
            }
            ProviderEvent::Booted(_) => {}
            ProviderEvent::Destroyed(id) => {
                if let Some(machine) = self.provider.rented.remove(&id).and_then(|rented| rented.machine) {
                    self.check_nothing_is_destroyed(machine);
                    self.scrap(machine);
                }
            }
        }
    }

    /// Called for each machine that has joined. One that the provider has destroyed meanwhile never starts.
    pub(super) fn provider_booted(&mut self, token: TokenId, machine: usize) {
        match self.provider.rented.get_mut(&token) {
            Some(rented) => rented.machine = Some(machine),
            None if self.provider.ever_ordered.contains(&token) => self.scrap(machine),
            None => {}
        }
    }

    fn check_nothing_is_destroyed(&mut self, machine: usize) {
        let subject = &self.machines[machine];
        let state = &self.log.mirror;
        let is_over = |runner: &RunnerRecord| !runner.is_live() || runner.host != Some(subject.host);
        let is_known = state.host(subject.host).is_some();
        let is_work = |id| !is_known || !state.runner(id).is_some_and(is_over);
        let Some(key) = subject
            .shims
            .keys()
            .find(|key| subject.runs(key, self.now) && named(key).is_some_and(|(id, _)| is_work(id)))
        else {
            return;
        };
        let what = format!("the pool destroys {}, on which {key} runs", subject.name);
        if self.checks.removed_by_operator.contains(&subject.host) {
            self.exempt(Exemption::RemovedByForce, &what);
        } else if let Some(exemption @ Exemption::UnknownHost) = self.why_unheard(machine) {
            self.exempt(exemption, &what);
        } else {
            self.broken("pools", what);
        }
    }

    /// Whether the operator expects the pool to deal with this host if its machine is gone.
    pub(super) fn is_left_to_pool(&self, host: HostId) -> bool {
        let state = &self.log.mirror;
        state.incarnation() == 1 && state.orders().any(|order| order.host == Some(host))
    }

    /// What must not last once everything is healed.
    pub(super) fn find_pool_discrepancies(&self, found: &mut BTreeMap<String, String>) {
        let state = &self.log.mirror;
        let Some(pool) = state.pools().next() else { return };
        let now = Millis(self.wall(0));
        let mut report = |what: String| drop(found.insert(what.clone(), what));
        for (id, rented) in &self.provider.rented {
            if state.order(*id).is_none() && rented.ordered_in_incarnation == state.incarnation() {
                report(format!("machine {id} is paid for, and has no order"));
            }
        }
        for order in state.orders() {
            if order.state == OrderState::Removing && order.trouble.wait_ms(now) == 0 {
                report(format!("machine {} is not removed", order.id));
            }
            if order.state == OrderState::Ordered && state.hosts_without_runner_list().len() == 0 {
                report(format!("order {} outlasts its join timeout", order.id));
            }
            let Some(host) = order.arrived_host(state).filter(|host| self.is_left_to_pool(host.id)) else {
                continue;
            };
            let is_wanted = state.runners().any(|runner| {
                runner.occupied_host() == Some(host.id)
                    || (runner.is_live() && runner.pinned == Some(host.id))
            });
            if host.state == HostState::Unreachable && !is_wanted {
                report(format!("the pool keeps {}, which is silent and holds nothing", host.name));
            }
        }
        let waits = |runner: &RunnerRecord| {
            let is_due =
                runner.admitted && !runner.run_details.is_paused && runner.backoff_until(now).is_none();
            runner.state == RunnerState::Pending
                && is_due
                && !runner.spec.labels.is_empty()
                && !state.might_run_on_unreported_host(runner)
        };
        let may_order = state.orders().count() < MACHINES_MAX as usize && pool.trouble.wait_ms(now) == 0;
        for runner in state.runners().filter(|runner| may_order && waits(runner)) {
            report(format!("runner {} waits, and the pool orders nothing for it", runner.id));
        }
    }

    pub(super) fn count_forgotten_machines(&mut self) {
        let forgotten: Vec<TokenId> =
            self.provider.rented.keys().copied().filter(|id| self.log.mirror.order(*id).is_none()).collect();
        for id in forgotten {
            self.exempt(Exemption::LostMachineOrder, &format!("machine {id} is paid for, and has no order"));
        }
    }
}
