//! Removes terminal queries, such as a request for the cursor position, from a runner's output before `stratavore attach` writes
//! that output to the user's terminal. Several users can attach to a runner at once. The host makes sure that a query gets one
//! answer: it either sends the answer itself, or relays the query separately to the one user who is allowed to type. If every
//! attached terminal answered too, the runner would receive the extra replies as typed text.
//!
//! The control bytes in this file are ENQ (0x05), BEL (0x07), CAN (0x18), SUB (0x1a) and ESC (0x1b). CAN and SUB abort a
//! sequence.

use super::clipboard::ClipboardGuard;

/// A longer sequence is passed on unchanged, because no query is that long.
const SEQUENCE_BYTES_MAX: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// In plain text, outside any sequence.
    Ground,
    /// After an ESC.
    Escape,
    /// Inside a control sequence, which begins with `ESC [` and ends with a byte from 0x40 to 0x7e.
    Csi,
    /// Inside an OSC (`ESC ]`), DCS (`ESC P`) or APC (`ESC _`) string; the byte is the one that followed ESC. The string is held
    /// back until it ends or is too long to be a query.
    ControlString(u8),
    /// After an ESC inside such a string, which may begin its terminator.
    ControlStringEscape(u8),
    /// Inside a control string that is too long to be a query. Its bytes are passed on immediately.
    LongString,
}

/// A state machine that filters the output for one terminal.
#[derive(Debug)]
pub(crate) struct QueryFilter {
    state: State,
    /// The bytes of the current sequence, held back until it is known whether the sequence is a query.
    held: Vec<u8>,
    clipboard: ClipboardGuard,
}

impl Default for QueryFilter {
    fn default() -> Self {
        Self { state: State::Ground, held: Vec::new(), clipboard: ClipboardGuard::default() }
    }
}

impl QueryFilter {
    /// Filters `chunk` and appends the result to `out`. If the chunk ends in an incomplete sequence, that sequence is held back
    /// until the next call.
    pub(crate) fn push(&mut self, chunk: &[u8], out: &mut Vec<u8>) {
        let mut passed = Vec::with_capacity(chunk.len());
        self.drop_queries(chunk, &mut passed);
        out.extend(passed.into_iter().filter(|byte| self.clipboard.passes(*byte)));
    }

    fn drop_queries(&mut self, chunk: &[u8], out: &mut Vec<u8>) {
        let mut rest = chunk;
        while let Some((&byte, tail)) = rest.split_first() {
            if self.state == State::Ground {
                // Most output is plain text, so copy everything up to the next ESC or ENQ at once.
                let plain_len = rest.iter().position(|b| matches!(b, 0x1b | 0x05)).unwrap_or(rest.len());
                out.extend_from_slice(&rest[..plain_len]);
                rest = &rest[plain_len..];
                if plain_len > 0 {
                    continue;
                }
            }
            rest = tail;
            self.push_byte(byte, out);
        }
    }

    fn push_byte(&mut self, byte: u8, out: &mut Vec<u8>) {
        match self.state {
            State::Ground => match byte {
                0x1b => self.hold(byte, State::Escape, out),
                // ENQ is a query for the terminal's "answerback" text, so it is dropped.
                0x05 => {}
                _ => out.push(byte),
            },
            State::Escape => match byte {
                b'[' => self.hold(byte, State::Csi, out),
                b']' | b'P' | b'_' => self.hold(byte, State::ControlString(byte), out),
                // DECID asks for the terminal's identity.
                b'Z' => self.drop_held(),
                0x1b => {
                    out.append(&mut self.held);
                    self.hold(byte, State::Escape, out);
                }
                _ => self.pass_held_and_byte(byte, out),
            },
            State::Csi => match byte {
                0x40..=0x7e => {
                    self.held.push(byte);
                    if is_csi_query(&self.held[2..]) { self.drop_held() } else { self.pass_held(out) }
                }
                0x1b => {
                    out.append(&mut self.held);
                    self.hold(byte, State::Escape, out);
                }
                0x18 | 0x1a => self.pass_held_and_byte(byte, out),
                _ => self.hold(byte, State::Csi, out),
            },
            State::ControlString(kind) => match byte {
                0x07 if kind == b']' => self.end_string(byte, kind, out),
                0x1b => self.hold(byte, State::ControlStringEscape(kind), out),
                0x18 | 0x1a => self.pass_held_and_byte(byte, out),
                _ => self.hold(byte, State::ControlString(kind), out),
            },
            State::ControlStringEscape(kind) => match byte {
                b'\\' => self.end_string(byte, kind, out),
                _ => {
                    // The ESC was not part of a terminator. Pass the string on, and treat the ESC as the start of a new sequence.
                    self.held.pop();
                    out.append(&mut self.held);
                    self.held.push(0x1b);
                    self.state = State::Escape;
                    self.push_byte(byte, out);
                }
            },
            State::LongString => match byte {
                0x07 | 0x18 | 0x1a => self.pass_held_and_byte(byte, out),
                // ESC ends the string, whether it begins the terminator or another sequence.
                0x1b => self.hold(byte, State::Escape, out),
                _ => out.push(byte),
            },
        }
    }

