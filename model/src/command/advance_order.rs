//! The replicated command `AdvanceOrder` records what has become of an order. A step that does not fit the order's state changes
//! nothing, so it is safe to repeat.

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, CordonHost, RemoveHost, RevokeToken, Senders, Success};
use crate::event::EventKind;
use crate::host::HostState;
use crate::id::TokenId;
use crate::identity::Actor;
use crate::limits::truncate_text;
use crate::pool::{
    HostUse, OrderRecord, OrderState, POOL_LABEL, PoolRecord, Trouble, facts_of, finish_closing, host_uses,
    require_pool,
};
use crate::state::State;
use crate::state::row::RowKey;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OrderStep {
    /// Its host has connected.
    Arrived,
    /// The call that creates the machine has failed, or the time is over.
    NotCreated,
    /// Its host is idle, and leaves the cluster. Or a person has removed it.
    Retire,
    /// The call that removes the machine has succeeded.
    Removed,
    NotRemoved,
    /// A machine has presented the order's token, which was used, revoked or too old.
    Stray,
    /// Like `Retire`, for a host that lacks the software for waiting work.
    Unfit,
}

impl OrderStep {
    pub const ALL: [Self; 7] = [
        Self::Arrived,
        Self::NotCreated,
        Self::Retire,
        Self::Removed,
        Self::NotRemoved,
        Self::Stray,
        Self::Unfit,
    ];

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Arrived => "arrived",
            Self::NotCreated => "not_created",
            Self::Retire => "retire",
            Self::Removed => "removed",
            Self::NotRemoved => "not_removed",
            Self::Stray => "stray",
            Self::Unfit => "unfit",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdvanceOrder {
    pub id: TokenId,
    pub step: OrderStep,
    /// For a failure, as in [`Trouble`].
    pub problem: String,
    pub output: String,
}

impl CommandHandler for AdvanceOrder {
    const NAME: &'static str = "advance_order";
    const ALLOWED_SENDERS: Senders = Senders::Nodes;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        match tx.state().order(self.id).cloned() {
            Some(order) => self.advance(tx, order)?,
            None if self.step == OrderStep::Stray => self.reopen(tx),
            None => {}
        }
        Ok(Success::done(Reply::Done))
    }
}

impl AdvanceOrder {
    #[must_use]
    pub const fn new(id: TokenId, step: OrderStep) -> Self {
        Self { id, step, problem: String::new(), output: String::new() }
    }

    /// The step to propose after a join with `token` was refused with `code`, if that is a pool's token and the step is news.
    #[must_use]
    pub fn for_refused_join(state: &State, token: TokenId, code: Code) -> Option<Self> {
        // These refusals come only after the secret was found to be right.
        let is_genuine = matches!(code, Code::TokenUsed | Code::TokenRevoked | Code::TokenExpired);
        let is_news = match state.order(token) {
            Some(order) => is_new_twin(order),
            None => pool_of_token(state, token).is_some(),
        };
        (is_genuine && is_news).then(|| Self::new(token, OrderStep::Stray))
    }

    fn advance(&self, tx: &mut Tx<'_>, order: OrderRecord) -> Result<(), Rejected> {
        let pool = require_pool(tx.state(), &order.pool)?.clone();
        let has_arrived = order.arrived_host(tx.state()).is_some();
        match (self.step, order.state) {
            (OrderStep::Arrived, OrderState::Ordered) if has_arrived => {
                if pool.is_closing {
                    cordon(tx, &order);
                }
                let is_new = |feature: &String| {
                    pool.sample.as_ref().is_none_or(|sample| !sample.features.contains(feature))
                };
                let offers_more = order
                    .arrived_host(tx.state())
                    .is_some_and(|host| facts_of(host).features.iter().any(is_new));
                tx.put(
                    PoolRecord {
                        trouble: Trouble::default(),
                        unfit: pool.unfit.filter(|_| !offers_more),
                        ..pool
                    }
                    .into(),
                );
                tx.put(OrderRecord { state: OrderState::Serving, ..order }.into());
            }
            // It might have runners already.
            (OrderStep::NotCreated, _) if has_arrived => {
                order.emit(
                    tx,
                    EventKind::PoolFailed,
                    &format!("{}, but its host has connected and stays", self.problem),
                );
            }
            (OrderStep::NotCreated, OrderState::Ordered) => self.give_up(tx, pool, order)?,
            (OrderStep::Retire, OrderState::Serving) => retire(tx, pool, order)?,
            (OrderStep::Unfit, OrderState::Serving) => {
                let count = pool.unfit.as_ref().map_or(1, |unfit| unfit.count.saturating_add(1));
                let unfit = Some(self.trouble(tx, count));
                retire(tx, PoolRecord { unfit, ..pool }, order.clone())?;
                order.emit(tx, EventKind::PoolFailed, &format!("the order is given up: {}", self.problem));
            }
            (OrderStep::Removed, OrderState::Removing) => {
                order.emit(tx, EventKind::PoolReleased, &describe_left_out(tx.state(), &order));
                tx.remove(RowKey::Order(order.id));
                finish_closing(tx, &order.pool);
            }
            (OrderStep::NotRemoved, OrderState::Removing) => {
                order.emit(
                    tx,
                    EventKind::PoolFailed,
                    &format!("the machine is not removed: {}", self.problem),
                );
                let trouble = self.trouble(tx, order.trouble.count.saturating_add(1));
                tx.put(OrderRecord { trouble, ..order }.into());
            }
            (OrderStep::Stray, _) if is_new_twin(&order) => {
                order.emit(tx, EventKind::PoolFailed, "a second machine has tried to join, and was refused");
                tx.put(OrderRecord { has_twin: true, ..order }.into());
            }
            _ => {}
        }
        Ok(())
    }

