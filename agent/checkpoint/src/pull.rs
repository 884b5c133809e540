//! Implements `stratavore pull`: turns a checkpoint (a session's files and git state at one moment) into a branch in the user's
//! own repository. The git configuration in the checkpoint is not trusted, and is never read here.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::Path;

use crate::error::{At, Error, Result};
use crate::git::{Git, list, path, printable, records, text};
use crate::manifest::{Manifest, SUBMODULE, TreeMetadata};
use crate::place::{TreeWriter, check, parents};
use crate::repository::Repository;
use crate::restore::{copy_lfs, objects_of};
use crate::state::State;
use crate::store::{Entry, Store, entries};
use crate::vault::{Need, local};
use crate::{Checkpoint, Progress, Pulled, Reach, Vault, config};

/// Refs under this prefix record the commit that each branch was last pulled to, so that a later pull can detect the user's own
/// commits.
pub(crate) const PULLED: &str = "refs/stratavore/pulled/";

struct Pull<'a> {
    store: Store,
    manifest: Manifest,
    checkpoint: &'a Checkpoint,
    files: Vec<Entry>,
    branch: &'a str,
    message: &'a str,
    progress: Progress<'a>,
}

type Files = BTreeMap<Vec<u8>, Entry>;

impl Vault {
    /// Sets `branch` to the session's commits, plus one commit for its uncommitted work. Changes no work tree file, index or
    /// HEAD.
    pub fn pull(
        &self,
        checkpoint: &Checkpoint,
        repository: &Path,
        branch: &str,
        message: &str,
        progress: Progress<'_>,
    ) -> Result<Pulled> {
        let _lock = self.lock()?;
        let local = local(repository)?;
        local.branch_ref(branch)?;
        let (store, manifest) = self.load(checkpoint, Need::Heads)?;
        let mut files = store.folder(&checkpoint.commit, "tree")?;
        files.retain(|file| {
            !parents(&file.path).chain([&file.path[..]]).any(|name| manifest.carried.contains(name))
        });
        let pull = Pull { store, manifest, checkpoint, files, branch, message, progress };
        let unsaved = checkpoint.left_out.iter().take(checkpoint.unsaved as usize);
        let mut notes = unsaved
            .map(|what| format!("Not in the checkpoint: {}.", printable(what.as_bytes(), 120)))
            .collect();
        let commit = pull.commit(&local, b"", &mut notes)?;
        pull.set_branch(&local, &commit)?;
        Ok(Pulled { branch: branch.into(), commit, notes })
    }
}

