//! Talks to a *forge*: a git server with issues and pull requests. [`Forge`] is all that the cluster knows of one.
//!
//! Nothing here decides what an issue or a review causes, and no call repeats a write: see `stratavore_contributions` for both.

mod address;
mod api;
mod app;
mod ci;
mod gitea;
mod github;
mod gitlab;
mod http;
mod limits;
mod merging;
mod signing;
pub mod text;
mod thread;
mod wire;

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::{constant_time, hmac};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

pub use address::{Address, Kind, locate, parse_repository_url};
pub use ci::{CiDefinition, CiJob, CiRun, CiState, JobKey, LogSource};
pub use limits::skip_write_gap;
pub use merging::Merging;
pub use signing::SigningKey;
pub use stratavore_outbound::AddressRule;
pub use thread::{
    Attachment, Audience, Blocker, Event, EventKind, LineComment, Place, Post, PostKind, PullRequest,
    ReviewState, Side, Thread, ThreadId, ThreadKind, User,
};

/// Seconds since 1970 on the forge's clock.
pub type Time = i64;
/// An edit this shortly before a request may not have been seen by the requester, or may really have come after it.
const EDIT_MARGIN: Time = 2;
pub type Result<T> = std::result::Result<T, Error>;
pub type Call<'a, T> = BoxFuture<'a, Result<T>>;

/// A write is given up this long after its call. A forge may then cancel it, so a slow one would never finish in less.
const WRITE_TIMEOUT: Duration = Duration::from_mins(5);
/// A write is also given up if its process stands still for this long.
pub const STALL_MAX: Duration = Duration::from_secs(15);

/// Each text is a sentence for a person, without a token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The login has expired or was revoked.
    #[error("{0}")]
    Login(String),
    /// Nothing was done.
    #[error("the forge's rate limit is reached")]
    Limited { wait: Duration },
    /// Nothing was done.
    #[error("the forge is slow, and has not finished an earlier write")]
    Busy,
    /// No answer, or one that makes no sense. A write may have happened.
    #[error("{0}")]
    Unavailable(String),
    /// The forge itself has answered with an error of its own. A write may have happened in part.
    #[error("{0}")]
    Failed(String),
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

/// The login's account, as commits name it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    pub name: String,
    pub email: String,
}

/// What a login cannot do, although it suffices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limitation {
    PushWorkflows,
    ReadActions,
    /// Those of other systems than Actions.
    ReadCheckRuns,
    ReadLogs,
    RerunJobs,
    SetStatuses,
    /// A status belongs to one pipeline, and the commit's next one lacks it.
    KeepStatuses,
    /// Whoever has the address of an image sees it, although the repository is private.
    HideImages,
    /// The forge does not tell what this kind of token may write.
    Unknown,
}

/// What a repository demands of a branch, and of pull requests into it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BranchRules {
    pub is_protected: bool,
    /// There may be rules that the forge shows only to an admin.
    pub is_incomplete: bool,
    pub refuses_pushes: bool,
    pub refuses_rewrites: bool,
    pub needs_signatures: bool,
    pub approvals: u64,
    /// Names or patterns.
    pub required_jobs: Vec<String>,
    /// Every job and status that a commit has must pass.
    pub requires_all_jobs: bool,
    /// Sentences about what messages, addresses and names must look like.
    pub patterns: Vec<String>,
    pub merging: Merging,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Changes {
    /// When the first page was answered.
    pub now: Time,
    /// Each issue and pull request, open or not, with the latest time at which it may have changed.
    pub threads: Vec<(ThreadId, Time)>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewPullRequest {
    pub branch: String,
    pub base: String,
    pub title: String,
    pub body: String,
}

/// A write that does no harm if it is repeated. Each number is that of a pull request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Update {
    /// Shows that it has been read.
    React(Post),
    Assign {
        number: u64,
        login: String,
    },
    Label {
        number: u64,
        name: String,
    },
    /// From a user, or from `ORGANIZATION/TEAM`.
    RequestReview {
        number: u64,
        reviewer: String,
    },
    /// The review thread that begins with this comment. Does nothing where the forge has no call for it.
    Resolve {
        number: u64,
        comment: u64,
    },
    /// Makes it a pull request into this branch.
    Retarget {
        number: u64,
        base: String,
    },
    /// See [`CiJob::run`].
    Rerun {
        run: u64,
    },
    Status {
        commit: String,
        name: String,
        state: StatusState,
        summary: String,
    },
}

