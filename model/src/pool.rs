//! Pools and their orders. A *pool* says how machines are created and removed, and how many it may have. An *order* stands for one
//! machine, from before it is asked for until it is known to be gone, so that none is paid for without being listed.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::cluster::SecretBytes;
use crate::event::EventKind;
use crate::host::{HostFacts, HostRecord, HostState, Labels};
use crate::id::{HostId, HostName, NAME_BYTES_MAX, TokenId};
use crate::migration::OldRule;
use crate::session::SessionRecord;
use crate::session::start::ENVIRONMENT_FEATURE_PREFIX;
use crate::state::State;
use crate::state::row::RowKey;
use crate::time::Millis;

/// The label that names a host's pool.
pub const POOL_LABEL: &str = "pool";
/// Leaves room for a hyphen and an order's id in the names of the pool's hosts.
pub const POOL_NAME_BYTES_MAX: usize = NAME_BYTES_MAX - 1 - TokenId::LENGTH;

const RETRY_MS_MIN: u64 = 5000;
const RETRY_MS_MAX: u64 = 10 * 60_000;
/// A session that its host has not stored this long after its last report needs a person.
const STORING_MS_MAX: u64 = 10 * 60_000;

/// How long a host that holds nothing is given to come back, or to finish its installation, unless the pool's idle time is shorter.
const GRACE_MS: u64 = 60_000;
/// After this many unfit machines in a row, a pool believes that its image lacks what they lacked, until [`UNFIT_EXPIRY_MS`] has passed.
const UNFIT_MAX: u32 = 3;
const UNFIT_EXPIRY_MS: u64 = 6 * 3_600_000;

/// A pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PoolRecord {
    pub name: HostName,
    pub settings: PoolSettings,
    /// Rises with each change of the settings. Machines of an earlier revision say nothing about the next one.
    pub revision: u32,
    /// The pool was removed, and goes with its last order.
    pub is_closing: bool,
    /// What its last removed host offered.
    pub sample: Option<HostFacts>,
    /// The failed orders since a machine last arrived.
    pub trouble: Trouble,
    /// The machines in a row that have arrived without the software for waiting work.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unfit: Option<Trouble>,
}

/// What an admin has chosen for a pool. It has either a command or a webhook.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PoolSettings {
    pub command: Vec<String>,
    pub webhook: Option<PoolWebhook>,
    pub labels: Labels,
    pub min: u32,
    pub max: u32,
    pub slots: u32,
    pub idle_ms: u64,
    /// How long a machine has to connect. It also limits each call of the command or webhook.
    pub join_timeout_ms: u64,
}

impl Default for PoolSettings {
    fn default() -> Self {
        let (command, labels, ten_minutes) = (Vec::new(), Labels::new(), 10 * 60_000);
        Self {
            command,
            webhook: None,
            labels,
            min: 0,
            max: 1,
            slots: 4,
            idle_ms: ten_minutes,
            join_timeout_ms: ten_minutes,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PoolWebhook {
    pub secret_url: SecretBytes,
    /// Signs the requests.
    pub secret_token: SecretBytes,
}

/// Failures in a row, with the last one's details.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Trouble {
    pub count: u32,
    pub at: Millis,
    pub problem: String,
    /// The end of what the command has printed. Only admins see it.
    pub output: String,
}

impl Trouble {
    /// How long the next attempt still has to wait.
    #[must_use]
    pub fn wait_ms(&self, now: Millis) -> u64 {
        // A failure in the future is from before a reset of the clock.
        if self.count == 0 || now < self.at {
            return 0;
        }
        self.at.plus((RETRY_MS_MIN << (self.count - 1).min(16)).min(RETRY_MS_MAX)).since(now)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum OrderState {
    /// The machine was asked for, and has not connected yet.
    Ordered,
    Serving,
    /// The machine is no member of the cluster, but might still exist.
    Removing,
}

impl OrderState {
    pub const ALL: [Self; 3] = [Self::Ordered, Self::Serving, Self::Removing];

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ordered => "ordered",
            Self::Serving => "serving",
            Self::Removing => "removing",
        }
    }
}

/// An order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct OrderRecord {
    /// Also the id of its join token.
    pub id: TokenId,
    pub pool: HostName,
    pub revision: u32,
    pub state: OrderState,
    /// The host that has joined with its token.
    pub host: Option<HostId>,
    pub ordered_at: Millis,
    /// When the order is given up unless its host has connected.
    pub deadline: Millis,
    /// Another machine has presented the token after that host.
    pub has_twin: bool,
    /// The failed attempts to remove the machine.
    pub trouble: Trouble,
    /// A session that has left the host, or lost its row, before the host had stored all of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unsaved_session: Option<String>,
}

impl OrderRecord {
    /// The order's host, once that has connected, and until it is removed.
    #[must_use]
    pub fn arrived_host<'a>(&self, state: &'a State) -> Option<&'a HostRecord> {
        state.host(self.host?).filter(|host| matches!(host.state, HostState::Ready | HostState::Unreachable))
    }

    pub(crate) fn emit(&self, tx: &mut Tx<'_>, kind: EventKind, detail: &str) {
        tx.emit_event(kind, format!("{} {} {detail}", self.pool, self.id).trim_end());
    }
}

