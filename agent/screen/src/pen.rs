//! The *pen* of a terminal emulator: the colours, attributes and hyperlink with which new text is drawn.
//!
//! A program sets colours and attributes with the escape sequence SGR (Select Graphic Rendition), `ESC [ codes m`. It sets a
//! hyperlink with the escape sequence OSC 8.

use std::io::Write;
use std::sync::Arc;

use crate::csi::{Csi, leading_number};

/// For each attribute, the SGR codes that turn it on and off. The attributes are bold, dim, italic, blink, inverse, hidden,
/// strike-through and overline.
const ATTRIBUTE_CODES: [(u16, u16); 8] =
    [(1, 22), (2, 22), (3, 23), (5, 25), (7, 27), (8, 28), (9, 29), (53, 55)];

/// The escape sequence that ends a hyperlink.
pub(crate) const LINK_END: &[u8] = b"\x1b]8;;\x1b\\";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Colour {
    #[default]
    Default,
    /// One of the 16 basic colours, stored as its SGR code. It is distinct from the same colour as `Indexed`, because terminals
    /// brighten only basic colours in bold text.
    Basic(u8),
    /// A colour of the 256-colour palette.
    Indexed(u8),
    Rgb([u8; 3]),
}

/// Everything that SGR sets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Style {
    /// The colours of the text, the background and the underline, in that order.
    colours: [Colour; 3],
    /// One bit for each entry of [`ATTRIBUTE_CODES`].
    attributes: u8,
    /// The kind of underline, from 0 to 5: none, single, double, curly, dotted or dashed.
    underline: u8,
}

/// The style and the hyperlink with which text is drawn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Pen {
    pub(crate) style: Style,
    /// The hyperlink as it appears in OSC 8: its parameters, a semicolon and the URI.
    pub(crate) link: Option<Arc<str>>,
}

impl Pen {
    pub(crate) const PLAIN: Self = Self { style: Style::PLAIN, link: None };

    /// The pen for erased cells: this pen's background colour, and nothing else.
    pub(crate) const fn for_erasing(&self) -> Self {
        let colours = [Colour::Default, self.style.colours[1], Colour::Default];
        Self { style: Style { colours, ..Style::PLAIN }, link: None }
    }

    /// Writes the escape sequences that change a terminal's pen from `previous` to `self`.
    pub(crate) fn write_change_from(&self, previous: &Self, out: &mut Vec<u8>) {
        if self.style != previous.style {
            self.style.write(out);
        }
        if self.link != previous.link {
            write!(out, "\x1b]8;{}\x1b\\", self.link.as_deref().unwrap_or(";")).ok();
        }
    }
}

impl Style {
    pub(crate) const PLAIN: Self = Self { colours: [Colour::Default; 3], attributes: 0, underline: 0 };

    /// Applies an SGR sequence.
    pub(crate) fn apply(&mut self, csi: &Csi<'_>) {
        let mut params = csi.raw_params();
        while let Some(param) = params.next() {
            // A parameter is a code, optionally followed by sub-parameters after colons, as in `4:3`.
            let mut sub_params = param.split(|byte| *byte == b':').skip(1).map(leading_number);
            match leading_number(param) {
                0 => *self = Self::PLAIN,
                4 => self.underline = saturating_u8(sub_params.next().unwrap_or(1).min(5)),
                21 => self.underline = 2,
                24 => self.underline = 0,
                code @ (30..=37 | 90..=97) => self.colours[0] = Colour::Basic(saturating_u8(code)),
                code @ (40..=47 | 100..=107) => self.colours[1] = Colour::Basic(saturating_u8(code)),
                // The tens digit selects the colour: 3 is the text, 4 the background and 5 the underline.
                code @ (39 | 49 | 59) => self.colours[usize::from(code / 10 - 3)] = Colour::Default,
                code @ (38 | 48 | 58) => {
                    let parsed = match sub_params.clone().count() {
                        // The form with semicolons, such as `38;2;r;g;b`.
                        0 => parse_extended_colour(params.by_ref().map(leading_number), false),
                        // The form with colons, such as `38:2:r:g:b`. A fifth sub-parameter means that a colour space is given.
                        count => parse_extended_colour(sub_params, count > 4),
                    };
                    let colour = &mut self.colours[usize::from(code / 10 - 3)];
                    *colour = parsed.unwrap_or(*colour);
                }
                // Rapid blink (6) is treated as ordinary blink (5).
                6 => self.apply_attribute_code(5),
                code => self.apply_attribute_code(code),
            }
        }
    }

    fn apply_attribute_code(&mut self, code: u16) {
        for (bit, (on, off)) in ATTRIBUTE_CODES.into_iter().enumerate() {
            if code == on {
                self.attributes |= 1 << bit;
            } else if code == off {
                self.attributes &= !(1 << bit);
            }
        }
    }

    /// Writes the escape sequences that set this style, regardless of the terminal's current style.
    pub(crate) fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"\x1b[0");
        for (bit, (on, _)) in ATTRIBUTE_CODES.into_iter().enumerate() {
            if self.attributes & (1 << bit) != 0 {
                write!(out, ";{on}").ok();
            }
        }
        for (colour, code) in self.colours.into_iter().zip([38, 48]) {
            match colour {
                Colour::Default => Ok(()),
                Colour::Basic(basic_code) => write!(out, ";{basic_code}"),
                Colour::Indexed(index) => write!(out, ";{code};5;{index}"),
                Colour::Rgb([r, g, b]) => write!(out, ";{code};2;{r};{g};{b}"),
            }
            .ok();
        }
        out.extend_from_slice(if self.underline > 0 { b";4m" } else { b"m" });
        // The kind and the colour of the underline need colons. A terminal that does not support colons ignores the whole
        // sequence that contains them, so these two settings get separate sequences.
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

/// Parses the numbers that follow the SGR code 38, 48 or 58. They are `5, index` for a palette colour, or `2, r, g, b` for an
/// RGB colour. If `has_colour_space` is true, an extra number precedes `r`, and is skipped.
fn parse_extended_colour(numbers: impl Iterator<Item = u16>, has_colour_space: bool) -> Option<Colour> {
    let mut numbers = numbers.map(saturating_u8);
    match numbers.next()? {
        5 => numbers.next().map(Colour::Indexed),
        2 => {
            Some(Colour::Rgb([numbers.nth(usize::from(has_colour_space))?, numbers.next()?, numbers.next()?]))
        }
        _ => None,
    }
}

fn saturating_u8(number: u16) -> u8 {
    u8::try_from(number).unwrap_or(u8::MAX)
}
