//! Fuzzing: feeds bytes that none of our programs would write to everything that parses external input.
//!
//! A target is a function over bytes that panics when a property is violated. `stratavore-sim fuzz` runs targets with inputs derived
//! from those in `chaos/sim/corpus/TARGET/`. Every input that once failed stays in the corpus, which a test runs every time.

pub mod command;
mod corpus;
mod mutate;
mod protobuf;
mod run;
mod targets;

pub use corpus::{Corpus, Input};
pub use mutate::Form;
pub use run::{Effort, Failure, Report, run};
pub use targets::ALL;

/// A fuzz target: one parser of external input, with its checks.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    pub name: &'static str,
    /// What it reads, and what must hold.
    pub about: &'static str,
    pub form: Form,
    /// Panics when a property is violated. The return value identifies the kind of result: an input with a new kind is worth mutating
    /// further.
    pub run: fn(&[u8]) -> u64,
    /// Valid inputs, produced by the product's own encoders.
    pub examples: fn() -> Vec<Vec<u8>>,
}

impl Target {
    /// Looks up a target by its name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        ALL.iter().find(|target| target.name == name)
    }
}

/// The kind of result that a refusal stands for. There are few, since messages quote their input, and refused inputs would
/// otherwise crowd out those that get further.
pub(crate) fn kind_of(message: &str) -> u64 {
    u64::MAX - hash(message.as_bytes()) % 16
}

/// The FNV-1a hash, used to name inputs and to distinguish kinds of results.
pub(crate) fn hash(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}
