//! How a text refers to issues and pull requests, and how it closes them.

use super::{page, split_while, strip_prefix_in_any_case};
use crate::{ThreadId, ThreadKind};

const CLOSING_WORDS: [&str; 9] =
    ["close", "closes", "closed", "fix", "fixes", "fixed", "resolve", "resolves", "resolved"];
const CLOSING_WORDS_OF_GITLAB: [&str; 7] =
    ["closing", "fixing", "resolving", "implement", "implements", "implemented", "implementing"];

/// The way in which a forge's texts name and close threads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Dialect {
    /// Issues and pull requests share their numbers. Gitea has it too.
    #[default]
    GitHub,
    /// `#7` is an issue, and `!7` a merge request. More words close an issue, and each can take a list.
    GitLab,
}

impl Dialect {
    fn is_numbered_apart(self, id: ThreadId) -> bool {
        self == Self::GitLab && id.kind == ThreadKind::PullRequest
    }

    /// What links to the thread in a text.
    #[must_use]
    pub fn reference(self, id: ThreadId) -> String {
        format!("{}{}", if self.is_numbered_apart(id) { '!' } else { '#' }, id.number)
    }

    /// What no other thread of the repository has, for ids and the names of files.
    #[must_use]
    pub fn key(self, id: ThreadId) -> String {
        format!("{}{}", if self.is_numbered_apart(id) { "mr-" } else { "" }, id.number)
    }

    /// The issues that a commit with this message closes, each once, as `#12` or `OWNER/NAME#12`.
    #[must_use]
    pub fn closed_issues(self, commit_message: &str) -> Vec<String> {
        let mut seen = std::collections::HashSet::new();
        let closed =
            self.closings(commit_message).into_iter().filter(|(_, found)| !self.is_numbered_apart(found.id));
        let names = closed.map(|(_, found)| format!("{}#{}", found.repository, found.id.number));
        names.filter(|name| seen.insert(name.clone())).collect()
    }

    /// Each reference that a closing word applies to, with the offset of what follows that word.
    fn closings(self, text: &str) -> Vec<(usize, Reference)> {
        let more_words = if self == Self::GitLab { &CLOSING_WORDS_OF_GITLAB[..] } else { &[] };
        let mut closed = Vec::new();
        let mut rest = text;
        let mut after_list = text;
        while let Some(start) = rest.find(|c: char| c.is_ascii_alphanumeric()) {
            let word;
            (word, rest) = split_while(&rest[start..], |c| c.is_ascii_alphanumeric());
            let (gap, after) = split_while(rest, |c| c == ':' || c.is_whitespace());
            if CLOSING_WORDS.iter().chain(more_words).any(|known| word.eq_ignore_ascii_case(known))
                && (!gap.is_empty() || after.starts_with('#'))
            {
                // In `fixes fix#1 fix#2`, each word would read the rest of the list again.
                let dialect = if after.len() > after_list.len() { Self::GitHub } else { self };
                let (list, end) = dialect.list(after);
                after_list = std::cmp::min_by_key(after_list, end, |rest| rest.len());
                closed.extend(list.into_iter().map(|found| (text.len() - after.len(), found)));
            }
        }
        closed
    }

    /// The references with which `text` begins, and the rest.
    fn list(self, mut text: &str) -> (Vec<Reference>, &str) {
        if self == Self::GitHub {
            return reference(text).map_or((Vec::new(), text), |(found, rest)| (vec![found], rest));
        }
        let mut all = Vec::new();
        while let Some((found, rest)) = reference(after_word(after_word(text, "issues "), "issue ")) {
            all.push(found);
            text = after_word(rest.trim_start_matches([' ', ',']), "and ");
        }
        (all, text)
    }
}

pub(super) struct Reference {
    /// Empty for the text's own.
    pub(super) repository: String,
    pub(super) id: ThreadId,
}

fn after_word<'a>(text: &'a str, word: &str) -> &'a str {
    text.strip_prefix(word).map_or(text, |rest| rest.trim_start_matches(' '))
}

/// The offsets of what follows a word that closes something on any forge. GitLab's forms include those of the others.
pub(super) fn closings(text: &str) -> Vec<usize> {
    Dialect::GitLab.closings(text).into_iter().map(|(at, _)| at).collect()
}

/// The threads of `repository` to which a text visibly refers. Where both kinds share their numbers, `#7` may be a pull request.
pub fn references(markdown: &str, repository: &str) -> Vec<ThreadId> {
    let page = page::read(markdown);
    let words = page
        .prose
        .split(|c: char| c.is_whitespace() || c == '(')
        .chain(page.links.iter().map(|link| link.url.as_str()));
    // A forge can lie below a path.
    let is_own = |name: &str| name.is_empty() || format!("/{name}").ends_with(&format!("/{repository}"));
    words
        .filter_map(reference)
        .filter(|(found, _)| is_own(&found.repository))
        .map(|(found, _)| found.id)
        .collect()
}

/// Leaves out the lines that say only that this issue is closed, for a text to which such a line is added anyway.
pub fn without_closing_line(text: &str, issue: u64) -> String {
    let is_closing = |line: &str| {
        line.trim_start_matches(['-', '*', ' ']).split_whitespace().count() <= 2
            && Dialect::GitLab.closed_issues(line) == [format!("#{issue}")]
    };
    Vec::from_iter(text.lines().filter(|line| !is_closing(line))).join("\n")
}

fn is_in_path(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_./".contains(c)
}

/// From the path of a URL: the repository, the kind of thread, and the text from its number on.
fn split_url(path: &str) -> Option<(String, ThreadKind, &str)> {
    let parts = Vec::from_iter(split_while(path, is_in_path).0.split('/'));
    let (at, kind) = (2..parts.len() - 1).rev().find_map(|at| match parts[at] {
        "issues" | "work_items" => Some((at, ThreadKind::Issue)),
        "pull" | "pulls" | "merge_requests" => Some((at, ThreadKind::PullRequest)),
        _ => None,
    })?;
    let repository = if parts[at - 1] == "-" { &parts[..at - 1] } else { &parts[at - 2..at] };
    Some((repository.join("/"), kind, path.splitn(at + 2, '/').last()?))
}

/// The reference with which `text` begins, and the rest.
pub(super) fn reference(text: &str) -> Option<(Reference, &str)> {
    let (path, rest) = split_while(text, is_in_path);
    let (repository, kind, number) = if let Some(url) = rest.strip_prefix("://") {
        split_url(url.split_once('/')?.1)?
    } else if let Some(number) = rest.strip_prefix(['#', '!']) {
        (
            path.to_owned(),
            if rest.starts_with('#') { ThreadKind::Issue } else { ThreadKind::PullRequest },
            number,
        )
    } else {
        let number =
            ["gh-", "gl-", "[issue:"].iter().find_map(|prefix| strip_prefix_in_any_case(text, prefix))?;
        (String::new(), ThreadKind::Issue, number)
    };
    let (digits, after) = split_while(number, |c| c.is_ascii_digit());
    let id = ThreadId { number: digits.parse().ok()?, kind };
    (!after.starts_with(|c: char| c.is_ascii_alphabetic()))
        .then(|| (Reference { repository, id }, after.trim_start_matches([']', '+'])))
}
