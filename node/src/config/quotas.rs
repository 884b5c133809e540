//! The `quotas` section of the configuration: cluster-wide limits, which the leader copies into the
//! replicated state whenever the section has changed.

use serde::{Deserialize, Serialize};
use stratavore_model::command::SetResourceQuotas;
use stratavore_settings::quotas::Quota;

use crate::config::Problem;

/// Section `quotas`. Amounts are written as for `stratavore quotas set`. A quota that is not set here keeps
/// its value in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Quotas {
    pub max_runners: Option<String>,
    pub max_cpu: Option<String>,
    pub max_memory: Option<String>,
    pub max_tokens_per_day: Option<String>,
}

impl Quotas {
    /// The quota's key in the configuration, and its value as written there.
    const fn key_and_text(&self, quota: Quota) -> (&'static str, Option<&String>) {
        match quota {
            Quota::Runners => ("quotas.max_runners", self.max_runners.as_ref()),
            Quota::Cpu => ("quotas.max_cpu", self.max_cpu.as_ref()),
            Quota::Memory => ("quotas.max_memory", self.max_memory.as_ref()),
            Quota::TokensPerDay => ("quotas.max_tokens_per_day", self.max_tokens_per_day.as_ref()),
        }
    }

    /// The parsed amount, where 0 means no limit. `None` if it is not set or is invalid.
    pub(crate) fn amount(&self, quota: Quota) -> Option<u64> {
        quota.parse_amount(self.key_and_text(quota).1?).ok()
    }

    /// Builds the command that sets all quotas except `max_tokens_per_day`, for which the caller sends a separate command.
    ///
    /// The field `configured` of the result holds the whole section as text. The leader compares it with the text that it stored
    /// last, to find out whether the section has changed.
    pub(crate) fn to_command(&self) -> SetResourceQuotas {
        let format_pair = |quota: Quota| Some(format!("{}={}", quota.name(), self.amount(quota)?));
        let pairs = Quota::ALL.into_iter().filter_map(format_pair);
        SetResourceQuotas {
            project: None,
            runners: self.amount(Quota::Runners),
            cpu_milli: self.amount(Quota::Cpu),
            memory_bytes: self.amount(Quota::Memory),
            configured: Some(pairs.collect::<Vec<_>>().join(" ")).filter(|text| !text.is_empty()),
        }
    }

    pub(crate) fn validate(&self) -> Vec<Problem> {
        let unparsable = Quota::ALL.into_iter().filter_map(|quota| {
            let (key, Some(text)) = self.key_and_text(quota) else { return None };
            Some(Problem::new(
                key,
                format!("{text:?} is not a valid amount; {}", quota.parse_amount(text).err()?),
            ))
        });
        let out_of_bounds =
            self.to_command().check().err().map(|rejection| Problem::new("quotas", rejection.message));
        unparsable.chain(out_of_bounds).collect()
    }
}
