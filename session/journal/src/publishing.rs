//! What the leader and a session whose work is published tell each other (rule G2).

use serde::{Deserialize, Serialize};

/// Where a coding agent leaves its [`Statement`]. It is at the top of the tree, since every agent may write there.
pub const STATEMENT_FILE: &str = ".stratavore-result.json";
/// Where a guarded session finds the thread, its attachments and the logs of CI.
pub const FORGE_DIR: &str = "/run/stratavore/forge";

/// Begins the line of a message with which the leader passes on `@bot remember`. The rule follows, if the comment spells it out.
pub const RULE_MARK: &str = "[Stratavore] This asks you to record a lasting rule:";
/// Begins a conversation's note on what has come of such a request.
pub const RULE_NOTE_MARK: &str = "remember: ";

/// Begins the reason for a run that has ended without its commit. Another run would not help.
pub const NOT_COMMITTED: &str = "the work cannot be committed";

/// How a turn has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TurnKind {
    Change,
    Answer,
    Question,
    Review,
}

/// A *statement* is what a coding agent says that it has made. Every part may be missing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Statement {
    pub kind: Option<TurnKind>,
    pub title: Option<String>,
    pub description: Option<String>,
    pub commit_message: Option<String>,
    pub closes_issue: Option<bool>,
    pub rerun_ci: Option<bool>,
    pub replies: Vec<ThreadReply>,
    pub comments: Vec<LineRemark>,
    /// Paths within the session.
    pub screenshots: Vec<String>,
    /// What a person has asked it to remember. The entry point adds these to the repository's instruction file.
    pub rules: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThreadReply {
    /// The id of the review thread's first comment.
    pub thread: u64,
    pub body: String,
    #[serde(default)]
    pub resolve: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LineRemark {
    pub path: String,
    pub start_line: Option<u64>,
    pub line: u64,
    pub body: String,
    /// The entry point sets this, if the lines are in the diff of that commit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
}

impl Statement {
    /// What `later` states takes the place of the earlier, and the rest stays.
    pub fn update(&mut self, later: Self) {
        self.kind = later.kind.or(self.kind);
        self.title = later.title.or_else(|| self.title.take());
        self.description = later.description.or_else(|| self.description.take());
        self.commit_message = later.commit_message.or_else(|| self.commit_message.take());
        self.closes_issue = later.closes_issue.or(self.closes_issue);
        self.rerun_ci = later.rerun_ci.or(self.rerun_ci);
        self.replies.retain(|old| later.replies.iter().all(|new| new.thread != old.thread));
        self.replies.extend(later.replies);
        self.rules.extend(later.rules);
        if !later.comments.is_empty() {
            self.comments = later.comments;
        }
        if !later.screenshots.is_empty() {
            self.screenshots = later.screenshots;
        }
    }

    #[must_use]
    pub fn may_be_change(&self) -> bool {
        self.kind.is_none_or(|kind| kind == TurnKind::Change)
    }
}

/// A statement, with what the session's entry point adds. A model can forge all of it, so it decides nothing but words.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TurnReport {
    /// New for each version.
    pub id: String,
    /// The id of the contribution for which it was made.
    pub contribution: String,
    pub statement: Statement,
    pub images: Vec<Image>,
    /// What people should know, such as an attachment that has not arrived.
    pub notes: Vec<String>,
    /// Files have changed in a turn that is no change, and are not to be published yet.
    pub is_held_back: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reviewed: Option<ReviewedCommit>,
}

/// The project's checks on somebody's pull request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReviewedCommit {
    pub commit: String,
    /// Empty if the project has no checks.
    pub results: Vec<ReviewedCheck>,
    /// Why the checks have not run.
    pub problem: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReviewedCheck {
    pub name: String,
    /// `None` if it has passed.
    pub failure: Option<String>,
    /// Whether it fails without the pull request too. `None` if that is not known.
    pub fails_on_base: Option<bool>,
    /// What its test report says.
    pub tests: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    pub name: String,
    pub base64: String,
}

/// The usual ending of a file with this content, if that is an image.
#[must_use]
pub fn image_extension(content: &[u8]) -> Option<&'static str> {
    match content {
        [0x89, b'P', b'N', b'G', ..] => Some("png"),
        [0xff, 0xd8, 0xff, ..] => Some("jpg"),
        [b'G', b'I', b'F', b'8', ..] => Some("gif"),
        _ => (content.starts_with(b"RIFF") && content.get(8..12) == Some(b"WEBP")).then_some("webp"),
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Author {
    pub name: String,
    pub email: String,
}

/// How a run merges and commits.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CommitRules {
    /// The bot's account. `None` if the forge has not answered.
    pub author: Option<Author>,
    pub signs_off: bool,
    pub runs_hooks: bool,
    /// Otherwise a rewrite of published commits is turned into a further commit.
    pub may_rewrite: bool,
    /// The repository cannot merge a branch with merge commits, so each commit ends with a rebase that removes them.
    pub rebases: bool,
    /// The session's own id of the commit that was pushed last, which signing has changed.
    pub pushed_from: Option<String>,
    /// The session has no branch on the forge yet, and keeps to the tip of its base.
    pub follows_base: bool,
    /// If the base is somebody's pull request, the branch into which that goes.
    pub target: Option<String>,
    /// This run is asked to review that pull request.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reviews: bool,
    /// Set until the session's next pull request has a branch. A session without a pull request gets only this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub merged: Option<MergedPull>,
    /// Set from when its work builds on another pull request until it has moved on top of their common target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stack: Option<StackRules>,
}

/// How a session in a stack tells its own change from what is below it, and where that change belongs (rule G12).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StackRules {
    /// The session's ref for its *foundation*, the commit below its own change.
    pub foundation_ref: String,
    /// Until that ref exists, this is the foundation if HEAD contains it.
    pub first_foundation: Option<String>,
    /// Otherwise it is found in the commits of the sessions with these names that were handed to it.
    pub sessions: Vec<String>,
    /// The branch on top of which the change belongs. `None` while it must stay where it is.
    pub onto: Option<String>,
    /// That branch is a pull request's, so no checks are taken from it.
    pub is_unmerged: bool,
    /// Only a guarded run may take its files.
    pub needs_guard: bool,
    /// The leader's copies of the published change that the session may not have seen.
    pub restacked: Vec<Restacked>,
}

/// A published change as the leader has replayed it on a newer base.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restacked {
    pub commit: String,
    /// The commit below the change.
    pub fork: String,
}

/// The session's newest merged pull request, on which all of its later work builds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MergedPull {
    /// Of the repository.
    pub url: String,
    /// The branch that it was merged into.
    pub base: String,
    /// That is the project's base branch, from which guarded sessions take their settings (rule G5).
    pub has_trusted_base: bool,
    pub number: u64,
    /// Commits whose changes were all merged, the most complete first. The session need not have each.
    pub commits: Vec<String>,
}

impl MergedPull {
    /// The ref that a session has once its work is on top of this pull request. It has no say in the base (rule G9).
    #[must_use]
    pub fn ref_name(&self) -> String {
        format!("{}{}", stratavore_checkpoint::MERGED_REFS, self.number)
    }
}
