//! Makes a text show on a forge exactly as it is.
//!
//! Escaping stops only Markdown. Forges look for mentions, references and links in the rendered text, so those are split by a character.

use super::plain;

/// Has no width, and allows no line break.
pub(super) const WORD_JOINER: char = '\u{2060}';

/// Markdown that shows `text` line by line, and does nothing else. It can be eight times as long.
pub fn inert(text: &str) -> String {
    let mut markdown = String::with_capacity(text.len());
    for line in plain(text).trim_end().lines().map(str::trim_end) {
        if !markdown.is_empty() {
            markdown.push_str(if line.is_empty() || markdown.ends_with('\n') { "\n" } else { "  \n" });
        }
        let words = line.trim_start();
        // Ordinary spaces would vanish, or begin a block of code.
        for space in line[..line.len() - words.len()].chars() {
            markdown.extend(std::iter::repeat_n('\u{a0}', if space == '\t' { 4 } else { 1 }));
        }
        escape(words, &mut markdown);
    }
    markdown
}

/// Like [`inert`], for a part of a line or a cell of a table.
pub fn inert_line(text: &str) -> String {
    inert(&one_line(text))
}

pub(super) fn one_line(text: &str) -> String {
    plain(text).split_whitespace().collect::<Vec<_>>().join(" ")
}

fn in_context(line: &str) -> impl Iterator<Item = (&str, char, &str)> {
    line.char_indices().map(|(at, c)| (&line[..at], c, &line[at + c.len_utf8()..]))
}

fn escape(line: &str, markdown: &mut String) {
    let digits = line.bytes().take_while(u8::is_ascii_digit).count();
    for (before, c, after) in in_context(line) {
        let needs_backslash = match c {
            '*' | '`' | '~' | '|' => true,
            '_' => !(before.ends_with(char::is_alphanumeric) && after.starts_with(char::is_alphanumeric)),
            '#' | '-' | '+' | '=' | ':' => before.is_empty(),
            '.' | ')' => digits > 0 && before.len() == digits && !after.starts_with(char::is_alphanumeric),
            _ => false,
        };
        // Gitea can take `\[` for the start of a formula. Numeric entities would look like references.
        match c {
            '<' => markdown.push_str("&lt;"),
            '>' => markdown.push_str("&gt;"),
            '&' => markdown.push_str("&amp;"),
            '[' => markdown.push_str("&lsqb;"),
            ']' => markdown.push_str("&rsqb;"),
            '\\' => markdown.push_str("&bsol;"),
            '$' => markdown.push_str("&dollar;"),
            c if needs_backslash => markdown.extend(['\\', c]),
            c => markdown.push(c),
        }
        // Gitea finds `[[links]]` in the rendered text, and `:emoji:`, some of which are images.
        let is_emoji = c == ':'
            && after
                .trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "_+-".contains(c))
                .starts_with(':')
            && !after.starts_with(':');
        if activates(before, c, after) || is_emoji || (c == '[' && after.starts_with('[')) {
            markdown.push(WORD_JOINER);
        }
    }
}

/// Whether `c` and what follows it may be a mention, a reference, a link or a slash command.
fn activates(before: &str, c: char, after: &str) -> bool {
    let follows = |word: &str| {
        before
            .get(before.len().saturating_sub(word.len())..)
            .is_some_and(|end| end.eq_ignore_ascii_case(word))
    };
    let Some(next) = after.chars().next().filter(|next| !next.is_whitespace()) else { return false };
    match c {
        '@' => true,
        '#' | '!' => next.is_ascii_digit(),
        '-' => next.is_ascii_digit() && (follows("gh") || follows("gl")),
        ':' => after.starts_with("//"),
        'w' | 'W' => next == '.' && follows("ww"),
        '/' => before.is_empty(),
        _ => false,
    }
}
