//! Answers the queries that programs send to their terminal. The emulator answers whatever it can: otherwise a program would hang
//! at startup while nobody is attached, and get several answers while several people are. Other queries are relayed to the real
//! terminal of the attached person who types.

use crate::csi::Csi;
use crate::modes::{INSERT, Modes, NEWLINE};

/// Primary device attributes: a VT220 with colour, which every program understands.
const DEVICE_ATTRIBUTES: &str = "\x1b[?62;22c";

/// Secondary device attributes: xterm's type, with a patch level high enough that programs use SGR mouse reports.
const SECONDARY_ATTRIBUTES: &str = "\x1b[>41;354;0c";

/// The foreground, background and cursor colours that are reported when no real terminal can answer: light on black, as in most
/// terminals.
const COLOURS: [(&str, &str); 3] =
    [("10", "rgb:c0c0/c0c0/c0c0"), ("11", "rgb:0000/0000/0000"), ("12", "rgb:c0c0/c0c0/c0c0")];

/// The longest query that is relayed. `stratavore attach` filters only sequences up to this length out of the output, so a longer
/// query has already reached the real terminal.
const RELAYED_BYTES_MAX: usize = 256;

/// The reply to one query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// This goes to the program's input.
    Answer(String),
    /// Only a real terminal can answer this query: pixels, images, palette, clipboard.
    Relay(Vec<u8>),
    /// A query about colours, which a real terminal answers better. If none is attached, the program gets the given answer.
    RelayOr(Vec<u8>, String),
}

fn relayed(parts: [&[u8]; 3]) -> Option<Reply> {
    Some(parts.concat()).filter(|query| query.len() <= RELAYED_BYTES_MAX).map(Reply::Relay)
}

/// Relays a query about colours, with `answer` as the fallback. Programs choose their theme by the reply.
pub(crate) fn colour_reply(query: [&[u8]; 3], answer: String) -> Reply {
    match relayed(query) {
        Some(Reply::Relay(query)) => Reply::RelayOr(query, answer),
        _ => Reply::Answer(answer),
    }
}

/// Relays queries for sizes in pixels and for the limits of sixel images.
pub(crate) fn relayed_csi(csi: &Csi<'_>) -> Option<Reply> {
    match (csi.prefix, csi.intermediate, csi.action) {
        (0, 0, b't') if matches!(csi.param(0), 14..=16) => relayed([b"\x1b[", csi.params, b"t"]),
        (b'?', 0, b'S') => relayed([b"\x1b[?", csi.params, b"S"]),
        _ => None,
    }
}

/// Relays queries for the palette, the selection's colours and the clipboard.
pub(crate) fn relayed_osc(body: &[u8], bel: bool) -> Option<Reply> {
    let mut fields = body.split(|byte| *byte == b';');
    let asks = matches!(fields.next()?, b"4" | b"17" | b"19" | b"52") && fields.any(|field| field == b"?");
    asks.then(|| relayed([b"\x1b]", body, if bel { b"\x07" } else { b"\x1b\\" }]))?
}

/// Relays the query whether the terminal supports kitty's image protocol.
pub(crate) fn relayed_apc(body: &[u8]) -> Option<Reply> {
    let asks = body.strip_prefix(b"G")?.split(|byte| matches!(byte, b',' | b';')).any(|key| key == b"a=q");
    asks.then(|| relayed([b"\x1b_", body, b"\x1b\\"]))?
}

/// The emulator's state at the time of a query.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueryContext {
    pub(crate) rows: u16,
    pub(crate) cols: u16,
    /// Zero based; the column may be one past the last (pending wrap).
    pub(crate) cursor: (u16, u16),
    pub(crate) alternate: bool,
}

/// The answer to a control sequence, if it is a query.
#[must_use]
pub(crate) fn csi(csi: &Csi<'_>, modes: &Modes, context: QueryContext) -> Option<String> {
    match (csi.prefix, csi.intermediate, csi.action) {
        (0, 0, b'c') if csi.param(0) == 0 => Some(DEVICE_ATTRIBUTES.into()),
        (b'>', 0, b'c') if csi.param(0) == 0 => Some(SECONDARY_ATTRIBUTES.into()),
        (0, 0, b'n') => status(csi.param(0), modes, context),
        (b'?', 0, b'n') => private_status(csi.param(0), modes, context),
        (b'>', 0, b'q') if csi.param(0) == 0 => {
            Some(format!("\x1bP>|stratavore({})\x1b\\", env!("CARGO_PKG_VERSION")))
        }
        // With a parameter this is a reply, not a query. Answering an echoed reply would start an endless loop.
        (b'?', 0, b'u') if csi.params.is_empty() => {
            Some(format!("\x1b[?{}u", modes.kitty_flags(context.alternate)))
        }
        (b'?', 0, b'm') if csi.param(0) == 4 => Some(format!("\x1b[>4;{}m", modes.modify_other_keys)),
        (b'?', b'$', b'p') => {
            let mode = csi.param(0);
            Some(format!("\x1b[?{mode};{}$y", private_mode(mode, modes, context)))
        }
        (0, b'$', b'p') => {
            let mode = csi.param(0);
            let known = [INSERT, NEWLINE].contains(&mode);
            let value = if known { set_or_reset(modes.ansi(mode)) } else { 0 };
            Some(format!("\x1b[{mode};{value}$y"))
        }
        (0, 0, b't') if csi.param(0) == 18 => Some(format!("\x1b[8;{};{}t", context.rows, context.cols)),
        _ => None,
    }
}

