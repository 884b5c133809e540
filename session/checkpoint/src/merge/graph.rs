//! Git's operations on commits, in a store that has the history of all predecessors.

use std::collections::{BTreeMap, BTreeSet};

use tempfile::TempPath;

use super::conflicts::{Conflict, LABEL_PREFIX};
use crate::delivery::Stage;
use crate::error::{Result, damaged_error};
use crate::git::{Git, bytes_to_path, is_object_id, join_terminated, lossy_string};
use crate::index::parse_entry;
use crate::manifest::SUBMODULE_MODE;
use crate::store::{Entry, Files, Store};

/// Later than every real commit, since git walks by date. It is fixed, so that equal files give equal commits.
const SNAPSHOT_TIME: u64 = 4_000_000_000;

/// A commit, with the name of the task whose work it is.
#[derive(Clone)]
pub(super) struct Named {
    pub(super) name: String,
    pub(super) commit: String,
}

pub(super) struct Outcome {
    pub(super) files: Files,
    pub(super) conflicts: Vec<Conflict>,
}

pub(super) struct Graph<'a> {
    pub(super) store: &'a Store,
    /// The commits whose parents no side has.
    pub(super) shallow: Vec<String>,
    shallow_file: TempPath,
}

impl<'a> Graph<'a> {
    pub(super) fn new(store: &'a Store, cut_off: BTreeSet<&String>) -> Result<Self> {
        let mut shallow = Vec::new();
        for id in cut_off {
            if store.git("rev-list --quiet --no-walk").args([format!("{id}^@")]).run().is_err() {
                shallow.push(id.clone());
            }
        }
        Ok(Self {
            store,
            shallow_file: store.create_temporary_file(&join_terminated(&shallow, b'\n'))?,
            shallow,
        })
    }

    fn git(&self, arguments: &str) -> Git {
        self.store.git(arguments).env("GIT_SHALLOW_FILE", &self.shallow_file)
    }

    pub(super) fn contains(&self, tip: &str, commit: &str) -> Result<bool> {
        Ok(tip == commit || self.merge_base("--all", [tip, commit])? == [commit])
    }

