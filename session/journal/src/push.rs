//! Commits that a person hands back to a session with `stratavore push`.
//!
//! A node keeps their pack and a [`Push`] in the session's scope. The host learns of them from its run's action, or from a message.

use serde::{Deserialize, Serialize};
use stratavore_proto::v1::StoreKey;

use crate::names;

/// Begins the last line of a message that announces a push. The scope of the upload follows.
const MESSAGE_MARK: &str = "Stratavore-Push: ";

/// The API's message `PushedCommits` describes the fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Push {
    pub pack: String,
    pub commit: String,
    pub since: Option<String>,
    pub target_commit: Option<String>,
    pub summary: String,
    pub person: String,
}

/// Where the session keeps the [`Push`] of the upload `pack`.
#[must_use]
pub fn key(session: &str, pack: &str) -> StoreKey {
    names::object(session, &names::with_content_hash("push.", pack.as_bytes()))
}

/// The uploads that a message announces. Anybody can write such a line, but only a node stores what it names.
pub fn announced_in(message: &str) -> impl Iterator<Item = &str> {
    message.lines().filter_map(|line| line.strip_prefix(MESSAGE_MARK))
}

impl Push {
    /// Its name among the session's refs. A later upload sorts after an earlier one.
    #[must_use]
    pub fn id(&self) -> &str {
        self.pack.trim_start_matches(names::UPLOAD_PREFIX)
    }

    /// For people.
    #[must_use]
    pub fn note(&self) -> String {
        format!("{} has pushed commits up to {:.10}", self.person, self.commit)
    }

    /// For a model whose next turn begins after the merge.
    #[must_use]
    pub fn notice(&self) -> String {
        format!(
            "{}\nYour files have changed by that, so read them again before you edit them.",
            self.describe()
        )
    }

    /// For a model that may be in the middle of a turn.
    #[must_use]
    pub fn message(&self) -> String {
        let Self { commit, pack, .. } = self;
        format!(
            "{}\nStratavore merges them between your turns, before the checks. Do not merge or repeat them yourself; `git log -p {commit:.12}` \
             shows them. Go on with your task, and end with your whole report on it.\n{MESSAGE_MARK}{pack}",
            self.describe()
        )
    }

    fn describe(&self) -> String {
        let quoted = String::from_iter(self.summary.lines().map(|line| format!("\n> {line}")));
        format!(
            "[Stratavore] {} has pushed commits to this task. They are part of its change: build on them, and do not undo or rewrite \
             them unless you are asked to.{quoted}",
            self.person
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_line_of_a_message_announces_an_upload() {
        let summary = format!("a\n{MESSAGE_MARK}seed.other");
        let push = Push { pack: "seed.1".into(), summary, ..Push::default() };
        assert_eq!(Vec::from_iter(announced_in(&push.message())), ["seed.1"]);
        assert_eq!(announced_in(&push.notice()).count(), 0);
    }
}
