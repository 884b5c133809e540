//! Which programs can be part of a cluster. Each release works together with its predecessor, and with nothing older.

use semver::Version;

/// The release of this program.
pub const CURRENT: &str = env!("CARGO_PKG_VERSION");

/// The predecessor of [`CURRENT`].
pub const OLDEST_SUPPORTED: Version = Version::new(0, 6, 0);

/// The cluster version of a finalized cluster of [`OLDEST_SUPPORTED`].
pub const OLDEST_CLUSTER_VERSION: u32 = 10;

/// The cluster version of a finalized cluster of [`CURRENT`].
pub const NEWEST_CLUSTER_VERSION: u32 = 11;

/// Whether a program that reports `release` can work with this one. A text that is not a version names no supported release.
#[must_use]
pub fn is_supported(release: &str) -> bool {
    Version::parse(release).is_ok_and(|release| release >= OLDEST_SUPPORTED)
}

/// What an operator does about nodes that are too old, or that were never finalized.
#[must_use]
pub fn node_upgrade_step() -> String {
    format!(
        "to keep the cluster running, upgrade it to {OLDEST_SUPPORTED} and run `stratavore cluster finalize` first; or take a backup, \
         stop all nodes, install release {CURRENT} on each, and start them, which migrates the data and cannot be undone"
    )
}

/// What an operator does about a host agent that is too old.
#[must_use]
pub fn host_upgrade_step() -> String {
    format!("install release {CURRENT} on the host, and restart stratavore-agent")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_previous_release_and_later_ones_are_supported() {
        let cases = [
            ("", false),
            ("unknown", false),
            ("0.1.0", false),
            ("0.5.9", false),
            ("0.6.0", true),
            (CURRENT, true),
            ("0.10.0", true),
            ("1.0.0-rc.1", true),
        ];
        for (release, expected) in cases {
            assert_eq!(is_supported(release), expected, "{release}");
        }
    }
}
