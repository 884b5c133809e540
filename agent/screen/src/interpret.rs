//! Applies each token of a program's output (text, a control character or an escape sequence) to the emulated screen.
//!
//! Some sequences are queries. Each gets a [`Reply`], which is either an *answer* from the emulator or a request to *relay* the
//! query to a user's real terminal. The sequences and their names (CSI, OSC and so on) are those of "XTerm Control Sequences".
//!
//! The *pen* holds the style and the hyperlink with which new text is drawn.

use crate::Screen;
use crate::answer::{self, QueryContext, Reply};
use crate::csi::{Csi, leading_number};
use crate::grid::Grid;
use crate::modes::{NEWLINE, ORIGIN, SavedCursor};
use crate::pen::Pen;
use crate::scan::Token;

/// The maximum number of queued replies. It is enough for a program that queries every colour of the palette at once.
pub(crate) const REPLIES_MAX: usize = 512;

impl Screen {
    pub(crate) fn apply_token(&mut self, token: Token<'_>) {
        match token {
            Token::Text(text) => match str::from_utf8(text) {
                Ok(text) => self.print(text),
                Err(_) => self.print(&String::from_utf8_lossy(text)),
            },
            Token::Control(byte) => self.apply_control(byte),
            Token::Escape(body) => self.apply_escape(body),
            Token::Csi(body) => Csi::parse(body).iter().for_each(|csi| self.apply_csi(csi)),
            Token::Osc(body, ends_with_bel) => {
                self.apply_osc(body);
                let query: [&[u8]; 3] = [b"\x1b]", body, if ends_with_bel { b"\x07" } else { b"\x1b\\" }];
                // The emulator can answer only colour queries. Those are relayed too, because the real terminal knows its colours
                // better. The emulator's answer serves as the fallback.
                self.queue_reply(
                    answer::answer_osc(body, ends_with_bel)
                        .map(|answer| answer::relay_colour_query(query, answer))
                        .or_else(|| answer::relay_osc(body, ends_with_bel)),
                );
            }
            Token::Dcs(body) => self
                .queue_reply(answer::answer_dcs(body, &self.modes, self.query_context()).map(Reply::Answer)),
            Token::Apc(body) => self.queue_reply(answer::relay_apc(body)),
        }
    }

    fn apply_control(&mut self, byte: u8) {
        match byte {
            // Backspace.
            0x08 => self.cursor.col = self.cursor.col.saturating_sub(1),
            b'\t' => self.move_to_next_tab_stop(),
            // Line feed, vertical tab and form feed.
            0x0a..=0x0c => {
                self.line_feed(&self.pen.for_erasing());
                if self.modes.is_ansi_set(NEWLINE) {
                    self.set_col(0);
                }
            }
            b'\r' => self.set_col(0),
            // Shift out selects the character set G1, and shift in selects G0.
            0x0e | 0x0f => self.modes.charsets.is_g1_active = byte == 0x0e,
            _ => {}
        }
    }

    fn apply_escape(&mut self, body: &[u8]) {
        match body {
            [b'D'] => self.line_feed(&self.pen.for_erasing()),
            [b'E'] => {
                self.line_feed(&self.pen.for_erasing());
                self.set_col(0);
            }
            [b'M'] => self.reverse_line_feed(),
            [b'H'] => _ = self.modes.tabs.stops_mut().insert(self.cursor.col),
            [b'7'] => self.save_cursor(),
            [b'8'] => self.restore_cursor(),
            [b'=' | b'>'] => self.modes.is_application_keypad = body[0] == b'=',
            // Full reset.
            [b'c'] => {
                self.show_alternate(false);
                self.modes.reset();
                self.pen = Pen::PLAIN;
                self.grid.erase_rows(0..self.size().rows, &Pen::PLAIN);
                self.move_cursor_home();
            }
            // These choose the character sets G0 and G1. `0` is the line-drawing set.
            [b'(', set] => self.modes.charsets.is_line_drawing[0] = *set == b'0',
            [b')', set] => self.modes.charsets.is_line_drawing[1] = *set == b'0',
            _ => {}
        }
    }

    fn save_cursor(&mut self) {
        self.modes.saved[usize::from(self.is_alternate())] = SavedCursor {
            position: self.cursor,
            style: self.pen.style,
            charsets: self.modes.charsets,
            in_origin_mode: self.modes.is_private_set(ORIGIN),
        };
    }

    fn restore_cursor(&mut self) {
        let SavedCursor { position, style, charsets, in_origin_mode: origin } =
            self.modes.saved[usize::from(self.is_alternate())];
        (self.pen.style, self.modes.charsets) = (style, charsets);
        self.modes.set_private(ORIGIN, origin);
        // The scroll region might have changed since the cursor was saved.
        let rows = self.addressable_rows();
        self.cursor.row = position.row.clamp(rows.start, rows.end - 1);
        self.set_col(position.col);
    }

