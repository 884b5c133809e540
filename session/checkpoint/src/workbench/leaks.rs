//! Searches new commits for what must not be published. Every commit counts, since a push also sends what a later one removes.

use std::collections::{BTreeSet, HashMap};
use std::io::{self, Read};

use super::work::{ABSENT, CRYPT_HEADER, Stage, Work, differences, is_plain};
use super::{keys, lfs};
use crate::error::{Result, WithPath};
use crate::git::{bytes_to_path, is_object_id, join_terminated, lossy_string, printable_tail, split_at_nul};
use crate::manifest::SUBMODULE_MODE;
use crate::store::{Entry, Store, list_tree_files};
use crate::{ReachableObjects, Settings};

/// A shorter value would match by chance.
const SECRET_BYTES_MIN: usize = 8;
const REWRITE: &str =
    "rewrite the unpublished commits without it, since a later commit does not take it out of the history";

pub(super) struct Search<'a> {
    pub(super) work: &'a Work<'a>,
    store: &'a Store,
    /// The heads of the base and, if it exists, of the branch.
    pub(super) published: Vec<&'a str>,
    secrets: Vec<&'a str>,
}

pub(super) enum Finding {
    /// The cause and the next step.
    Refused(String),
    /// The commits can be pushed, together with these objects.
    Clean(Vec<lfs::Object>),
}

/// What the files of new commits are held against.
struct Rules<'a> {
    /// Its work tree has the base's ignore rules.
    base: Stage<'a>,
    published_paths: BTreeSet<Vec<u8>>,
    published_ids: BTreeSet<String>,
    /// The files that the session carried at its start. One that it has committed since is no longer listed as carried.
    brought: Vec<Entry>,
    carry_pathspecs: Vec<String>,
}

impl<'a> Search<'a> {
    pub(super) fn new(
        work: &'a Work<'a>,
        base: &'a str,
        over: Option<&'a str>,
        secrets: &'a [String],
    ) -> Self {
        let secrets =
            secrets.iter().map(|value| value.trim()).filter(|value| value.len() >= SECRET_BYTES_MIN);
        Self {
            work,
            store: work.store,
            published: [base].into_iter().chain(over).collect(),
            secrets: secrets.collect(),
        }
    }

    /// A path for a message. The path itself can be the secret.
    pub(super) fn printable(&self, path: &[u8]) -> String {
        let hidden = self
            .find_in(path)
            .iter()
            .fold(lossy_string(path), |path, (value, _)| path.replace(value, "[secret]"));
        printable_tail(hidden.as_bytes(), 100)
    }

    fn find_in(&self, bytes: &[u8]) -> Vec<(String, &'static str)> {
        let text = String::from_utf8_lossy(bytes);
        let given = self.secrets.iter().filter(|value| text.contains(**value));
        given.map(|value| ((*value).to_owned(), "the value of a secret")).chain(keys::find(&text)).collect()
    }