    /// Holds `byte` back and enters `state`. A sequence that has grown too long to be a query is passed on instead.
    fn hold(&mut self, byte: u8, state: State, out: &mut Vec<u8>) {
        self.held.push(byte);
        self.state = state;
        // Even in a sequence that is too long, a final ESC stays held, because it may begin a query.
        if self.held.len() > SEQUENCE_BYTES_MAX && byte != 0x1b {
            self.pass_held(out);
            if matches!(state, State::ControlString(_)) {
                self.state = State::LongString;
            }
        }
    }

    /// Passes on the held bytes and then `byte`.
    fn pass_held_and_byte(&mut self, byte: u8, out: &mut Vec<u8>) {
        self.held.push(byte);
        self.pass_held(out);
    }

    fn pass_held(&mut self, out: &mut Vec<u8>) {
        out.append(&mut self.held);
        self.state = State::Ground;
    }

    fn drop_held(&mut self) {
        self.held.clear();
        self.state = State::Ground;
    }

    /// Drops or passes on a complete control string. The terminator is BEL or `ESC \`, and `byte` is its last byte.
    fn end_string(&mut self, byte: u8, kind: u8, out: &mut Vec<u8>) {
        self.held.push(byte);
        let terminator_len = if byte == 0x07 { 1 } else { 2 };
        let body = &self.held[2..self.held.len() - terminator_len];
        if is_string_query(kind, body) { self.drop_held() } else { self.pass_held(out) }
    }
}

/// Whether a CSI sequence is a query. `body` is everything after `ESC [`, including the final byte.
fn is_csi_query(body: &[u8]) -> bool {
    let Some((last, parameters)) = body.split_last() else { return false };
    match last {
        // DA1, DA2, DA3: device attributes.
        b'c' => true,
        // DSR: cursor position, device status, colour scheme.
        b'n' => !parameters.starts_with(b">"),
        // XTVERSION asks for the terminal's version. Without `>` the sequence sets the LEDs or the cursor's shape.
        b'q' => parameters.starts_with(b">"),
        // DECRQM: the state of a mode.
        b'p' => parameters.ends_with(b"$"),
        // Asks for the flags of the kitty keyboard protocol. Without `?` the sequence restores the cursor or sets the flags.
        b'u' => parameters == b"?",
        // XTQMODKEYS asks how keys pressed with Shift, Ctrl or Alt are reported.
        b'm' => parameters.starts_with(b"?"),
        // DECREQTPARM, DECRQCRA and DECRQPSR ask for terminal parameters, a checksum of an area, and the presentation state.
        b'x' => !parameters.ends_with(b"$") && !parameters.ends_with(b"*"),
        b'y' => parameters.ends_with(b"*"),
        b'w' => parameters.ends_with(b"$"),
        // XTWINOPS: these operations ask about the window. The others, such as resizing it or saving its title, are not queries.
        b't' => {
            let first = parameters.split(|b| *b == b';').next().unwrap_or_default();
            matches!(first, b"11" | b"13" | b"14" | b"15" | b"16" | b"18" | b"19" | b"20" | b"21")
        }
        // XTSMGRAPHICS asks for graphics attributes, such as the number of colours.
        b'S' => parameters.starts_with(b"?"),
        _ => false,
    }
}