    fn trouble(&self, tx: &Tx<'_>, count: u32) -> Trouble {
        Trouble {
            count,
            at: tx.now(),
            problem: truncate_text(&self.problem),
            output: truncate_text(&self.output),
        }
    }

    /// A failed call might have made a machine all the same, so the order goes on to its removal.
    fn give_up(&self, tx: &mut Tx<'_>, pool: PoolRecord, order: OrderRecord) -> Result<(), Rejected> {
        order.emit(tx, EventKind::PoolFailed, &format!("the order is given up: {}", self.problem));
        revoke_token(tx, &order);
        remove_host(tx, &order)?;
        // Orders that were under way together count as one failure, and those from before a change of the pool as none.
        if order.revision == pool.revision {
            let is_another = pool.trouble.count == 0 || order.ordered_at > pool.trouble.at;
            let trouble = self.trouble(tx, pool.trouble.count.saturating_add(is_another.into()));
            tx.put(PoolRecord { trouble, ..pool }.into());
        }
        tx.put(OrderRecord { state: OrderState::Removing, ..order }.into());
        Ok(())
    }

    /// A machine has appeared after its order's removal, which is therefore done again.
    fn reopen(&self, tx: &mut Tx<'_>) {
        let Some(pool) = pool_of_token(tx.state(), self.id) else { return };
        let order = OrderRecord {
            id: self.id,
            pool: pool.name.clone(),
            revision: pool.revision,
            state: OrderState::Removing,
            host: None,
            ordered_at: tx.now(),
            deadline: tx.now(),
            has_twin: false,
            unsaved_session: None,
            trouble: Trouble::default(),
        };
        order.emit(
            tx,
            EventKind::PoolFailed,
            "a machine has tried to join after the order's end, and is being removed",
        );
        tx.put(order.into());
    }
}

fn is_new_twin(order: &OrderRecord) -> bool {
    order.host.is_some() && order.state != OrderState::Removing && !order.has_twin
}

fn pool_of_token(state: &State, token: TokenId) -> Option<&PoolRecord> {
    let token = state.token(token).filter(|token| token.created_by == Actor::System)?;
    state.pool(&token.labels.get(POOL_LABEL)?.parse().ok()?)
}

/// The check and the removal are one step, so no runner can be placed between them.
fn retire(tx: &mut Tx<'_>, pool: PoolRecord, order: OrderRecord) -> Result<(), Rejected> {
    if let Some(host) = order.arrived_host(tx.state()) {
        if let Some(HostUse::Busy(why) | HostUse::Stuck(why)) =
            host_uses(tx.state(), [host], tx.now()).remove(&host.id)
        {
            return Err(Rejected::new(Code::HostHasRunners, format!("host {} stays: {why}", host.name), ""));
        }
        if order.revision == pool.revision {
            let sample = Some(facts_of(host));
            tx.put(PoolRecord { sample, ..pool }.into());
        }
    }
    remove_host(tx, &order)?;
    tx.put(OrderRecord { state: OrderState::Removing, ..order }.into());
    Ok(())
}

/// Names the sessions that had files on the machine which no checkpoint takes.
fn describe_left_out(state: &State, order: &OrderRecord) -> String {
    let sessions = order.host.into_iter().flat_map(|host| state.sessions_last_on(host));
    let names: Vec<_> = sessions
        .filter(|session| !session.summary.left_out.is_empty())
        .map(|session| session.name.as_str())
        .collect();
    if names.is_empty() {
        String::new()
    } else {
        format!("with the files that checkpoints leave out of {}", names.join(", "))
    }
}

fn remove_host(tx: &mut Tx<'_>, order: &OrderRecord) -> Result<(), Rejected> {
    match order.host.filter(|id| tx.state().host(*id).is_some_and(|host| host.state != HostState::Removed)) {
        Some(host) => RemoveHost { host: host.to_string(), force: false }.apply(tx).map(drop),
        None => Ok(()),
    }
}

pub(super) fn revoke_token(tx: &mut Tx<'_>, order: &OrderRecord) {
    // It is refused, without any effect, for a token that is used or gone.
    drop(RevokeToken { id: order.id }.apply(tx));
}

pub(super) fn cordon(tx: &mut Tx<'_>, order: &OrderRecord) {
    // It is refused, without any effect, for a host that is removed.
    drop(order.host.map(|host| CordonHost { host: host.to_string(), cordoned: true }.apply(tx)));
}
