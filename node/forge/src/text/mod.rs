//! Filters for the text that comes from a forge, and for the text that goes to one. All take linear time.

mod admitted;
mod harmless;
mod inert;
mod page;
mod references;
mod request;

use std::iter::Peekable;
use std::str::Chars;

pub use admitted::{Admitted, admitted};
pub use harmless::{harmless, harmless_title, skips_ci};
pub use inert::{inert, inert_line};
pub use references::{Dialect, references, without_closing_line};
pub use request::{Intent, Named, named_threads};

/// What a person sees on the page once all blocks are expanded, as Markdown. Where forges differ in what they hide, it is left out.
pub fn visible(markdown: &str) -> String {
    page::read(markdown).markdown.trim_end().to_owned()
}

/// Whether [`visible`] ends early, because an HTML tag or comment is left open.
pub fn loses_rest(markdown: &str) -> bool {
    page::read(markdown).loses_rest()
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    pub url: String,
    pub is_image: bool,
}

/// The links and images that a person sees.
pub fn links(markdown: &str) -> Vec<Link> {
    let mut page = page::read(markdown);
    let bare = page
        .prose
        .split_whitespace()
        .filter(|word| word.starts_with("http://") || word.starts_with("https://"));
    page.links
        .extend(bare.map(|url| Link { url: url.trim_end_matches(['.', ',', ')']).into(), is_image: false }));
    page.links
}

/// Whether it begins by mentioning somebody.
pub fn is_addressed(markdown: &str) -> bool {
    let prose = page::read(markdown).prose;
    let is_greeting = |word: &&str| {
        ["cc", "fyi", "hi", "hey", "ping", "thanks"]
            .contains(&word.trim_matches(['/', ':', ',']).to_lowercase().as_str())
    };
    prose.split_whitespace().find(|word| !is_greeting(word)).is_some_and(|word| word.starts_with('@'))
}

/// Whether `@login` is visible outside code and quotes. The `[bot]` of an App's name is optional.
pub fn mentions(markdown: &str, login: &str) -> bool {
    let login = login.to_ascii_lowercase();
    let name = login.strip_suffix("[bot]").unwrap_or(&login);
    let prose = page::read(markdown).prose.to_ascii_lowercase();
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_') || is_invisible(c);
    !name.is_empty()
        && prose.match_indices(&format!("@{name}")).any(|(at, found)| {
            let after = &prose[at + found.len()..];
            // `@bot.x` is another user, and `@bot/x` a team.
            let goes_on = after.strip_prefix(['.', '/']).unwrap_or(after).starts_with(is_in_name);
            !goes_on && !prose[..at].ends_with(|c| is_in_name(c) || matches!(c, '/' | '@' | '='))
        })
}

/// Removes escape sequences and invisible characters. Tabs stay, and each kind of line end becomes `\n`.
pub fn plain(text: &str) -> String {
    let mut kept = String::with_capacity(text.len());
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '\x1b' => skip_sequence(&mut chars),
            '\r' if chars.peek() == Some(&'\n') => {}
            '\r' | '\u{2028}' | '\u{2029}' => kept.push('\n'),
            c if is_invisible(c) => {}
            c => kept.push(c),
        }
    }
    kept
}

fn skip_sequence(chars: &mut Peekable<Chars<'_>>) {
    if chars.next_if(|c| matches!(c, ']' | 'P' | 'X' | '^' | '_')).is_some() {
        // One that is never ended must not swallow the rest of a log.
        while chars.next_if(|c| !c.is_control()).is_some() {}
        return;
    }
    let parameters = if chars.next_if_eq(&'[').is_some() { ' '..='?' } else { ' '..='/' };
    while chars.next_if(|c| parameters.contains(c)).is_some() {}
    chars.next_if(char::is_ascii_graphic);
}

/// Controls, Unicode's `Default_Ignorable_Code_Point`, and the marks of annotations.
fn is_invisible(c: char) -> bool {
    (c.is_control() && !matches!(c, '\n' | '\t'))
        || matches!(u32::from(c),
            0xAD | 0x34F | 0x61C | 0x115F..=0x1160 | 0x17B4..=0x17B5 | 0x180B..=0x180F | 0x200B..=0x200F
            | 0x202A..=0x202E | 0x2060..=0x206F | 0x3164 | 0xFE00..=0xFE0F | 0xFEFF | 0xFFA0 | 0xFFF0..=0xFFFC
            | 0x1BCA0..=0x1BCA3 | 0x1D173..=0x1D17A | 0xE0000..=0xE0FFF)
}

fn split_while(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !belongs(c)).unwrap_or(text.len()))
}

pub(crate) fn strip_prefix_in_any_case<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    let (start, rest) = text.split_at_checked(prefix.len())?;
    start.eq_ignore_ascii_case(prefix).then_some(rest)
}
