//! Remembers how ssh reaches each member, in `machines.json` beside the contexts. It is only a hint: what a machine is, is always
//! asked of the machine.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use stratavore_cli::destination::Destination;

use super::Role;
use super::facts::Member;
use crate::app::App;
use crate::context::contexts_file;
use crate::errors::Result;
use crate::view;

/// Stands for a cluster that is being founded, whose id is not known here yet. Its `created_with` is the founding machine.
pub(super) const FOUNDING: &str = "founding";

/// The machines of one cluster.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Machines {
    /// All that `cluster create` was given, also those that failed.
    pub(super) created_with: Vec<String>,
    /// Destinations by the member's id.
    pub(super) nodes: BTreeMap<String, String>,
    pub(super) hosts: BTreeMap<String, String>,
}

impl Machines {
    pub(super) fn destination(&self, role: Role, id: &str) -> Option<Destination> {
        let members = if role == Role::Node { &self.nodes } else { &self.hosts };
        Destination::parse(members.get(id)?).ok()
    }
}

#[derive(Debug)]
pub(super) struct Known(PathBuf);

impl Known {
    pub(super) fn of(app: &App) -> Result<Self> {
        Ok(Self(contexts_file(&app.globals)?.with_file_name("machines.json")))
    }

    /// The machines by their cluster's id.
    pub(super) fn load(&self) -> BTreeMap<String, Machines> {
        std::fs::read(&self.0).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    pub(super) fn remember(&self, role: Role, member: &Member, destination: &Destination) {
        self.edit(&member.cluster, |machines| {
            let members = if role == Role::Node { &mut machines.nodes } else { &mut machines.hosts };
            members.insert(member.id.clone(), destination.to_string());
        });
    }

    pub(super) fn edit(&self, cluster: &str, change: impl FnOnce(&mut Machines)) {
        if let Err(error) = self.try_edit(cluster, change) {
            view::print_message(&format!(
                "cannot write {}: {error}; an upgrade may need the machines as arguments",
                self.0.display()
            ));
        }
    }

    fn try_edit(&self, cluster: &str, change: impl FnOnce(&mut Machines)) -> io::Result<()> {
        // Without its directory there is no lock, and nothing to overwrite either.
        let lock = std::fs::File::create(self.0.with_file_name(".machines.lock")).ok();
        if let Some(lock) = &lock {
            lock.lock()?;
        }
        let mut clusters = self.load();
        change(clusters.entry(cluster.to_owned()).or_default());
        stratavore_settings::write::replace_private(&self.0, &serde_json::to_vec_pretty(&clusters)?)
    }
}
