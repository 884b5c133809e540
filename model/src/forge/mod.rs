//! A project's connection to its *forge*, a git server with issues and pull requests, and the work that is on its way there (rules G1
//! to G7 in docs/internals/protocol.md). The leader decides what happens next, in `stratavore_contributions`.

mod contribution;
mod left_out;
pub mod outcome;
pub(crate) mod publishing;
mod rules;

use serde::Serialize;

pub use self::contribution::{
    CiSummary, ContributionRecord, ContributionState, ContributionStatus, ReviewSummary,
};
pub use self::left_out::LeftOut;
pub use self::publishing::{Publishing, Wording};
pub use self::rules::ForgeRules;
use crate::apply::reply::Rejected;
use crate::apply::tx::Tx;
use crate::cluster::SecretBytes;
use crate::id::{ProjectName, UserName};
use crate::identity::role::UserRole;
use crate::identity::sign_on;
use crate::state::State;
use crate::state::row::RowKey;
use crate::time::Millis;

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

impl ForgeLogin {
    /// Compares the API's address, since that is who says which login has written a comment.
    #[must_use]
    pub fn is_served_by(&self, issuer: &str) -> bool {
        matches!(self.api_url.strip_prefix(issuer), Some("/api/v1" | "/api/v3" | "/api/v4"))
            || (self.kind == "github" && self.api_url == issuer.replacen("://", "://api.", 1))
    }
}

impl ForgeRecord {
    /// This row with the links that hold now. A developer who signs in through this forge is linked, and whoever is suspended is not.
    #[must_use]
    pub fn with_current_links(&self, state: &State) -> Self {
        let mut forge = self.clone();
        let links = &mut forge.rules.links;
        links.retain(|_, person| {
            person
                .parse()
                .ok()
                .and_then(|name| state.user(&name))
                .is_none_or(|user| user.suspension.is_none())
        });
        let mut people = Vec::from_iter(sign_on::people(state).filter(|(user, sign_on)| {
            user.roles().has(UserRole::Developer, Some(&self.project))
                && self.login.is_served_by(&sign_on.account.issuer)
        }));
        // After a rename, somebody else can have taken a login.
        people.sort_by_key(|(_, sign_on)| sign_on.confirmed_at);
        links.extend(people.iter().filter_map(|(user, sign_on)| {
            Some((sign_on.account.login.as_ref()?.to_lowercase(), user.name.to_string()))
        }));
        forge
    }

    /// The logins of the people of single sign-on who are suspended or removed. Without their link they would act as the bot.
    #[must_use]
    pub fn leavers(&self, state: &State) -> Vec<String> {
        let mut logins = Vec::new();
        for (user, sign_on) in sign_on::people(state).filter(|(user, _)| !user.is_active()) {
            let own =
                sign_on.account.login.iter().filter(|_| self.login.is_served_by(&sign_on.account.issuer));
            let linked = self.rules.links.iter().filter(|(_, person)| *person == user.name.as_str());
            logins.extend(own.chain(linked.map(|(login, _)| login)).map(|login| login.to_lowercase()));
        }
        logins
    }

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

/// The contributions go too, since their numbers would mean something else in the next repository.
pub(crate) fn remove_forge_of(tx: &mut Tx<'_>, project: &ProjectName) {
    for mut pull in Vec::from_iter(tx.state().contributions_of(project).cloned()) {
        pull.close_question(tx);
        tx.remove(RowKey::Pull(pull.id));
    }
    tx.remove(RowKey::Forge(project.clone()));
}
