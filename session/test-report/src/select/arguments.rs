//! Separates a runner's options from the paths that it is given.

use std::path::Path;

use glob::Pattern;

use crate::plan::{Word, shell};
use crate::{report_files, text};

/// A runner's options, in lists that are separated by spaces.
pub(super) struct Syntax {
    /// Options without a value, and subcommands.
    pub switches: &'static str,
    pub valued: &'static str,
    /// Options that the selected run leaves out.
    pub dropped: &'static str,
    /// Options that rule out a selection.
    pub refused: &'static str,
}

pub(super) struct Arguments<'a> {
    /// As shell source.
    pub options: String,
    pub targets: Vec<&'a str>,
}

impl Syntax {
    /// Returns `None` if a word could be either a path or the value of an unknown option.
    pub(super) fn split<'a>(&self, words: &'a [Word]) -> Option<Arguments<'a>> {
        let mut options = Vec::new();
        let mut targets = Vec::new();
        let mut words = words.iter().peekable();
        while let Some(word) = words.next() {
            let name = text::before(&word.text, "=");
            let is_switch = text::is_in(name, self.switches) || name.starts_with("--no-");
            if text::is_in(name, self.refused) || name == "--" {
                return None;
            }
            if !name.starts_with('-') && !is_switch {
                targets.push(word.text.as_str());
                continue;
            }
            let has_value = word.text.contains('=')
                || name.len() > 2
                    && text::is_in(text::cut(name, 2), self.valued)
                    && !text::is_in(name, self.valued);
            let value = words.next_if(|next| !is_switch && !has_value && !next.text.starts_with('-'));
            if value.is_some() && !text::is_in(name, self.valued) {
                return None;
            }
            if !text::is_in(name, self.dropped) {
                options.extend([word].into_iter().chain(value).cloned());
            }
        }
        let is_plain = |target: &&str| {
            !target.starts_with(['/', '~'])
                && !text::contains_any(target, &["../", "::", "(", "|", "\\", "^", "$"])
        };
        targets.iter().all(is_plain).then(|| Arguments { options: shell::source(&options), targets })
    }
}

/// Whether `target`, which is a file, a directory or a glob, includes `file`.
pub(super) fn covers(target: &str, file: &str) -> bool {
    if target.matches(',').count() < 12
        && target.len() < 512
        && let Some((start, rest)) = target.split_once('{')
        && let Some((choices, end)) = rest.split_once('}')
    {
        return choices.split(',').any(|choice| covers(&format!("{start}{choice}{end}"), file));
    }
    let target = target.trim_start_matches("./").trim_end_matches('/');
    target == "."
        || Pattern::new(target).is_ok_and(|pattern| {
            Path::new(file).ancestors().any(|path| report_files::matches(&pattern, path))
        })
}

/// The directory of a relative file.
pub(super) fn parent(file: &str) -> &str {
    file.rsplit_once('/').map_or(".", |(dir, _)| dir)
}
