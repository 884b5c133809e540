//! The replicated command `ConnectForge`, behind `stratavore forge connect` and `stratavore forge set`.

use std::sync::Arc;

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::cluster::SecretBytes;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::forge::{ForgeLogin, ForgeRecord, ForgeRules};
use crate::id::{NAME_BYTES_MAX, ProjectName, UserName};
use crate::identity::role::{Roles, UserRole};
use crate::identity::{Actor, UserRecord};
use crate::limits::truncate_text;
use crate::state::canonical::Format;
use crate::state::query::require_project;
use crate::state::row::Row;
use crate::time::Millis;

/// The node has tried the login. A project that is connected already keeps its `secret_key` and `since`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectForge {
    pub project: ProjectName,
    pub login: ForgeLogin,
    pub rules: ForgeRules,
    pub secret_key: SecretBytes,
    pub since: u64,
    /// The project's URL, if an operator of the cluster has chosen both it and the forge's address.
    pub approved_url: Option<String>,
}

impl CommandHandler for ConnectForge {
    const NAME: &'static str = "connect_forge";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, &(&self.project, &self.login.name, &self.rules))
    }

    fn project(&self) -> Option<&ProjectName> {
        Some(&self.project)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("project", &self.project);
        audit.add_quoted("login", [&self.login.name]);
        audit.add_quoted("label", [&self.rules.label]);
        audit.add("linked_only", self.rules.linked_only);
        audit.add_quoted("bot", &self.rules.bots);
        audit.add_quoted("link", self.rules.links.iter().map(|(login, user)| format!("{login}={user}")));
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Self { project: name, login, rules, secret_key, since, approved_url } = self.clone();
        let (mut project, former) =
            (require_project(tx.state(), &name)?.clone(), tx.state().forge(&name).cloned());
        rules.check()?;
        self.check_links(tx, former.as_ref())?;
        let is_rival = |other: &&ForgeRecord| {
            other.project != name
                && (&other.login.api_url, &other.login.repository) == (&login.api_url, &login.repository)
        };
        if let Some(rival) = tx.state().forges().find(is_rival) {
            let message =
                format!("project {} is connected to this repository, and both would answer", rival.project);
            return Err(Rejected::bad_argument(
                "project",
                message,
                format!("stratavore forge disconnect {}", rival.project),
            ));
        }
        if let Some(repository) = &mut project.repository {
            let was_approved = repository.is_approved;
            repository.is_approved = approved_url.as_ref() == Some(&repository.url);
            if let Some(former) = &former {
                // The repository may have been renamed.
                repository.url = repository.url.replace(&former.login.repository, &login.repository);
            }
            if former.is_some() || repository.is_approved != was_approved {
                tx.put(project.into());
            }
        }
        let bot = self.ensure_bot(tx)?;
        tx.emit_project_event(EventKind::ForgeConnected, &name, &login.repository);
        let forge = match former {
            Some(former) => ForgeRecord { login, rules, ..former },
            None => ForgeRecord {
                project: name,
                login,
                rules,
                bot,
                secret_key,
                since,
                cursor: since,
                problem: String::new(),
                failing_since: Millis(0),
                is_alarm: false,
                pokes: 0,
            },
        };
        tx.put(forge.into());
        Ok(Success::done(Reply::Done))
    }
}

impl ConnectForge {
    /// A link lets somebody spend a person's keys, so only that person or an admin of the cluster makes it.
    fn check_links(&self, tx: &Tx<'_>, former: Option<&ForgeRecord>) -> Result<(), Rejected> {
        let kept = former.filter(|former| former.login.api_url == self.login.api_url);
        for (login, name) in &self.rules.links {
            if kept.is_some_and(|former| former.rules.links.get(login) == Some(name)) {
                continue;
            }
            let person = name.parse().map(Actor::User).ok();
            let is_developer =
                |person: &Actor| Roles::of(tx.state(), person).has(UserRole::Developer, Some(&self.project));
            let Some(person) = person.filter(is_developer) else {
                let message =
                    format!("{:?} is no developer of project {}", truncate_text(name), self.project);
                return Err(Rejected::bad_argument("links", message, "`stratavore users` lists the people"));
            };
            if person != *tx.actor {
                Roles::of(tx.state(), tx.actor).require(UserRole::Admin, None)?;
            }
        }
        Ok(())
    }

    fn ensure_bot(&self, tx: &mut Tx<'_>) -> Result<UserName, Rejected> {
        const ENDING: &str = "-bot";
        let stem = self.project.as_str();
        let name = format!("{}{ENDING}", &stem[..stem.len().min(NAME_BYTES_MAX - ENDING.len())]);
        let name: UserName = name.parse().map_err(|error| Rejected::bad_name("project", &error))?;
        if tx.state().keys_of(&Actor::User(name.clone())).any(|key| !key.removed) {
            let message = format!("the project's bot would be the user {name}, and somebody has that name");
            return Err(Rejected::new(Code::NameTaken, message, format!("stratavore users remove {name}")));
        }
        let former = tx.state().user(&name);
        let mut roles = former.map(|user| user.roles().clone()).unwrap_or_default();
        roles.projects.insert(self.project.clone(), UserRole::Developer);
        let (created_at, demotions) =
            former.map_or_else(|| (tx.now(), 0), |user| (user.created_at, user.demotions));
        let roles = Arc::new(Roles { global: None, ..roles });
        tx.put(Row::User(UserRecord { demotions, ..UserRecord::new(name.clone(), created_at, roles) }));
        Ok(name)
    }
}
