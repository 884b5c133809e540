//! Tracks the terminal colours that a program has changed: the palette (OSC 4), and text, background, cursor and selection (OSC 10 to
//! 19). Only those are ever reset, since the others may be the user's own theme.

use std::collections::BTreeMap;
use std::io::Write;

/// Longest name of a colour that is kept.
const VALUE_MAX: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Slot {
    Indexed(u8),
    /// By the number of its OSC.
    Dynamic(u16),
}

/// The colours that the program has changed. The value is `None` for a colour that it has reset since.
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
            10..=19 => (number..20).zip(fields).for_each(|(at, value)| self.set(Slot::Dynamic(at), value)),
            104 if arguments.is_empty() => {
                self.0.range_mut(..Slot::Dynamic(0)).for_each(|(_, value)| *value = None);
            }
            104 => fields.flat_map(str::parse).for_each(|index| self.unset(Slot::Indexed(index))),
            110..=119 => self.unset(Slot::Dynamic(number - 100)),
            _ => {}
        }
    }

    fn set(&mut self, slot: Slot, value: &str) {
        if value != "?" && (1..=VALUE_MAX).contains(&value.len()) {
            self.0.insert(slot, Some(value.to_owned()));
        }
    }

    fn unset(&mut self, slot: Slot) {
        self.0.insert(slot, None);
    }

    /// A copy in which every changed colour is reset.
    pub(crate) fn reset(&self) -> Self {
        Self(self.0.keys().map(|slot| (*slot, None)).collect())
    }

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
