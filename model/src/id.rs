//! The types of ids and names. They are validated when parsed, can be sorted, and are cheap to clone.
//!
//! The cluster's *incarnation* is a number that increases with each recovery (a restore from a backup, or a forced recovery from
//! a lost quorum). Epochs and event ids are positions in the Raft log. They begin with the incarnation, so they keep growing even
//! when a recovery loses log entries.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Crockford base32 in lowercase. It has no `i`, `l`, `o` or `u`, which are easily confused when read aloud.
pub const ID_ALPHABET: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";

/// Names are used as DNS labels, parts of AMQP routing keys, metric labels and path components. All of these allow 63 bytes.
pub const NAME_BYTES_MAX: usize = 63;

/// Why a text is not a valid identifier. `what` is the kind of identifier, such as "runner id", and `text` is the beginning of the
/// invalid text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdError {
    /// The text breaks the rule for names, which the error message states.
    #[error("{what} {text:?} is not valid: 1 to 63 of a-z, 0-9 and '-', not starting with '-'")]
    Name { what: &'static str, text: String },
    /// The text has the wrong length for an id, or a character outside [`ID_ALPHABET`].
    #[error("{what} {text:?} is not valid: {length} characters of 0-9 and a-z without i, l, o, u")]
    Id { what: &'static str, text: String, length: usize },
    /// The text is not the expected number, or the expected numbers separated by dots.
    #[error("{what} {text:?} is not valid: expected {expected}")]
    Number { what: &'static str, text: String, expected: &'static str },
}

/// The first 80 characters of invalid input, which are enough for an error message.
fn excerpt(text: &str) -> String {
    text.chars().take(80).collect()
}

fn is_name(text: &str) -> bool {
    let bytes = text.as_bytes();
    !bytes.is_empty()
        && bytes.len() <= NAME_BYTES_MAX
        && bytes[0] != b'-'
        && bytes.iter().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || *b == b'-')
}

/// Implements serde for a type through its text form, which `$text` returns.
macro_rules! text_serde {
    ($type:ident, $text:expr) => {
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&$text(self))
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
            }
        }
    };
}

/// Defines an id type of `$length` characters from [`ID_ALPHABET`]. `$what` names the type in error messages.
macro_rules! id_type {
    ($(#[$doc:meta])* $type:ident, $length:literal, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $type([u8; $length]);

        impl $type {
            /// The number of characters in the text form.
            pub const LENGTH: usize = $length;

            /// Creates an id from random bytes. The low five bits of each byte select one character.
            #[must_use]
            pub fn from_random(random: [u8; $length]) -> Self {
                Self(random.map(|byte| ID_ALPHABET[usize::from(byte & 31)]))
            }

            /// The text form.
            #[must_use]
            pub fn as_str(&self) -> &str {
                // This cannot fail, because every byte comes from `ID_ALPHABET`, which is ASCII.
                std::str::from_utf8(&self.0).unwrap_or_default()
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl FromStr for $type {
            type Err = IdError;

            fn from_str(text: &str) -> Result<Self, IdError> {
                let invalid = || IdError::Id { what: $what, text: excerpt(text), length: $length };
                let bytes: [u8; $length] = text.as_bytes().try_into().map_err(|_| invalid())?;
                let is_in_alphabet = bytes.iter().all(|byte| ID_ALPHABET.contains(byte));
                if is_in_alphabet { Ok(Self(bytes)) } else { Err(invalid()) }
            }
        }

        text_serde!($type, $type::as_str);
    };
}

/// Defines a name type, whose text must pass [`is_name`]. `$what` names the type in error messages.
macro_rules! name_type {
    ($(#[$doc:meta])* $type:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $type(Arc<str>);

        impl $type {
            /// The text form.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl FromStr for $type {
            type Err = IdError;

            fn from_str(text: &str) -> Result<Self, IdError> {
                if is_name(text) {
                    Ok(Self(text.into()))
                } else {
                    Err(IdError::Name { what: $what, text: excerpt(text) })
                }
            }
        }

        text_serde!($type, $type::as_str);
    };
}

id_type!(
    /// Identifies a cluster for its whole life.
    ClusterId,
    16,
    "cluster id"
);
id_type!(
    /// Identifies a runner. The id stays the same across restarts.
    RunnerId,
    10,
    "runner id"
);
id_type!(
    /// Identifies a host from the time it joins the cluster until it is removed.
    HostId,
    10,
    "host id"
);
id_type!(
    /// Identifies an access token, such as the join token with which a machine or a user enters the cluster. The id is not the
    /// token's secret.
    TokenId,
    10,
    "token id"
);
name_type!(
    /// A project's name, which is also its id.
    ProjectName,
    "project name"
);
name_type!(
    /// A user's name, which is also the user's id.
    UserName,
    "user name"
);
name_type!(
    /// What people call a host; unique among hosts that are not removed.
    HostName,
    "host name"
);
name_type!(
    /// What people call a runner; unique among runners that have not ended.
    RunnerName,
    "runner name"
);

/// Identifies a node of the Raft cluster. Ids count from 1 and are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for NodeId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let invalid =
            || IdError::Number { what: "node id", text: excerpt(text), expected: "a number above 0" };
        text.parse().ok().filter(|n| *n > 0).map(Self).ok_or_else(invalid)
    }
}

/// The cluster's incarnation (rule P1 in docs/internals/protocol.md). Two restores of one backup get the same `n` but different nonces, and
/// count as different clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incarnation {
    /// The incarnation's number, which counts from 1.
    pub n: u64,
    /// Random bytes that distinguish two clusters with the same `n`.
    pub nonce: [u8; 16],
}

/// Parses exactly `N` numbers that are separated by dots.
fn parse_dotted<const N: usize>(text: &str) -> Option<[u64; N]> {
    let mut numbers = [0; N];
    let mut parts = text.split('.');
    for number in &mut numbers {
        let part = parts.next()?;
        // `parse` alone would also accept "+1".
        *number = part.bytes().all(|b| b.is_ascii_digit()).then(|| part.parse().ok())??;
    }
    parts.next().is_none().then_some(numbers)
}

/// Identifies a version of the cluster's state, by the position of the last Raft log entry that was applied to the state. The
/// type [`Epoch`] is reused because it holds such a position: an incarnation and a log index.
pub type StatePosition = Epoch;

/// Identifies one start of a runner (rule P2), or one admission of a host to the cluster (rule P3), by the position of the Raft log
/// entry that decided it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch {
    /// The cluster's incarnation when the entry was applied.
    pub incarnation: u64,
    /// The log index of that entry.
    pub index: u64,
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.incarnation, self.index)
    }
}

