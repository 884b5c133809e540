//! Applies each token of a program's output (text, a control character or an escape sequence) to the emulated screen.

use crate::Screen;
use crate::answer::{self, QueryContext, Reply};
use crate::csi::{Csi, number};
use crate::grid::Grid;
use crate::modes::{NEWLINE, ORIGIN, Saved};
use crate::pen::Pen;
use crate::scan::Token;

/// The most replies that may be queued. It is enough for a program that asks for the whole palette at once.
pub(crate) const REPLIES_MAX: usize = 512;

impl Screen {
    pub(crate) fn token(&mut self, token: Token<'_>) {
        match token {
            Token::Text(text) => match str::from_utf8(text) {
                Ok(text) => self.print(text),
                Err(_) => self.print(&String::from_utf8_lossy(text)),
            },
            Token::Control(byte) => self.control(byte),
            Token::Escape(body) => self.escape(body),
            Token::Csi(body) => Csi::parse(body).iter().for_each(|csi| self.csi(csi)),
            Token::Osc(body, bel) => {
                self.osc(body);
                let query: [&[u8]; 3] = [b"\x1b]", body, if bel { b"\x07" } else { b"\x1b\\" }];
                self.reply(
                    answer::osc(body, bel)
                        .map(|answer| answer::colour_reply(query, answer))
                        .or_else(|| answer::relayed_osc(body, bel)),
                );
            }
            Token::Dcs(body) => self.reply(answer::dcs(body, &self.modes, self.context()).map(Reply::Answer)),
            Token::Apc(body) => self.reply(answer::relayed_apc(body)),
        }
    }

    fn control(&mut self, byte: u8) {
        match byte {
            0x08 => self.cursor.col = self.cursor.col.saturating_sub(1),
            b'\t' => self.tab(),
            0x0a..=0x0c => {
                self.index(&self.pen.eraser());
                if self.modes.ansi(NEWLINE) {
                    self.set_col(0);
                }
            }
            b'\r' => self.set_col(0),
            0x0e | 0x0f => self.modes.charsets.shifted = byte == 0x0e,
            _ => {}
        }
    }

    fn escape(&mut self, body: &[u8]) {
        match body {
            [b'D'] => self.index(&self.pen.eraser()),
            [b'E'] => {
                self.index(&self.pen.eraser());
                self.set_col(0);
            }
            [b'M'] => self.reverse_index(),
            [b'H'] => _ = self.modes.tabs.stops_mut().insert(self.cursor.col),
            [b'7'] => self.save(),
            [b'8'] => self.restore(),
            [b'=' | b'>'] => self.modes.keypad = body[0] == b'=',
            [b'c'] => {
                self.show_alternate(false);
                self.modes.reset();
                self.pen = Pen::PLAIN;
                self.grid.erase_rows(0..self.size().rows, &Pen::PLAIN);
                self.home();
            }
            [b'(', set] => self.modes.charsets.lines[0] = *set == b'0',
            [b')', set] => self.modes.charsets.lines[1] = *set == b'0',
            _ => {}
        }
    }

    fn save(&mut self) {
        self.modes.saved[usize::from(self.is_alternate())] = Saved {
            position: self.cursor,
            style: self.pen.style,
            charsets: self.modes.charsets,
            origin: self.modes.private(ORIGIN),
        };
    }

    fn restore(&mut self) {
        let Saved { position, style, charsets, origin } = self.modes.saved[usize::from(self.is_alternate())];
        (self.pen.style, self.modes.charsets) = (style, charsets);
        self.modes.set_private(ORIGIN, origin);
        // The scroll region may have changed since.
        let rows = self.addressable();
        self.cursor.row = position.row.clamp(rows.start, rows.end - 1);
        self.set_col(position.col);
    }