impl PoolRecord {
    /// How many more machines it may have. A host that has been silent for the join timeout gives up its place. It may still be paid for,
    /// so at most `max` hosts do.
    #[must_use]
    pub fn room(&self, state: &State, now: Millis) -> u32 {
        let max = self.settings.max as usize;
        let hosts = state.orders_of(&self.name).filter_map(|order| order.arrived_host(state));
        let vanished = hosts.filter(|host| {
            is_silent(state, host)
                && (now.since(host.since) >= self.settings.join_timeout_ms || host.since > state.now())
        });
        let places = max + vanished.take(max).count();
        u32::try_from(places.saturating_sub(state.orders_of(&self.name).count())).unwrap_or(u32::MAX)
    }

    /// See [`GRACE_MS`].
    #[must_use]
    pub fn grace_ms(&self) -> u64 {
        self.settings.idle_ms.min(GRACE_MS)
    }

    /// Its unfit machines, until that finding expires.
    #[must_use]
    pub fn recent_unfit(&self, now: Millis) -> Option<&Trouble> {
        self.unfit.as_ref().filter(|unfit| unfit.at <= now && now.since(unfit.at) < UNFIT_EXPIRY_MS)
    }

    /// How long it waits before it tries a machine for work that its last one was unfit for.
    #[must_use]
    pub fn unfit_wait_ms(&self, now: Millis) -> u64 {
        self.recent_unfit(now).map_or(0, |unfit| match unfit.count {
            ..UNFIT_MAX => unfit.wait_ms(now),
            _ => unfit.at.plus(UNFIT_EXPIRY_MS).since(now),
        })
    }

    /// The host by which the pool is judged, with its order.
    #[must_use]
    pub fn newest_host<'a>(&'a self, state: &'a State) -> Option<(&'a OrderRecord, &'a HostRecord)> {
        let current = state.orders_of(&self.name).filter(|order| order.revision == self.revision);
        current
            .filter_map(|order| Some((order, order.arrived_host(state)?)))
            .max_by_key(|(_, host)| host.joined_at)
    }

    /// The labels that its hosts get.
    #[must_use]
    pub fn host_labels(&self) -> Labels {
        let mut labels = self.settings.labels.clone();
        labels.insert(POOL_LABEL.into(), self.name.to_string());
        labels
    }

    /// The host that the next order is expected to bring, and whether the pool has had one to judge by. If not, its CPU and memory
    /// are unlimited, and it has no features.
    #[must_use]
    pub fn expected_host(&self, state: &State) -> (HostRecord, bool) {
        let seen = self.newest_host(state).map(|(_, host)| facts_of(host)).or_else(|| self.sample.clone());
        let is_seen = seen.is_some();
        let unlimited = || HostFacts {
            slots: self.settings.slots,
            cpu_milli: u64::MAX,
            memory_bytes: u64::MAX,
            ..HostFacts::default()
        };
        let HostFacts { slots, cpu_milli, memory_bytes, features, .. } = seen.unwrap_or_else(unlimited);
        let blank = HostRecord::new(
            HostId::from_random([0; HostId::LENGTH]),
            self.name.clone(),
            [0; 32],
            0,
            Millis(0),
        );
        (
            HostRecord {
                state: HostState::Ready,
                labels: self.host_labels(),
                slots,
                cpu_milli,
                memory_bytes,
                features,
                ..blank
            },
            is_seen,
        )
    }
}

