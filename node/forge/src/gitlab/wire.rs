//! GitLab's answers. Most have other shapes than those of [`crate::wire`].

use serde::Deserialize;

use crate::wire::{Stamp, null_as_empty};

#[derive(Deserialize)]
pub(super) struct User {
    pub(super) id: u64,
    pub(super) username: String,
}

impl From<&User> for crate::User {
    /// An author has no field that marks a bot, but GitLab gives the accounts of tokens and services such names.
    fn from(user: &User) -> Self {
        let is_bot = match Vec::from_iter(user.username.split('_'))[..] {
            ["project" | "group", id, kind, ..] => id.parse::<u64>().is_ok() && kind.starts_with("bot"),
            ["service", "account", ..] | ["GitLabDuo"] => true,
            _ => false,
        };
        Self { login: user.username.clone(), is_bot }
    }
}

/// Who may use a feature of a project.
#[derive(PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Feature {
    Disabled,
    #[serde(other)]
    Enabled,
}

#[derive(Deserialize)]
pub(super) struct Project {
    pub(super) path_with_namespace: String,
    pub(super) default_branch: Option<String>,
    visibility: String,
    pub(super) archived: bool,
    pub(super) merge_requests_access_level: Feature,
    pub(super) issues_access_level: Feature,
    pub(super) builds_access_level: Feature,
    pub(super) merge_method: Option<String>,
    pub(super) squash_option: Option<String>,
    pub(super) ci_config_path: Option<String>,
    #[serde(default, rename = "only_allow_merge_if_pipeline_succeeds", deserialize_with = "null_as_empty")]
    pub(super) requires_pipeline: bool,
    pub(super) remove_source_branch_after_merge: Option<bool>,
    pub(super) enforce_auth_checks_on_uploads: Option<bool>,
}

impl Project {
    pub(super) fn is_private(&self) -> bool {
        self.visibility == "private"
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    /// A merge request is locked while it is being merged.
    #[serde(alias = "locked")]
    Opened,
    Closed,
    Merged,
}

#[derive(Deserialize)]
pub(super) struct Change {
    pub(super) iid: u64,
    pub(super) updated_at: Stamp,
}

/// GitLab's word for what issues and merge requests have in common.
#[derive(Deserialize)]
pub(super) struct Issuable {
    pub(super) iid: u64,
    pub(super) project_id: u64,
    pub(super) web_url: String,
    pub(super) title: String,
    pub(super) description: Option<String>,
    pub(super) author: Option<User>,
    pub(super) state: State,
    pub(super) created_at: Stamp,
    pub(super) updated_at: Stamp,
    pub(super) closed_at: Option<Stamp>,
    pub(super) merged_at: Option<Stamp>,
    pub(super) labels: Vec<String>,
    #[serde(deserialize_with = "null_as_empty")]
    pub(super) assignees: Vec<User>,
}

#[derive(Deserialize)]
pub(super) struct Issue {
    #[serde(flatten)]
    pub(super) common: Issuable,
    pub(super) confidential: bool,
}

#[derive(Deserialize)]
pub(super) struct MergeRequest {
    #[serde(flatten)]
    pub(super) common: Issuable,
    pub(super) source_branch: String,
    pub(super) target_branch: String,
    source_project_id: Option<u64>,
    pub(super) sha: Option<String>,
    pub(super) draft: bool,
    #[serde(deserialize_with = "null_as_empty")]
    pub(super) reviewers: Vec<User>,
}

impl MergeRequest {
    pub(super) fn is_from_fork(&self) -> bool {
        self.source_project_id != Some(self.common.project_id)
    }
}

/// A single comment is one too.
#[derive(Deserialize)]
pub(super) struct Discussion {
    pub(super) id: String,
    pub(super) individual_note: bool,
    pub(super) notes: Vec<Note>,
}

#[derive(Deserialize)]
pub(super) struct Note {
    pub(super) id: u64,
    pub(super) body: String,
    pub(super) author: User,
    pub(super) created_at: ExactStamp,
    pub(super) updated_at: Stamp,
    /// GitLab has written it, always in English, about what its author has done.
    pub(super) system: bool,
    #[serde(deserialize_with = "null_as_empty")]
    pub(super) internal: bool,
    pub(super) position: Option<Position>,
}

/// With its milliseconds, since nothing else orders the items of different lists.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct ExactStamp(pub(super) jiff::Timestamp);

impl TryFrom<String> for ExactStamp {
    type Error = jiff::Error;

    fn try_from(text: String) -> Result<Self, jiff::Error> {
        text.parse().map(Self)
    }
}

#[derive(Deserialize)]
pub(super) struct Position {
    pub(super) head_sha: Option<String>,
    pub(super) old_path: Option<String>,
    pub(super) new_path: Option<String>,
    #[serde(flatten)]
    pub(super) line: Line,
    pub(super) line_range: Option<LineRange>,
}

/// A line that has not changed has both numbers.
#[derive(Clone, Copy, Deserialize)]
pub(super) struct Line {
    pub(super) old_line: Option<u64>,
    pub(super) new_line: Option<u64>,
}

#[derive(Deserialize)]
pub(super) struct LineRange {
    pub(super) start: Option<Line>,
}