    /// Searches the commits and their Git LFS objects. Both arguments have one id in each line.
    pub(super) fn run(&self, commits: &str, objects: &str) -> Result<Finding> {
        let mut uploads = Vec::new();
        let (rules, mut places, mut paths) = (self.rules()?, HashMap::new(), BTreeSet::new());
        for commit in commits.lines() {
            let files = differences(self.store, &[commit])?.into_iter().map(|change| change.new);
            let files: Vec<_> = files.filter(|file| file.mode != ABSENT).collect();
            let place = |file: &Entry| format!("{} in commit {commit:.10}", self.printable(&file.path));
            let mut lfs_files = Vec::new();
            if let Some((file, why)) = self.check_files(&rules, commit, &files, &mut lfs_files)? {
                return Ok(Finding::Refused(format!("{} {why}", place(file))));
            }
            for (file, object) in lfs_files {
                places.entry(object.blob.clone()).or_insert_with(|| place(file));
                uploads.push(object);
            }
            places.insert(commit.to_owned(), format!("the message or author of commit {commit:.10}"));
            for file in files {
                places.entry(file.id.clone()).or_insert_with(|| place(&file));
                paths.insert(file.path);
            }
        }

        let (mut harmless, mut refusal) = (BTreeSet::new(), None);
        let mut search = |id: &str, content: &mut dyn Read| {
            if refusal.is_none()
                && let Some(what) = self.first_secret(content, &mut harmless)?
            {
                let place = places.get(id).map_or("the name of a file in a new commit", String::as_str);
                refusal = Some(format!("{place} holds {what}; {REWRITE}"));
            }
            Ok(())
        };
        // No tree has a value with a slash in one piece.
        search("", &mut io::Cursor::new(join_terminated(paths, 0)))?;
        let ids = objects.lines().chain(uploads.iter().map(|object| object.blob.as_str()));
        let objects = ids.map(|id| Entry { path: Vec::new(), mode: ABSENT, id: id.into() });
        self.store.read_contents(&Vec::from_iter(objects), |object, content| search(&object.id, content))?;
        Ok(refusal.map_or(Finding::Clean(uploads), Finding::Refused))
    }

