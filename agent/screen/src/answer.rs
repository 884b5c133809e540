//! Answers the queries that programs send to their terminal, which here is this crate's terminal emulator. Any number of people
//! can attach their real terminals to the emulator. The emulator itself answers every query that it can. Otherwise a program
//! would hang at startup while nobody is attached, and would get several answers while several people are. The remaining queries
//! are relayed to the real terminal of the one attached person who controls the keyboard.
//!
//! A query is an escape sequence of one of four kinds: CSI (control sequence), OSC (operating system command), DCS (device
//! control string) or APC (application program command).

use crate::csi::Csi;
use crate::modes::{INSERT, Modes, NEWLINE};

/// Primary device attributes: a VT220 with colour, which every program understands.
const DEVICE_ATTRIBUTES: &str = "\x1b[?62;22c";

/// Secondary device attributes: xterm's terminal type, and an xterm version so high that programs use SGR mouse reports.
const SECONDARY_ATTRIBUTES: &str = "\x1b[>41;354;0c";

/// The foreground, background and cursor colours, each with its OSC number. They are reported when no real terminal is attached,
/// and are light on black, as in most terminals.
const COLOURS: [(&str, &str); 3] =
    [("10", "rgb:c0c0/c0c0/c0c0"), ("11", "rgb:0000/0000/0000"), ("12", "rgb:c0c0/c0c0/c0c0")];

/// The longest query that is relayed. The client, `stratavore attach`, removes queries from the program's output before it shows
/// that output, but only queries up to this length. A longer query reaches the real terminal with the output, so relaying it
/// would send it twice.
const RELAYED_BYTES_MAX: usize = 256;

/// How one query is handled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The emulator's answer, which is written to the program's input.
    Answer(String),
    /// A query that only a real terminal can answer. It is about sizes in pixels, images or the palette.
    Relay(Vec<u8>),
    /// A query about colours, which a real terminal answers better. If none is attached, the program gets the given answer.
    RelayWithFallback(Vec<u8>, String),
}

/// Relays the query that consists of `parts`. Returns `None` if it is too long.
fn relay(parts: [&[u8]; 3]) -> Option<Reply> {
    Some(parts.concat()).filter(|query| query.len() <= RELAYED_BYTES_MAX).map(Reply::Relay)
}

/// Relays a query about colours, with `answer` as the fallback. The real colours matter, because programs choose their theme by
/// them.
pub(crate) fn relay_colour_query(query: [&[u8]; 3], answer: String) -> Reply {
    match relay(query) {
        Some(Reply::Relay(query)) => Reply::RelayWithFallback(query, answer),
        _ => Reply::Answer(answer),
    }
}

/// Relays queries for sizes in pixels and for the limits of sixel images.
pub(crate) fn relay_csi(csi: &Csi<'_>) -> Option<Reply> {
    // A control sequence is `ESC [`, a prefix byte, parameters, an intermediate byte, and the final byte `action`. A prefix or
    // intermediate byte of 0 means that the sequence has none.
    match (csi.prefix, csi.intermediate, csi.action) {
        (0, 0, b't') if matches!(csi.param(0), 14..=16) => relay([b"\x1b[", csi.params, b"t"]),
        (b'?', 0, b'S') => relay([b"\x1b[?", csi.params, b"S"]),
        _ => None,
    }
}

/// Relays queries for the palette and the selection's colours. A request to read the clipboard (OSC 52) gets no answer.
pub(crate) fn relay_osc(body: &[u8], ends_with_bel: bool) -> Option<Reply> {
    let mut fields = body.split(|byte| *byte == b';');
    let is_query = matches!(fields.next()?, b"4" | b"17" | b"19") && fields.any(|field| field == b"?");
    is_query.then(|| relay([b"\x1b]", body, if ends_with_bel { b"\x07" } else { b"\x1b\\" }]))?
}

/// Relays the query that asks whether the terminal supports kitty's image protocol.
pub(crate) fn relay_apc(body: &[u8]) -> Option<Reply> {
    let is_query =
        body.strip_prefix(b"G")?.split(|byte| matches!(byte, b',' | b';')).any(|key| key == b"a=q");
    is_query.then(|| relay([b"\x1b_", body, b"\x1b\\"]))?
}

/// The emulator's state at the time of a query.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueryContext {
    pub(crate) rows: u16,
    pub(crate) cols: u16,
    /// The row and column, counted from zero. The column is one past the last while a line wrap is pending.
    pub(crate) cursor: (u16, u16),
    pub(crate) is_alternate_screen: bool,
}