impl Pull<'_> {
    fn state(&self, prefix: &[u8]) -> Option<(usize, &State)> {
        self.manifest.repositories.iter().enumerate().find(|(_, state)| state.prefix.0 == prefix)
    }

    /// Creates the commit in `local` for the part of the work tree below `prefix`, and returns its id.
    fn commit(&self, local: &Repository, prefix: &[u8], notes: &mut Vec<String>) -> Result<String> {
        let within = self.checkpoint.line.within.as_ref().filter(|_| prefix.is_empty());
        let state = self.state(prefix).filter(|_| within.is_none());
        let parent = match (state, within.and_then(|within| within.head.as_ref())) {
            (Some((number, state)), _) => self.transfer(local, number, state)?,
            (None, Some(head)) => local.resolve(&format!("{head}^{{commit}}"))?,
            (None, None) => None,
        };
        let state = state.map(|(_, state)| state);
        let below = within.map_or(&[][..], |within| &within.prefix.0);
        let old = parent.as_ref().map(|parent| entries(local.git("ls-tree"), parent)).transpose()?;
        let old: Files = old.into_iter().flatten().map(|entry| (entry.path.clone(), entry)).collect();
        let moved = |file: &Entry| {
            Some(Entry { path: [below, file.path.strip_prefix(prefix)?].concat(), ..file.clone() })
        };
        let mut new: Files =
            self.files.iter().filter_map(moved).map(|entry| (entry.path.clone(), entry)).collect();
        if within.is_some() {
            // The session ran in a subdirectory, so it has not applied the ignore rules of the directories above.
            let added =
                new.keys().filter(|name| !old.contains_key(*name)).map(|name| [b"./", &name[..]].concat());
            let ignored = local
                .query("check-ignore --no-index -z --stdin")
                .with_user_config()
                .accept(1)
                .feed(&list(added, 0))?;
            records(&ignored).filter_map(|name| name.get(2..)).for_each(|name| drop(new.remove(name)));
        }
        let links = submodules(&old, state);
        new.retain(|name, _| !parents(name).any(|parent| links.contains_key(parent)));
        for (name, mut link) in links {
            let Some(inner) = name.strip_prefix(below) else { continue };
            check(&name)?;
            link.id = self.submodule(local, &link, &[prefix, inner, b"/"].concat(), notes)?;
            new.entry(name).or_insert(link);
        }
        // Some files are absent from the checkpoint although the session did not delete them. The branch keeps those.
        let stays = |name: &[u8]| {
            let Some(inner) = name.strip_prefix(below) else { return true };
            let full = [prefix, inner].concat();
            state.is_some_and(|state| state.index.skipped.contains(name))
                || parents(&full).chain([&full[..]]).any(|name| self.manifest.withheld.contains(name))
        };
        let gone = old.keys().filter(|name| !new.contains_key(*name) && !stays(name));
        let mut direct: Vec<_> = gone.map(|name| local.format.removal(name)).collect();
        let changed = new.into_values().filter(|entry| old.get(&entry.path) != Some(entry));
        let (links, files): (Vec<_>, Vec<_>) = changed.partition(|entry| entry.kind == SUBMODULE);
        direct.extend(
            links.iter().map(|link| [format!("160000 {}\t", link.id).as_bytes(), &link.path].concat()),
        );
        let tree =
            self.tree(local, parent.as_deref(), &direct, &files, state.is_some_and(|state| state.lfs))?;
        self.commit_tree(local, &tree, parent)
    }

    /// Copies the session's commits into `local`, and returns the session's HEAD.
    fn transfer(&self, local: &Repository, number: usize, state: &State) -> Result<Option<String>> {
        if state.lfs {
            copy_lfs(&self.store, self.checkpoint, number, local)?;
        }
        let Some(head) = &state.head else { return Ok(None) };
        if state.format != local.format {
            return Err(Error::Format { format: state.format.name() });
        }
        let (store, objects) = (objects_of(&self.store, self.checkpoint, number, state)?, local.objects());
        store.borrow(&objects)?;
        let known = local.query("for-each-ref --format=%(objectname)").line()?;
        let known: Vec<_> = known.lines().map(str::to_owned).collect();
        let had = store.existing(&state.reach.shallow, Some(&objects))?;
        let mut shallow = local.shallow();
        let new_ends = state.reach.shallow.iter().filter(|id| !had.contains(*id));
        shallow.extend(new_ends.clone().cloned());
        let reach =
            Reach { tips: vec![head.clone()], shallow, partial: state.reach.partial && local.is_partial() };
        store.export(&reach, &known, &objects)?;
        let ends = store.existing(new_ends, Some(&objects))?;
        if !ends.is_empty() {
            // Mark these commits as shallow. Otherwise git would look for their parents and report the repository as broken.
            let file = local.common_dir.join("shallow");
            let opened = fs::File::options().create(true).append(true).open(&file);
            opened.and_then(|mut file| file.write_all(&list(ends, b'\n'))).at(&file)?;
        }
        Ok(Some(head.clone()))
    }

    /// Pulls the work in a submodule to a branch of the same name there. Returns the commit that the outer repository should
    /// point to.
    fn submodule(
        &self,
        local: &Repository,
        link: &Entry,
        prefix: &[u8],
        notes: &mut Vec<String>,
    ) -> Result<String> {
        let Some((_, state)) = self.state(prefix) else { return Ok(link.id.clone()) };
        let dir = local.top.join(path(&link.path));
        let inside = dir.canonicalize().is_ok_and(|real| real == dir);
        let Some(inner) = inside.then(|| Repository::at(&dir)).transpose()?.flatten() else {
            let name = printable(prefix, 80);
            notes.push(format!("The submodule {name} is not checked out here; to fetch its changes, check it out and pull again."));
            return Ok(state.head.as_ref().unwrap_or(&link.id).clone());
        };
        let commit = self.commit(&inner, prefix, notes)?;
        if inner.resolve("HEAD")?.as_ref() != Some(&commit) {
            self.set_branch(&inner, &commit)?;
        }
        Ok(commit)
    }

    /// Writes the tree of `parent` with `direct` (records for `update-index --index-info`) and `files` applied. Only `files` are
    /// written to a temporary work tree; git finds the other `.gitattributes` files in the index.
    fn tree(
        &self,
        local: &Repository,
        parent: Option<&str>,
        direct: &[Vec<u8>],
        files: &[Entry],
        lfs: bool,
    ) -> Result<String> {
        let scratch = tempfile::tempdir_in(&self.store.scratch).at(&self.store.scratch)?;
        let dir = scratch.path().join("tree");
        fs::create_dir(&dir).at(&dir)?;
        TreeWriter::fresh(&dir).fill(&self.store, files, &TreeMetadata::plain(), self.progress)?;
        let theirs = config::read(local.query("config").with_user_config())?;
        let git = |words| {
            let git = local
                .git_in(&dir, words)
                .with_user_config()
                .env("GIT_INDEX_FILE", scratch.path().join("index"));
            // Every call needs the filters: any command that writes the index may run them on files modified in the same second.
            with_filters(git, local, &theirs, lfs)
                .set("core.sparseCheckout", "false")
                .set("core.safecrlf", "false")
                .set("core.ignoreStat", "false")
        };
        git("read-tree").args([parent.unwrap_or("--empty")]).run()?;
        git("update-index -z --index-info").feed(&list(direct, 0))?;
        let add = git("update-index --add --replace -z --stdin");
        add.feed(&list(files.iter().map(|file| &file.path), 0))?;
        git("write-tree").args(local.is_partial().then_some("--missing-ok")).line()
    }

    fn commit_tree(&self, local: &Repository, tree: &str, parent: Option<String>) -> Result<String> {
        let has_tree = |commit: &str| {
            Ok::<_, Error>(local.resolve(&format!("{commit}^{{tree}}"))?.as_deref() == Some(tree))
        };
        if let Some(parent) = &parent
            && has_tree(parent)?
        {
            return Ok(parent.clone());
        }
        if let Some(last) = local.resolve(&format!("{PULLED}{}", self.branch))?
            && has_tree(&last)?
            && local.resolve(&format!("{last}^"))? == parent
        {
            return Ok(last);
        }
        let mut git = local.git("commit-tree --no-gpg-sign").with_user_config();
        if ["var GIT_AUTHOR_IDENT", "var GIT_COMMITTER_IDENT"]
            .iter()
            .any(|words| local.query(words).with_user_config().run().is_err())
        {
            git = git.set("user.name", "Stratavore").set("user.email", "stratavore@localhost");
        }
        let git = git.args(parent.iter().flat_map(|parent| ["-p", parent])).args([tree]);
        Ok(text(git.feed(&list([self.message.trim_end()], b'\n'))?.trim_ascii_end()))
    }

    fn set_branch(&self, local: &Repository, commit: &str) -> Result<()> {
        let (name, mark) = (local.branch_ref(self.branch)?, format!("{PULLED}{}", self.branch));
        let refused = |why| Err(Error::Branch { branch: self.branch.into(), why });
        let order = match local.resolve(&name)? {
            None => format!("create {name} {commit}\n"),
            Some(now) if now == commit => return Ok(()),
            Some(now) => {
                let trees = local.query("worktree list --porcelain -z").run()?;
                if records(&trees).any(|line| line.strip_prefix(b"branch ") == Some(name.as_bytes())) {
                    return refused("it is checked out, and pulling changes no files");
                }
                let ours = local.resolve(&mark)?;
                if !local.git("rev-list -1").args([&now, "--not", commit]).args(ours).line()?.is_empty() {
                    return refused("it has commits that did not come from the session");
                }
                format!("update {name} {commit} {now}\n")
            }
        };
        let git = local.git("update-ref --stdin -m").args(["stratavore pull"]).with_user_config();
        git.feed(format!("{order}update {mark} {commit}\n").as_bytes()).map(drop)
    }
}

