//! The `sessions` section of the configuration. It sets time limits for sessions, limits the store's size, and can give the
//! store an archive in object storage.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use stratavore_model::State;
use stratavore_proto::v1;
use stratavore_store::ArchiveConfig;

use crate::config::Problem;
use crate::config::secret::Secret;

/// The smallest allowed value of `bytes_max`.
const SMALLEST_SIZE_LIMIT: u64 = 1 << 20;

const AUTO: &str = "auto";
const OFF: &str = "off";
/// What `task_hold: auto` stands for where it applies.
const AUTO_TASK_HOLD_MS: u64 = 45_000;
/// With fewer voters, every restart of a node is an outage of the cluster, which would stop tasks with a short hold.
const AUTO_VOTERS_MIN: usize = 3;

/// The setting `sessions.task_hold`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TaskHold {
    Auto,
    Off,
    Millis(u64),
}

impl TaskHold {
    /// The hold that the leader offers to tasks now (rule P9).
    pub(crate) fn offer(self, state: &State, voters: usize) -> Option<u64> {
        let cluster = state.cluster()?;
        match self {
            Self::Auto => {
                (cluster.began_with_task_hold && voters >= AUTO_VOTERS_MIN).then_some(AUTO_TASK_HOLD_MS)
            }
            Self::Off => None,
            Self::Millis(hold_ms) => Some(hold_ms),
        }
    }
}

/// Section `sessions`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Sessions {
    /// How long a session keeps running on a host that has lost contact with the cluster; at most `lease.hold_max_ms`.
    pub hold: String,
    /// Whether a file or variable has set `hold`.
    #[serde(skip)]
    pub is_hold_configured: bool,
    /// The hold of unattended tasks in sandboxes: a duration, `off` or `auto`.
    pub task_hold: String,
    /// The isolation of new runners whose launch names none. A project can require more.
    pub isolation: String,
    /// Whether the first task of a project without a `.stratavore.yaml` starts a setup task, and changed sources start another.
    pub auto_setup: bool,
    /// The most that a setup task may cost, in dollars.
    pub setup_cost_limit: u32,
    /// Sessions that have been inactive this long are deleted. Empty means never.
    pub keep: String,
    /// Size limit of the store on this node.
    pub bytes_max: u64,
    /// The archive's URL: `s3://bucket/prefix`, `gs://`, `az://` or `file://`. Empty means no archive.
    pub archive: String,
    /// This setting and the three below apply to S3. For any of them that is empty, the usual AWS environment
    /// variable is used.
    pub archive_endpoint: String,
    pub archive_region: String,
    pub archive_access_key: Secret,
    pub archive_secret_key: Secret,
}

impl Default for Sessions {
    fn default() -> Self {
        Self {
            hold: "10m".into(),
            is_hold_configured: false,
            task_hold: AUTO.into(),
            isolation: "process".into(),
            auto_setup: true,
            setup_cost_limit: 5,
            keep: String::new(),
            bytes_max: 100 << 30,
            archive: String::new(),
            archive_endpoint: String::new(),
            archive_region: String::new(),
            archive_access_key: Secret::default(),
            archive_secret_key: Secret::default(),
        }
    }
}

impl Sessions {
    /// The hold of a session whose launch names none, within the cluster's limits.
    pub(crate) fn hold_within(&self, state: &State) -> u64 {
        let lease = state.cluster().map(|cluster| cluster.lease).unwrap_or_default();
        self.hold_ms().unwrap_or_default().max(lease.ttl_ms).min(lease.hold_max_ms)
    }

    /// Gives a session whose launch names no hold the default one.
    pub(crate) fn fill_in_hold(&self, state: &State, spec: &mut v1::RunnerSpec) {
        let Some(session) = &mut spec.session else { return };
        session.has_default_hold = spec.hold_ms == 0;
        if spec.hold_ms == 0 {
            spec.hold_ms = self.hold_within(state);
        }
    }

    /// `None` if `hold` is not a valid duration.
    pub(crate) fn hold_ms(&self) -> Option<u64> {
        parse_millis(&self.hold)
    }

