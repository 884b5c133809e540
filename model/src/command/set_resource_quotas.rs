//! The replicated command `SetResourceQuotas` sets any quota except a project's number of runners. It is behind `stratavore quotas set`,
//! and the leader proposes it when the `quotas` section of its configuration changes.

use serde::Serialize;

use crate::audit::Arguments;
use crate::cluster::ClusterRecord;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::event::EventKind;
use crate::id::ProjectName;
use crate::limits::truncate_text;
use crate::project::ProjectRecord;
use crate::query::known_project;
use crate::quota::{Quotas, Resource, check_amount};
use crate::reply::{Code, Rejected, Reply};
use crate::tx::Tx;

/// Changes the quotas that are checked when a runner is placed on a host. For each amount, `None` leaves it unchanged and 0 removes the
/// limit. Lowering a quota ends no runner.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct SetResourceQuotas {
    /// The project whose quotas to change, or `None` for the global quotas.
    pub project: Option<ProjectName>,
    /// Allowed only for the global quota; [`super::SetQuota`] sets a project's.
    pub runners: Option<u64>,
    pub cpu_milli: Option<u64>,
    pub memory_bytes: Option<u64>,
    /// The text of the `quotas` section, if the change comes from the configuration. It is stored in
    /// [`ClusterRecord::configured_quotas`], so that a leader notices when the section changes.
    pub configured: Option<String>,
}

impl SetResourceQuotas {
    fn changes(&self) -> impl Iterator<Item = (Resource, u64)> {
        let amounts = Resource::ALL.into_iter().zip([self.runners, self.cpu_milli, self.memory_bytes]);
        amounts.filter_map(|(resource, amount)| Some((resource, amount?)))
    }

    /// Validates the amounts.
    ///
    /// # Errors
    /// An amount is out of bounds.
    pub fn check(&self) -> Result<(), Rejected> {
        if self.project.is_some() && self.runners.is_some() {
            let hint = "give a number of runners";
            return Err(Rejected::bad_argument("runners", "a project always has a quota of runners", hint));
        }
        self.changes().try_for_each(|(resource, amount)| check_amount(resource, amount))
    }

    fn applied_to(&self, before: Quotas) -> Quotas {
        Quotas {
            runners: self.runners.unwrap_or(before.runners),
            cpu_milli: self.cpu_milli.unwrap_or(before.cpu_milli),
            memory_bytes: self.memory_bytes.unwrap_or(before.memory_bytes),
        }
    }

    /// The texts of the events. They are stored and must never change, so they use plain numbers instead of formatted units.
    fn event_texts(&self, before: Quotas) -> Vec<String> {
        let text = |(resource, amount): (Resource, u64)| {
            format!("{} {} -> {amount}", resource.name().replace('-', "_"), before.of(resource))
        };
        self.changes().map(text).collect()
    }
}

impl CommandHandler for SetResourceQuotas {
    const NAME: &'static str = "set_resource_quotas";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn project(&self) -> Option<&ProjectName> {
        self.project.as_ref()
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        self.project.iter().for_each(|project| audit.add("project", project));
        self.changes().for_each(|(resource, amount)| audit.add(&resource.name().replace('-', "_"), amount));
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        self.check()?;
        if let Some(name) = &self.project {
            let project = known_project(tx.state(), name)?.clone();
            for text in self.event_texts(project.quotas()) {
                tx.project_event(EventKind::QuotaSet, name, &text);
            }
            let Quotas { cpu_milli, memory_bytes, .. } = self.applied_to(project.quotas());
            tx.put(
                ProjectRecord { max_cpu_milli: cpu_milli, max_memory_bytes: memory_bytes, ..project }.into(),
            );
            return Ok(Success::project(name.clone()));
        }
        let cluster = tx.state().cluster().cloned();
        let mut cluster: ClusterRecord =
            cluster.ok_or_else(|| Rejected::new(Code::NotInitialized, "there is no cluster yet", ""))?;
        for text in self.event_texts(cluster.quotas) {
            tx.event(EventKind::QuotaSet, &text);
        }
        cluster.quotas = self.applied_to(cluster.quotas);
        if let Some(configured) = &self.configured {
            cluster.configured_quotas = truncate_text(configured);
        }
        tx.put(cluster.into());
        Ok(Success::done(Reply::Done))
    }
}