/// What another machine of the same kind would offer too.
pub(crate) fn facts_of(host: &HostRecord) -> HostFacts {
    let features = host.features.iter().filter(|feature| !feature.starts_with(ENVIRONMENT_FEATURE_PREFIX));
    let HostRecord { slots, cpu_milli, memory_bytes, kill_mechanism, .. } = *host;
    HostFacts { slots, cpu_milli, memory_bytes, features: features.cloned().collect(), kill_mechanism }
}

/// Whether a host can be removed without losing anything.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostUse {
    /// It has had no work since then, and has stored everything.
    IdleSince(Millis),
    /// Why it is needed at the moment.
    Busy(String),
    /// Why it stays until a person acts.
    Stuck(String),
}

/// After a recovery, nothing is known of a host until it has reported, even when the cluster has stopped waiting for that.
fn is_silent(state: &State, host: &HostRecord) -> bool {
    !state.has_old_rule(OldRule::NoHostReplacement)
        && host.state == HostState::Unreachable
        && !host.is_runner_list_missing
        && host
            .host_epoch
            .or(host.ended_host_epoch)
            .is_some_and(|epoch| epoch.incarnation == state.incarnation())
}

pub(crate) fn is_replaced_by_pool(state: &State, host: HostId) -> bool {
    !state.has_old_rule(OldRule::NoHostReplacement) && state.orders().any(|order| order.host == Some(host))
}

/// How long a runner waits after its pool's machine has shut down under it. That host counts as ready until its lease is over, and would get
/// the runner again for lack of another. One that cannot be fenced would then keep it for good.
pub(crate) fn shutdown_delay_ms(state: &State, host: HostId) -> Option<u64> {
    let host = state.host(host).filter(|host| is_replaced_by_pool(state, host.id))?;
    let has_others = state.hosts().any(|other| other.id != host.id && other.state == HostState::Ready);
    (!has_others || !host.kill_mechanism.is_strong()).then_some(host.lease.ttl_ms.saturating_mul(3) / 2)
}

fn is_stored(session: &SessionRecord) -> bool {
    (session.summary.closed && !session.summary.has_unsaved_work())
        || session.loss_accepted_for == session.resume_point.map(|point| point.epoch)
}

/// A run whose session has moved on while the run's host had work of it that was not stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UnsavedRun {
    pub session: uuid::Uuid,
    pub epoch: crate::Epoch,
    pub name: String,
}

/// Beyond this number, a host stays marked for good.
const UNSAVED_RUNS_MAX: usize = 64;

/// Call this when the work of such runs is stored or deleted.
pub(crate) fn forget_unsaved_runs(tx: &mut Tx<'_>, host: HostId, is_settled: impl Fn(&UnsavedRun) -> bool) {
    if let Some(mut host) =
        tx.state().host(host).filter(|host| host.unsaved_runs.iter().any(&is_settled)).cloned()
    {
        host.unsaved_runs.retain(|run| !is_settled(run));
        tx.put_host(host);
    }
}

/// Call this when a session's row stops naming its last host.
pub(crate) fn record_departure(tx: &mut Tx<'_>, session: &SessionRecord) {
    let state = tx.state();
    let Some(point) = session.resume_point else { return };
    if !state.has_old_rule(OldRule::NoHostReplacement) && !session.deleted && !is_stored(session) {
        let order = state.orders().find(|order| order.host == Some(point.host)).cloned();
        let has_room = |host: &&HostRecord| {
            !state.has_old_rule(OldRule::OneUnsavedRun)
                && (order.is_some() || state.is_in_fleet(host.id))
                && host.unsaved_runs.len() < UNSAVED_RUNS_MAX
        };
        if let Some(mut host) = state.host(point.host).filter(has_room).cloned() {
            host.unsaved_runs.push(UnsavedRun {
                session: session.id,
                epoch: point.epoch,
                name: session.name.to_string(),
            });
            return tx.put_host(host);
        }
        let is_recorded_in_host = order.is_none()
            && !state.has_old_rule(OldRule::FleetsForgetUnsavedWork)
            && state.is_in_fleet(point.host);
        if let Some(host) = state.host(point.host).filter(|_| is_recorded_in_host).cloned() {
            tx.put_host(HostRecord { unsaved_session: Some(session.name.to_string()), ..host });
        }
        order.into_iter().for_each(|order| {
            tx.put(OrderRecord { unsaved_session: Some(session.name.to_string()), ..order }.into())
        });
    }
}