fn status(what: u16, modes: &Modes, context: QueryContext) -> Option<String> {
    match what {
        5 => Some("\x1b[0n".into()),
        6 => Some(position("\x1b[", "", modes, context)),
        _ => None,
    }
}

fn private_status(what: u16, modes: &Modes, context: QueryContext) -> Option<String> {
    match what {
        6 => Some(position("\x1b[?", ";1", modes, context)),
        // The colour scheme is dark, to match `COLOURS`.
        996 => Some("\x1b[?997;1n".into()),
        _ => None,
    }
}

fn position(lead: &str, page: &str, modes: &Modes, context: QueryContext) -> String {
    let top = match modes.region {
        Some((top, _)) if modes.private(crate::modes::ORIGIN) => top,
        _ => 0,
    };
    let row = context.cursor.0.saturating_sub(top) + 1;
    let col = context.cursor.1.min(context.cols.saturating_sub(1)) + 1;
    format!("{lead}{row};{col}{page}R")
}

fn private_mode(mode: u16, modes: &Modes, context: QueryContext) -> u8 {
    match mode {
        47 | 1047 | 1049 => set_or_reset(context.alternate),
        _ if Modes::knows(mode) => set_or_reset(modes.private(mode)),
        _ => 0,
    }
}

const fn set_or_reset(on: bool) -> u8 {
    if on { 1 } else { 2 }
}

/// The answer to an operating system command, with the same terminator as the query.
#[must_use]
pub(crate) fn osc(body: &[u8], bel: bool) -> Option<String> {
    let mut parts = body.split(|byte| *byte == b';');
    let first = std::str::from_utf8(parts.next()?).ok()?;
    let number: u16 = first.parse().ok()?;
    let end = if bel { "\x07" } else { "\x1b\\" };
    // `OSC 10 ; ? ; ?` asks for 10 and 11: each further part means the next colour.
    let mut answer = String::new();
    for (at, part) in (number..=u16::MAX).zip(parts) {
        let colour = COLOURS.iter().find(|(name, _)| name.parse() == Ok(at));
        if let (b"?", Some((name, value))) = (part, colour) {
            answer.push_str(&format!("\x1b]{name};{value}{end}"));
        }
    }
    (!answer.is_empty()).then_some(answer)
}

/// The answer to a device control string: the value of a known setting, or "invalid request" for all others.
#[must_use]
pub(crate) fn dcs(body: &[u8], modes: &Modes, context: QueryContext) -> Option<String> {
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
        b"\"p" => "62;1\"p".into(),
        _ => return Some("\x1bP0$r\x1b\\".into()),
    };
    Some(format!("\x1bP1$r{value}\x1b\\"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTEXT: QueryContext = QueryContext { rows: 40, cols: 120, cursor: (4, 120), alternate: false };

    fn ask(body: &str) -> Option<String> {
        csi(&Csi::parse(body.as_bytes()).unwrap(), &Modes::default(), CONTEXT)
    }

    #[test]
    fn questions_are_answered() {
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
        for (question, answer) in expected {
            assert_eq!(ask(question).as_deref(), Some(answer), "{question}");
        }
        assert!(ask(">q").unwrap().starts_with("\x1bP>|stratavore("));
    }

    #[test]
    fn answers_and_settings_are_not_questions() {
        for body in ["?62;22c", "1m", "2J", "5;120R", "?25h", "8;40;120t", "21t", ">1u", "?0u"] {
            assert_eq!(ask(body), None, "{body}");
        }
        assert_eq!(osc(b"11;rgb:1/1/1", true), None);
        assert_eq!(osc(b"2;?", true), None);
        assert_eq!(osc(b"nonsense", true), None);
    }

    #[test]
    fn colours_are_reported_with_the_terminator_of_the_query() {
        assert_eq!(osc(b"11;?", true).unwrap(), "\x1b]11;rgb:0000/0000/0000\x07");
        assert_eq!(osc(b"10;?", false).unwrap(), "\x1b]10;rgb:c0c0/c0c0/c0c0\x1b\\");
        assert_eq!(osc(b"10;?;?", true).unwrap().matches("rgb:").count(), 2);
    }

    #[test]
    fn unknown_settings_are_reported_as_invalid() {
        let modes = Modes::default();
        assert_eq!(dcs(b"$q q", &modes, CONTEXT).unwrap(), "\x1bP1$r0 q\x1b\\");
        assert_eq!(dcs(b"$qm", &modes, CONTEXT).unwrap(), "\x1bP0$r\x1b\\");
        assert_eq!(dcs(b"+q544e", &modes, CONTEXT).unwrap(), "\x1bP0+r\x1b\\");
        assert_eq!(dcs(b"0;1|17/ab", &modes, CONTEXT), None);
    }
}
