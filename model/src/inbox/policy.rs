//! A *policy* automatically allows or denies a coding agent's request to use a tool, so that no person has to answer. Such a
//! request is one kind of question that a coding agent can ask. The `OpenQuestion` command, which records a new question,
//! consults the policies.
//!
//! A policy's pattern is matched against the request's subject, which is the command, path or URL that the tool would use.

use serde::Serialize;

use super::{QuestionRecord, TOOL};
use crate::apply::tx::Tx;
use crate::id::ProjectName;
use crate::identity::role::{Roles, UserRole};
use crate::identity::{Actor, account};
use crate::migration::OldRule;
use crate::state::State;
use crate::state::row::RowKey;
use crate::time::Millis;

/// The maximum number of policies in a cluster. There is a limit because every request is compared with every policy.
pub const POLICIES_MAX: usize = 1000;

/// One policy, as a row of the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PolicyRecord {
    pub id: String,
    /// The project that the policy applies to. `None` means every project in which the policy's author is allowed to answer
    /// questions.
    pub project: Option<ProjectName>,
    /// The tool's name, such as `Bash`. Case is ignored.
    pub tool: String,
    /// The pattern for the subject. An empty one matches every use of the tool.
    pub pattern: String,
    /// True if the policy allows matching requests, false if it denies them.
    pub allows: bool,
    pub created_by: Actor,
    pub created_at: Millis,
}

impl PolicyRecord {
    /// Whether the policy is in force in `project`, or in all projects if that is `None`. One that allows needs its author's role.
    #[must_use]
    pub fn is_active(&self, state: &State, project: Option<&ProjectName>) -> bool {
        self.outlives_author(state) || Roles::of(state, &self.created_by).has(UserRole::Developer, project)
    }

    /// If a denial went with its author, other people's policies would allow what it has denied.
    #[must_use]
    pub fn outlives_author(&self, state: &State) -> bool {
        !self.allows && !state.has_old_rule(OldRule::RemovalLeavesSchedules)
    }

    /// Lifting a denial takes its author's role, and an admin once the author has none.
    pub(crate) fn role_to_remove(&self, state: &State) -> UserRole {
        if !self.outlives_author(state) {
            return UserRole::Developer;
        }
        let author = Roles::of(state, &self.created_by);
        let mut roles = [UserRole::Admin, UserRole::Operator, UserRole::Developer].into_iter();
        roles.find(|role| author.has(*role, self.project.as_ref())).unwrap_or(UserRole::Admin)
    }

    fn matches_subject(&self, subject: &str) -> bool {
        self.pattern.is_empty()
            || if self.allows {
                allow_pattern_matches(&self.pattern, subject)
            } else {
                deny_pattern_matches(&self.pattern, subject)
            }
    }
}

/// Returns the policy that answers `question`. Denying policies take precedence over allowing ones. `is_complete` is false if the
/// subject was truncated; then only denying policies apply.
pub(crate) fn matching_policy<'a>(
    state: &'a State,
    question: &QuestionRecord,
    subject: &str,
    is_complete: bool,
) -> Option<&'a PolicyRecord> {
    // More blanks between its words leave a command the same, and must not get it past a denial.
    let is_denied_without_blanks = |policy: &PolicyRecord| {
        !policy.allows
            && !state.has_old_rule(OldRule::LiteralDenials)
            && deny_pattern_matches(&collapse_blanks(&policy.pattern), &collapse_blanks(subject))
    };
    let is_denied_in_other_spelling = |policy: &PolicyRecord| {
        !policy.allows
            && !state.has_old_rule(OldRule::DenialsByText)
            && policy.tool.eq_ignore_ascii_case("Bash")
            && super::spelling::runs_command(&policy.pattern, subject)
    };
    let applies = |policy: &&PolicyRecord| {
        question.asked.kind == TOOL
            && policy.project.as_ref().is_none_or(|project| *project == question.project)
            && policy.tool.eq_ignore_ascii_case(&question.asked.tool)
            && (is_complete || !policy.allows)
            && policy.is_active(state, Some(&question.project))
            && (policy.matches_subject(subject)
                || is_denied_without_blanks(policy)
                || is_denied_in_other_spelling(policy))
            && (!policy.allows || account::check_answer(state, &policy.created_by, question).is_ok())
            && (!policy.allows || account::check_may_drive(state, state.runner(question.runner)).is_ok())
    };
    // `false` sorts first, so a denying policy wins. Among policies of the same kind, the oldest wins.
    state.policies().filter(applies).min_by_key(|policy| (policy.allows, policy.created_at))
}

