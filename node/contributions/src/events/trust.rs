//! Decides whose text and requests count (rule G4).

use std::collections::BTreeMap;

use stratavore_forge::{Event, EventKind, Forge, Thread, User};
use stratavore_model::forge::ForgeRecord;

use crate::marker::digest;

/// For one thread, so that readers cannot use up the rate limit.
const SPEAKERS_MAX: usize = 50;

#[derive(Debug, Clone)]
pub(crate) struct Trust<'a> {
    pub(crate) forge: &'a ForgeRecord,
    /// Whether each login that has been asked about may write.
    pub(crate) rights: BTreeMap<String, bool>,
}

/// Decides how much of a text reaches the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Author {
    /// Their text needs no approval, so it is passed on as they typed it.
    Writer,
    /// The cluster itself, or a bot that may steer. Bots keep their records in hidden text.
    Bot,
    /// Only what a writer saw when admitting the text counts.
    Reader,
}

pub(crate) fn text_digest(thread: &Thread) -> String {
    digest(&format!("{}\n{}", thread.title, thread.body))
}

/// Those who have written most recently.
pub(crate) fn speakers(thread: &Thread) -> Vec<&User> {
    let mut users = vec![&thread.author];
    for event in thread
        .events
        .iter()
        .rev()
        .filter(|event| matches!(event.kind, EventKind::Comment(_) | EventKind::Review { .. }))
    {
        if users.len() < SPEAKERS_MAX && !users.contains(&&event.by) {
            users.push(&event.by);
        }
    }
    users
}

impl<'a> Trust<'a> {
    pub(crate) const fn new(forge: &'a ForgeRecord) -> Self {
        Self { forge, rights: BTreeMap::new() }
    }

    pub(crate) async fn ask_about(
        &mut self,
        client: &dyn Forge,
        users: Vec<&User>,
    ) -> stratavore_forge::Result<()> {
        for user in users {
            if !user.is_bot && !self.rights.contains_key(&user.login) {
                let may_write = self.is_self(&user.login) || client.may_write(&user.login).await?;
                self.rights.insert(user.login.clone(), may_write);
            }
        }
        Ok(())
    }

    pub(crate) fn is_self(&self, login: &str) -> bool {
        login.eq_ignore_ascii_case(&self.forge.login.name)
    }

    /// The login may be a person's, whose labels and reviews count.
    pub(crate) fn is_by_cluster(&self, event: &Event) -> bool {
        self.is_self(&event.by.login)
            && match event.kind {
                EventKind::Opened(_) | EventKind::Comment(_) => true,
                _ => event.posts().any(|(_, text)| text.contains("<!-- stratavore ")),
            }
    }

    pub(crate) fn may_steer(&self, user: &User) -> bool {
        let login = user.login.to_lowercase();
        let is_named = |bot: &String| bot.trim_end_matches("[bot]") == login.trim_end_matches("[bot]");
        if user.is_bot {
            self.forge.rules.bots.iter().any(is_named)
        } else {
            self.rights.get(&user.login) == Some(&true)
        }
    }

    /// Whether the model may read what they write.
    pub(crate) fn admits(&self, user: &User) -> bool {
        self.is_self(&user.login) || self.may_steer(user)
    }

    pub(crate) fn author(&self, user: &User) -> Author {
        if !self.admits(user) {
            Author::Reader
        } else if user.is_bot || self.is_self(&user.login) {
            Author::Bot
        } else {
            Author::Writer
        }
    }

    pub(crate) fn withheld(&self, thread: &Thread) -> usize {
        thread.events.iter().filter(|event| event.posts().next().is_some() && !self.admits(&event.by)).count()
    }

    /// Whether a person's comment just before `event` is withheld. Its writer may well refer to that.
    pub(crate) fn follows_withheld(&self, thread: &Thread, event: &Event) -> bool {
        let before = thread.events.iter().take_while(|other| *other != event);
        before
            .filter(|other| other.posts().next().is_some())
            .last()
            .is_some_and(|last| !last.by.is_bot && !self.admits(&last.by))
    }

    pub(crate) fn linked(&self, user: &User) -> Option<&'a String> {
        self.forge.rules.links.get(&user.login.to_lowercase())
    }

    /// The user as whom a writer acts, if the project lets them.
    pub(crate) fn person_of(&self, user: &User) -> Option<String> {
        self.linked(user)
            .cloned()
            .or_else(|| (!self.forge.rules.linked_only || user.is_bot).then(|| self.forge.bot.to_string()))
    }
}
