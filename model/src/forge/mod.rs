//! A project's connection to its *forge*, a git server with issues and pull requests, and the work that is on its way there (rules G1
//! to G7 in docs/internals/protocol.md). The leader decides what happens next, in `stratavore_contributions`.

mod contribution;
pub(crate) mod publishing;

use std::collections::BTreeMap;

use serde::Serialize;

pub use self::contribution::{ContributionRecord, ContributionState, ContributionStatus};
pub use self::publishing::Publishing;
use crate::apply::reply::Rejected;
use crate::apply::tx::Tx;
use crate::cluster::SecretBytes;
use crate::id::{ProjectName, UserName};
use crate::state::State;
use crate::state::row::RowKey;
use crate::time::{DAY_MS, Millis};

const NAMES_MAX: usize = 1000;
const LABEL_CHARS_MAX: usize = 50;
const LOGIN_BYTES_MAX: usize = 100;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ForgeRecord {
    pub project: ProjectName,
    pub login: ForgeLogin,
    pub rules: ForgeRules,
    /// The user, without any key, as whom writers act who are linked to no person.
    pub bot: UserName,
    /// The webhook's secret and the signatures of markers are derived from it.
    pub secret_key: SecretBytes,
    /// Nothing earlier starts any work. In seconds on the forge's clock, like `cursor`.
    pub since: u64,
    /// Everything that changed earlier has been read.
    pub cursor: u64,
    /// Why polls fail.
    pub problem: String,
    pub failing_since: Millis,
    pub is_alarm: bool,
    /// Rises when a webhook asks for a poll.
    pub pokes: u64,
}

/// Where the repository is, and who the cluster is there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ForgeLogin {
    pub kind: String,
    pub api_url: String,
    /// `OWNER/NAME`.
    pub repository: String,
    pub git_url: String,
    pub default_branch: String,
    pub name: String,
    /// Empty unless the login is a GitHub App.
    pub app_id: String,
    /// A token, or the App's private key.
    pub secret_value: SecretBytes,
}

/// What a project lets its forge cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ForgeRules {
    pub label: String,
    pub poll_ms: u64,
    /// How long a draft waits for a first result of CI.
    pub ci_wait_ms: u64,
    /// How often in a row CI or a conflict wakes a session.
    pub rounds: u32,
    /// The budget of each issue.
    pub token_limit: u64,
    pub linked_only: bool,
    /// The names of users, by their logins on the forge. Logins are in lower case, also in `bots`.
    pub links: BTreeMap<String, String>,
    /// The other bots that count as writers.
    pub bots: Vec<String>,
}

impl Default for ForgeRules {
    fn default() -> Self {
        Self {
            label: "stratavore".into(),
            poll_ms: 30_000,
            ci_wait_ms: 120_000,
            rounds: 3,
            token_limit: 20_000_000,
            linked_only: false,
            links: BTreeMap::new(),
            bots: Vec::new(),
        }
    }
}

impl ForgeRules {
    /// # Errors
    /// Names the first value that is out of range.
    pub fn check(&self) -> Result<(), Rejected> {
        let is_label = (1..=LABEL_CHARS_MAX).contains(&self.label.chars().count())
            && !self.label.contains(|c: char| c.is_control() || c == ',');
        let is_login = |login: &String| {
            (1..=LOGIN_BYTES_MAX).contains(&login.len()) && login.bytes().all(|byte| byte.is_ascii_graphic())
        };
        let checks = [
            (is_label, "label", "a label has 1 to 50 characters, and no comma"),
            (
                (1000..=DAY_MS).contains(&self.poll_ms),
                "poll_ms",
                "polls are between a second and a day apart",
            ),
            (self.ci_wait_ms <= DAY_MS, "ci_wait_ms", "a draft waits at most a day for CI to begin"),
            (self.rounds <= 100, "rounds", "there can be at most 100 rounds"),
            (
                (1..=crate::spending::AMOUNT_MAX).contains(&self.token_limit),
                "token_limit",
                "the budget of an issue is 0, or too large",
            ),
            (
                self.links.len() + self.bots.len() <= NAMES_MAX,
                "links",
                "there can be at most 1000 links and bots",
            ),
            (self.links.keys().chain(&self.bots).all(is_login), "links", "a login on the forge is one word"),
        ];
        match checks.into_iter().find(|(holds, ..)| !holds) {
            Some((_, field, rule)) => Err(Rejected::bad_argument(field, rule, "give another value")),
            None => Ok(()),
        }
    }
}

impl ForgeRecord {
    /// The project's base branch, by its name.
    #[must_use]
    pub fn base_branch<'a>(&'a self, state: &'a State) -> &'a str {
        let named = state.project(&self.project).and_then(|project| project.repository.as_ref());
        named
            .map(|repository| &repository.branch)
            .filter(|name| !name.is_empty())
            .unwrap_or(&self.login.default_branch)
    }
}

/// # Errors
/// Says how to connect the project.
pub fn require_forge<'a>(state: &'a State, project: &ProjectName) -> Result<&'a ForgeRecord, Rejected> {
    state.forge(project).ok_or_else(|| {
        let message = format!("project {project} is not connected to a forge");
        Rejected::bad_argument("project", message, format!("stratavore forge connect {project}"))
    })
}

/// The pulls go too, since their numbers would mean something else in the next repository.
pub(crate) fn remove_forge_of(tx: &mut Tx<'_>, project: &ProjectName) {
    for mut pull in Vec::from_iter(tx.state().contributions_of(project).cloned()) {
        pull.close_question(tx);
        tx.remove(RowKey::Pull(pull.id));
    }
    tx.remove(RowKey::Forge(project.clone()));
}
