//! A *profile* is a named set of launch options and instructions, held by a person, a project or the cluster.
//!
//! A node merges it into a launch before it proposes that. So apply judges the result like anything that the person has typed.

use serde::Serialize;

use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::cluster::SecretBytes;
use crate::id::ProjectName;
use crate::identity::Actor;
use crate::identity::secret::holder_key;
use crate::limits::truncate_text;
use crate::state::State;
use crate::state::row::RowKey;
use crate::time::Millis;

/// The holder of the profiles that everybody can use.
pub const CLUSTER: &str = "cluster";

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ProfileRecord {
    /// [`CLUSTER`], or as for a secret.
    pub holder: String,
    pub name: String,
    pub description: String,
    /// The API's `ProfileOptions`, which apply never reads. Exports mask it, because it has the values of variables.
    #[serde(rename = "secret_value")]
    pub options: SecretBytes,
    pub set_by: Actor,
    pub set_at: Millis,
}

/// The profile that `name` stands for: the person's, or else the project's, or else the cluster's.
///
/// # Errors
/// Fails if there is none, and names those that there are.
pub fn resolve<'a>(
    state: &'a State,
    person: &Actor,
    project: &ProjectName,
    name: &str,
) -> Result<&'a ProfileRecord, Rejected> {
    let holders = [holder_key(person, None), holder_key(person, Some(project)), CLUSTER.into()];
    let all = || holders.clone().into_iter().flat_map(|holder| state.profiles_of(holder));
    all().find(|profile| profile.name.eq_ignore_ascii_case(name.trim())).ok_or_else(|| {
        let names = std::collections::BTreeSet::from_iter(all().map(|profile| profile.name.as_str()));
        let next = if names.is_empty() {
            "create it with `stratavore profiles set`".into()
        } else {
            truncate_text(&format!("use one of: {}", Vec::from_iter(names).join(", ")))
        };
        let message = format!("there is no profile {:?} for project {project}", truncate_text(name));
        Rejected::new(Code::ProfileNotFound, message, next)
    })
}

/// Like [`resolve`], for what holds for everybody in the project.
///
/// # Errors
/// Fails if neither the project nor the cluster has it.
pub fn resolve_shared<'a>(
    state: &'a State,
    project: &ProjectName,
    name: &str,
) -> Result<&'a ProfileRecord, Rejected> {
    resolve(state, &Actor::System, project, name).map_err(|refusal| Rejected {
        next: format!("create it with `stratavore profiles set NAME --project {project}`"),
        ..refusal
    })
}

/// A later person or project of the same name must not inherit them.
pub(crate) fn remove_all_of(tx: &mut Tx<'_>, holder: String) {
    let profiles = tx.state().profiles_of(holder);
    let keys = Vec::from_iter(profiles.map(|row| RowKey::Profile(row.holder.clone(), row.name.clone())));
    keys.into_iter().for_each(|key| tx.remove(key));
}
