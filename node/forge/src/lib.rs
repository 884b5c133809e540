//! Talks to a *forge*: a git server with issues and pull requests. [`Forge`] is all that the cluster knows of one.
//!
//! Nothing here decides what an issue or a review causes, and no call repeats a write: see `stratavore_contributions` for both.

mod address;
mod api;
mod app;
mod gitea;
mod github;
mod http;
mod json;
mod limits;
pub mod text;

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::hmac;
use futures::future::BoxFuture;

pub use address::{Address, Kind, locate};

/// Seconds since 1970 on the forge's clock.
pub type Time = i64;
pub type Result<T> = std::result::Result<T, Error>;
pub type Call<'a, T> = BoxFuture<'a, Result<T>>;

/// A write is given up this long after its call, including any wait for its turn.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(15);

/// Each text is a sentence for a person, without a token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The login has expired or was revoked.
    #[error("{0}")]
    Login(String),
    /// Nothing was done.
    #[error("the forge's rate limit is reached")]
    Limited { wait: Duration },
    /// No answer, or one that makes no sense. A write may have happened.
    #[error("{0}")]
    Unavailable(String),
    /// It was deleted or moved to another repository, or the login cannot see it.
    #[error("{0}")]
    Gone(String),
    /// The forge has understood, and said no.
    #[error("{0}")]
    Refused(String),
}

/// What a login is, and may do, in the repository.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Access {
    /// As in [`User::login`] of its own comments. That of a GitHub App ends in `[bot]`.
    pub login: String,
    /// `OWNER/NAME` as it is now, which differs from the configured one after a rename.
    pub repository: String,
    pub default_branch: String,
    /// The rights that it needs and lacks, in the forge's words.
    pub lacks: Vec<String>,
    pub now: Time,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct User {
    pub login: String,
    pub is_bot: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Changes {
    /// When the first page was answered.
    pub now: Time,
    /// The number of each issue and pull request, open or not, with the time of its last change.
    pub threads: Vec<(u64, Time)>,
}

/// An issue or a pull request, with all that has happened on it. Texts are as their authors wrote them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Thread {
    pub number: u64,
    pub url: String,
    /// Without a prefix that marks a draft.
    pub title: String,
    pub body: String,
    pub author: User,
    pub created_at: Time,
    pub is_open: bool,
    pub labels: Vec<String>,
    /// The oldest first.
    pub events: Vec<Event>,
    pub pull_request: Option<PullRequest>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PullRequest {
    pub branch: String,
    pub head: String,
    pub base: String,
    pub is_from_fork: bool,
    pub is_draft: bool,
    pub is_merged: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// Unique among the repository's events of its kind.
    pub id: u64,
    pub by: User,
    /// For a review, when it was submitted.
    pub at: Time,
    pub kind: EventKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventKind {
    Labelled(String),
    Comment(String),
    /// Only once it is submitted. A later reply to one of its comments is a review of its own, by the author of the reply.
    Review {
        verdict: ReviewState,
        body: String,
        comments: Vec<LineComment>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReviewState {
    Approved,
    ChangesRequested,
    /// Also a review that was dismissed.
    Commented,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LineComment {
    pub path: String,
    /// 0 for the whole file.
    pub line: u64,
    /// The line is one that the pull request removes.
    pub is_old_side: bool,
    pub body: String,
}

/// The newest result that a CI system has reported under one name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CiRun {
    pub name: String,
    pub state: CiState,
    pub summary: String,
    /// The job, if the forge itself has its log.
    pub job: Option<u64>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CiState {
    /// Also one that was cancelled, or waits for an approval.
    #[default]
    Pending,
    /// Also one that was skipped.
    Passed,
    Failed,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewPullRequest {
    pub branch: String,
    pub base: String,
    pub title: String,
    pub body: String,
}

/// One repository, under one login. Reads are conditional where the forge allows it, and get all pages.
pub trait Forge: Send + Sync {
    fn access(&self) -> Call<'_, Access>;
    /// A user name and a token for git over HTTP. Where the forge can, the token is narrowed to reading unless `writes`.
    fn git_login(&self, writes: bool) -> Call<'_, (String, String)>;
    fn may_write<'a>(&'a self, login: &'a str) -> Call<'a, bool>;
    /// What has changed at `since` or later. A result of CI is no change.
    fn changes(&self, since: Time) -> Call<'_, Changes>;
    fn thread(&self, number: u64) -> Call<'_, Thread>;
    /// Whether the title or body has been edited after `time`. True where the forge leaves that open.
    fn may_be_edited_after(&self, number: u64, time: Time) -> Call<'_, bool>;
    fn branch_head<'a>(&'a self, branch: &'a str) -> Call<'a, String>;
    fn ci_runs<'a>(&'a self, commit: &'a str) -> Call<'a, Vec<CiRun>>;
    /// At most the last `bytes` of a job's log, without escape sequences.
    fn log_end(&self, job: u64, bytes: usize) -> Call<'_, String>;
    /// The pull requests from this branch of the repository itself that were changed at `since` or later, closed ones too.
    fn pulls_from<'a>(&'a self, branch: &'a str, since: Time) -> Call<'a, Vec<u64>>;

    /// Returns whether the label had to be created. Letter case does not count.
    fn ensure_label<'a>(&'a self, name: &'a str) -> Call<'a, bool>;
    /// Returns the comment's [`Event::id`].
    fn comment<'a>(&'a self, number: u64, body: &'a str) -> Call<'a, u64>;
    fn edit_comment<'a>(&'a self, id: u64, body: &'a str) -> Call<'a, ()>;
    /// Opens it as a draft, if the repository can have drafts. Returns its number and URL.
    fn open_pull<'a>(&'a self, pull: &'a NewPullRequest) -> Call<'a, (u64, String)>;
    fn edit_description<'a>(&'a self, number: u64, body: &'a str) -> Call<'a, ()>;
    /// Does nothing if it is no draft.
    fn mark_ready(&self, number: u64) -> Call<'_, ()>;
}

#[derive(Clone, PartialEq, Eq)]
pub enum Login {
    Token(String),
    /// A GitHub App, by its id or client id.
    App {
        id: String,
        key_pem: String,
    },
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Token(_) => f.write_str("Token"),
            Self::App { id, .. } => write!(f, "App({id})"),
        }
    }
}

/// Sends nothing yet. Keep the result: it holds the tokens and the answers that make later calls cheap.
pub fn connect(address: &Address, login: &Login) -> Result<Arc<dyn Forge>> {
    let api = api::Api::new(address, login)?;
    Ok(match address.kind {
        Kind::Gitea => Arc::new(gitea::Gitea::new(api)),
        Kind::GitHub => Arc::new(github::GitHub { api }),
    })
}

/// Whether a webhook comes from somebody who knows the secret. An empty secret proves nothing.
pub fn is_signed(secret: &[u8], body: &[u8], x_hub_signature_256: &str) -> bool {
    let Some(hex) = x_hub_signature_256.trim().strip_prefix("sha256=") else { return false };
    let Ok(signature) = data_encoding::HEXLOWER_PERMISSIVE.decode(hex.as_bytes()) else { return false };
    !secret.is_empty() && hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, secret), body, &signature).is_ok()
}