    /// An invalid value counts as `off`. A configured `hold` applies to tasks too, unless they have a duration of their own.
    pub(crate) fn task_hold(&self) -> TaskHold {
        match parse_millis(&self.task_hold) {
            Some(hold_ms) => TaskHold::Millis(hold_ms),
            None if self.task_hold == AUTO && !self.is_hold_configured => TaskHold::Auto,
            None => TaskHold::Off,
        }
    }

    /// Whether a cluster that is created with these settings can give tasks a short hold by default.
    pub(crate) fn wants_task_hold(&self) -> bool {
        self.task_hold != OFF
    }

    pub(crate) fn setup_limit_micro_usd(&self) -> u64 {
        u64::from(self.setup_cost_limit) * 1_000_000
    }

    /// `None` if `keep` is empty or not a valid duration.
    pub(crate) fn keep_ms(&self) -> Option<u64> {
        parse_millis(&self.keep)
    }

    pub(crate) fn archive(&self) -> Option<ArchiveConfig> {
        let options = [
            ("endpoint", self.archive_endpoint.as_str()),
            ("allow_http", if self.archive_endpoint.starts_with("http://") { "true" } else { "" }),
            ("region", &self.archive_region),
            ("access_key_id", self.archive_access_key.reveal()),
            ("secret_access_key", self.archive_secret_key.reveal()),
        ];
        let non_empty = options.into_iter().filter(|(_, value)| !value.is_empty());
        let options = non_empty.map(|(name, value)| (name.into(), value.into())).collect();
        (!self.archive.is_empty()).then(|| ArchiveConfig { url: self.archive.clone(), options })
    }

    pub(crate) fn validate(&self) -> Vec<Problem> {
        let bad_duration =
            |key, text: &str| Problem::new(key, format!("{text:?} is not a duration like 10m or 90d"));
        let too_small = || {
            Problem::new(
                "sessions.bytes_max",
                format!("{} is less than {SMALLEST_SIZE_LIMIT}", self.bytes_max),
            )
        };
        let archive_error = self.archive().and_then(|archive| archive.check().err());
        let problems = [
            self.hold_ms().is_none().then(|| bad_duration("sessions.hold", &self.hold)),
            (![AUTO, OFF].contains(&self.task_hold.as_str()) && parse_millis(&self.task_hold).is_none())
                .then(|| {
                    Problem::new(
                        "sessions.task_hold",
                        format!("{:?} is not auto, off or a duration like 45s", self.task_hold),
                    )
                }),
            (!self.keep.is_empty() && self.keep_ms().is_none())
                .then(|| bad_duration("sessions.keep", &self.keep)),
            (self.bytes_max < SMALLEST_SIZE_LIMIT).then(too_small),
            stratavore_model::Isolation::parse(&self.isolation).is_none().then(|| {
                Problem::new(
                    "sessions.isolation",
                    format!("{:?} is not process, user, sandbox or container", self.isolation),
                )
            }),
            (self.setup_cost_limit == 0).then(|| {
                Problem::new("sessions.setup_cost_limit", "it must be at least 1 dollar".to_owned())
            }),
            archive_error.map(|error| Problem::new("sessions.archive", error.to_string())),
        ];
        problems.into_iter().flatten().collect()
    }
}

/// Parses a positive duration such as `10m` into milliseconds.
pub(super) fn parse_millis(text: &str) -> Option<u64> {
    let duration = humantime::parse_duration(text).ok().filter(|duration| *duration > Duration::ZERO)?;
    u64::try_from(duration.as_millis()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p9_a_configured_hold_turns_the_automatic_task_hold_off() {
        for (task_hold, is_hold_configured, expected) in [
            ("auto", false, TaskHold::Auto),
            ("auto", true, TaskHold::Off),
            ("off", false, TaskHold::Off),
            ("1m", true, TaskHold::Millis(60_000)),
        ] {
            let settings =
                Sessions { task_hold: task_hold.into(), is_hold_configured, ..Sessions::default() };
            assert_eq!((settings.task_hold(), settings.validate().len()), (expected, 0));
        }
        for invalid in ["", "0s", "45", "soon"] {
            assert_eq!(Sessions { task_hold: invalid.into(), ..Sessions::default() }.validate().len(), 1);
        }
    }
}