/// What a commit status of the cluster says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StatusState {
    Pending,
    Success,
    Failure,
}

/// Where an image of the cluster is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Upload {
    Attached(String),
    /// A page that shows it.
    Linked(String),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Log {
    /// Without escape sequences.
    pub text: String,
    /// Its beginning is missing.
    pub is_cut: bool,
}

/// One repository, under one login. Reads are conditional where the forge allows it, and get all pages.
pub trait Forge: Send + Sync {
    fn access(&self) -> Call<'_, Access>;
    fn account(&self) -> Call<'_, Account>;
    fn limitations(&self) -> Call<'_, Vec<Limitation>>;
    /// The public keys with which the account may sign, in OpenSSH's format.
    fn signing_keys(&self) -> Call<'_, Vec<String>>;
    /// The branch need not exist.
    fn branch_rules<'a>(&'a self, branch: &'a str) -> Call<'a, BranchRules>;
    /// A user name and a token for git over HTTP. Where the forge can, the token is narrowed to reading unless `writes`.
    fn git_login(&self, writes: bool) -> Call<'_, (String, String)>;
    fn may_write<'a>(&'a self, login: &'a str) -> Call<'a, bool>;
    /// What has changed at `since` or later. A result of CI is no change.
    fn changes(&self, since: Time) -> Call<'_, Changes>;
    fn thread(&self, id: ThreadId) -> Call<'_, Thread>;
    /// The open pull requests of this repository that say that they close the issue.
    fn closing_pull_requests(&self, issue: u64) -> Call<'_, Vec<u64>>;
    /// The open issues that block this one. Empty where the forge or the repository has no dependencies.
    fn blockers(&self, _issue: u64) -> Call<'_, Vec<Blocker>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// The files that are shown below a text, and need not be linked in it.
    fn attachments(&self, post: Post) -> Call<'_, Vec<Attachment>>;
    /// The usual form of a link, if it leads to an attachment on the forge's own servers.
    fn attachment_url(&self, link: &str) -> Option<String>;
    /// Refuses what [`Self::attachment_url`] does not know, and what is larger than `bytes_max`.
    fn download<'a>(&'a self, link: &'a str, bytes_max: usize) -> Call<'a, Vec<u8>>;
    /// Whether the title or body has been edited after `time`, or up to two seconds before it. True where the forge leaves that open.
    fn may_be_edited_after(&self, id: ThreadId, time: Time) -> Call<'_, bool>;
    fn branch_head<'a>(&'a self, branch: &'a str) -> Call<'a, String>;
    fn branch_names(&self) -> Call<'_, Vec<String>>;
    /// The newest result of each job. What the login may not read is a job that is [`CiState::Unreadable`].
    fn ci_jobs<'a>(&'a self, commit: &'a str) -> Call<'a, Vec<CiJob>>;
    /// The files of a branch that define CI, where a project can choose their paths. A path may have one `*`, which matches anything.
    fn ci_files<'a>(&'a self, _branch: &'a str) -> Call<'a, Vec<String>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// Says nothing where the forge cannot check a definition, or the branch has none.
    fn ci_definition<'a>(&'a self, _branch: &'a str) -> Call<'a, CiDefinition> {
        Box::pin(async { Ok(CiDefinition::default()) })
    }
    /// The commit with which a merge queue has tested this pull request last.
    fn queued_commit(&self, number: u64) -> Call<'_, Option<String>>;
    /// At most the last `bytes_max`.
    fn log<'a>(&'a self, source: &'a LogSource, bytes_max: usize) -> Call<'a, Log>;
    /// The pull requests from this branch of the repository itself that were changed at `since` or later, closed ones too.
    fn pull_requests_from<'a>(&'a self, branch: &'a str, since: Time) -> Call<'a, Vec<u64>>;

