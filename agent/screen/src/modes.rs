//! Tracks the terminal modes that a program sets once and expects to stay set. A *viewer* is a person's terminal that connects to
//! the running program. It first receives a *snapshot*: escape sequences that reproduce the current screen. The snapshot must
//! restore these modes as well as the text, or the viewer's keyboard, mouse, pasting and drawing would not work properly.
//!
//! In the sequences below, `CSI` stands for `ESC [`, and `OSC` for `ESC ]`.

use std::collections::BTreeSet;

use crate::csi::Csi;
use crate::palette::Palette;
use crate::pen::{LINK_END, Style};
use crate::size::Position;
use crate::tabs::Tabs;

/// The DEC private modes (`CSI ? n h`) that a snapshot restores, each with its default value. They are sent in this order, which
/// puts the mouse encodings before the mouse modes that use them.
const PRIVATE_MODES: &[(u16, bool)] = &[
    (1, false),    // application cursor keys
    (5, false),    // reverse video
    (12, false),   // blinking cursor
    (45, false),   // reverse wraparound
    (66, false),   // application keypad
    (67, false),   // backarrow sends backspace
    (1005, false), // mouse encodings
    (1006, false),
    (1015, false),
    (1016, false),
    (9, false), // mouse modes
    (1000, false),
    (1002, false),
    (1003, false),
    (1004, false), // focus reports
    (1007, false), // wheel sends arrows on the alternate screen
    (1036, true),  // meta sends escape
    (2004, false), // bracketed paste
    (2031, false), // colour scheme reports
];

/// Private modes that are not in `PRIVATE_MODES`. They affect how the snapshot itself is drawn, so the snapshot code sets them
/// separately.
pub(crate) const ORIGIN: u16 = 6;
pub(crate) const AUTOWRAP: u16 = 7;
pub(crate) const CURSOR_VISIBLE: u16 = 25;
/// Synchronized output.
pub(crate) const SYNC: u16 = 2026;

/// ANSI modes.
pub(crate) const INSERT: u16 = 4;
pub(crate) const NEWLINE: u16 = 20;

/// The maximum depth of a stack of keyboard flags. In the keyboard protocol of the kitty terminal, programs push and pop flags
/// that select how keys are encoded. The protocol allows a depth limit. When the stack is full, the oldest entry is dropped.
const KITTY_STACK_MAX: usize = 16;

/// Longest title kept, in bytes.
const TITLE_BYTES_MAX: usize = 1024;

/// All tracked modes. `Default` is the state of a terminal that was just switched on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Modes {
    /// Private modes that differ from their default.
    non_default: BTreeSet<u16>,
    /// Private modes that the program has ever set or reset. Only these are sent to a viewer, which keeps its own settings for
    /// the other private modes.
    ever_set_or_reset: BTreeSet<u16>,
    /// The ANSI modes that are set.
    ansi_modes: BTreeSet<u16>,
    pub(crate) title: String,
    /// The cursor shape, if the program has set one (`CSI n q`, with a space before the `q`).
    pub(crate) cursor_style: Option<u16>,
    pub(crate) is_application_keypad: bool,
    /// The level of xterm's modifyOtherKeys setting, which selects how keys with modifiers are encoded.
    pub(crate) modify_other_keys: u16,
    /// The stacks of kitty keyboard flags, for the main and for the alternate screen.
    kitty_stacks: [Vec<u16>; 2],
    has_used_kitty_keyboard: bool,
    has_used_modify_other_keys: bool,
    /// The first and last row of the scroll region, counted from zero. `None` if the region is the whole screen.
    pub(crate) region: Option<(u16, u16)>,
    pub(crate) charsets: Charsets,
    /// The cursor that the program saved with `ESC 7`, for the main and for the alternate screen.
    pub(crate) saved: [SavedCursor; 2],
    pub(crate) tabs: Tabs,
    pub(crate) palette: Palette,
    /// The arguments of the last `OSC 9 ; 4`, which shows a progress bar.
    pub(crate) progress: Option<String>,
    pub(crate) has_used_hyperlinks: bool,
}

/// A saved cursor.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SavedCursor {
    pub(crate) position: Position,
    pub(crate) style: Style,
    pub(crate) charsets: Charsets,
    /// Whether origin mode was set, in which rows are counted from the top of the scroll region.
    pub(crate) in_origin_mode: bool,
}

