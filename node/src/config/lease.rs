//! The `lease` section of the configuration (rules P5, P7, P9 in docs/internals/protocol.md). Only runners that were launched with
//! `--on-disconnect stop` have a hold; other runners keep running.
//!
//! `stratavored init` copies these values into the replicated state. Changing them in the configuration afterwards has no effect.

use serde::{Deserialize, Serialize};
use stratavore_model::LeaseSettings;

use crate::config::Problem;

/// The shortest lease. With a shorter lease, a host that is merely busy could renew too late and be declared unreachable.
const TTL_MS_MIN: u64 = 1_000;
/// The longest lease. To let runners survive longer outages, raise `hold_ms` instead.
const TTL_MS_MAX: u64 = 300_000;
/// The upper limit for the setting `hold_max_ms` (rule P9).
const HOLD_MS_MAX: u64 = 24 * 3600 * 1000;

/// The `lease` section. All values are in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Lease {
    /// How long a host counts as reachable after a renewal.
    pub ttl_ms: u64,
    /// The interval at which a host renews its lease.
    pub renew_ms: u64,
    /// How long a runner gets between SIGTERM and SIGKILL.
    pub kill_grace_ms: u64,
    /// The default hold.
    pub hold_ms: u64,
    /// The longest hold that a user can ask for when launching a runner.
    pub hold_max_ms: u64,
}

impl Default for Lease {
    fn default() -> Self {
        let LeaseSettings { ttl_ms, renew_ms, kill_grace_ms, hold_ms, hold_max_ms } =
            LeaseSettings::default();
        Self { ttl_ms, renew_ms, kill_grace_ms, hold_ms, hold_max_ms }
    }
}

impl Lease {
    /// Converts the section to the form in which the replicated state stores it.
    pub(crate) fn to_settings(&self) -> LeaseSettings {
        let Self { ttl_ms, renew_ms, kill_grace_ms, hold_ms, hold_max_ms } = *self;
        LeaseSettings { ttl_ms, renew_ms, kill_grace_ms, hold_ms, hold_max_ms }
    }

    pub(crate) fn validate(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut check = |key, is_valid: bool, message: String| {
            if !is_valid {
                problems.push(Problem::new(key, message));
            }
        };
        let Self { ttl_ms, renew_ms, kill_grace_ms, hold_ms, hold_max_ms } = *self;
        check(
            "lease.ttl_ms",
            (TTL_MS_MIN..=TTL_MS_MAX).contains(&ttl_ms),
            format!("{ttl_ms} is not between {TTL_MS_MIN} and {TTL_MS_MAX}"),
        );
        check(
            "lease.renew_ms",
            renew_ms > 0 && renew_ms <= ttl_ms / 3,
            format!("{renew_ms} is not between 1 and a third of lease.ttl_ms ({})", ttl_ms / 3),
        );
        check(
            "lease.kill_grace_ms",
            kill_grace_ms < hold_ms,
            format!("{kill_grace_ms} is not below lease.hold_ms ({hold_ms})"),
        );
        check(
            "lease.hold_ms",
            (ttl_ms..=hold_max_ms).contains(&hold_ms),
            format!("{hold_ms} is not between lease.ttl_ms ({ttl_ms}) and lease.hold_max_ms ({hold_max_ms})"),
        );
        check(
            "lease.hold_max_ms",
            hold_max_ms <= HOLD_MS_MAX,
            format!("{hold_max_ms} is above a day ({HOLD_MS_MAX})"),
        );
        problems
    }
}