/// The one rule for when a pool may give up a host. It takes several hosts, because it reads all runners.
pub fn host_uses<'a>(
    state: &State,
    hosts: impl IntoIterator<Item = &'a HostRecord>,
    now: Millis,
) -> BTreeMap<HostId, HostUse> {
    let unsaved = BTreeMap::from_iter(
        state.orders().filter_map(|order| order.host.zip(order.unsaved_session.as_ref())),
    );
    // A time from before a reset of the clock would keep an idle machine for as long as the clock was wrong.
    let unless_future = |at: Millis| if at > state.now() { Millis(0) } else { at };
    let first_look = |host: &HostRecord| match state.runners_on(host.id).count() {
        0 if is_silent(state, host) => match unsaved
            .get(&host.id)
            .copied()
            .or(host.unsaved_session.as_ref())
            .or_else(|| host.unsaved_runs.first().map(|run| &run.name))
        {
            Some(name) => HostUse::Stuck(format!(
                "it does not answer, and might have work of {name} that is not stored"
            )),
            None => HostUse::IdleSince(unless_future(host.since)),
        },
        _ if host.state != HostState::Ready => {
            HostUse::Stuck("it does not answer, and might have work that is not stored".into())
        }
        0 => HostUse::IdleSince(unless_future(host.since)),
        1 => HostUse::Busy("1 runner".into()),
        count => HostUse::Busy(format!("{count} runners")),
    };
    let mut uses: BTreeMap<_, _> = hosts.into_iter().map(|host| (host.id, first_look(host))).collect();
    if !uses.values().any(|found| matches!(found, HostUse::IdleSince(_))) {
        return uses;
    }
    let sessions = Vec::from_iter(uses.keys().flat_map(|host| state.sessions_last_on(*host)));
    let mut note = |host: Option<HostId>, finding: &dyn Fn() -> HostUse| {
        if let Some(found) = host.and_then(|host| uses.get_mut(&host))
            && let HostUse::IdleSince(since) = *found
        {
            *found = match finding() {
                HostUse::IdleSince(at) => HostUse::IdleSince(unless_future(at).max(since)),
                other => other,
            };
        }
    };
    for session in sessions {
        let (point, summary, name) = (session.resume_point, &session.summary, &session.name);
        note(point.map(|point| point.host), &|| {
            if is_stored(session) {
                HostUse::IdleSince(session.active_at)
            } else if !summary.has_unsaved_work() && now.since(session.active_at) < STORING_MS_MAX {
                HostUse::Busy(format!("it is storing session {name}"))
            } else {
                HostUse::Stuck(format!("session {name} is not stored"))
            }
        });
    }
    for runner in state.runners() {
        match runner.ended_at.filter(|_| !runner.is_live()) {
            Some(at) => note(runner.host, &|| HostUse::IdleSince(at)),
            None => {
                note(runner.pinned, &|| HostUse::Busy(format!("runner {} waits for this host", runner.name)))
            }
        }
    }
    uses
}

pub(crate) fn require_pool<'a>(state: &'a State, name: &HostName) -> Result<&'a PoolRecord, Rejected> {
    state.pool(name).ok_or_else(|| {
        Rejected::new(
            Code::PoolNotFound,
            format!("there is no pool {name}"),
            "list them with `stratavore pools`",
        )
        .with_field("name")
    })
}

/// Ties a new host to the order whose token it has used, if there is one.
pub(crate) fn record_join(tx: &mut Tx<'_>, token: TokenId, host: HostId) {
    if let Some(order) = tx.state().order(token).cloned() {
        tx.put(OrderRecord { host: Some(host), ..order }.into());
    }
}

/// Deletes a removed pool once it has no order left.
pub(crate) fn finish_closing(tx: &mut Tx<'_>, name: &HostName) {
    if tx.state().pool(name).is_some_and(|pool| pool.is_closing)
        && tx.state().orders_of(name).next().is_none()
    {
        tx.emit_event(EventKind::PoolRemoved, name.as_str());
        tx.remove(RowKey::Pool(name.clone()));
    }
}