    fn first_secret(
        &self,
        content: &mut dyn Read,
        harmless: &mut BTreeSet<String>,
    ) -> Result<Option<&'static str>> {
        let overlap = self.secrets.iter().map(|value| value.len()).fold(keys::KEY_BYTES_MAX, usize::max);
        let mut window = Vec::new();
        while content.take(1 << 20).read_to_end(&mut window).with_path(&self.store.dir)? > 0 {
            for (value, what) in self.find_in(&window) {
                if !harmless.contains(&value) && !self.is_published(&value)? {
                    return Ok(Some(what));
                }
                harmless.insert(value);
            }
            window.drain(..window.len().saturating_sub(overlap));
        }
        Ok(None)
    }

    fn is_published(&self, value: &str) -> Result<bool> {
        // Git takes each line for a pattern, so one file must have them all.
        let git =
            self.store.git("grep -l -F --all-match --no-textconv --threads=1 -f -").args(&self.published);
        Ok(!git.args(["--"]).accept_exit_code(1).run_with_input(value.as_bytes())?.is_empty())
    }

    fn rules(&self) -> Result<Rules<'a>> {
        let list = |commit: &&str| list_tree_files(self.store.git("ls-tree"), commit);
        let published = self.published.iter().map(list).collect::<Result<Vec<_>>>()?;
        let is_rule = |file: &&Entry| {
            is_plain(file)
                && (file.path == stratavore_settings::project::NAME.as_bytes()
                    || bytes_to_path(&file.path).ends_with(".gitignore"))
        };
        let base = Stage::of(self.store, self.published[0])?;
        base.write(&Vec::from_iter(published[0].iter().filter(is_rule).cloned()))?;
        let patterns = Settings::read(&base.top()).map(|settings| settings.carry).unwrap_or_default();
        let carry_pathspecs =
            patterns.iter().map(|pattern| format!(":(glob){}", pattern.trim_start_matches("./"))).collect();

        let (first, mut brought) = (&self.work.checkpoint.line.floor, Vec::new());
        if is_object_id(first) {
            let carried = self.store.read_manifest(first)?.carried;
            brought = self.store.list_folder(first, "tree")?;
            brought.retain(|file| carried.contains(&file.path[..]));
        }
        let (published_paths, published_ids) =
            published.into_iter().flatten().map(|file| (file.path, file.id)).unzip();
        Ok(Rules { base, published_paths, published_ids, brought, carry_pathspecs })
    }

    /// The first of a commit's changed files that must not be pushed, and why. Adds the new Git LFS files to `lfs_files`.
    fn check_files<'f>(
        &self,
        rules: &Rules<'_>,
        commit: &str,
        files: &'f [Entry],
        lfs_files: &mut Vec<(&'f Entry, lfs::Object)>,
    ) -> Result<Option<(&'f Entry, String)>> {
        let (stage, paths) = (Stage::of(self.store, commit)?, files.iter().map(|file| &file.path));
        let (filters, base_filters) = (stage.filters(paths.clone())?, rules.base.filters(paths)?);
        let list_carried = stage
            .git("ls-files -z -c -i --exclude-per-directory=.gitignore --")
            .env("GIT_WORK_TREE", rules.base.top());
        let carried = if rules.carry_pathspecs.is_empty() {
            Vec::new()
        } else {
            list_carried.args(&rules.carry_pathspecs).run()?
        };
        let mut starts = HashMap::<_, Vec<u8>>::new();
        self.store.read_contents(
            &Vec::from_iter(files.iter().filter(|file| is_plain(file)).cloned()),
            |file, content| {
                content
                    .take(lfs::POINTER_BYTES_MAX)
                    .read_to_end(starts.entry(file.path.clone()).or_default())
                    .map(drop)
                    .with_path(&self.store.dir)
            },
        )?;

        for file in files {
            let (path, start) = (&file.path[..], starts.remove(&file.path).unwrap_or_default());
            let is_new = !rules.published_ids.contains(&file.id);
            let has_new_content = is_new && !start.is_empty();
            let is_carried = self.work.manifest.carried.contains(path)
                || split_at_nul(&carried)
                    .chain(rules.brought.iter().map(|other| &other.path[..]))
                    .any(|other| other == path);
            let pointer = lfs::parse_pointer(&start).filter(|_| is_new);
            let object = pointer.map(|sha256| lfs::Object::find(self.work, sha256)).transpose()?.flatten();
            let content_id = object.as_ref().map_or(&file.id, |object| &object.blob);
            let is_copy = has_new_content
                && start.len() >= SECRET_BYTES_MIN
                && rules.brought.iter().any(|other| other.id == *content_id);
            // The base's attributes count too, or deleting them would lift the protection.
            let is_for_crypt = filters
                .get(path)
                .into_iter()
                .chain(base_filters.get(path))
                .any(|name| name.starts_with("git-crypt"));
            let why = if is_copy || (is_carried && !rules.published_paths.contains(path)) {
                format!("is an ignored file that the session only carries, or a copy of one; {REWRITE}")
            } else if has_new_content && is_for_crypt && !start.starts_with(CRYPT_HEADER) {
                format!("belongs to git-crypt but is in clear; {REWRITE}")
            } else if pointer.is_some() && object.is_none() {
                "points to a Git LFS object that the session lacks or has damaged, or that its checkpoint leaves out; add the real file again without any secret, or get the object with `git lfs fetch`".into()
            } else if has_new_content
                && pointer.is_none()
                && filters.get(path).is_some_and(|name| name == "lfs")
            {
                "belongs to Git LFS but was committed without its filter; run `git lfs install --local`, and rewrite the unpublished commits with `git add --renormalize`".into()
            } else if is_new && file.mode == SUBMODULE_MODE && self.is_only_in_session(file) {
                "is a repository of its own, at a commit that only the session has; push that commit, or take it out of the commits".into()
            } else {
                lfs_files.extend(object.map(|object| (file, object)));
                continue;
            };
            return Ok(Some((file, why)));
        }
        Ok(None)
    }

    fn is_only_in_session(&self, submodule: &Entry) -> bool {
        self.work.repository(&[&submodule.path[..], b"/"].concat()).is_some_and(|(state, _)| {
            let fetched = state.refs.iter().filter(|(name, id)| {
                is_object_id(id)
                    && (name.0.starts_with(b"refs/remotes/") || name.0.starts_with(b"refs/tags/"))
            });
            let known: Vec<_> = fetched.map(|(_, id)| id).chain(&state.reach.shallow).cloned().collect();
            let reach = ReachableObjects { tips: vec![submodule.id.clone()], ..state.reach.clone() };
            self.store.walk(self.store.git("rev-list -1"), &reach, &known).is_ok_and(|own| !own.is_empty())
        })
    }
}
