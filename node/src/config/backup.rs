//! The `backup` section of the configuration, which switches scheduled backups on.

use std::path::Path;

use serde::{Deserialize, Serialize};
use stratavore_store::Shelf;

use crate::config::secret::Secret;
use crate::config::sessions::parse_millis;
use crate::config::{Problem, Sessions};

/// The value of `to` that stands for `sessions.archive`.
const ARCHIVE: &str = "archive";
/// Whoever gets a backup can try passwords at leisure.
const PASSWORD_CHARS_MIN: usize = 16;
/// The names of backups count whole seconds.
const EVERY_MS_MIN: u64 = 1000;

/// Section `backup`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Backup {
    /// `archive`, or the absolute path of a directory. Empty means no scheduled backups.
    pub to: String,
    /// A missing one is an alarm and not a problem of the configuration: it is usually in the service's environment file, which
    /// commands such as `init` do not see.
    pub password: Secret,
    /// The period, in each of which one backup is taken.
    pub every: String,
    /// How many backups stay.
    pub keep: u32,
    /// The age of the newest backup that raises an alarm. Empty means two periods.
    pub alarm_after: String,
}

impl Default for Backup {
    fn default() -> Self {
        Self {
            to: String::new(),
            password: Secret::default(),
            every: "24h".into(),
            keep: 14,
            alarm_after: String::new(),
        }
    }
}

impl Backup {
    /// `None` if backups are off.
    pub(crate) fn shelf(&self, sessions: &Sessions) -> Option<Shelf> {
        match self.to.as_str() {
            ARCHIVE => sessions.archive().map(Shelf::in_archive),
            dir => Path::new(dir).is_absolute().then(|| Shelf::in_directory(dir.into())),
        }
    }

    /// `None` if `every` is not valid.
    pub(crate) fn every_ms(&self) -> Option<u64> {
        parse_millis(&self.every).filter(|ms| *ms >= EVERY_MS_MIN && ms.is_multiple_of(EVERY_MS_MIN))
    }

    /// `None` if `every` or `alarm_after` is not valid.
    pub(crate) fn alarm_after_ms(&self) -> Option<u64> {
        let every_ms = self.every_ms()?;
        match self.alarm_after.as_str() {
            "" => Some(every_ms.saturating_mul(2)),
            text => parse_millis(text).filter(|ms| *ms > every_ms),
        }
    }

    pub(crate) fn validate(&self, sessions: &Sessions) -> Vec<Problem> {
        let mut problems = Vec::new();
        if !self.to.is_empty() && self.shelf(sessions).is_none() {
            let message = match self.to.as_str() {
                ARCHIVE => "there is no archive; set sessions.archive, or name a directory",
                _ => "write `archive` for sessions.archive, or the absolute path of a directory",
            };
            problems.push(Problem::new("backup.to", message));
        }
        if (1..PASSWORD_CHARS_MIN).contains(&self.password.reveal().chars().count()) {
            let message = format!(
                "it has fewer than {PASSWORD_CHARS_MIN} characters; make one with `openssl rand -hex 24`"
            );
            problems.push(Problem::new("backup.password", message));
        }
        if self.every_ms().is_none() {
            let message = format!("{:?} is not a duration in whole seconds, like 6h or 1d", self.every);
            problems.push(Problem::new("backup.every", message));
        } else if self.alarm_after_ms().is_none() {
            let message =
                format!("{:?} is not a duration that is longer than backup.every", self.alarm_after);
            problems.push(Problem::new("backup.alarm_after", message));
        }
        if self.keep == 0 {
            problems.push(Problem::new("backup.keep", "at least 1 backup must be kept"));
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_wrong_value_is_named() {
        let keys = |backup: Backup| -> Vec<_> {
            backup.validate(&Sessions::default()).iter().map(|problem| problem.key).collect()
        };
        assert!(keys(Backup { to: "/backups".into(), ..Backup::default() }).is_empty());
        assert_eq!(keys(Backup { to: ARCHIVE.into(), ..Backup::default() }), ["backup.to"]);
        assert_eq!(keys(Backup { every: "10ms".into(), ..Backup::default() }), ["backup.every"]);
        let wrong = Backup {
            to: "backups".into(),
            password: "short".into(),
            every: "1d".into(),
            keep: 0,
            alarm_after: "1h".into(),
        };
        assert_eq!(keys(wrong), ["backup.to", "backup.password", "backup.alarm_after", "backup.keep"]);
    }
}
