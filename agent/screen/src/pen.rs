//! The pen that text is drawn with: colours, attributes (SGR) and a hyperlink (OSC 8).

use std::io::Write;
use std::sync::Arc;

use crate::csi::{Csi, number};

/// The SGR numbers that set and reset each attribute: bold, dim, italic, blink, inverse, hidden, strike-through, overline.
const ATTRIBUTES: [(u16, u16); 8] = [(1, 22), (2, 22), (3, 23), (5, 25), (7, 27), (8, 28), (9, 29), (53, 55)];

/// Ends a hyperlink.
pub(crate) const LINK_END: &[u8] = b"\x1b]8;;\x1b\\";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Colour {
    #[default]
    Default,
    /// One of the 16 basic colours, by its SGR number. Terminals brighten these when bold, but not their equivalents in the
    /// palette.
    Basic(u8),
    Indexed(u8),
    Rgb([u8; 3]),
}

/// Everything that SGR sets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Style {
    /// The colours of text, background and underline: SGR 38, 48 and 58.
    colours: [Colour; 3],
    /// A bit for each of [`ATTRIBUTES`].
    attributes: u8,
    /// None, single, double, curly, dotted, dashed.
    underline: u8,
}

/// The style and the hyperlink with which text is drawn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Pen {
    pub(crate) style: Style,
    /// `params;URI`.
    pub(crate) link: Option<Arc<str>>,
}

impl Pen {
    pub(crate) const PLAIN: Self = Self { style: Style::PLAIN, link: None };

    /// The pen for erased cells: this pen's background colour, and nothing else.
    pub(crate) const fn eraser(&self) -> Self {
        let colours = [Colour::Default, self.style.colours[1], Colour::Default];
        Self { style: Style { colours, ..Style::PLAIN }, link: None }
    }

    /// Sequences that change a terminal's pen from `before` to this one.
    pub(crate) fn write_after(&self, before: &Self, out: &mut Vec<u8>) {
        if self.style != before.style {
            self.style.write(out);
        }
        if self.link != before.link {
            write!(out, "\x1b]8;{}\x1b\\", self.link.as_deref().unwrap_or(";")).ok();
        }
    }
}

impl Style {
    pub(crate) const PLAIN: Self = Self { colours: [Colour::Default; 3], attributes: 0, underline: 0 };

    /// Applies an SGR sequence.
    pub(crate) fn apply(&mut self, csi: &Csi<'_>) {
        let mut fields = csi.fields();
        while let Some(field) = fields.next() {
            let mut parts = field.split(|byte| *byte == b':').skip(1).map(number);
            match number(field) {
                0 => *self = Self::PLAIN,
                4 => self.underline = byte(parts.next().unwrap_or(1).min(5)),
                21 => self.underline = 2,
                24 => self.underline = 0,
                code @ (30..=37 | 90..=97) => self.colours[0] = Colour::Basic(byte(code)),
                code @ (40..=47 | 100..=107) => self.colours[1] = Colour::Basic(byte(code)),
                code @ (39 | 49 | 59) => self.colours[usize::from(code / 10 - 3)] = Colour::Default,
                code @ (38 | 48 | 58) => {
                    let read = match parts.clone().count() {
                        0 => colour(fields.by_ref().map(number), false),
                        count => colour(parts, count > 4),
                    };
                    let place = &mut self.colours[usize::from(code / 10 - 3)];
                    *place = read.unwrap_or(*place);
                }
                // Rapid blink.
                6 => self.switch(5),
                code => self.switch(code),
            }
        }
    }

    fn switch(&mut self, code: u16) {
        for (bit, (on, off)) in ATTRIBUTES.into_iter().enumerate() {
            if code == on {
                self.attributes |= 1 << bit;
            } else if code == off {
                self.attributes &= !(1 << bit);
            }
        }
    }

    /// Writes sequences that set this style, whatever style was in force.
    pub(crate) fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"\x1b[0");
        for (bit, (on, _)) in ATTRIBUTES.into_iter().enumerate() {
            if self.attributes & (1 << bit) != 0 {
                write!(out, ";{on}").ok();
            }
        }
        for (colour, code) in self.colours.into_iter().zip([38, 48]) {
            match colour {
                Colour::Default => Ok(()),
                Colour::Basic(own) => write!(out, ";{own}"),
                Colour::Indexed(index) => write!(out, ";{code};5;{index}"),
                Colour::Rgb([r, g, b]) => write!(out, ";{code};2;{r};{g};{b}"),
            }
            .ok();
        }
        out.extend_from_slice(if self.underline > 0 { b";4m" } else { b"m" });
        // Each in a separate sequence: a terminal that does not support colons drops the whole sequence.
        if self.underline > 1 {
            write!(out, "\x1b[4:{}m", self.underline).ok();
        }
        match self.colours[2] {
            Colour::Default | Colour::Basic(_) => Ok(()),
            Colour::Indexed(index) => write!(out, "\x1b[58:5:{index}m"),
            Colour::Rgb([r, g, b]) => write!(out, "\x1b[58:2::{r}:{g}:{b}m"),
        }
        .ok();
    }
}

/// Parses the parameters of an extended colour: `5, index` or `2, [colour space,] r, g, b`.
fn colour(numbers: impl Iterator<Item = u16>, has_space: bool) -> Option<Colour> {
    let mut numbers = numbers.map(byte);
    match numbers.next()? {
        5 => numbers.next().map(Colour::Indexed),
        2 => Some(Colour::Rgb([numbers.nth(usize::from(has_space))?, numbers.next()?, numbers.next()?])),
        _ => None,
    }
}

fn byte(number: u16) -> u8 {
    u8::try_from(number).unwrap_or(u8::MAX)
}
