//! What each token of the output does to the screen, where the emulator would not do it by itself.

use super::answer::{self, Facts};
use super::csi::{self, Csi};
use super::modes::{AUTOWRAP, CURSOR_VISIBLE, INSERT, NEWLINE, ORIGIN, Saved, line_drawing};
use super::scan::Token;
use super::{ANSWERS_MAX, Screen, size};

impl Screen {
    pub(super) fn token(&mut self, token: Token<'_>) {
        match token {
            Token::Text(text) => self.print(text),
            Token::Control(0x0e) => self.modes.charsets.shifted = true,
            Token::Control(0x0f) => self.modes.charsets.shifted = false,
            Token::Control(byte @ 0x0a..=0x0c) if self.modes.ansi(NEWLINE) => {
                self.run.extend_from_slice(&[byte, b'\r'])
            }
            Token::Control(byte) => self.run.push(byte),
            Token::Escape(body) => self.escape(body),
            Token::Csi(body) => {
                if let Some(csi) = Csi::parse(body) {
                    self.csi(&csi, body);
                }
            }
            Token::Osc(body, bel) => self.osc(body, bel),
            Token::Dcs(body) => {
                let facts = self.facts();
                let answer = answer::dcs(body, &self.modes, facts);
                self.answer(answer);
            }
        }
    }

    /// Text goes through as it is, unless a mode gives it another meaning that the emulator does not know.
    fn print(&mut self, text: &[u8]) {
        let drawing = self.modes.charsets.drawing();
        let insert = self.modes.ansi(INSERT);
        let wrap = self.modes.private(AUTOWRAP);
        if !drawing && !insert && wrap {
            self.run.extend_from_slice(text);
            return;
        }
        for c in String::from_utf8_lossy(text).chars() {
            let c = if drawing && c.is_ascii() { line_drawing(u8::try_from(c).unwrap_or(b' ')) } else { c };
            let width = if is_wide(c) { 2 } else { 1 };
            if insert || !wrap {
                self.flush();
                let (_, col) = self.parser.screen().cursor_position();
                let cols = self.size().cols;
                if !wrap && col + width > cols {
                    self.run.extend_from_slice(
                        format!("\x1b[{}G", (cols + 1).saturating_sub(width).max(1)).as_bytes(),
                    );
                } else if insert && col < cols {
                    self.run.extend_from_slice(format!("\x1b[{width}@").as_bytes());
                }
            }
            self.run.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
        }
    }

    fn escape(&mut self, body: &[u8]) {
        match body {
            [b'D'] => self.run.push(b'\n'),
            [b'E'] => self.run.extend_from_slice(b"\r\n"),
            [b'7'] => {
                self.save();
                self.run.extend_from_slice(b"\x1b7");
            }
            [b'8'] => {
                self.run.extend_from_slice(b"\x1b8");
                self.restore();
            }
            [b'=' | b'>'] => self.modes.keypad = body[0] == b'=',
            [b'M'] => self.run.extend_from_slice(b"\x1bM"),
            [b'c'] => {
                self.modes.reset();
                self.run.extend_from_slice(b"\x1bc");
            }
            [b'(', set] => self.modes.charsets.lines[0] = *set == b'0',
            [b')', set] => self.modes.charsets.lines[1] = *set == b'0',
            _ => {}
        }
    }

    fn save(&mut self) {
        let facts = self.facts();
        self.modes.saved[usize::from(facts.alternate)] = Some(Saved {
            position: facts.cursor,
            attributes: self.parser.screen().attributes_formatted(),
            charsets: self.modes.charsets,
            origin: self.modes.private(ORIGIN),
        });
    }

    /// Follows the emulator's own restore: that one keeps a single set of attributes for both screens, a terminal one
    /// for each.
    fn restore(&mut self) {
        let alternate = usize::from(self.facts().alternate);
        let saved = self.modes.saved[alternate].as_ref();
        self.modes.charsets = saved.map(|saved| saved.charsets).unwrap_or_default();
        let attributes = saved.map_or("\x1b[m", |saved| &saved.attributes);
        self.run.extend_from_slice(attributes.as_bytes());
        let origin = saved.is_some_and(|saved| saved.origin);
        self.modes.set_private(ORIGIN, origin);
        if origin {
            self.back_into_region();
        }
    }

