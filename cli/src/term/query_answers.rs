//! Detects when the user's terminal has finished answering a query, for `stratavore attach`. A program that runs on a remote host
//! can query its terminal, for example for the window size in pixels. The host relays such queries to the attached user who
//! controls the program's input.
//!
//! A terminal ignores queries that it does not know, so a missing answer cannot be told from a late answer. The CLI therefore
//! follows each query with a request for the terminal's *device attributes*, which every terminal answers. When the attributes
//! arrive, the terminal is done with the query. The CLI removes the attributes from the input, because the program did not ask
//! for them.

use std::collections::VecDeque;

const ESC: u8 = 0x1b;

/// The request for the device attributes. The answer has the form `ESC [ ? digits and semicolons c`.
const DEVICE_ATTRIBUTES_REQUEST: &[u8] = b"\x1b[c";

/// While this many queries are unanswered, further queries are dropped.
const PENDING_MAX: usize = 1024;

/// The maximum length of an answer to [`DEVICE_ATTRIBUTES_REQUEST`].
const ANSWER_BYTES_MAX: usize = 128;

/// The queries that the terminal has not finished answering.
#[derive(Debug, Default)]
pub(crate) struct PendingQueries {
    /// The ids of the pending queries, oldest first.
    pending: VecDeque<u64>,
    /// Input that is held back because it might be the start of an answer with the device attributes.
    held: Vec<u8>,
    /// The id of the newest answered query. The caller takes it and reports it to the host.
    pub(crate) last_answered: Option<u64>,
}

impl PendingQueries {
    /// Records a query as pending, and returns the bytes to write to the terminal.
    pub(crate) fn register_query(&mut self, id: u64, query: &[u8]) -> Vec<u8> {
        if self.pending.len() == PENDING_MAX {
            return Vec::new();
        }
        self.pending.push_back(id);
        // Whatever the host relays, the clipboard is not read.
        let query: &[u8] = if query.starts_with(b"\x1b]52;") { &[] } else { query };
        [query, DEVICE_ATTRIBUTES_REQUEST].concat()
    }

    /// Returns the input without the answers to our own requests for the device attributes.
    pub(crate) fn strip_attribute_answers(&mut self, input: &[u8]) -> Vec<u8> {
        let mut kept = Vec::with_capacity(input.len());
        for &byte in input {
            // The number of held bytes says which part of the answer comes next.
            match (self.held.len(), byte) {
                (1, b'[') | (2, b'?') | (3..ANSWER_BYTES_MAX, b'0'..=b'9' | b';') => self.held.push(byte),
                (3.., b'c') => {
                    self.held.clear();
                    self.last_answered = self.pending.pop_front();
                }
                _ => {
                    kept.append(&mut self.held);
                    if byte == ESC && !self.pending.is_empty() {
                        self.held.push(byte);
                    } else {
                        kept.push(byte);
                    }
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
    fn only_the_answer_to_our_own_attributes_request_is_removed() {
        let mut queries = PendingQueries::default();
        assert_eq!(queries.register_query(7, b"\x1b[14t"), b"\x1b[14t\x1b[c");
        assert_eq!(queries.strip_attribute_answers(b"c\x1b"), b"c\x1b");
        assert_eq!(
            queries.strip_attribute_answers(b"\x1b[4;6;8t\x1b[?1;0;9S\x1b[?62"),
            b"\x1b[4;6;8t\x1b[?1;0;9S"
        );
        assert_eq!(queries.last_answered, None);
        assert_eq!(queries.strip_attribute_answers(b";4cx\x1b[?1c"), b"x\x1b[?1c");
        assert_eq!(queries.last_answered, Some(7));
    }
}