    fn csi(&mut self, csi: &Csi<'_>) {
        let on = csi.action == b'h';
        match (csi.prefix, csi.intermediate, csi.action) {
            (0, 0, b'm') => self.pen.style.apply(csi),
            (0, 0, b'A'..=b'I' | b'Z' | b'`' | b'a' | b'd'..=b'f') => self.move_cursor(csi),
            (0, 0, b'@' | b'J'..=b'M' | b'P' | b'S' | b'T' | b'X' | b'b') | (b'?', 0, b'J' | b'K') => {
                self.edit(csi)
            }
            (b'?', 0, b'h' | b'l') => csi.fields().for_each(|mode| self.private_mode(number(mode), on)),
            (0, 0, b'h' | b'l') => csi.fields().for_each(|mode| self.modes.set_ansi(number(mode), on)),
            (0, 0, b'g') if csi.param(0) == 0 => _ = self.modes.tabs.stops_mut().remove(&self.cursor.col),
            (0, 0, b'g') if csi.param(0) == 3 => self.modes.tabs.stops_mut().clear(),
            (b'>', 0, b'm') if csi.param(0) == 4 => self.modes.set_modify_other_keys(csi.param(1)),
            (b'>', 0, b'n') if csi.param(0) == 4 => self.modes.set_modify_other_keys(0),
            (b'<' | b'=' | b'>', 0, b'u') => self.modes.kitty(csi, self.is_alternate()),
            (0, b' ', b'q') => self.modes.cursor_style = Some(csi.param(0).min(6)),
            (0, b'!', b'p') => {
                self.modes.soft_reset();
                self.pen = Pen::PLAIN;
            }
            (0, 0, b'r') => self.scroll_region(csi),
            (0, 0, b's') => self.save(),
            (0, 0, b'u') => self.restore(),
            (b'?', 0, b'n') if csi.param(0) == 996 => {
                let answer = answer::csi(csi, &self.modes, self.context());
                self.reply(answer.map(|answer| answer::colour_reply([b"\x1b[?", b"996", b"n"], answer)));
            }
            _ => {
                let answer = answer::csi(csi, &self.modes, self.context());
                self.reply(answer.map(Reply::Answer).or_else(|| answer::relayed_csi(csi)));
            }
        }
    }

    fn private_mode(&mut self, mode: u16, on: bool) {
        self.modes.set_private(mode, on);
        match (mode, on) {
            (ORIGIN, _) => self.home(),
            (47 | 1047, _) => self.show_alternate(on),
            (1048, true) => self.save(),
            (1048, false) => self.restore(),
            (1049, true) if !self.is_alternate() => {
                self.save();
                self.show_alternate(true);
            }
            (1049, false) => {
                self.show_alternate(false);
                self.restore();
            }
            _ => {}
        }
    }

    fn show_alternate(&mut self, on: bool) {
        if on && !self.is_alternate() {
            let blank = Grid::new(self.size());
            self.hidden = Some((std::mem::replace(&mut self.grid, blank), self.cursor));
            self.modes.saved[1] = Saved::default();
        } else if let Some((main, _)) = self.hidden.take_if(|_| !on) {
            self.grid = main;
        }
    }

    fn scroll_region(&mut self, csi: &Csi<'_>) {
        let rows = self.size().rows;
        let (top, bottom) = (csi.param_or(0, 1), csi.param_or(1, rows).min(rows));
        if top < bottom {
            self.modes.region = (top > 1 || bottom < rows).then_some((top - 1, bottom - 1));
            self.home();
        }
    }

    fn osc(&mut self, body: &[u8]) {
        // This text is later resent inside a sequence, which a control character could terminate.
        let body: String = String::from_utf8_lossy(body).chars().filter(|c| !c.is_control()).collect();
        let (number, arguments) = body.split_once(';').unwrap_or((&body, ""));
        match number.parse() {
            Ok(0 | 2) => self.modes.set_title(arguments),
            Ok(8) => {
                let opens = arguments.split_once(';').is_some_and(|(_, uri)| !uri.is_empty());
                self.pen.link = opens.then(|| arguments.into());
                self.modes.links_used = true;
            }
            Ok(9) if arguments.starts_with("4;") => self.modes.progress = Some(arguments.to_owned()),
            Ok(number) => self.modes.palette.apply(number, arguments),
            Err(_) => {}
        }
    }

    fn reply(&mut self, reply: Option<Reply>) {
        if self.replies.len() < REPLIES_MAX {
            self.replies.extend(reply);
        }
    }

    const fn context(&self) -> QueryContext {
        let (size, cursor) = (self.size(), (self.cursor.row, self.cursor.col));
        QueryContext { rows: size.rows, cols: size.cols, cursor, alternate: self.is_alternate() }
    }
}
