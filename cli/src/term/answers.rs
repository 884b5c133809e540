//! Detects when the terminal has answered a query that the runner's shim has relayed. A terminal ignores queries that it does not know,
//! so each query is followed by one that all terminals answer, for the device attributes. That answer is removed from the input.

use std::collections::VecDeque;

const DEVICE_ATTRIBUTES: &[u8] = b"\x1b[c";

/// A terminal that leaves this many queries unanswered is sent no more.
const OPEN_MAX: usize = 1024;

/// Longer than any terminal's attributes.
const ANSWER_BYTES_MAX: usize = 128;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    open: VecDeque<u64>,
    /// The beginning of what may be the device attributes.
    held: Vec<u8>,
    /// The newest query that is answered, until the shim has been told.
    pub(crate) done: Option<u64>,
}

impl Answers {
    /// What to write for a query.
    pub(crate) fn ask(&mut self, id: u64, query: &[u8]) -> Vec<u8> {
        if self.open.len() == OPEN_MAX {
            return Vec::new();
        }
        self.open.push_back(id);
        [query, DEVICE_ATTRIBUTES].concat()
    }

    /// The input without the answers that only we have asked for.
    pub(crate) fn filter(&mut self, input: &[u8]) -> Vec<u8> {
        let mut rest = Vec::with_capacity(input.len());
        for &byte in input {
            match (self.held.len(), byte) {
                (1, b'[') | (2, b'?') | (3..ANSWER_BYTES_MAX, b'0'..=b'9' | b';') => self.held.push(byte),
                (3.., b'c') => {
                    self.held.clear();
                    self.done = self.open.pop_front();
                }
                _ => {
                    rest.append(&mut self.held);
                    if byte == 0x1b && !self.open.is_empty() { &mut self.held } else { &mut rest }.push(byte);
                }
            }
        }
        // The Escape key must not wait.
        if self.held.len() == 1 {
            rest.append(&mut self.held);
        }
        rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_and_keys_pass_and_only_our_own_attributes_do_not() {
        let mut answers = Answers::default();
        assert_eq!(answers.ask(7, b"\x1b[14t"), b"\x1b[14t\x1b[c");
        assert_eq!(answers.filter(b"c\x1b"), b"c\x1b");
        assert_eq!(answers.filter(b"\x1b[4;6;8t\x1b[?1;0;9S\x1b[?62"), b"\x1b[4;6;8t\x1b[?1;0;9S");
        assert_eq!(answers.done, None);
        assert_eq!(answers.filter(b";4cx\x1b[?1c"), b"x\x1b[?1c");
        assert_eq!(answers.done, Some(7));
    }
}