/// The answer to a control sequence, if it is a query.
#[must_use]
pub(crate) fn answer_csi(csi: &Csi<'_>, modes: &Modes, context: QueryContext) -> Option<String> {
    match (csi.prefix, csi.intermediate, csi.action) {
        (0, 0, b'c') if csi.param(0) == 0 => Some(DEVICE_ATTRIBUTES.into()),
        (b'>', 0, b'c') if csi.param(0) == 0 => Some(SECONDARY_ATTRIBUTES.into()),
        (0, 0, b'n') => status_report(csi.param(0), modes, context),
        (b'?', 0, b'n') => private_status_report(csi.param(0), modes, context),
        // Asks for the terminal's name and version.
        (b'>', 0, b'q') if csi.param(0) == 0 => {
            Some(format!("\x1bP>|stratavore({})\x1b\\", env!("CARGO_PKG_VERSION")))
        }
        // Asks for the flags of kitty's keyboard protocol. With a parameter, the same sequence is an answer. The program might
        // echo our own answer, and answering the echo would start an endless loop.
        (b'?', 0, b'u') if csi.params.is_empty() => {
            Some(format!("\x1b[?{}u", modes.kitty_flags(context.is_alternate_screen)))
        }
        // Asks for the level of xterm's `modifyOtherKeys` setting.
        (b'?', 0, b'm') if csi.param(0) == 4 => Some(format!("\x1b[>4;{}m", modes.modify_other_keys)),
        // Asks whether a private mode (a terminal option outside the ANSI standard) is set.
        (b'?', b'$', b'p') => {
            let mode = csi.param(0);
            Some(format!("\x1b[?{mode};{}$y", private_mode_value(mode, modes, context)))
        }
        // Asks whether an ANSI mode is set.
        (0, b'$', b'p') => {
            let mode = csi.param(0);
            let known = [INSERT, NEWLINE].contains(&mode);
            let value = if known { mode_value(modes.is_ansi_set(mode)) } else { 0 };
            Some(format!("\x1b[{mode};{value}$y"))
        }
        // Asks for the screen's size in characters.
        (0, 0, b't') if csi.param(0) == 18 => Some(format!("\x1b[8;{};{}t", context.rows, context.cols)),
        _ => None,
    }
}

fn status_report(request: u16, modes: &Modes, context: QueryContext) -> Option<String> {
    match request {
        // Asks whether the terminal works. The answer is always yes.
        5 => Some("\x1b[0n".into()),
        6 => Some(cursor_position_report("\x1b[", "", modes, context)),
        _ => None,
    }
}

fn private_status_report(request: u16, modes: &Modes, context: QueryContext) -> Option<String> {
    match request {
        6 => Some(cursor_position_report("\x1b[?", ";1", modes, context)),
        // The colour scheme is dark, to match `COLOURS`.
        996 => Some("\x1b[?997;1n".into()),
        _ => None,
    }
}

fn cursor_position_report(prefix: &str, page_suffix: &str, modes: &Modes, context: QueryContext) -> String {
    // In origin mode, rows are counted from the top of the scroll region, which is the range of rows that scrolling moves.
    let top = match modes.region {
        Some((top, _)) if modes.is_private_set(crate::modes::ORIGIN) => top,
        _ => 0,
    };
    let row = context.cursor.0.saturating_sub(top) + 1;
    let col = context.cursor.1.min(context.cols.saturating_sub(1)) + 1;
    format!("{prefix}{row};{col}{page_suffix}R")
}

fn private_mode_value(mode: u16, modes: &Modes, context: QueryContext) -> u8 {
    match mode {
        // Each of these modes switches to the alternate screen.
        47 | 1047 | 1049 => mode_value(context.is_alternate_screen),
        _ if Modes::supports_private_mode(mode) => mode_value(modes.is_private_set(mode)),
        _ => 0,
    }
}

/// Returns the number that reports a mode as set (1) or reset (2). An unknown mode is reported as 0.
const fn mode_value(on: bool) -> u8 {
    if on { 1 } else { 2 }
}

