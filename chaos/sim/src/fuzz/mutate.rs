//! Mutates existing inputs into new ones. The same seed gives the same inputs.

use super::protobuf;
use crate::random::Random;

/// The maximum length of a generated input.
const BYTES_MAX: usize = 32 * 1024;

/// This many inputs per thousand are repeated until they are long, to expose parsers that take too long per byte.
const LONG_PER_MILLE: u64 = 2;

/// The maximum number of mutations applied to one input before it is tried.
const CHANGES_MAX: u64 = 4;

/// Longest piece that is removed, repeated or taken from another input.
const PIECE_MAX: usize = 64;

/// The format of a target's bytes, so that mutated inputs still parse.
#[derive(Debug, Clone, Copy)]
pub enum Form {
    Bytes,
    /// Text, with keywords that the mutator inserts.
    Text(&'static [&'static str]),
    /// A protobuf message; mutations keep its length prefixes correct.
    Protobuf,
}

/// Generates mutated inputs.
#[derive(Debug)]
pub(super) struct Mutator {
    pub(super) random: Random,
    form: Form,
}

impl Mutator {
    pub(super) fn new(seed: u64, name: &str, form: Form) -> Self {
        Self { random: Random::new(seed, name), form }
    }

    /// Returns a mutated copy of `input`, which may include parts of `other`.
    pub(super) fn change(&mut self, input: &[u8], other: &[u8]) -> Vec<u8> {
        let mut bytes = input.to_vec();
        for _ in 0..=self.random.below(CHANGES_MAX) {
            bytes = match self.form {
                Form::Protobuf => protobuf::change(&mut self.random, &bytes, other),
                Form::Text(words) if self.random.chance(400) => self.with_word(bytes, words),
                Form::Text(_) | Form::Bytes => change_bytes(&mut self.random, bytes, other),
            };
        }
        if self.random.chance(LONG_PER_MILLE) {
            let times = BYTES_MAX / bytes.len().max(1);
            bytes = bytes.repeat(1 + self.random.index(times));
        }
        bytes.truncate(BYTES_MAX);
        bytes
    }

    fn with_word(&mut self, mut bytes: Vec<u8>, words: &[&str]) -> Vec<u8> {
        let at = self.random.index(bytes.len() + 1);
        let word = self.random.pick(words).copied().unwrap_or_default();
        let replaced = if self.random.chance(500) { word.len().min(bytes.len() - at) } else { 0 };
        bytes.splice(at..at + replaced, word.bytes());
        bytes
    }
}

/// Makes one random change that ignores the format.
pub(super) fn change_bytes(random: &mut Random, mut bytes: Vec<u8>, other: &[u8]) -> Vec<u8> {
    const EDGE_VALUES: [u8; 8] = [0, 1, 0x7f, 0x80, 0xff, b'\n', b'/', 0x1b];
    let at = random.index(bytes.len() + 1);
    let end = at + random.index((bytes.len() - at).min(PIECE_MAX) + 1);
    match random.below(9) {
        0 => bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 1 << random.below(8)),
        1 => bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte = random.next().to_le_bytes()[0]),
        2 => {
            let edge = random.pick(&EDGE_VALUES).copied().unwrap_or_default();
            bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte = edge);
        }
        3 => drop(bytes.drain(at..end)),
        4 => {
            let piece = bytes[at..end].to_vec();
            bytes.splice(at..at, piece);
        }
        5 => bytes.insert(at, random.next().to_le_bytes()[0]),
        6 => {
            let from = random.index(other.len() + 1);
            let piece = &other[from..from + random.index((other.len() - from).min(PIECE_MAX) + 1)];
            let replaced = if random.chance(500) { piece.len().min(bytes.len() - at) } else { 0 };
            bytes.splice(at..at + replaced, piece.iter().copied());
        }
        7 => {
            bytes.truncate(at);
            bytes.extend_from_slice(&other[random.index(other.len() + 1)..]);
        }
        _ => bytes.truncate(at),
    }
    bytes
}
