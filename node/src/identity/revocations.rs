//! *Revocations* are the access that a cluster has taken away: removed keys, removed users, and the present roles of users who have
//! lost some. A backup still grants what was revoked after it, so they are kept outside it (rule P30 in docs/internals/protocol.md).
//!
//! Their text form is in docs/internals/formats.md.

use std::collections::BTreeMap;
use std::fmt;

use stratavore_model::identity::role::{ADMIN, Roles, UserRole};
use stratavore_model::{Actor, ProjectName, SpkiHash, State, UserName, UserRecord};

/// The hash of a removed public key, API token or device, and its former owner.
pub(crate) type RemovedKey = (SpkiHash, Actor);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Revocations {
    /// Only a list beside the scheduled backups has one.
    pub(crate) stamp: Option<Stamp>,
    pub(crate) keys: BTreeMap<SpkiHash, Actor>,
    pub(crate) users: BTreeMap<UserName, Standing>,
}

/// It is encrypted with the list, so that an old list or another cluster's cannot pass for the present one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) file_name: String,
    /// The list is complete up to this Unix time.
    pub(crate) at_ms: u64,
}

/// What is left to a user who has lost rights.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Standing {
    Removed,
    Roles(Roles),
}

/// The roles that admins have given. Those from an identity provider's groups are left out, since the provider is asked again.
pub(crate) fn given_roles(user: &UserRecord) -> &Roles {
    match &user.sign_on {
        Some(sign_on) => &sign_on.added_roles,
        None => user.roles.as_deref().unwrap_or(&ADMIN),
    }
}

/// The standing of each user who was removed or has ever lost a role.
pub(crate) fn standings(state: &State) -> BTreeMap<UserName, Standing> {
    let standing = |user: &UserRecord| match user.removed {
        true => Standing::Removed,
        false => Standing::Roles(given_roles(user).clone()),
    };
    let concerned = state.users().filter(|user| user.removed || user.demotions > 0);
    concerned.map(|user| (user.name.clone(), standing(user))).collect()
}

pub(crate) fn keys_removed_in(state: &State) -> impl Iterator<Item = RemovedKey> {
    state.keys().filter(|key| key.removed).map(|key| (key.spki, key.identity.clone()))
}

/// The roles that allow only what both `first` and `second` allow.
pub(crate) fn common_roles(first: &Roles, second: &Roles) -> Roles {
    let held = |roles: &Roles, project: &ProjectName| roles.global.max(roles.projects.get(project).copied());
    let mut common = Roles { global: first.global.min(second.global), projects: BTreeMap::new() };
    for project in first.projects.keys().chain(second.projects.keys()) {
        let role = held(first, project).min(held(second, project));
        if let Some(role) = role.filter(|role| Some(*role) > common.global) {
            common.projects.insert(project.clone(), role);
        }
    }
    common
}

impl Revocations {
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.users.is_empty()
    }

    /// Adds a list from another source. Neither list is known to be the later one, so a user keeps only what both leave.
    pub(crate) fn include(&mut self, other: Self) {
        self.keys.extend(other.keys);
        for (name, standing) in other.users {
            let both = match (self.users.remove(&name), standing) {
                (None, standing) => standing,
                (Some(Standing::Roles(ours)), Standing::Roles(theirs)) => {
                    Standing::Roles(common_roles(&ours, &theirs))
                }
                (Some(_), _) => Standing::Removed,
            };
            self.users.insert(name, both);
        }
    }

    /// Adds the next line of a list, which replaces an earlier line about the same user. Returns `None` if it is malformed.
    pub(crate) fn add_line(&mut self, line: &str) -> Option<()> {
        let words = Vec::from_iter(line.split_whitespace());
        match words.as_slice() {
            [] => {}
            ["written", file_name, at_ms] => {
                self.stamp = Some(Stamp { file_name: (*file_name).to_owned(), at_ms: at_ms.parse().ok()? });
            }
            [user, "removed"] => {
                self.users.insert(parse_user(user)?, Standing::Removed);
            }
            [user, "roles", roles @ ..] => {
                self.users.insert(parse_user(user)?, Standing::Roles(parse_roles(roles)?));
            }
            [spki, owner] => {
                let spki = data_encoding::HEXLOWER.decode(spki.as_bytes()).ok()?;
                self.keys.insert(spki.try_into().ok()?, owner.parse().ok()?);
            }
            _ => return None,
        }
        Some(())
    }
}

fn parse_user(word: &str) -> Option<UserName> {
    word.strip_prefix("user/")?.parse().ok()
}

fn parse_roles(words: &[&str]) -> Option<Roles> {
    let parse_role = |word: &str| UserRole::ALL.into_iter().find(|role| role.as_str() == word);
    let mut roles = Roles::default();
    for word in words {
        if let Some((project, role)) = word.split_once('=') {
            roles.projects.insert(project.parse().ok()?, parse_role(role)?);
        } else {
            roles.global = Some(parse_role(word)?);
        }
    }
    Some(roles)
}

impl fmt::Display for Revocations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(Stamp { file_name, at_ms }) = &self.stamp {
            writeln!(f, "written {file_name} {at_ms}")?;
        }
        for (spki, owner) in &self.keys {
            writeln!(f, "{} {owner}", data_encoding::HEXLOWER.encode(spki))?;
        }
        for (name, standing) in &self.users {
            let Standing::Roles(roles) = standing else {
                writeln!(f, "user/{name} removed")?;
                continue;
            };
            write!(f, "user/{name} roles")?;
            if let Some(role) = roles.global {
                write!(f, " {}", role.as_str())?;
            }
            for (project, role) in &roles.projects {
                write!(f, " {project}={}", role.as_str())?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Option<Revocations> {
        let mut list = Revocations::default();
        text.lines().try_for_each(|line| list.add_line(line))?;
        Some(list)
    }

    #[test]
    fn each_kind_of_line_is_read_back_and_others_are_refused() {
        let key = "07".repeat(32);
        let text = format!(
            "written a.removed-keys 5\n{key} user/ada\nuser/ada removed\nuser/bob roles\nuser/eve roles viewer web=admin\n"
        );
        assert_eq!(parse(&text).unwrap().to_string(), text);
        for line in ["07 user/ada", "ada removed", "user/ada roles king", "written a soon", "no key at all"] {
            assert_eq!(parse(line), None, "{line}");
        }
    }

    #[test]
    fn the_last_line_about_a_user_counts_and_of_two_lists_the_stricter() {
        let promoted_again = parse("user/ada roles viewer\nuser/ada roles admin").unwrap();
        assert_eq!(promoted_again.to_string(), "user/ada roles admin\n");
        for (first, second, both) in [
            ("removed", "roles admin", "removed"),
            ("roles admin", "roles viewer", "roles viewer"),
            ("roles admin", "roles web=developer", "roles web=developer"),
            ("roles viewer web=admin", "roles operator", "roles viewer web=operator"),
            ("roles web=admin", "roles shop=admin", "roles"),
        ] {
            for (ours, theirs) in [(first, second), (second, first)] {
                let mut list = parse(&format!("user/ada {ours}")).unwrap();
                list.include(parse(&format!("user/ada {theirs}")).unwrap());
                assert_eq!(list.to_string(), format!("user/ada {both}\n"), "{ours} and {theirs}");
            }
        }
    }
}
