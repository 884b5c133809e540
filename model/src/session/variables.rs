//! Keeps a person's `-e` variables while a colleague has their session, so that they get them back.

use serde::Serialize;

use super::SessionRecord;
use crate::apply::tx::Tx;
use crate::identity::Actor;
use crate::identity::role::{Roles, UserRole};
use crate::identity::secret::HIDDEN;
use crate::migration::OldRule;
use crate::state::State;

/// The variables with which a person ran a session before somebody else resumed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FormerVariables {
    pub person: Actor,
    pub env: Vec<(String, String)>,
}

impl SessionRecord {
    #[must_use]
    pub fn former_variables_of(&self, person: &Actor) -> &[(String, String)] {
        self.former_variables.iter().find(|former| former.person == *person).map_or(&[], |former| &former.env)
    }

    /// What is kept when `next` resumes the session.
    pub(super) fn former_variables_after(&self, state: &State, next: &Actor) -> Vec<FormerVariables> {
        let person = self.person(state);
        let mut all = self.former_variables.clone();
        if person != next
            && !self.spec.env.is_empty()
            && Roles::of(state, person).has_in_any_project(UserRole::Viewer)
            && !state.has_old_rule(OldRule::NoPlainVariables)
        {
            let mut env = self.former_variables_of(person).to_vec();
            for variable in &self.spec.env {
                env.retain(|(name, _)| *name != variable.0);
                env.push(variable.clone());
            }
            all.retain(|former| former.person != *person);
            all.push(FormerVariables { person: person.clone(), env });
        }
        all
    }
}

/// Keeps the names, because a run's first journal record lists them and must not change.
pub(crate) fn erase_values_of(tx: &mut Tx<'_>, person: &Actor) {
    let sessions = tx.state().sessions().filter(|session| !session.former_variables_of(person).is_empty());
    for mut session in Vec::from_iter(sessions.cloned()) {
        let theirs = session.former_variables.iter_mut().filter(|former| former.person == *person);
        theirs.flat_map(|former| &mut former.env).for_each(|(_, value)| *value = HIDDEN.into());
        tx.put(session.into());
    }
}