/// Which of the character sets G0 and G1 are line-drawing sets, and whether G1 is the active one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Charsets {
    pub(crate) is_line_drawing: [bool; 2],
    pub(crate) is_g1_active: bool,
}

impl Charsets {
    /// Writes sequences that set G0, G1 and the active set, whatever they were before.
    pub(crate) fn write(self, out: &mut Vec<u8>) {
        for (set, is_line_drawing) in [(b'(', self.is_line_drawing[0]), (b')', self.is_line_drawing[1])] {
            out.extend_from_slice(&[0x1b, set, if is_line_drawing { b'0' } else { b'B' }]);
        }
        out.push(if self.is_g1_active { 0x0e } else { 0x0f });
    }

    /// Whether ASCII characters are currently displayed as line-drawing characters.
    #[must_use]
    pub(crate) const fn is_line_drawing_active(self) -> bool {
        self.is_line_drawing[self.is_g1_active as usize]
    }
}

impl Modes {
    /// Whether a private mode is set now.
    #[must_use]
    pub(crate) fn is_private_set(&self, mode: u16) -> bool {
        is_on_by_default(mode) != self.non_default.contains(&mode)
    }

    /// Whether an ANSI mode is set now.
    #[must_use]
    pub(crate) fn is_ansi_set(&self, mode: u16) -> bool {
        self.ansi_modes.contains(&mode)
    }

    /// Whether this crate's terminal emulator supports a private mode. Programs can ask that with a DECRQM request.
    #[must_use]
    pub(crate) fn supports_private_mode(mode: u16) -> bool {
        // Modes 47, 1047 and 1049 switch to the alternate screen.
        let handled_separately = [ORIGIN, AUTOWRAP, CURSOR_VISIBLE, SYNC, 47, 1047, 1049];
        handled_separately.contains(&mode) || PRIVATE_MODES.iter().any(|(known, _)| *known == mode)
    }

    /// Sets (`CSI ? n h`) or resets (`CSI ? n l`) a private mode.
    pub(crate) fn set_private(&mut self, mode: u16, on: bool) {
        let is_tracked = [ORIGIN, AUTOWRAP, CURSOR_VISIBLE, SYNC].contains(&mode)
            || PRIVATE_MODES.iter().any(|(known, _)| *known == mode);
        if !is_tracked {
            return;
        }
        self.ever_set_or_reset.insert(mode);
        // As in xterm, only one mouse mode and one mouse encoding are active at a time: those that were set last.
        for group in [&[9u16, 1000, 1002, 1003][..], &[1005, 1006, 1015, 1016][..]] {
            if on && group.contains(&mode) {
                self.non_default.retain(|other| !group.contains(other));
            }
        }
        if on == is_on_by_default(mode) {
            self.non_default.remove(&mode);
        } else {
            self.non_default.insert(mode);
        }
    }

    /// Sets (`CSI n h`) or resets (`CSI n l`) an ANSI mode.
    pub(crate) fn set_ansi(&mut self, mode: u16, on: bool) {
        if on && [INSERT, NEWLINE].contains(&mode) {
            self.ansi_modes.insert(mode);
        } else {
            self.ansi_modes.remove(&mode);
        }
    }

    /// Sets the window title (OSC 0 and OSC 2).
    pub(crate) fn set_title(&mut self, title: &str) {
        title[..title.floor_char_boundary(TITLE_BYTES_MAX)].clone_into(&mut self.title);
    }

    /// Performs a full reset (`ESC c`). The record of which settings the program has changed is kept, so that a later snapshot
    /// resets those settings in the viewer too. The progress bar is also kept.
    pub(crate) fn reset(&mut self) {
        *self = Self {
            ever_set_or_reset: std::mem::take(&mut self.ever_set_or_reset),
            cursor_style: self.cursor_style.map(|_| 0),
            has_used_kitty_keyboard: self.has_used_kitty_keyboard,
            has_used_modify_other_keys: self.has_used_modify_other_keys,
            tabs: self.tabs.with_default_stops(),
            palette: self.palette.with_all_reset(),
            progress: self.progress.take(),
            has_used_hyperlinks: self.has_used_hyperlinks,
            ..Self::default()
        };
    }

