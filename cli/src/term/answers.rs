//! Detects when the user's terminal has finished replying to a query, for `stratavore attach`. A program in a runner can query its
//! terminal, for example for the window size in pixels, and the runner's host relays such queries to the user who has the keyboard.
//!
//! A terminal ignores queries that it does not know, so silence proves nothing. Each query is therefore followed by a request for the
//! device attributes, which every terminal answers. That extra reply marks the end, and is removed from the input.

use std::collections::VecDeque;

/// The request for the device attributes. The reply has the form `ESC [ ? digits and semicolons c`.
const DEVICE_ATTRIBUTES: &[u8] = b"\x1b[c";

/// A terminal that leaves this many queries unanswered is sent no more.
const PENDING_MAX: usize = 1024;

/// No terminal's reply with its device attributes is longer than this.
const ANSWER_BYTES_MAX: usize = 128;

/// The queries that the terminal has not finished replying to.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    /// The ids of the pending queries, oldest first.
    pending: VecDeque<u64>,
    /// Input that is held back because it may be the start of the device attributes.
    held: Vec<u8>,
    /// The id of the newest answered query. The caller takes it and reports it to the host.
    pub(crate) last_answered: Option<u64>,
}

impl Answers {
    /// Records a query as pending, and returns the bytes to write to the terminal.
    pub(crate) fn register_query(&mut self, id: u64, query: &[u8]) -> Vec<u8> {
        if self.pending.len() == PENDING_MAX {
            return Vec::new();
        }
        self.pending.push_back(id);
        [query, DEVICE_ATTRIBUTES].concat()
    }

    /// Returns the input without the replies to our own requests for the device attributes.
    pub(crate) fn filter(&mut self, input: &[u8]) -> Vec<u8> {
        let mut kept = Vec::with_capacity(input.len());
        for &byte in input {
            // The number of held bytes says which part of a reply comes next.
            match (self.held.len(), byte) {
                (1, b'[') | (2, b'?') | (3..ANSWER_BYTES_MAX, b'0'..=b'9' | b';') => self.held.push(byte),
                (3.., b'c') => {
                    self.held.clear();
                    self.last_answered = self.pending.pop_front();
                }
                _ => {
                    kept.append(&mut self.held);
                    if byte == 0x1b && !self.pending.is_empty() { &mut self.held } else { &mut kept }
                        .push(byte);
                }
            }
        }
        // A lone ESC is probably the Escape key, which must not be delayed.
        if self.held.len() == 1 {
            kept.append(&mut self.held);
        }
        kept
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_reply_to_our_own_attributes_request_is_removed() {
        let mut answers = Answers::default();
        assert_eq!(answers.register_query(7, b"\x1b[14t"), b"\x1b[14t\x1b[c");
        assert_eq!(answers.filter(b"c\x1b"), b"c\x1b");
        assert_eq!(answers.filter(b"\x1b[4;6;8t\x1b[?1;0;9S\x1b[?62"), b"\x1b[4;6;8t\x1b[?1;0;9S");
        assert_eq!(answers.last_answered, None);
        assert_eq!(answers.filter(b";4cx\x1b[?1c"), b"x\x1b[?1c");
        assert_eq!(answers.last_answered, Some(7));
    }
}