    /// Returns whether the label had to be created. Letter case does not count.
    fn ensure_label<'a>(&'a self, name: &'a str) -> Call<'a, bool>;
    /// Returns the comment's [`Event::id`].
    fn comment<'a>(&'a self, thread: ThreadId, body: &'a str) -> Call<'a, u64>;
    fn edit_comment<'a>(&'a self, thread: ThreadId, id: u64, body: &'a str) -> Call<'a, ()>;
    /// It neither approves nor requests changes (rule G6).
    fn review<'a>(
        &'a self,
        number: u64,
        commit: &'a str,
        body: &'a str,
        comments: &'a [(Place, String)],
    ) -> Call<'a, ()>;
    /// `to` is the first comment of a review thread.
    fn reply<'a>(&'a self, number: u64, to: &'a LineComment, body: &'a str) -> Call<'a, ()>;
    /// Repeating it shows no second image.
    fn upload<'a>(&'a self, thread: ThreadId, name: &'a str, image: &'a [u8]) -> Call<'a, Upload>;
    fn update<'a>(&'a self, update: &'a Update) -> Call<'a, ()>;
    /// Opens it as a draft, unless the repository has no drafts or its CI could then not be started. Returns its number and URL.
    fn open_pull_request<'a>(&'a self, new: &'a NewPullRequest) -> Call<'a, (u64, String)>;
    fn edit_description<'a>(&'a self, number: u64, body: &'a str) -> Call<'a, ()>;
    /// A draft stays one.
    fn edit_title<'a>(&'a self, number: u64, title: &'a str) -> Call<'a, ()>;
    /// Does nothing if it is no draft.
    fn mark_ready(&self, number: u64) -> Call<'_, ()>;
    /// Does nothing if it is a draft, or if CI for the branch `base` would then no longer start.
    fn mark_draft<'a>(&'a self, number: u64, base: &'a str) -> Call<'a, ()>;
    /// Starts CI for a pull request, where [`Self::mark_ready`] does not and the forge has a call for it.
    fn start_ci(&self, _number: u64) -> Call<'_, ()> {
        Box::pin(async { Ok(()) })
    }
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
pub fn connect(address: &Address, login: &Login, rule: AddressRule) -> Result<Arc<dyn Forge>> {
    let api = api::Api::new(address, login, rule)?;
    Ok(match address.kind {
        Kind::Gitea => Arc::new(gitea::Gitea::new(api)),
        Kind::GitHub => Arc::new(github::GitHub { api }),
        Kind::GitLab => Arc::new(gitlab::GitLab { api }),
    })
}

/// How a webhook shows that its sender knows the secret.
#[derive(Debug, Clone, Copy)]
pub enum WebhookProof<'a> {
    /// The header `X-Hub-Signature-256`.
    Signature(&'a str),
    /// The header `X-Gitlab-Token`, which is the secret itself.
    Token(&'a str),
}

impl WebhookProof<'_> {
    /// An empty secret proves nothing.
    #[must_use]
    pub fn is_valid(self, secret: &[u8], body: &[u8]) -> bool {
        !secret.is_empty()
            && match self {
                Self::Signature(signature) => is_signed(secret, body, signature),
                Self::Token(token) => {
                    constant_time::verify_slices_are_equal(secret, token.as_bytes()).is_ok()
                }
            }
    }
}

fn is_signed(secret: &[u8], body: &[u8], x_hub_signature_256: &str) -> bool {
    let Some(hex) = x_hub_signature_256.trim().strip_prefix("sha256=") else { return false };
    let Ok(signature) = data_encoding::HEXLOWER_PERMISSIVE.decode(hex.as_bytes()) else { return false };
    hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, secret), body, &signature).is_ok()
}