/// Whether a control string is a query. `kind` is the byte after the opening ESC. The queries are an OSC string with `?` as a
/// value, a DCS string that asks for a setting (DECRQSS) or a capability (XTGETTCAP), and an APC string with a query of the kitty
/// graphics protocol.
fn is_string_query(kind: u8, body: &[u8]) -> bool {
    match kind {
        b']' => body.split(|b| *b == b';').skip(1).any(|field| field == b"?"),
        b'P' => body.starts_with(b"$q") || body.starts_with(b"+q"),
        _ => {
            body.starts_with(b"G")
                && body.split(|b| matches!(b, b',' | b';' | b'G')).any(|field| field == b"a=q")
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn filtered(chunks: &[&[u8]]) -> Vec<u8> {
        let mut filter = QueryFilter::default();
        let mut out = Vec::new();
        for chunk in chunks {
            filter.push(chunk, &mut out);
        }
        out
    }

    #[test]
    fn queries_are_dropped() {
        for query in [
            "\x1b[c",
            "\x1b[0c",
            "\x1b[>c",
            "\x1b[=c",
            "\x1b[6n",
            "\x1b[5n",
            "\x1b[?6n",
            "\x1b[?996n",
            "\x1b[>q",
            "\x1b[>0q",
            "\x1b[?2026$p",
            "\x1b[4$p",
            "\x1b[?u",
            "\x1b[14t",
            "\x1b[18t",
            "\x1b[21t",
            "\x1b[?4m",
            "\x1b]10;?\x07",
            "\x1b]11;?\x1b\\",
            "\x1b]4;1;?\x07",
            "\x1b]52;c;?\x07",
            "\x1bP$qm\x1b\\",
            "\x1bP+q544e\x1b\\",
            "\x1b_Gi=1,a=q,s=1;AAAA\x1b\\",
            "\x1bZ",
            "\x05",
        ] {
            let text = format!("a{query}b");
            assert_eq!(filtered(&[text.as_bytes()]), b"ab", "{query:?}");
            for at in 0..text.len() {
                assert_eq!(
                    filtered(&[&text.as_bytes()[..at], &text.as_bytes()[at..]]),
                    b"ab",
                    "{query:?} at {at}"
                );
            }
        }
    }

    #[test]
    fn everything_else_passes_untouched() {
        for text in [
            "plain",
            "\x1b[31m",
            "\x1b[>4;2m",
            "\x1b[?1049h",
            "\x1b[2 q",
            "\x1b[u",
            "\x1b[>1u",
            "\x1b[<u",
            "\x1b[=1;1u",
            "\x1b[22;0t",
            "\x1b[8;24;80t",
            "\x1b]0;title?\x07",
            "\x1b]8;;http://x/?q\x1b\\",
            "\x1bPq#0\x1b\\",
            "\x1b7",
            "\x1b_Ga=T;AA\x1b\\",
            "\x1b\x1b[A",
            "日本",
            "\x1b(B",
            "\x1b]0;a\x1b[31m",
        ] {
            assert_eq!(filtered(&[text.as_bytes()]), text.as_bytes(), "{text:?}");
        }
    }

    #[test]
    fn a_long_control_string_streams_through() {
        let sixel = format!("\x1bPq{}\x1b\\after", "x".repeat(10_000));
        assert_eq!(filtered(&[sixel.as_bytes()]), sixel.as_bytes());
    }

    #[test]
    fn an_escape_ends_a_control_string_of_any_length() {
        for length in 0..2 * SEQUENCE_BYTES_MAX {
            let string = format!("\x1b]0;{}\x1b[31m", "x".repeat(length));
            let text = format!("{string}a\x05\x1b[6nb");
            assert_eq!(filtered(&[text.as_bytes()]), format!("{string}ab").as_bytes(), "{length}");
        }
    }

    proptest! {
        #[test]
        fn chunking_changes_nothing(bytes in prop::collection::vec(
            prop::sample::select(b"\x1b[]P_?;:$+q>cnptu0123459mhl\x07\\aG=\x05".to_vec()), 0..200), at: prop::sample::Index) {
            let at = at.index(bytes.len() + 1);
            prop_assert_eq!(filtered(&[&bytes[..at], &bytes[at..]]), filtered(&[&bytes]));
        }

        #[test]
        fn text_without_escapes_is_untouched(text in "[^\x1b\x05]*") {
            prop_assert_eq!(filtered(&[text.as_bytes()]), text.as_bytes());
        }
    }
}
