//! Policies: rules that allow or deny an agent program's request to use a tool, without asking a person. The `OpenQuestion` command
//! consults them.
//!
//! A policy's pattern is matched against the request's subject, which is the command, path or URL that the tool would use.

use serde::Serialize;

use super::{QuestionRecord, TOOL};
use crate::id::ProjectName;
use crate::identity::Actor;
use crate::role::{Roles, UserRole};
use crate::row::RowKey;
use crate::state::State;
use crate::time::Millis;
use crate::tx::Tx;

/// The most policies in a cluster. It is limited because every request is compared with all of them.
pub const POLICIES_MAX: usize = 1000;

/// One policy, as a row of the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PolicyRecord {
    pub id: String,
    /// The project that it applies to. `None` means every project in which its author may answer questions.
    pub project: Option<ProjectName>,
    /// The tool's name, such as `Bash`. Case is ignored.
    pub tool: String,
    /// The pattern for the subject. An empty one matches every use of the tool.
    pub pattern: String,
    /// Whether it allows the request; otherwise it denies it.
    pub allows: bool,
    pub created_by: Actor,
    pub created_at: Millis,
}

impl PolicyRecord {
    /// Whether the policy's author currently may answer questions in `project`, or in all projects if it is `None`.
    #[must_use]
    pub fn has_authority(&self, state: &State, project: Option<&ProjectName>) -> bool {
        Roles::of(state, &self.created_by).has(UserRole::Developer, project)
    }

    fn covers(&self, subject: &str) -> bool {
        self.pattern.is_empty()
            || if self.allows { allows(&self.pattern, subject) } else { denies(&self.pattern, subject) }
    }
}

/// The policy that answers a question; those that deny take precedence. `is_complete` is false if the subject was truncated, and then only
/// a denial applies.
pub(crate) fn matching_policy<'a>(
    state: &'a State,
    question: &QuestionRecord,
    subject: &str,
    is_complete: bool,
) -> Option<&'a PolicyRecord> {
    let applies = |rule: &&PolicyRecord| {
        question.asked.kind == TOOL
            && rule.project.as_ref().is_none_or(|project| *project == question.project)
            && rule.tool.eq_ignore_ascii_case(&question.asked.tool)
            && (is_complete || !rule.allows)
            && rule.has_authority(state, Some(&question.project))
            && rule.covers(subject)
    };
    state.policies().filter(applies).min_by_key(|rule| (rule.allows, rule.created_at))
}

pub(crate) fn remove_policies_of(tx: &mut Tx<'_>, person: &Actor) {
    let theirs = tx.state().policies().filter(|rule| rule.created_by == *person);
    let keys: Vec<_> = theirs.map(|rule| RowKey::Policy(rule.id.clone())).collect();
    keys.into_iter().for_each(|key| tx.remove(key));
}

/// Characters with which a shell begins another command, redirects or expands.
fn is_operator(c: char) -> bool {
    c.is_control() || ";&|<>$`(){}".contains(c)
}

/// Whether an allowing pattern matches. `*` never matches a shell operator or `..`, so it cannot allow a second command or a path outside a
/// directory.
fn allows(pattern: &str, subject: &str) -> bool {
    let operators = |text: &str| text.chars().filter(|c| is_operator(*c)).count();
    // Counts `..` components. Quotes and backslashes are removed first, because a shell would remove them too.
    let parent_steps = |text: &str| {
        let plain = text.replace(['\'', '"', '\\'], "");
        plain.split(['/', ' ', '=']).filter(|part| *part == "..").count()
    };
    // If the subject has no more of either than the pattern, no `*` can have matched one.
    operators(pattern) == operators(subject)
        && parent_steps(pattern) >= parent_steps(subject)
        && matches(pattern, subject)
}

/// Whether a denying pattern matches the whole subject or any one of the commands in it.
fn denies(pattern: &str, subject: &str) -> bool {
    matches(pattern, subject) || subject.split(is_operator).any(|part| matches(pattern, part.trim()))
}

/// Glob matching in which `*` stands for any text.
fn matches(pattern: &str, text: &str) -> bool {
    let mut pieces = pattern.split('*');
    let Some(rest) = text.strip_prefix(pieces.next().unwrap_or("")) else { return false };
    let Some(last) = pieces.next_back() else { return rest.is_empty() };
    let rest = pieces.try_fold(rest, |rest, piece| Some(rest.split_once(piece)?.1));
    rest.is_some_and(|rest| rest.ends_with(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_allows_arguments_and_no_further_command() {
        for fine in ["git status", "git status -s", "git status 'a b'"] {
            assert!(allows("git status*", fine), "{fine}");
        }
        for more in
            ["; rm -rf x", " && rm x", " | sh", "\nrm x", " $(rm x)", " `rm x`", " >x", " & rm x", " <(rm x)"]
        {
            assert!(!allows("git status*", &format!("git status{more}")), "{more}");
        }
        assert!(!allows("git status*", "X=1 git status") && !allows("git status", "git status -s"));
        assert!(
            allows("make * | tail", "make test | tail") && !allows("make * | tail", "make a | sh | tail")
        );
        assert!(!allows("ab*ba", "aba"));
    }

    #[test]
    fn a_star_does_not_lead_out_of_a_directory() {
        assert!(allows("/srv/docs/*", "/srv/docs/a/b..md"));
        assert!(!allows("/srv/docs/*", "/srv/docs/../key") && !allows("cat docs/*", "cat docs/.'.'/key"));
    }

    #[test]
    fn a_denial_finds_its_command_among_others() {
        assert!(denies("git push*", "make && git push -f") && denies("git push*", "echo $(git push)"));
        assert!(!denies("git push*", "git pull"));
    }
}