    fn apply_csi(&mut self, csi: &Csi<'_>) {
        // This matters only for the sequences that change modes: `h` sets a mode, and `l` resets it.
        let on = csi.action == b'h';
        match (csi.prefix, csi.intermediate, csi.action) {
            // 0 means that the sequence has no prefix, or no intermediate byte.
            (0, 0, b'm') => self.pen.style.apply(csi),
            (0, 0, b'A'..=b'I' | b'Z' | b'`' | b'a' | b'd'..=b'f') => self.move_cursor(csi),
            (0, 0, b'@' | b'J'..=b'M' | b'P' | b'S' | b'T' | b'X' | b'b') | (b'?', 0, b'J' | b'K') => {
                self.apply_edit(csi)
            }
            (b'?', 0, b'h' | b'l') => {
                csi.raw_params().for_each(|mode| self.apply_private_mode(leading_number(mode), on))
            }
            (0, 0, b'h' | b'l') => {
                csi.raw_params().for_each(|mode| self.modes.set_ansi(leading_number(mode), on))
            }
            (0, 0, b'g') if csi.param(0) == 0 => _ = self.modes.tabs.stops_mut().remove(&self.cursor.col),
            (0, 0, b'g') if csi.param(0) == 3 => self.modes.tabs.stops_mut().clear(),
            (b'>', 0, b'm') if csi.param(0) == 4 => self.modes.set_modify_other_keys(csi.param(1)),
            (b'>', 0, b'n') if csi.param(0) == 4 => self.modes.set_modify_other_keys(0),
            (b'<' | b'=' | b'>', 0, b'u') => self.modes.apply_kitty_keyboard(csi, self.is_alternate()),
            (0, b' ', b'q') => self.modes.cursor_style = Some(csi.param(0).min(6)),
            (0, b'!', b'p') => {
                self.modes.soft_reset();
                self.pen = Pen::PLAIN;
            }
            (0, 0, b'r') => self.set_scroll_region(csi),
            (0, 0, b's') => self.save_cursor(),
            (0, 0, b'u') => self.restore_cursor(),
            // This query asks whether the colour scheme is dark or light.
            (b'?', 0, b'n') if csi.param(0) == 996 => {
                let answer = answer::answer_csi(csi, &self.modes, self.query_context());
                self.queue_reply(
                    answer.map(|answer| answer::relay_colour_query([b"\x1b[?", b"996", b"n"], answer)),
                );
            }
            _ => {
                let answer = answer::answer_csi(csi, &self.modes, self.query_context());
                self.queue_reply(answer.map(Reply::Answer).or_else(|| answer::relay_csi(csi)));
            }
        }
    }

    fn apply_private_mode(&mut self, mode: u16, on: bool) {
        self.modes.set_private(mode, on);
        match (mode, on) {
            (ORIGIN, _) => self.move_cursor_home(),
            // 47 and 1047 switch to the alternate screen, 1048 saves the cursor, and 1049 does both.
            (47 | 1047, _) => self.show_alternate(on),
            (1048, true) => self.save_cursor(),
            (1048, false) => self.restore_cursor(),
            (1049, true) if !self.is_alternate() => {
                self.save_cursor();
                self.show_alternate(true);
            }
            (1049, false) => {
                self.show_alternate(false);
                self.restore_cursor();
            }
            _ => {}
        }
    }

    fn show_alternate(&mut self, on: bool) {
        if on && !self.is_alternate() {
            let blank = Grid::new(self.size());
            self.hidden_main_screen = Some((std::mem::replace(&mut self.grid, blank), self.cursor));
            // Index 1 holds the saved cursor of the alternate screen.
            self.modes.saved[1] = SavedCursor::default();
        } else if let Some((main, _)) = self.hidden_main_screen.take_if(|_| !on) {
            self.grid = main;
        }
    }

    fn set_scroll_region(&mut self, csi: &Csi<'_>) {
        let rows = self.size().rows;
        let (top, bottom) = (csi.param_or(0, 1), csi.param_or(1, rows).min(rows));
        if top < bottom {
            self.modes.region = (top > 1 || bottom < rows).then_some((top - 1, bottom - 1));
            self.move_cursor_home();
        }
    }

    fn apply_osc(&mut self, body: &[u8]) {
        // Remove control characters. This text is later sent to users' terminals inside an escape sequence, and a control
        // character could end that sequence early.
        let body: String = String::from_utf8_lossy(body).chars().filter(|c| !c.is_control()).collect();
        let (number, arguments) = body.split_once(';').unwrap_or((&body, ""));
        match number.parse() {
            Ok(0 | 2) => self.modes.set_title(arguments),
            // A hyperlink. An empty URI ends the link.
            Ok(8) => {
                let starts_link = arguments.split_once(';').is_some_and(|(_, uri)| !uri.is_empty());
                self.pen.link = starts_link.then(|| arguments.into());
                self.modes.has_used_hyperlinks = true;
            }
            // A progress bar.
            Ok(9) if arguments.starts_with("4;") => self.modes.progress = Some(arguments.to_owned()),
            Ok(number) => self.modes.palette.apply(number, arguments),
            Err(_) => {}
        }
    }

    fn queue_reply(&mut self, reply: Option<Reply>) {
        if self.replies.len() < REPLIES_MAX {
            self.replies.extend(reply);
        }
    }

    const fn query_context(&self) -> QueryContext {
        let (size, cursor) = (self.size(), (self.cursor.row, self.cursor.col));
        QueryContext { rows: size.rows, cols: size.cols, cursor, is_alternate_screen: self.is_alternate() }
    }
}
