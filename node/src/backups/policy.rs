//! Decides when a backup is due, which files go, and when a person must know. All times are Unix milliseconds.

use std::cmp::Reverse;
use std::time::Duration;

use stratavore_store::Shelf;

use crate::backups::name::{BackupName, Series};

/// A backup that is dated further ahead than this comes from a wrong clock. It must not hold the schedule or the alarm back.
const AHEAD_MS_MAX: u64 = 60_000;

/// The time of the newest backup of `series` among `files`.
pub(super) fn newest(files: &[String], series: &Series, now: u64) -> Option<u64> {
    let own = files.iter().filter_map(|file| BackupName::parse(file)).filter(|name| name.series == *series);
    own.map(|name| name.at_ms).filter(|at| *at <= now.saturating_add(AHEAD_MS_MAX)).max()
}

/// Periods are counted from 1970, so every leader agrees on them, and the time of day does not drift.
pub(super) fn is_due(newest: Option<u64>, now: u64, every_ms: u64) -> bool {
    newest.is_none_or(|newest| newest / every_ms < now / every_ms)
}

/// The files to delete once `checked` is stored and has been read back: older ones of its series beyond `keep`, and what a
/// crash has left of older ones.
pub(super) fn expired(files: &[String], checked: &BackupName, keep: usize) -> Vec<String> {
    let older = |file: &str| {
        BackupName::parse(file)
            .filter(|name| name.series == checked.series && name.at_ms / 1000 < checked.at_ms / 1000)
    };
    let mut backups: Vec<_> = files.iter().filter_map(|file| older(file)).collect();
    backups.sort_by_key(|name| Reverse(name.at_ms));
    let surplus = backups.iter().skip(keep.saturating_sub(1)).map(BackupName::to_string);
    let unfinished =
        files.iter().filter(|file| file.strip_suffix(Shelf::UNFINISHED).and_then(older).is_some());
    surplus.chain(unfinished.cloned()).collect()
}

/// What the leader knows about its backups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Knowledge {
    /// When this node began to lead.
    pub(super) since: u64,
    pub(super) alarm_after_ms: u64,
    pub(super) newest: Option<u64>,
    /// Why the last attempt failed.
    pub(super) error: Option<String>,
}

impl Knowledge {
    pub(super) fn alarm(&self, now: u64) -> Option<String> {
        let age_ms = now.saturating_sub(self.newest.unwrap_or(self.since));
        let age = format_age(age_ms);
        let too_old = (age_ms > self.alarm_after_ms).then(|| match self.newest {
            Some(_) => format!("the newest backup is {age} old"),
            None => format!("no backup was made in {age}"),
        });
        match (too_old, &self.error) {
            (None, None) => None,
            (None, Some(error)) => Some(format!("backup: the last attempt failed: {error}")),
            (Some(old), Some(error)) => Some(format!("backup: {old}, and the last attempt failed: {error}")),
            (Some(old), None) => Some(format!(
                "backup: {old}, and the next is not finished; if this stays, check that the place in backup.to answers"
            )),
        }
    }
}

fn format_age(ms: u64) -> String {
    let seconds = ms / 1000;
    let rounded = if seconds < 3600 { seconds } else { seconds - seconds % 3600 };
    humantime::format_duration(Duration::from_secs(rounded)).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn name(cluster: &str, incarnation: u64, hour: u64) -> BackupName {
        BackupName { series: Series { cluster: cluster.into(), incarnation }, at_ms: hour * HOUR }
    }

    #[test]
    fn one_backup_is_due_in_each_period() {
        assert!(is_due(None, 0, HOUR));
        assert!(!is_due(Some(HOUR), 2 * HOUR - 1, HOUR));
        assert!(is_due(Some(2 * HOUR - 1), 2 * HOUR, HOUR));
        assert!(!is_due(Some(2 * HOUR), 2 * HOUR - 1, HOUR), "the new leader's clock is a little behind");
    }

    #[test]
    fn backups_of_others_and_of_the_future_do_not_count() {
        let files =
            [name("a", 1, 1), name("a", 1, 900), name("a", 2, 2), name("b", 1, 2)].map(|n| n.to_string());
        assert_eq!(newest(&files, &name("a", 1, 0).series, 3 * HOUR), Some(HOUR));
    }

    #[test]
    fn only_older_files_of_the_same_series_expire() {
        let own = |hour| name("a", 1, hour).to_string();
        let part = |hour| format!("{}.part", own(hour));
        let mut files =
            vec![own(2), own(1), own(3), own(4), own(900), part(2), part(5), "farm.backup".into()];
        files.extend([name("a", 2, 1), name("b", 1, 1)].map(|name| name.to_string()));
        let checked = BackupName { at_ms: 4 * HOUR + 999, ..name("a", 1, 4) };
        assert_eq!(expired(&files, &checked, 3), [own(1), part(2)]);
        assert_eq!(expired(&files, &checked, 1), [own(3), own(2), own(1), part(2)]);
    }

    #[test]
    fn age_and_failure_each_raise_the_alarm() {
        let fine = Knowledge { since: 9 * HOUR, alarm_after_ms: 2 * HOUR, newest: Some(HOUR), error: None };
        assert_eq!(fine.alarm(3 * HOUR), None);
        assert!(fine.alarm(4 * HOUR).unwrap().contains("is 3h old"));
        let none = Knowledge { newest: None, ..fine.clone() };
        assert_eq!(none.alarm(10 * HOUR), None);
        assert!(none.alarm(12 * HOUR).unwrap().contains("no backup was made in 3h"));
        let failing = Knowledge { error: Some("no room".into()), ..fine };
        assert_eq!(failing.alarm(HOUR).unwrap(), "backup: the last attempt failed: no room");
    }
}
