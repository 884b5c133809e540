//! Black-box tests of one node: restarts, damage, crashes.

// `allow-unwrap-in-tests` does not cover helper functions, and a panic in one of them just fails the test.
#![allow(clippy::unwrap_used)]

#[path = "../cluster/mod.rs"]
mod cluster;
mod crash;
mod damage;
mod directory;
mod full_disk;
mod restart;

use stratavore_model::{Entry, ProjectName, Reply};
use stratavore_raft::Handle;

/// Proposes an entry, asserts that it is not refused, and waits until its changes are stored.
async fn propose_ok(handle: &Handle, entry: Entry) -> Reply {
    let applied = handle.propose(entry).await.unwrap();
    assert!(applied.reply.rejected().is_none(), "{:?}", applied.reply);
    // Events are read from the database, which is written after the reply is sent.
    handle.subscribe_to_applied_index().wait_for(|index| *index >= applied.index).await.unwrap();
    applied.reply
}

async fn create_projects(handle: &Handle, names: impl IntoIterator<Item = String>) {
    for name in names {
        propose_ok(handle, cluster::create_project(&name)).await;
    }
}

fn project_names(handle: &Handle) -> Vec<String> {
    handle.read(|state| state.projects().map(|project| project.name.to_string()).collect())
}

fn has_project(handle: &Handle, name: &str) -> bool {
    let name: ProjectName = name.parse().unwrap();
    handle.read(|state| state.project(&name).is_some())
}
