//! Types that identify one start of a runner, which is called an *epoch*. An epoch is identified by the position of the Raft log
//! entry that assigned the runner to the host (rule P2 in docs/internals/protocol.md). A *position* is the entry's index together with the
//! cluster's incarnation; see [`Epoch`]. Directories, sockets and messages all refer to a start by the pair of runner id and
//! epoch.

use std::fmt;
use std::str::FromStr;

use stratavore_proto::v1;

/// The length of a runner id in characters. The id is chosen by the node that accepts the request to start the runner.
pub const RUNNER_ID_CHARS: usize = 10;

/// Alphabet of runner ids (Crockford base32, lower case).
const ID_ALPHABET: &str = "0123456789abcdefghjkmnpqrstvwxyz";

/// The version of a copy of the cluster's state: the position of the last Raft log entry that was applied to that copy. It shares
/// the type [`Epoch`] because both are log positions.
pub type StatePosition = Epoch;

/// Identifies one start of a runner, by the position of the Raft log entry that assigned the runner to its host.
///
/// Epochs are compared by `incarnation` first (rule P1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Epoch {
    /// Increases whenever the cluster is restored from a backup or goes through a forced recovery.
    pub incarnation: u64,
    /// The index of the log entry.
    pub index: u64,
}

impl Epoch {
    /// The position `index` of incarnation `incarnation`.
    #[must_use]
    pub const fn new(incarnation: u64, index: u64) -> Self {
        Self { incarnation, index }
    }

    /// The previous position in the same incarnation (index 0 stays 0).
    #[must_use]
    pub const fn previous(self) -> Self {
        Self { incarnation: self.incarnation, index: self.index.saturating_sub(1) }
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.incarnation, self.index)
    }
}

impl FromStr for Epoch {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let invalid = || KeyError::Epoch(text.to_owned());
        let (incarnation, index) = text.split_once('.').ok_or_else(invalid)?;
        let incarnation = parse_number(incarnation).ok_or_else(invalid)?;
        let index = parse_number(index).ok_or_else(invalid)?;
        Ok(Self { incarnation, index })
    }
}

/// Parses a number in its canonical form only. Epochs appear in directory names. If the other forms that `u64::from_str` accepts
/// (`+1`, `007`) were allowed, two directories could stand for the same epoch.
fn parse_number(text: &str) -> Option<u64> {
    let is_canonical =
        text.bytes().all(|b| b.is_ascii_digit()) && (text.len() == 1 || !text.starts_with('0'));
    if is_canonical { text.parse().ok() } else { None }
}

impl From<Epoch> for v1::Epoch {
    fn from(epoch: Epoch) -> Self {
        Self { incarnation: epoch.incarnation, index: epoch.index }
    }
}

impl From<&v1::Epoch> for Epoch {
    fn from(epoch: &v1::Epoch) -> Self {
        Self { incarnation: epoch.incarnation, index: epoch.index }
    }
}

/// One start of one runner; its text form `<runner>-<incarnation>.<index>` names that start's directory on the host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RunnerKey {
    runner: String,
    epoch: Epoch,
}

impl RunnerKey {
    /// Creates a key. The runner id is validated, so that the key is safe to use in file names.
    ///
    /// # Errors
    /// [`KeyError::Runner`] unless the id is ten characters of the id alphabet.
    pub fn new(runner: &str, epoch: Epoch) -> Result<Self, KeyError> {
        let is_valid = runner.len() == RUNNER_ID_CHARS && runner.chars().all(|c| ID_ALPHABET.contains(c));
        if is_valid {
            Ok(Self { runner: runner.to_owned(), epoch })
        } else {
            Err(KeyError::Runner(runner.to_owned()))
        }
    }

    /// Builds a key from the fields of a protobuf message.
    ///
    /// # Errors
    /// As [`RunnerKey::new`], and [`KeyError::Epoch`] when the epoch is absent.
    pub fn from_wire(runner: &str, epoch: Option<&v1::Epoch>) -> Result<Self, KeyError> {
        let epoch = epoch.ok_or_else(|| KeyError::Epoch(String::new()))?;
        Self::new(runner, epoch.into())
    }

    #[must_use]
    pub fn runner_id(&self) -> &str {
        &self.runner
    }

    /// Which start of the runner this is.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }
}

impl fmt::Display for RunnerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.runner, self.epoch)
    }
}

impl FromStr for RunnerKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let (runner, epoch) = text.split_once('-').ok_or_else(|| KeyError::Runner(text.to_owned()))?;
        Self::new(runner, epoch.parse()?)
    }
}

/// Why a text or the fields of a message are not a valid [`RunnerKey`] or [`Epoch`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("`{0}` is not a runner id: ten characters of 0-9 and a-z without i, l, o, u are expected")]
    Runner(String),
    #[error("`{0}` is not an epoch: INCARNATION.INDEX is expected")]
    Epoch(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_round_trips_through_its_directory_name() {
        let key = RunnerKey::new("0123456789", Epoch::new(1, 42)).unwrap();
        assert_eq!(key.to_string(), "0123456789-1.42");
        assert_eq!("0123456789-1.42".parse::<RunnerKey>().unwrap(), key);
    }

    #[test]
    fn malformed_and_non_canonical_keys_are_rejected() {
        for bad in [
            "",
            "0123456789",
            "0123456789-1",
            "0123456789-1.042",
            "0123456789-+1.42",
            "012345678-1.42",
            "../../6789-1.1",
            "012345678u-1.1",
        ] {
            assert!(bad.parse::<RunnerKey>().is_err(), "{bad}");
        }
    }

    #[test]
    fn epochs_compare_by_incarnation_first() {
        assert!(Epoch::new(2, 1) > Epoch::new(1, 99));
        assert_eq!(Epoch::new(1, 0).previous(), Epoch::new(1, 0));
    }
}