    /// Performs a soft reset (`CSI ! p`).
    pub(crate) fn soft_reset(&mut self) {
        for mode in [1, 66, ORIGIN, AUTOWRAP, CURSOR_VISIBLE] {
            self.non_default.remove(&mode);
        }
        self.ansi_modes.remove(&INSERT);
        self.is_application_keypad = false;
        self.region = None;
        self.charsets = Charsets::default();
        self.saved = Default::default();
    }

    /// Applies a sequence of the kitty keyboard protocol: push flags (`CSI > f u`), pop entries (`CSI < n u`), or change the top
    /// entry (`CSI = f ; m u`). `alternate` selects the stack of the alternate screen.
    pub(crate) fn apply_kitty_keyboard(&mut self, csi: &Csi<'_>, alternate: bool) {
        self.has_used_kitty_keyboard = true;
        let stack = &mut self.kitty_stacks[usize::from(alternate)];
        match csi.prefix {
            b'>' => {
                if stack.len() >= KITTY_STACK_MAX {
                    stack.remove(0);
                }
                stack.push(csi.param(0));
            }
            b'<' => {
                let keep = stack.len().saturating_sub(usize::from(csi.param_or(0, 1)));
                stack.truncate(keep);
            }
            b'=' => {
                let current_flags = stack.pop().unwrap_or(0);
                // The parameter `m` says what to do with the flags `f`: 2 adds them, 3 removes them, and 1 replaces all flags.
                stack.push(match csi.param_or(1, 1) {
                    2 => current_flags | csi.param(0),
                    3 => current_flags & !csi.param(0),
                    _ => csi.param(0),
                });
            }
            _ => {}
        }
    }

    /// The kitty keyboard flags that are in effect on the main or the alternate screen.
    #[must_use]
    pub(crate) fn kitty_flags(&self, alternate: bool) -> u16 {
        self.kitty_stacks[usize::from(alternate)].last().copied().unwrap_or(0)
    }

    /// Sets the modifyOtherKeys level (`CSI > 4 ; n m`).
    pub(crate) const fn set_modify_other_keys(&mut self, value: u16) {
        self.has_used_modify_other_keys = true;
        self.modify_other_keys = value;
    }

    /// Writes sequences that replace the viewer's stack of kitty keyboard flags with the stack tracked here. The sequences affect
    /// only the screen that the viewer is showing, so a snapshot calls this once for each screen that it switches to.
    pub(crate) fn write_kitty_keyboard_stack(&self, alternate: bool, out: &mut Vec<u8>) {
        if !self.has_used_kitty_keyboard {
            return;
        }
        out.extend_from_slice(format!("\x1b[<{KITTY_STACK_MAX}u").as_bytes());
        for flags in &self.kitty_stacks[usize::from(alternate)] {
            out.extend_from_slice(format!("\x1b[>{flags}u").as_bytes());
        }
    }

    /// Writes sequences for every mode that the program has ever set or reset, except the modes that affect how the snapshot is
    /// drawn. A mode that is now off is reset explicitly, because a viewer that missed some output might still have it on.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let modes_to_send = || {
            PRIVATE_MODES.iter().map(|(mode, _)| *mode).filter(|mode| self.ever_set_or_reset.contains(mode))
        };
        for mode in modes_to_send().filter(|mode| !self.is_private_set(*mode)) {
            out.extend_from_slice(format!("\x1b[?{mode}l").as_bytes());
        }
        for mode in modes_to_send().filter(|mode| self.is_private_set(*mode)) {
            out.extend_from_slice(format!("\x1b[?{mode}h").as_bytes());
        }
        out.extend_from_slice(if self.is_application_keypad { b"\x1b=" } else { b"\x1b>" });
        if let Some(style) = self.cursor_style {
            out.extend_from_slice(format!("\x1b[{style} q").as_bytes());
        }
        if self.has_used_modify_other_keys {
            out.extend_from_slice(format!("\x1b[>4;{}m", self.modify_other_keys).as_bytes());
        }
        if !self.title.is_empty() {
            out.extend_from_slice(format!("\x1b]2;{}\x1b\\", self.title).as_bytes());
        }
        if let Some(progress) = &self.progress {
            out.extend_from_slice(format!("\x1b]9;{progress}\x1b\\").as_bytes());
        }
        self.palette.write(out);
    }

    /// Writes sequences that undo the program's mode changes in a viewer. `cols` is the screen width, for the default tab stops.
    pub(crate) fn write_undo(&self, cols: u16, out: &mut Vec<u8>) {
        for (mode, on_by_default) in PRIVATE_MODES.iter().filter(|(mode, _)| self.non_default.contains(mode))
        {
            out.extend_from_slice(
                format!("\x1b[?{mode}{}", if *on_by_default { 'h' } else { 'l' }).as_bytes(),
            );
        }
        for mode in &self.ansi_modes {
            out.extend_from_slice(format!("\x1b[{mode}l").as_bytes());
        }
        if self.progress.is_some() {
            out.extend_from_slice(b"\x1b]9;4;0\x1b\\");
        }
        if self.has_used_hyperlinks {
            out.extend_from_slice(LINK_END);
        }
        self.palette.with_all_reset().write(out);
        self.tabs.with_default_stops().write(cols, out);
    }
}

