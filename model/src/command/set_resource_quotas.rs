//! The replicated command `SetResourceQuotas`, which limits the CPU, the memory and the number of runners. For the whole cluster,
//! it can set all three quotas. For a project, it can set only CPU and memory.
//!
//! Users send the command with `stratavore quotas set`. The Raft leader also proposes it when the `quotas` section of the
//! leader's configuration changes.

use serde::Serialize;

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::cluster::ClusterRecord;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::id::ProjectName;
use crate::limits::truncate_text;
use crate::project::ProjectRecord;
use crate::quota::{Quotas, Resource, check_amount};
use crate::state::canonical::Format;
use crate::state::query::require_project;

/// Changes the quotas that are checked when a runner is placed on a host. For each amount, `None` leaves the quota unchanged and
/// 0 removes the limit. Lowering a quota does not stop any runner.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct SetResourceQuotas {
    /// The project whose quotas to change, or `None` for the global quotas.
    pub project: Option<ProjectName>,
    /// The maximum number of runners. This field is allowed only if `project` is `None`. A project's limit on runners is set with
    /// [`super::SetQuota`].
    pub runners: Option<u64>,
    /// The CPU quota, in thousandths of a core.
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
    /// Fails if an amount is out of bounds, or if `runners` is given for a project.
    pub fn check(&self) -> Result<(), Rejected> {
        if self.project.is_some() && self.runners.is_some() {
            let message = "this command cannot change a project's limit on runners";
            let hint = "set that limit with `set_quota`";
            return Err(Rejected::bad_argument("runners", message, hint));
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

    /// The texts of the events that record the change. Nodes of different releases must produce identical texts, so the amounts
    /// are plain numbers without formatted units.
    fn event_texts(&self, before: Quotas) -> Vec<String> {
        let describe_change = |(resource, amount): (Resource, u64)| {
            format!("{} {} -> {amount}", resource.name().replace('-', "_"), before.limit_for(resource))
        };
        self.changes().map(describe_change).collect()
    }
}

impl CommandHandler for SetResourceQuotas {
    const NAME: &'static str = "set_resource_quotas";
    // `Users` also allows the cluster itself, and thus the leader, to send the command.
    const ALLOWED_SENDERS: Senders = Senders::Users;
    // The command is refused when the backlog of events that wait for export is full.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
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
            let project = require_project(tx.state(), name)?.clone();
            for text in self.event_texts(project.quotas()) {
                tx.emit_project_event(EventKind::QuotaSet, name, &text);
            }
            let Quotas { cpu_milli, memory_bytes, .. } = self.applied_to(project.quotas());
            tx.put(
                ProjectRecord { max_cpu_milli: cpu_milli, max_memory_bytes: memory_bytes, ..project }.into(),
            );
            return Ok(Success::with_project_name(name.clone()));
        }
        let cluster = tx.state().cluster().cloned();
        let mut cluster: ClusterRecord =
            cluster.ok_or_else(|| Rejected::new(Code::NotInitialized, "there is no cluster yet", ""))?;
        for text in self.event_texts(cluster.quotas) {
            tx.emit_event(EventKind::QuotaSet, &text);
        }
        cluster.quotas = self.applied_to(cluster.quotas);
        if let Some(configured) = &self.configured {
            cluster.configured_quotas = truncate_text(configured);
        }
        tx.put(cluster.into());
        Ok(Success::done(Reply::Done))
    }
}