pub(crate) fn remove_policies_created_by(tx: &mut Tx<'_>, person: &Actor) {
    let authored = tx
        .state()
        .policies()
        .filter(|policy| policy.created_by == *person && !policy.outlives_author(tx.state()));
    let keys: Vec<_> = authored.map(|policy| RowKey::Policy(policy.id.clone())).collect();
    keys.into_iter().for_each(|key| tx.remove(key));
}

/// Whether a shell could treat `c` as an operator: a character that separates commands, redirects input or output, or starts an
/// expansion.
pub(super) fn is_operator(c: char) -> bool {
    c.is_control() || ";&|<>$`(){}".contains(c)
}

/// Whether the pattern of an allowing policy matches. Here `*` never matches a shell operator or `..`. So `git status*` does not
/// allow `git status; rm x`, and `docs/*` does not allow `docs/../key`.
fn allow_pattern_matches(pattern: &str, subject: &str) -> bool {
    let count_operators = |text: &str| text.chars().filter(|c| is_operator(*c)).count();
    // Counts `..` components. Quotes and backslashes are removed first, because a shell would remove them too.
    let count_parent_dirs = |text: &str| {
        let plain = text.replace(['\'', '"', '\\'], "");
        plain.split(['/', ' ', '=']).filter(|part| *part == "..").count()
    };
    // If a `*` matched an operator or `..`, the subject would contain more of them than the pattern does.
    count_operators(pattern) == count_operators(subject)
        && count_parent_dirs(pattern) >= count_parent_dirs(subject)
        && glob_matches(pattern, subject)
}

/// Whether the pattern of a denying policy matches the whole subject, or any one of the shell commands in the subject.
fn deny_pattern_matches(pattern: &str, subject: &str) -> bool {
    glob_matches(pattern, subject)
        || subject.split(is_operator).any(|part| glob_matches(pattern, part.trim()))
}

fn collapse_blanks(text: &str) -> String {
    text.split([' ', '\t']).filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
}

/// Glob matching in which `*` stands for any text.
pub(super) fn glob_matches(pattern: &str, text: &str) -> bool {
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
    fn a_star_allows_arguments_but_not_a_second_command() {
        for command in ["git status", "git status -s", "git status 'a b'"] {
            assert!(allow_pattern_matches("git status*", command), "{command}");
        }
        for suffix in
            ["; rm -rf x", " && rm x", " | sh", "\nrm x", " $(rm x)", " `rm x`", " >x", " & rm x", " <(rm x)"]
        {
            assert!(!allow_pattern_matches("git status*", &format!("git status{suffix}")), "{suffix}");
        }
        assert!(
            !allow_pattern_matches("git status*", "X=1 git status")
                && !allow_pattern_matches("git status", "git status -s")
        );
        assert!(
            allow_pattern_matches("make * | tail", "make test | tail")
                && !allow_pattern_matches("make * | tail", "make a | sh | tail")
        );
        assert!(!allow_pattern_matches("ab*ba", "aba"));
    }

    #[test]
    fn a_star_does_not_allow_a_path_outside_the_directory() {
        assert!(allow_pattern_matches("/srv/docs/*", "/srv/docs/a/b..md"));
        assert!(
            !allow_pattern_matches("/srv/docs/*", "/srv/docs/../key")
                && !allow_pattern_matches("cat docs/*", "cat docs/.'.'/key")
        );
    }

    #[test]
    fn a_deny_pattern_matches_one_command_among_several() {
        assert!(
            deny_pattern_matches("git push*", "make && git push -f")
                && deny_pattern_matches("git push*", "echo $(git push)")
        );
        assert!(!deny_pattern_matches("git push*", "git pull"));
        assert!(deny_pattern_matches("git push*", &collapse_blanks("make;  git \t push")));
    }
}