    /// With rows counted from the scroll region a cursor is never outside of it, also when the region has changed since it
    /// was saved. The emulator would leave it there.
    fn back_into_region(&mut self) {
        let ((row, col), cols) = (self.facts().cursor, self.size().cols);
        if let Some((top, bottom)) =
            self.modes.region.filter(|(top, bottom)| !(*top..=*bottom).contains(&row))
        {
            let row = row.clamp(top, bottom) - top;
            self.run.extend_from_slice(format!("\x1b[{};{}H", row + 1, col.min(cols - 1) + 1).as_bytes());
        }
    }

    pub(super) fn csi(&mut self, csi: &Csi, body: &[u8]) {
        if matches!(csi.action, b'c' | b'n' | b'p' | b'q' | b't' | b'u')
            || (csi.prefix == b'?' && csi.action == b'm')
        {
            let facts = self.facts();
            let answer = answer::csi(csi, &self.modes, facts);
            if answer.is_some() {
                return self.answer(answer);
            }
        }
        match (csi.prefix, csi.intermediate, csi.action) {
            (b'?', 0, b'h' | b'l') => {
                for at in 0..csi.params.len() {
                    self.private_mode(csi.param(at), csi.action == b'h');
                }
            }
            (0, 0, b'h' | b'l') => {
                for at in 0..csi.params.len() {
                    self.modes.set_ansi(csi.param(at), csi.action == b'h');
                }
            }
            (0, 0, b'm') => {
                if let Some(plain) = csi::plain_sgr(csi) {
                    self.run.extend_from_slice(format!("\x1b[{plain}m").as_bytes());
                }
            }
            (b'>', 0, b'm') if csi.param(0) == 4 => self.modes.set_modify_other_keys(csi.param(1)),
            (b'>', 0, b'n') if csi.param(0) == 4 => self.modes.set_modify_other_keys(0),
            (b'<' | b'=' | b'>', 0, b'u') => {
                let alternate = self.facts().alternate;
                self.modes.kitty(csi, alternate);
            }
            (0, b' ', b'q') => self.modes.cursor_style = Some(csi.param(0).min(6)),
            (0, b'!', b'p') => self.soft_reset(),
            (0, 0, b'r') => self.scroll_region(csi),
            (0, 0, b's') => self.escape(b"7"),
            (0, 0, b'u') => self.escape(b"8"),
            (0, 0, b'a') => self.moved(csi, b'C'),
            (0, 0, b'e') => self.moved(csi, b'B'),
            (0, 0, b'd') if self.modes.private(ORIGIN) => self.row_in_region(csi.param_or(0, 1)),
            (0, 0, b'I') => self.forward_tabs(csi.param_or(0, 1)),
            (0, 0, b'Z') => self.back_tabs(csi.param_or(0, 1)),
            (0, 0, b'@'..=b'H' | b'J'..=b'M' | b'P' | b'S' | b'T' | b'X' | b'`' | b'b' | b'd' | b'f')
            | (b'?', 0, b'J' | b'K') => {
                self.run.extend_from_slice(b"\x1b[");
                self.run.extend_from_slice(body);
            }
            _ => {}
        }
    }

    fn moved(&mut self, csi: &Csi, action: u8) {
        self.run.extend_from_slice(format!("\x1b[{}{}", csi.param_or(0, 1), char::from(action)).as_bytes());
    }

    /// The emulator counts the rows of this sequence from the top of the screen in any mode.
    fn row_in_region(&mut self, row: u16) {
        let col = self.facts().cursor.1.min(self.size().cols - 1);
        self.run.extend_from_slice(format!("\x1b[{row};{}H", col + 1).as_bytes());
    }

    fn forward_tabs(&mut self, count: u16) {
        for _ in 0..count.min(size::COLS_MAX / 8) {
            self.run.push(b'\t');
        }
    }

    fn back_tabs(&mut self, count: u16) {
        let col = self.facts().cursor.1.min(self.size().cols - 1);
        let stop = col.div_ceil(8).saturating_sub(count) * 8;
        self.run.extend_from_slice(format!("\x1b[{}G", stop + 1).as_bytes());
    }

    fn private_mode(&mut self, mode: u16, on: bool) {
        self.modes.set_private(mode, on);
        let alternate = self.facts().alternate;
        match (mode, on) {
            (ORIGIN | CURSOR_VISIBLE | 1049 | 47, _) => self.emulator_mode(mode, on),
            (1047, true) => self.emulator_mode(47, true),
            (1047, false) if alternate => {
                self.run.extend_from_slice(b"\x1b[2J");
                self.emulator_mode(47, false);
            }
            (1048, true) => self.escape(b"7"),
            (1048, false) => self.escape(b"8"),
            _ => {}
        }
    }

