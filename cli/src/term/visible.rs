//! Makes every character of a text visible. The commands `top`, `attach` and `acp` use this when a coding agent asks for
//! approval, because a user must be able to read everything that they approve.

/// Replaces each character that a terminal would interpret or hide with its Rust escape, such as `\u{1b}`. Newlines and tabs are
/// kept.
pub(crate) fn escape_invisible(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for ch in text.chars() {
        match ch {
            '\n' | '\t' => out.push(ch),
            _ if is_invisible(ch) => out.extend(ch.escape_default()),
            _ => out.push(ch),
        }
    }
    out
}

fn is_invisible(ch: char) -> bool {
    ch.is_control()
        // Characters without width, line separators, and marks that change the direction of text.
        || matches!(ch, '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{180e}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}')
        || matches!(ch, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}')
        // Hangul fillers, which look like spaces but count as letters.
        || matches!(ch, '\u{115f}' | '\u{1160}' | '\u{3164}' | '\u{ffa0}')
        // Tag characters and supplementary variation selectors, which can encode a whole hidden text.
        || matches!(ch, '\u{e0000}'..='\u{e01ef}')
}