/// The submodules in the session's index.
fn submodules(committed: &Files, state: Option<&State>) -> Files {
    let links = committed.values().filter(|entry| entry.kind == SUBMODULE);
    let mut links: Files = links.map(|entry| (entry.path.clone(), entry.clone())).collect();
    for (name, versions) in state.iter().flat_map(|state| &state.index.staged) {
        links.remove(&name.0);
        if let Some((kind, id, _)) = versions.iter().rfind(|version| version.0 == SUBMODULE) {
            links.insert(name.0.clone(), Entry { path: name.0.clone(), kind: *kind, id: id.clone() });
        }
    }
    links
}

/// Makes the user's clean filters run in the user's own work tree. A filter like `./tools/clean` must not run the session's file.
fn with_filters(mut git: Git, local: &Repository, theirs: &config::Config, lfs: bool) -> Git {
    for (key, command) in theirs {
        if key.starts_with("filter.") && (key.ends_with(".clean") || key.ends_with(".process")) {
            // Git-lfs opens the filtered file itself, so it must stay in the temporary work tree.
            let stays = command.is_empty() || command.starts_with("git-lfs ");
            let enter = "cd \"$STRATAVORE_TOP\" || exit; export GIT_WORK_TREE=\"$PWD\"; ";
            git = git.set(key, [if stays { "" } else { enter }, command].concat());
        }
    }
    if lfs && config::get(theirs, "filter.lfs.clean").is_none() {
        git = config::LFS.iter().fold(git, |git, (key, value)| git.set(key, value));
    }
    git.env("STRATAVORE_TOP", &local.top)
}