fn is_on_by_default(mode: u16) -> bool {
    [AUTOWRAP, CURSOR_VISIBLE].contains(&mode)
        || PRIVATE_MODES.iter().any(|(known, on)| *known == mode && *on)
}

/// Returns the line-drawing character that the ASCII character `c` stands for (VT100 manual, table 3-9), or `c` if there is none.
#[must_use]
pub(crate) const fn to_line_drawing_char(c: char) -> char {
    const GRAPHICS: [char; 32] = [
        ' ', '\u{25c6}', '\u{2592}', '\u{2409}', '\u{240c}', '\u{240d}', '\u{240a}', '\u{b0}', '\u{b1}',
        '\u{2424}', '\u{240b}', '\u{2518}', '\u{2510}', '\u{250c}', '\u{2514}', '\u{253c}', '\u{23ba}',
        '\u{23bb}', '\u{2500}', '\u{23bc}', '\u{23bd}', '\u{251c}', '\u{2524}', '\u{2534}', '\u{252c}',
        '\u{2502}', '\u{2264}', '\u{2265}', '\u{3c0}', '\u{2260}', '\u{a3}', '\u{b7}',
    ];
    if matches!(c, '_'..='~') { GRAPHICS[c as usize - '_' as usize] } else { c }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn csi(body: &str) -> Csi<'_> {
        Csi::parse(body.as_bytes()).unwrap()
    }

    #[test]
    fn only_modes_that_the_program_set_or_reset_are_sent() {
        let mut modes = Modes::default();
        for mode in [1004, 2004, 1002, 1006] {
            modes.set_private(mode, true);
        }
        modes.set_private(1003, true);
        let mut out = Vec::new();
        modes.write(&mut out);
        let text = String::from_utf8(out).unwrap();
        for sequence in ["?1004h", "?2004h", "?1003h", "?1006h", "?1002l"] {
            assert!(text.contains(sequence), "{sequence} is missing in {text:?}");
        }
        assert!(!text.contains("?12"), "the program never set or reset mode 12");
        assert!(!text.contains("?1002h"), "the last mouse mode replaces the one before");
        assert!(text.find("?1006h") < text.find("?1003h"));
        modes.reset();
        let mut out = Vec::new();
        modes.write(&mut out);
        assert!(
            String::from_utf8(out).unwrap().contains("?1003l"),
            "a mode that was on before the reset is switched off"
        );
    }

    #[test]
    fn the_keyboard_stack_is_per_screen_and_bounded() {
        let mut modes = Modes::default();
        modes.apply_kitty_keyboard(&csi(">1u"), false);
        for flags in 0..100 {
            modes.apply_kitty_keyboard(&csi(&format!(">{flags}u")), true);
        }
        assert_eq!(modes.kitty_flags(false), 1);
        assert_eq!(modes.kitty_flags(true), 99);
        modes.apply_kitty_keyboard(&csi("=4;2u"), true);
        assert_eq!(modes.kitty_flags(true), 103);
        modes.apply_kitty_keyboard(&csi("<99u"), true);
        assert_eq!(modes.kitty_flags(true), 0);
    }

    #[test]
    fn line_drawing_covers_the_frame_characters() {
        let drawn: String = "lqkxmj".chars().map(to_line_drawing_char).collect();
        assert_eq!(drawn, "\u{250c}\u{2500}\u{2510}\u{2502}\u{2514}\u{2518}");
        assert_eq!(to_line_drawing_char('A'), 'A');
    }
}