impl FromStr for Epoch {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let [incarnation, index] = parse_dotted(text).ok_or_else(|| IdError::Number {
            what: "epoch",
            text: excerpt(text),
            expected: "INCARNATION.INDEX",
        })?;
        Ok(Self { incarnation, index })
    }
}

text_serde!(Epoch, ToString::to_string);

/// The position of an event in the event log. Applying one Raft log entry can emit several events. The default value sorts before
/// every event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct EventId {
    /// The cluster's incarnation when the entry was applied.
    pub incarnation: u64,
    /// The Raft log index of the entry that emitted the event.
    pub index: u64,
    /// The event's number among the events of that entry, counted from 0.
    pub ordinal: u32,
}

impl EventId {
    /// The greatest id below this one in the same incarnation, or this id if there is none.
    #[must_use]
    pub const fn previous(self) -> Self {
        match (self.ordinal.checked_sub(1), self.index.checked_sub(1)) {
            (Some(ordinal), _) => Self { ordinal, ..self },
            (None, Some(index)) => Self { index, ordinal: u32::MAX, ..self },
            (None, None) => self,
        }
    }

    /// The least id above this one.
    #[must_use]
    pub const fn next(self) -> Self {
        match self.ordinal.checked_add(1) {
            Some(ordinal) => Self { ordinal, ..self },
            None => Self { index: self.index.saturating_add(1), ordinal: 0, ..self },
        }
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.incarnation, self.index, self.ordinal)
    }
}

impl FromStr for EventId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let invalid = || IdError::Number {
            what: "event id",
            text: excerpt(text),
            expected: "INCARNATION.INDEX.ORDINAL",
        };
        let [incarnation, index, ordinal] = parse_dotted(text).ok_or_else(invalid)?;
        let ordinal = u32::try_from(ordinal).map_err(|_| invalid())?;
        Ok(Self { incarnation, index, ordinal })
    }
}

text_serde!(EventId, ToString::to_string);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_names_are_accepted() {
        for good in ["a", "0", "a-b", "web-1-", &"x".repeat(63)] {
            assert_eq!(good.parse::<ProjectName>().unwrap().as_str(), good);
        }
        for bad in ["", "-a", "A", "a.b", "a_b", "a b", "ä", &"x".repeat(64)] {
            assert!(bad.parse::<ProjectName>().is_err(), "{bad:?} was accepted");
        }
    }

    #[test]
    fn ids_have_a_fixed_length_and_alphabet() {
        let id = RunnerId::from_random([0, 1, 31, 32, 255, 9, 10, 17, 18, 20]);
        assert_eq!(id.to_string(), "01z0z9ahjm");
        assert_eq!(id.to_string().parse::<RunnerId>().unwrap(), id);
        for bad in ["", "01z0z9ahj", "01z0z9ahjmm", "01z0z9ahju", "01Z0z9ahjm", "01z0z9ahé"] {
            assert!(bad.parse::<RunnerId>().is_err(), "{bad:?} was accepted");
        }
    }

    #[test]
    fn epochs_order_by_incarnation_first() {
        let epoch = |text: &str| text.parse::<Epoch>().unwrap();
        assert!(epoch("1.900") < epoch("2.3"));
        assert!(epoch("2.3") < epoch("2.20"));
        assert_eq!(epoch("1.42").to_string(), "1.42");
        for bad in ["", "1", "1.", ".1", "1.2.3", "+1.2", "1.-2", "a.b", "1.99999999999999999999"] {
            assert!(bad.parse::<Epoch>().is_err(), "{bad:?} was accepted");
        }
    }

    #[test]
    fn event_ids_round_trip() {
        let id: EventId = "1.42.7".parse().unwrap();
        assert_eq!((id.incarnation, id.index, id.ordinal), (1, 42, 7));
        assert_eq!(id.to_string(), "1.42.7");
        assert!("1.42.4294967296".parse::<EventId>().is_err());
        assert!("1.42".parse::<EventId>().is_err());
    }
}
