//! The names of the files on a shelf. A file whose name does not parse belongs to someone else.

use std::fmt;

use jiff::Timestamp;

const PREFIX: &str = "stratavore-";
const BACKUP: &str = ".backup";
const REMOVED_KEYS: &str = ".removed-keys";
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// The backups of one incarnation of one cluster. A restored cluster has another incarnation, and so never deletes the backups of
/// its original.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Series {
    pub(crate) cluster: String,
    pub(crate) incarnation: u64,
}

impl Series {
    fn parse(text: &str) -> Option<Self> {
        let (cluster, incarnation) = text.strip_prefix(PREFIX)?.rsplit_once('-')?;
        let is_id = !cluster.is_empty() && cluster.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
        let incarnation = incarnation.parse().ok()?;
        is_id.then(|| Self { cluster: cluster.to_owned(), incarnation })
    }

    /// The name of the series' list of removed keys.
    pub(crate) fn removed_keys_name(&self) -> String {
        format!("{PREFIX}{}-{}{REMOVED_KEYS}", self.cluster, self.incarnation)
    }

    /// The name of the folder with the series' sessions.
    pub(crate) fn sessions_name(&self) -> String {
        format!("{PREFIX}{}-{}.sessions", self.cluster, self.incarnation)
    }

    pub(crate) fn of_removed_keys(name: &str) -> Option<Self> {
        Self::parse(name.strip_suffix(REMOVED_KEYS)?).filter(|series| series.removed_keys_name() == name)
    }
}

/// `stratavore-CLUSTER-INCARNATION-TIME.backup`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BackupName {
    pub(crate) series: Series,
    /// Unix time. The name keeps only whole seconds.
    pub(crate) at_ms: u64,
}

impl BackupName {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (series, time) = name.strip_suffix(BACKUP)?.rsplit_once('-')?;
        let time = jiff::civil::DateTime::strptime(TIME_FORMAT, time).ok()?;
        let at = jiff::tz::Offset::UTC.to_timestamp(time).ok()?;
        let parsed = Self { series: Series::parse(series)?, at_ms: at.as_millisecond().try_into().ok()? };
        (parsed.to_string() == name).then_some(parsed)
    }
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Series { cluster, incarnation } = &self.series;
        write!(f, "{PREFIX}{cluster}-{incarnation}-{}{BACKUP}", timestamp(self.at_ms).strftime(TIME_FORMAT))
    }
}

/// Converts a Unix time, and drops the fraction of a second.
pub(crate) fn timestamp(at_ms: u64) -> Timestamp {
    i64::try_from(at_ms / 1000).ok().and_then(|s| Timestamp::from_second(s).ok()).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_names_parse() {
        let series = Series { cluster: "abc123".into(), incarnation: 2 };
        let name = BackupName { series: series.clone(), at_ms: 86_401_000 };
        assert_eq!(name.to_string(), "stratavore-abc123-2-19700102T000001Z.backup");
        assert_eq!(BackupName::parse(&name.to_string()), Some(name));
        assert_eq!(Series::of_removed_keys(&series.removed_keys_name()), Some(series));
        for foreign in [
            "farm.backup",
            "stratavore-abc123-02-19700102T000001Z.backup",
            "stratavore-abc123-2-19700102T000001Z.backup.old",
            "stratavore-../x-2-19700102T000001Z.backup",
        ] {
            assert_eq!(BackupName::parse(foreign), None, "{foreign}");
        }
    }
}
