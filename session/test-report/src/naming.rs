//! Finds out whether a person's words name a test.

use crate::identity::Identity;
use crate::text;

/// A title of so many words does not turn up by chance.
const PHRASE_WORDS_MIN: usize = 3;
const QUOTES: [char; 3] = ['`', '"', '\''];

/// Whether `request` has the test's name or title as a whole word. A title that is a common word needs quotes, or its file or suite.
#[must_use]
pub fn names_test(request: &str, name: &str) -> bool {
    // Python's runners put a subtest after a space.
    let is_python = !name.contains(" > ") && text::before(name, " (").contains(['.', ':']);
    let mut test = Identity::of(if is_python { text::before(name, " (") } else { name });
    // Cargo's titles begin with their modules.
    if let Some((_, title)) = test.title.rsplit_once("::").filter(|_| !test.title.contains(' ')) {
        test.title = title;
    }
    [test.function, test.title].into_iter().filter(|part| !part.is_empty()).any(|part| {
        request.match_indices(part).any(|(at, _)| {
            Mention { before: &request[..at], part, after: &request[at + part.len()..] }.is_of(test)
        })
    })
}

/// A place where the request has a part of a test's name.
struct Mention<'a> {
    before: &'a str,
    part: &'a str,
    after: &'a str,
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

impl Mention<'_> {
    fn is_of(&self, test: Identity<'_>) -> bool {
        if self.before.ends_with(is_word) || self.after.starts_with(is_word) {
            return false;
        }
        // That is a file or a suite of the same name.
        let inner = self.after.strip_prefix("::").or_else(|| self.after.strip_prefix('.'));
        if inner.is_some_and(|inner| inner.starts_with(is_word)) {
            return false;
        }
        if !self.fits_parameter(test.parameter) {
            return false;
        }
        if self.part != test.title {
            return true;
        }
        match self.qualifier() {
            Some(qualifier) => test.function.split(|c| !is_word(c)).any(|word| word == qualifier),
            None => self.is_quoted() || is_distinctive(self.part),
        }
    }

    /// A mention without a parameter means all cases.
    fn fits_parameter(&self, parameter: &str) -> bool {
        if !self.after.starts_with(['[', '/']) {
            return true;
        }
        let rest = self.after.strip_prefix(parameter);
        !parameter.is_empty() && rest.is_some_and(|rest| !rest.starts_with(is_word))
    }

    /// The file, class or suite that stands directly before the part.
    fn qualifier(&self) -> Option<&str> {
        let outer = ["::", ".", " > ", " › "].iter().find_map(|mark| self.before.strip_suffix(mark))?;
        let outer = outer.strip_suffix(".py").unwrap_or(outer);
        outer.rsplit(|c| !is_word(c)).next().filter(|word| !word.is_empty())
    }

    fn is_quoted(&self) -> bool {
        QUOTES.iter().any(|quote| self.before.ends_with(*quote) && self.after.starts_with(*quote))
    }
}

/// A phrase, or an identifier of several words.
fn is_distinctive(title: &str) -> bool {
    match title.split_whitespace().count() {
        1 => {
            let has_hump =
                title.chars().zip(title.chars().skip(1)).any(|(a, b)| a.is_lowercase() && b.is_uppercase());
            has_hump || title.contains('_')
        }
        words => words >= PHRASE_WORDS_MIN,
    }
}