    fn emulator_mode(&mut self, mode: u16, on: bool) {
        // The alternate screen keeps no scroll region of its own in xterm; in the emulator it does.
        if matches!(mode, 47 | 1049) {
            self.flush();
            let (before, region) = (self.facts().alternate, self.modes.region);
            if (mode, on) == (1049, true) {
                self.save();
                self.modes.saved[1] = None;
            }
            self.run.extend_from_slice(format!("\x1b[?{mode}{}", if on { 'h' } else { 'l' }).as_bytes());
            self.flush();
            if (mode, on) == (1049, false) {
                self.restore();
            }
            // 1049 also clears the emulator's alternate grid, region and all, when that is shown already.
            if before != on || (mode, on) == (1049, true) {
                self.carry_region(region);
            }
            return;
        }
        self.run.extend_from_slice(format!("\x1b[?{mode}{}", if on { 'h' } else { 'l' }).as_bytes());
    }

    /// Gives the grid now shown the scroll region in force, without moving its cursor.
    fn carry_region(&mut self, region: Option<(u16, u16)>) {
        let (row, col) = self.parser.screen().cursor_position();
        let (top, bottom) = region.unwrap_or_else(|| (0, self.size().rows - 1));
        let col = col.min(self.size().cols - 1);
        self.run.extend_from_slice(
            format!("\x1b[?6l\x1b[{};{}r\x1b[{};{}H", top + 1, bottom + 1, row + 1, col + 1).as_bytes(),
        );
        if self.modes.private(ORIGIN) {
            self.modes.set_private(ORIGIN, false);
        }
    }

    fn scroll_region(&mut self, csi: &Csi) {
        let rows = self.size().rows;
        let top = csi.param_or(0, 1);
        let bottom = csi.param_or(1, rows).min(rows);
        if top >= bottom {
            return;
        }
        self.modes.region = (top > 1 || bottom < rows).then_some((top - 1, bottom - 1));
        self.run.extend_from_slice(format!("\x1b[{top};{bottom}r").as_bytes());
    }

    fn soft_reset(&mut self) {
        let (row, col) = self.facts().cursor;
        let col = col.min(self.size().cols - 1);
        self.modes.soft_reset();
        // The cursor stays where it is, the saved one goes home.
        self.run.extend_from_slice(b"\x1b[?6l\x1b[r\x1b[m\x1b[H\x1b7\x1b[?25h");
        self.run.extend_from_slice(format!("\x1b[{};{}H", row + 1, col + 1).as_bytes());
    }

    fn osc(&mut self, body: &[u8], bel: bool) {
        if let Some(title) = body.strip_prefix(b"0;").or_else(|| body.strip_prefix(b"2;")) {
            self.modes.set_title(title);
        } else {
            self.answer(answer::osc(body, bel));
        }
    }

    pub(super) fn answer(&mut self, answer: Option<String>) {
        if let Some(answer) = answer.filter(|answer| self.answers.len() + answer.len() <= ANSWERS_MAX) {
            self.answers.extend_from_slice(answer.as_bytes());
        }
    }

    /// The emulator's state now; what is collected goes to it first.
    pub(super) fn facts(&mut self) -> Facts {
        self.flush();
        let screen = self.parser.screen();
        let size = self.size();
        Facts {
            rows: size.rows,
            cols: size.cols,
            cursor: screen.cursor_position(),
            alternate: screen.alternate_screen(),
        }
    }
}

/// Whether a character takes two cells: the blocks that terminals agree on.
const fn is_wide(c: char) -> bool {
    matches!(c, '\u{1100}'..='\u{115f}' | '\u{2e80}'..='\u{303e}' | '\u{3041}'..='\u{a4cf}' | '\u{ac00}'..='\u{d7a3}'
        | '\u{f900}'..='\u{faff}' | '\u{fe30}'..='\u{fe6f}' | '\u{ff00}'..='\u{ff60}' | '\u{ffe0}'..='\u{ffe6}'
        | '\u{1f300}'..='\u{1f64f}' | '\u{1f900}'..='\u{1f9ff}' | '\u{20000}'..='\u{3fffd}')
}
