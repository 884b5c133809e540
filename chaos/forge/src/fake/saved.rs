//! Saves a fake GitHub or GitLab in a directory, and starts it again from there. The records in `chaos/releases` have such directories, so a
//! new field of a saved type needs a default.

use std::collections::HashMap;
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::Ordering;

use serde::Deserialize;
use serde_json::json;

use super::logins::Login;
use super::{NEXT_ID, Repository, new_id};
use crate::git::{self, Bare};
use crate::{Kind, Server, TestForge, gitlab};

const FILE: &str = "forge.json";

#[derive(Deserialize)]
struct Saved {
    url: String,
    next_id: u64,
    #[serde(default)]
    tokens: HashMap<String, Login>,
    #[serde(default)]
    repositories: Vec<Repository>,
    /// A GitLab has this instead of the two fields above.
    gitlab: Option<gitlab::State>,
}

impl TestForge {
    /// Saves the fake's tokens and repositories, but not its App or the jobs of Actions.
    pub fn save(&self, dir: &Path) {
        copy_contents(self.0.dir.path(), dir);
        let mut saved = json!({"url": self.url(), "next_id": new_id()});
        if let Server::GitLab(gitlab) = &self.0.server {
            saved["gitlab"] = json!(*gitlab.state.lock());
        } else {
            let state = self.fake();
            saved["tokens"] = json!(state.logins.tokens);
            saved["repositories"] = json!(state.repositories);
        }
        fs::write(dir.join(FILE), saved.to_string()).expect("save the forge");
    }

    /// Starts a saved fake at the address that it had.
    pub fn load(dir: &Path) -> Self {
        let json = fs::read(dir.join(FILE)).expect("a saved forge");
        let mut saved: Saved = serde_json::from_slice(&json).expect("the fields of a saved forge");
        NEXT_ID.fetch_max(saved.next_id, Ordering::Relaxed);
        let listener = TcpListener::bind(saved.url.trim_start_matches("http://")).expect("the saved address");
        let forge =
            Self::start_at(if saved.gitlab.is_some() { Kind::GitLab } else { Kind::GitHub }, listener);
        copy_contents(dir, forge.0.dir.path());
        if let (Server::GitLab(gitlab), Some(state)) = (&forge.0.server, saved.gitlab) {
            gitlab.restore(state);
            return forge;
        }
        for repository in &mut saved.repositories {
            repository.git = Bare(forge.0.dir.path().join(repository.id.to_string()));
        }
        forge.fake().logins.tokens.extend(saved.tokens);
        forge.fake().repositories = saved.repositories;
        forge
    }
}

fn copy_contents(from: &Path, to: &Path) {
    git::run(Command::new("cp").arg("-R").arg(from.join(".")).arg(to), b"").expect("copy the repositories");
}
