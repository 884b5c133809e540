//! The replicated command `SetPool`, which implements `stratavore pools set`.

use serde::Serialize;

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::host::Labels;
use crate::id::HostName;
use crate::limits::{HOSTS_MAX, check_command, check_labels};
use crate::pool::{
    OrderRecord, POOL_LABEL, POOL_NAME_BYTES_MAX, PoolRecord, PoolSettings, PoolWebhook, Trouble,
};
use crate::state::State;
use crate::state::canonical::Format;
use crate::time::DAY_MS;

const POOLS_MAX: usize = 100;
/// The most that `stratavore-agent join --slots` accepts.
const HOST_SLOTS_MAX: u64 = 5000;

/// Creates a pool, or changes the settings that are given. A command replaces a webhook, and the reverse.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SetPool {
    pub name: HostName,
    pub command: Vec<String>,
    pub webhook: Option<PoolWebhook>,
    pub labels: Labels,
    pub removed_labels: Vec<String>,
    pub min: Option<u32>,
    pub max: Option<u32>,
    pub slots: Option<u32>,
    pub idle_ms: Option<u64>,
    pub join_timeout_ms: Option<u64>,
}

impl CommandHandler for SetPool {
    const NAME: &'static str = "set_pool";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("pool", &self.name);
        // Viewers read the audit log, and the arguments might hold a provider's key.
        audit.add_quoted("program", self.command.first());
        self.webhook.iter().for_each(|_| audit.add("webhook", true));
        self.min.iter().for_each(|min| audit.add("min", min));
        self.max.iter().for_each(|max| audit.add("max", max));
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let former = tx.state().pool(&self.name);
        if former.is_none() && tx.state().pools().len() >= POOLS_MAX {
            return Err(Rejected::new(
                Code::TooMany,
                format!("the cluster has {POOLS_MAX} pools, the most it holds"),
                "remove one",
            ));
        }
        let pool = PoolRecord {
            name: self.name.clone(),
            settings: self.applied_to(former.map(|pool| pool.settings.clone()).unwrap_or_default()),
            revision: former.map_or(0, |pool| pool.revision.wrapping_add(1)),
            is_closing: false,
            sample: None,
            unfit: None,
            trouble: Trouble::default(),
        };
        self.check(tx.state(), &pool)?;
        tx.emit_event(
            EventKind::PoolSet,
            &format!("{} min {} max {}", pool.name, pool.settings.min, pool.settings.max),
        );
        tx.put(pool.into());
        // The change might be the repair, so nothing waits for its retry any longer, and the alarms end.
        let failing: Vec<_> = tx
            .state()
            .orders_of(&self.name)
            .filter(|order| order.trouble.count > 0 || order.has_twin)
            .cloned()
            .collect();
        for order in failing {
            tx.put(OrderRecord { trouble: Trouble::default(), has_twin: false, ..order }.into());
        }
        Ok(Success::done(Reply::Done))
    }
}

impl SetPool {
    fn applied_to(&self, former: PoolSettings) -> PoolSettings {
        let (command, webhook) = if self.command.is_empty() && self.webhook.is_none() {
            (former.command, former.webhook)
        } else {
            (self.command.clone(), self.webhook.clone())
        };
        let mut labels = former.labels;
        labels.retain(|key, _| !self.removed_labels.contains(key));
        labels.extend(self.labels.clone());
        PoolSettings {
            command,
            webhook,
            labels,
            min: self.min.unwrap_or(former.min),
            max: self.max.unwrap_or(former.max),
            slots: self.slots.unwrap_or(former.slots),
            idle_ms: self.idle_ms.unwrap_or(former.idle_ms),
            join_timeout_ms: self.join_timeout_ms.unwrap_or(former.join_timeout_ms),
        }
    }

    fn check(&self, state: &State, pool: &PoolRecord) -> Result<(), Rejected> {
        let PoolSettings { command, webhook, labels, min, max, slots, idle_ms, join_timeout_ms } =
            &pool.settings;
        let refuse = |field, message: String, next: &str| Err(Rejected::bad_argument(field, message, next));
        if self.name.as_str().len() > POOL_NAME_BYTES_MAX {
            return refuse(
                "name",
                format!("a pool's name has at most {POOL_NAME_BYTES_MAX} characters"),
                "choose a shorter one",
            );
        }
        if command.is_empty() == webhook.is_none() {
            let message = "a pool needs either a command or a webhook that creates and removes its machines";
            return refuse("command", message.into(), "give a command after --, or --webhook URL");
        }
        check_command(state, "command", command)?;
        if let Some(program) =
            command.first().filter(|program| program.contains('/') && !program.starts_with('/'))
        {
            return refuse(
                "command",
                format!("{program:?} is a relative path, but the command runs on the nodes"),
                "give the absolute path that it has on every node",
            );
        }
        if labels.contains_key(POOL_LABEL) {
            return refuse(
                "labels",
                format!("the label {POOL_LABEL} is always the pool's name"),
                "leave it out",
            );
        }
        check_labels("labels", &pool.host_labels())?;
        if min > max {
            return refuse(
                "min",
                format!("the minimum of {min} is above the maximum of {max}"),
                "raise --max, or lower --min",
            );
        }
        let ranges = [
            ("max", u64::from(*max), 0..=HOSTS_MAX as u64, format!("at most {HOSTS_MAX}")),
            ("slots", u64::from(*slots), 1..=HOST_SLOTS_MAX, format!("between 1 and {HOST_SLOTS_MAX}")),
            ("idle", *idle_ms, 1000..=30 * DAY_MS, "between a second and 30 days".into()),
            ("join-timeout", *join_timeout_ms, 1000..=DAY_MS, "between a second and a day".into()),
        ];
        match ranges.into_iter().find(|(_, value, range, _)| !range.contains(value)) {
            Some((field, _, _, words)) => {
                refuse(field, format!("--{field} must be {words}"), "choose such a value")
            }
            None => Ok(()),
        }
    }
}