/// The answer to an operating system command, with the same terminator as the query.
#[must_use]
pub(crate) fn answer_osc(body: &[u8], ends_with_bel: bool) -> Option<String> {
    let mut parts = body.split(|byte| *byte == b';');
    let first = std::str::from_utf8(parts.next()?).ok()?;
    let first_number: u16 = first.parse().ok()?;
    let end = if ends_with_bel { "\x07" } else { "\x1b\\" };
    // `OSC 10 ; ? ; ?` asks for 10 and 11: each further part means the next colour.
    let mut answer = String::new();
    for (colour_number, part) in (first_number..=u16::MAX).zip(parts) {
        let colour = COLOURS.iter().find(|(osc_number, _)| osc_number.parse() == Ok(colour_number));
        if let (b"?", Some((osc_number, value))) = (part, colour) {
            answer.push_str(&format!("\x1b]{osc_number};{value}{end}"));
        }
    }
    (!answer.is_empty()).then_some(answer)
}

/// The answer to a device control string: the value of a known setting, or "invalid request" for all others.
#[must_use]
pub(crate) fn answer_dcs(body: &[u8], modes: &Modes, context: QueryContext) -> Option<String> {
    // `+q` asks for a terminfo capability, and `$q` for a setting.
    if body.starts_with(b"+q") {
        return Some("\x1bP0+r\x1b\\".into());
    }
    let setting = body.strip_prefix(b"$q")?;
    let value = match setting {
        b" q" => format!("{} q", modes.cursor_style.unwrap_or(0)),
        b"r" => {
            let (top, bottom) = modes.region.unwrap_or((0, context.rows - 1));
            format!("{};{}r", top + 1, bottom + 1)
        }
        // The conformance level: a VT220 with 7-bit control codes.
        b"\"p" => "62;1\"p".into(),
        _ => return Some("\x1bP0$r\x1b\\".into()),
    };
    Some(format!("\x1bP1$r{value}\x1b\\"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTEXT: QueryContext =
        QueryContext { rows: 40, cols: 120, cursor: (4, 120), is_alternate_screen: false };

    fn ask(body: &str) -> Option<String> {
        answer_csi(&Csi::parse(body.as_bytes()).unwrap(), &Modes::default(), CONTEXT)
    }

    #[test]
    fn queries_are_answered() {
        let expected = [
            ("c", "\x1b[?62;22c"),
            ("0c", "\x1b[?62;22c"),
            ("5n", "\x1b[0n"),
            ("6n", "\x1b[5;120R"),
            ("?6n", "\x1b[?5;120;1R"),
            ("?u", "\x1b[?0u"),
            ("?2026$p", "\x1b[?2026;2$y"),
            ("?25$p", "\x1b[?25;1$y"),
            ("?9999$p", "\x1b[?9999;0$y"),
            ("4$p", "\x1b[4;2$y"),
            ("18t", "\x1b[8;40;120t"),
        ];
        for (query, answer) in expected {
            assert_eq!(ask(query).as_deref(), Some(answer), "{query}");
        }
        assert!(ask(">q").unwrap().starts_with("\x1bP>|stratavore("));
    }

    #[test]
    fn answers_and_settings_are_not_queries() {
        for body in ["?62;22c", "1m", "2J", "5;120R", "?25h", "8;40;120t", "21t", ">1u", "?0u"] {
            assert_eq!(ask(body), None, "{body}");
        }
        assert_eq!(answer_osc(b"11;rgb:1/1/1", true), None);
        assert_eq!(answer_osc(b"2;?", true), None);
        assert_eq!(answer_osc(b"nonsense", true), None);
    }

    #[test]
    fn colours_are_reported_with_the_terminator_of_the_query() {
        assert_eq!(answer_osc(b"11;?", true).unwrap(), "\x1b]11;rgb:0000/0000/0000\x07");
        assert_eq!(answer_osc(b"10;?", false).unwrap(), "\x1b]10;rgb:c0c0/c0c0/c0c0\x1b\\");
        assert_eq!(answer_osc(b"10;?;?", true).unwrap().matches("rgb:").count(), 2);
    }

    #[test]
    fn unknown_settings_are_reported_as_invalid() {
        let modes = Modes::default();
        assert_eq!(answer_dcs(b"$q q", &modes, CONTEXT).unwrap(), "\x1bP1$r0 q\x1b\\");
        assert_eq!(answer_dcs(b"$qm", &modes, CONTEXT).unwrap(), "\x1bP0$r\x1b\\");
        assert_eq!(answer_dcs(b"+q544e", &modes, CONTEXT).unwrap(), "\x1bP0+r\x1b\\");
        assert_eq!(answer_dcs(b"0;1|17/ab", &modes, CONTEXT), None);
    }
}