    pub(super) fn merge_base<'c>(
        &self,
        option: &str,
        commits: impl IntoIterator<Item = &'c str>,
    ) -> Result<Vec<String>> {
        let output =
            self.git("merge-base").args([option]).args(commits).accept_exit_code(1).run_to_string()?;
        Ok(output.lines().map(Into::into).collect())
    }

    /// Leaves out each side that another one contains.
    pub(super) fn independent(&self, mut sides: Vec<Named>) -> Result<Vec<Named>> {
        if sides.len() > 1 {
            let commits = sides.iter().map(|side| side.commit.as_str());
            let mut needed = BTreeSet::from_iter(self.merge_base("--independent", commits)?);
            sides.retain(|side| needed.remove(&side.commit));
        }
        Ok(sides)
    }

    pub(super) fn write_tree<'e>(&self, files: impl Iterator<Item = &'e Entry>) -> Result<String> {
        let stage = Stage::empty(self.store)?;
        stage.set(files)?;
        stage.git("write-tree --missing-ok").run_to_string()
    }

    /// A commit that never leaves the store.
    pub(super) fn snapshot(&self, files: &Files, parents: &[&str], message: &str) -> Result<String> {
        self.commit(&self.write_tree(files.values())?, parents, message, SNAPSHOT_TIME)
    }

    pub(super) fn commit(&self, tree: &str, parents: &[&str], message: &str, time: u64) -> Result<String> {
        let parents = String::from_iter(parents.iter().map(|parent| format!("parent {parent}\n")));
        let signature = format!("Stratavore <stratavore@noreply.invalid> {time} +0000");
        let text = format!("tree {tree}\n{parents}author {signature}\ncommitter {signature}\n\n{message}\n");
        self.write_object("commit", text.as_bytes())
    }

    pub(super) fn write_object(&self, kind: &str, content: &[u8]) -> Result<String> {
        Ok(lossy_string(
            self.git("hash-object -w --stdin -t").args([kind]).run_with_input(content)?.trim_ascii(),
        ))
    }

    /// A work tree with only those of `files` that have this name.
    pub(super) fn stage_with(&self, files: &Files, name: &str) -> Result<Stage<'a>> {
        let stage = Stage::empty(self.store)?;
        let is_wanted =
            |file: &&Entry| file.mode != SUBMODULE_MODE && bytes_to_path(&file.path).ends_with(name);
        stage.write(&Vec::from_iter(files.values().filter(is_wanted).cloned()))?;
        Ok(stage)
    }

    pub(super) fn merge(&self, ours: &Named, theirs: &Named) -> Result<Outcome> {
        // Git labels each side of a conflict with the name of its branch. An earlier task can have had the same name.
        let suffix = if ours.name == theirs.name { ".2" } else { "" };
        let labels =
            [format!("{LABEL_PREFIX}{}", ours.name), format!("{LABEL_PREFIX}{}{suffix}", theirs.name)];
        let updates = labels
            .iter()
            .zip([ours, theirs])
            .map(|(label, side)| format!("update refs/heads/{label} {}", side.commit));
        let stage = self.stage_with(&self.store.files(&ours.commit)?, ".gitattributes")?;
        self.git("update-ref --stdin").run_with_input(&join_terminated(updates, b'\n'))?;
        let git = stage.git("merge-tree --write-tree --messages --allow-unrelated-histories -z");
        let output = git.env("GIT_SHALLOW_FILE", &self.shallow_file).args(&labels).accept_exit_code(1).run();
        let deletions = labels.map(|label| format!("delete refs/heads/{label}"));
        self.git("update-ref --stdin").run_with_input(&join_terminated(deletions, b'\n'))?;
        self.read_outcome(&output?)
    }

    fn read_outcome(&self, output: &[u8]) -> Result<Outcome> {
        let mut records = output.split(|byte| *byte == 0);
        let tree = records.next().map(lossy_string).filter(|id| is_object_id(id));
        let mut files = self.store.files(&tree.ok_or_else(|| damaged_error("git cannot merge it"))?)?;
        let mut unmerged = BTreeMap::<_, Vec<_>>::new();
        for (path, (mode, id, _)) in records.by_ref().map_while(parse_entry) {
            unmerged.entry(path).or_default().push(Entry { path: path.into(), mode, id });
        }
        let mut conflicts = Vec::new();
        // Each message is a count, as many paths, a kind and a text.
        while let Some(count) = records.next().and_then(|count| lossy_string(count).parse().ok()) {
            let paths = records.by_ref().take(count).map(lossy_string).collect();
            let kind = lossy_string(records.next().unwrap_or_default());
            let what = lossy_string(records.next().unwrap_or_default().trim_ascii());
            // These two only precede the message about the contents.
            if kind.starts_with("CONFLICT") && !kind.contains("(binary") && !kind.contains("(submodule") {
                conflicts.push(Conflict { paths, what, is_about_content: kind.contains("(contents)") });
            }
        }
        for (path, versions) in unmerged {
            let name = lossy_string(path);
            if let Some(newer) = self.fast_forward(&versions) {
                files.insert(path.into(), newer.clone());
                conflicts.retain(|conflict| !conflict.paths.contains(&name));
            } else if !conflicts.iter().any(|conflict| conflict.paths.contains(&name)) {
                conflicts.push(Conflict::new(path, "git cannot merge it"));
            }
        }
        Ok(Outcome { files, conflicts })
    }

    /// The later of two updates of a submodule. Git takes it by itself only where the submodule is checked out.
    fn fast_forward<'e>(&self, versions: &'e [Entry]) -> Option<&'e Entry> {
        let [base, ours, theirs] = versions else { return None };
        let contains = |tip: &Entry, other: &Entry| {
            tip.mode == SUBMODULE_MODE && self.contains(&tip.id, &other.id).unwrap_or(false)
        };
        let mut orders = [(ours, theirs), (theirs, ours)].into_iter();
        orders.find(|(newer, older)| contains(newer, older) && contains(older, base)).map(|(newer, _)| newer)
    }
}
