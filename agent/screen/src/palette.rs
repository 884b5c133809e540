//! Tracks the terminal colours that a program has changed with OSC (Operating System Command) escape sequences. OSC 4 sets an
//! entry of the palette, and OSC 10 to 19 set the *dynamic* colours, such as those of the text, background and cursor. Adding 100
//! to the OSC number gives the sequence that resets the colour.
//!
//! This module resets only colours that the program has changed, because the other colours might come from the user's own theme.

use std::collections::BTreeMap;
use std::io::Write;

/// The maximum length of a colour value, such as `rgb:ff/00/00`. Longer values are ignored.
const VALUE_BYTES_MAX: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Slot {
    /// An entry of the palette.
    Indexed(u8),
    /// A dynamic colour, identified by the OSC number that sets it.
    Dynamic(u16),
}

/// The colours that the program has changed. The value is `None` if the program has reset the colour again.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Palette(BTreeMap<Slot, Option<String>>);

impl Palette {
    /// Applies `OSC number ; arguments`, if it is about colours.
    pub(crate) fn apply(&mut self, number: u16, arguments: &str) {
        let mut fields = arguments.split(';');
        match number {
            4 => {
                while let (Some(Ok(index)), Some(value)) = (fields.next().map(str::parse), fields.next()) {
                    self.set(Slot::Indexed(index), value);
                }
            }
            // Each further argument sets the next dynamic colour.
            10..=19 => (number..20).zip(fields).for_each(|(osc, value)| self.set(Slot::Dynamic(osc), value)),
            // Reset all palette entries. They sort before the dynamic colours.
            104 if arguments.is_empty() => {
                self.0.range_mut(..Slot::Dynamic(0)).for_each(|(_, value)| *value = None);
            }
            104 => fields.flat_map(str::parse).for_each(|index| self.unset(Slot::Indexed(index))),
            110..=119 => self.unset(Slot::Dynamic(number - 100)),
            _ => {}
        }
    }

    fn set(&mut self, slot: Slot, value: &str) {
        // The value `?` only queries the colour.
        if value != "?" && (1..=VALUE_BYTES_MAX).contains(&value.len()) {
            self.0.insert(slot, Some(value.to_owned()));
        }
    }

    fn unset(&mut self, slot: Slot) {
        self.0.insert(slot, None);
    }

    /// A copy in which every changed colour is reset.
    pub(crate) fn with_all_reset(&self) -> Self {
        Self(self.0.keys().map(|slot| (*slot, None)).collect())
    }

    /// Writes the escape sequences that set or reset each tracked colour.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        for colour in &self.0 {
            match colour {
                (Slot::Indexed(index), Some(value)) => write!(out, "\x1b]4;{index};{value}\x1b\\"),
                (Slot::Indexed(index), None) => write!(out, "\x1b]104;{index}\x1b\\"),
                (Slot::Dynamic(number), Some(value)) => write!(out, "\x1b]{number};{value}\x1b\\"),
                (Slot::Dynamic(number), None) => write!(out, "\x1b]{}\x1b\\", number + 100),
            }
            .ok();
        }
    }
}
