//! Sorts the files that a task has changed into tests, scripts of checks and the rest, and derives the trees on which its checks are
//! tried (rule G8 in docs/internals/protocol.md).

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use stratavore_test_report::{ChangedLines, DIFF_OPTIONS, with_rust_tests};

use crate::delivery::{ABSENT, Difference, Likeness, Work, differences, edited_tree};
use crate::error::{Error, Result, WithPath};
use crate::file_kinds::{FileKind, is_lock_file, lists_dependencies};
use crate::git::{is_object_id, lossy_string};
use crate::manifest::{EXECUTABLE, FILE, SUBMODULE_MODE};
use crate::store::{Entry, Store};
use crate::test_changes::{
    Role, directories, is_of_new_package, is_ordinary_test, is_test, only_adds, only_gains_tests, role_of,
    rust_tests, settings_for,
};
use crate::variant::{Form, Overlay, Variant};
use crate::vault::{Need, Skipped};
use crate::workbench::merge_base;
use crate::{CheckSettings, Checkpoint, Vault, test_settings};

const TEXT_BYTES_MAX: u64 = 1 << 20;
const FILES_PER_READ: usize = 64;

/// The files before and after a task.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Sides {
    pub first: Checkpoint,
    pub last: Checkpoint,
    /// A commit of the branch into which the work is published. With it, HEAD is compared with the commit at which it has left that
    /// branch. It must not come from the session's own refs.
    pub base_tip: Option<String>,
}

/// What a task's change means for its tests. The lists have paths.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Comparison {
    /// Only for work that is published, like `base_commit`.
    pub commit: Option<String>,
    pub base_commit: Option<String>,
    /// The id of a git tree with the files of the base.
    pub base_tree: String,
    /// The same for equal changes. `None` if nothing has changed.
    pub digest: Option<String>,
    /// Only that of the change, if a submodule has changed.
    pub overlays: BTreeMap<Variant, Overlay>,
    pub has_test_files: bool,
    /// The test files that it adds or changes.
    pub tests: Vec<String>,
    /// The existing tests, scripts of checks and settings of the test runner that it changes or deletes.
    pub edited: Vec<String>,
    /// The new files of those kinds.
    pub added: Vec<String>,
    /// Those of `edited` that have only gained tests.
    pub extended: Vec<String>,
    /// The old and the new paths of the files that have moved without an edit.
    pub moved: BTreeSet<String>,
    /// The source files whose own tests it adds to or changes, if those cannot be taken apart from the code.
    pub inline_tests: Vec<String>,
    /// Those of them in which it changes an existing test.
    pub edited_inline_tests: Vec<String>,
    /// The lock files and lists of dependencies that it changes.
    pub dependencies: Vec<String>,
    pub changed: BTreeSet<String>,
    /// Those of `edited` and `added` that can affect the tests of other files.
    pub shared: Vec<String>,
    /// The changed files that are of no known kind, and may configure a check.
    pub unrecognised: Vec<String>,
}

/// The two sides, as they are in a store.
pub(crate) struct Diff {
    pub(crate) store: Store,
    /// Commits for work that is published, and otherwise trees.
    pub(crate) old: String,
    pub(crate) new: String,
    pub(crate) files: Vec<Difference>,
    pub(crate) form: Form,
}

impl Vault {
    /// The caller holds the lock.
    pub(crate) fn read_diff(&self, sides: &Sides) -> Result<Diff> {
        let Sides { first, last, base_tip } = sides;
        if last.worktree().is_some() {
            return Err(Error::Incomparable("the work is in a linked worktree"));
        }
        let (store, _) = self.load(last, Need::Heads)?;
        let work = Work::read(&store, last)?;
        let (form, [old, new]) = if let Some(tip) = base_tip {
            let (_, head) = work.repository(b"").ok_or(Error::Incomparable("the tree has no commit"))?;
            if work.deliver(b"")?.has_uncommitted() {
                return Err(Error::Incomparable("files have changed after the commit"));
            }
            let fork = match &last.line.base {
                Some(base) => Some(base.commit.clone()).filter(|commit| is_object_id(commit)),
                None => is_object_id(tip).then(|| merge_base(&store, head, tip)).transpose()?.flatten(),
            };
            let fork = fork.ok_or(Error::Incomparable("the commit does not build on the base branch"))?;
            (Form::Committed, [fork, head.to_owned()])
        } else if let Some(trees) = last.trees_since_base(&store)? {
            (Form::Committed, trees)
        } else {
            (Form::OnDisk, self.load_pair(first, last, Skipped::Kept)?.1)
        };
        let mut files = differences(&store, &[&old, &new])?;
        files.retain(|file| work.manifest.worktree_of(&file.new.path).is_empty());
        Ok(Diff { store, old, new, files, form })
    }

    pub fn compare(&self, sides: &Sides, checks: &CheckSettings) -> Result<Comparison> {
        let _lock = self.lock()?;
        let Diff { store, old, new, files, form } = self.read_diff(sides)?;
        let of_base = store.files(&old)?;
        let mut checks = checks.clone();
        for package in read_texts(&store, of_base.get(&b"package.json"[..]))?.values() {
            checks.commands.extend(test_settings::called_scripts(package, &checks.commands));
        }
        let work = Work::read(&store, &sides.last)?;
        let masked = work.masked_files()?;
        let to_base = Vec::from_iter(masked.iter().chain(files.iter().map(|file| &file.old)).cloned());
        let base_tree = edited_tree(&store, &work.derive(Likeness::Clone)?.tree, &to_base)?;
        let mut unmasked = Overlay::of(Form::OnDisk, &masked);
        unmasked.form = form;
        let mut comparison = Comparison {
            commit: sides.base_tip.as_ref().map(|_| new),
            base_commit: sides.base_tip.as_ref().map(|_| old),
            base_tree,
            digest: (!files.is_empty()).then(|| digest(&files)),
            overlays: Variant::ALL.map(|variant| (variant, unmasked.clone())).into(),
            has_test_files: of_base.keys().any(|path| is_test(&lossy_string(path), &checks)),
            ..Comparison::default()
        };
        let dirs = directories(of_base.keys());
        for chunk in files.chunks(FILES_PER_READ) {
            let texts = read_texts(&store, chunk.iter().flat_map(|file| [&file.old, &file.new]))?;
            for file in chunk {
                let texts = [&file.old, &file.new].map(|side| texts.get(&side.id).map_or("", String::as_str));
                comparison.add(
                    file,
                    texts,
                    &settings_for(&lossy_string(&file.new.path), texts, &checks),
                    &dirs,
                );
            }
        }
        comparison.finish(&files);
        if files.iter().any(|file| [file.old.mode, file.new.mode].contains(&SUBMODULE_MODE)) {
            comparison.overlays.retain(|variant, _| *variant == Variant::Change);
        }
        Ok(comparison)
    }

    pub fn changed_lines(&self, sides: &Sides) -> Result<ChangedLines> {
        let _lock = self.lock()?;
        let Diff { store, old, new, .. } = self.read_diff(sides)?;
        let git = store.git("diff-tree -r").args(DIFF_OPTIONS.split_whitespace()).args([old, new]);
        git.run_streaming(b"", |patch| ChangedLines::read(patch).with_path(&store.dir))
    }
}

impl Comparison {
    fn overlay(&mut self, variant: Variant) -> &mut Overlay {
        self.overlays.entry(variant).or_default()
    }

    /// Mixes the code and the tests of a Rust file. Returns `None` if its tests are unchanged or cannot be taken apart.
    fn add_rust_tests(&mut self, file: &Difference, old: &str, new: &str) -> Option<()> {
        let is_whole = |text: &str| {
            (1..TEXT_BYTES_MAX).contains(&(text.len() as u64)) && !text.contains(char::REPLACEMENT_CHARACTER)
        };
        let with_new_tests =
            with_rust_tests(old, new).filter(|mixed| is_whole(old) && is_whole(new) && mixed != old)?;
        let with_old_tests = with_rust_tests(new, old)?;
        let path = lossy_string(&file.new.path);
        if with_new_tests != new {
            self.overlay(Variant::NewTests).put_text(&file.new.path, with_new_tests);
        }
        if !only_adds(&with_old_tests, new) {
            self.overlay(Variant::OldTests).put_text(&file.new.path, with_old_tests);
            self.edited.push(path.clone());
        }
        self.has_test_files = true;
        self.tests.push(path);
        Some(())
    }

    fn finish(&mut self, files: &[Difference]) {
        let deleted = files.iter().filter(|file| file.new.mode == ABSENT);
        let deleted = BTreeMap::from_iter(deleted.map(|file| (&file.old.id, &file.old.path)));
        for file in files.iter().filter(|file| file.old.mode == ABSENT) {
            let paths =
                deleted.get(&file.new.id).map(|old| [lossy_string(old), lossy_string(&file.new.path)]);
            self.moved.extend(paths.into_iter().flatten());
        }
        // The new tests may need the new dependencies.
        if !self.tests.is_empty() {
            for file in files {
                if self.dependencies.contains(&lossy_string(&file.new.path)) {
                    self.overlay(Variant::NewTests).put(&file.new);
                }
            }
        }
        if self.edited.is_empty() && self.shared.is_empty() {
            *self.overlay(Variant::OldTests) = self.overlay(Variant::Change).clone();
        }
    }

    /// `dirs` are the directories of the base.
    fn add(
        &mut self,
        file: &Difference,
        [old, new]: [&str; 2],
        checks: &CheckSettings,
        dirs: &BTreeSet<&[u8]>,
    ) {
        let path = lossy_string(&file.new.path);
        let lists_dependencies = lists_dependencies(&path);
        // `requirements-test.txt` is no test.
        let role = role_of(&path, checks).filter(|role| *role != Role::Test || !lists_dependencies);
        let is_unrecognised = match role {
            None => FileKind::of(&path) == FileKind::Unrecognised,
            Some(role) => role == Role::SharedSettings && test_settings::changes_unknown_tool(old, new),
        };
        self.unrecognised.extend(is_unrecognised.then(|| path.clone()));
        let is_new_manifest = matches!(role, Some(Role::PackageJson | Role::SharedSettings))
            && path.rsplit_once('/').is_some_and(|(dir, _)| !dirs.contains(dir.as_bytes()));
        let is_new_package = file.old.mode == ABSENT && (is_new_manifest || is_of_new_package(&path, dirs));
        self.overlay(Variant::Base).put(&file.old);
        self.changed.insert(path.clone());
        if role == Some(Role::Rust) && self.add_rust_tests(file, old, new).is_some() {
            return;
        }
        if is_test(&path, checks) && !lists_dependencies {
            self.tests.extend((file.new.mode != ABSENT).then(|| path.clone()));
        } else {
            self.overlay(Variant::NewTests).put(&file.old);
            let [before, after] = [old, new].map(|text| inline_tests(&path, text));
            self.inline_tests.extend((before != after).then(|| path.clone()));
            self.edited_inline_tests
                .extend((!before.is_empty() && !only_adds(&before, &after)).then(|| path.clone()));
        }
        let (with_old_settings, changes_dependencies) = match role {
            Some(Role::Test | Role::Script) => (Some(old.to_owned()), lists_dependencies),
            Some(Role::PackageJson) => {
                (test_settings::with_old_scripts(old, new), test_settings::changes_packages(old, new))
            }
            Some(Role::SharedSettings) => (
                test_settings::with_old_tools(old, new),
                test_settings::other_lines(old) != test_settings::other_lines(new),
            ),
            Some(Role::Rust) | None => (None, lists_dependencies),
        };
        // A setup like `npm install` makes a missing lock file, for the base too.
        let is_first_lock = file.old.mode == ABSENT && is_lock_file(&path);
        self.dependencies.extend((changes_dependencies && !is_first_lock).then(|| path.clone()));
        match with_old_settings.filter(|_| !is_new_package) {
            None => return,
            Some(text) if text == old || file.new.mode == ABSENT => {
                self.overlay(Variant::OldTests).put(&file.old)
            }
            Some(text) => self.overlay(Variant::OldTests).put_text(&file.new.path, text),
        }
        if role != Some(Role::Test) || (file.old.mode == ABSENT && !is_ordinary_test(&path, new)) {
            self.shared.push(path.clone());
        }
        if role == Some(Role::Test) && file.old.mode != ABSENT && only_gains_tests(&path, old, new) {
            self.extended.push(path.clone());
        }
        if file.old.mode == ABSENT { &mut self.added } else { &mut self.edited }.push(path);
    }
}

/// The part of a source file that is tests.
fn inline_tests(path: &str, source: &str) -> String {
    let from = |mark: &str| source.find(mark).map_or("", |at| &source[at..]).to_owned();
    match path.rsplit('.').next() {
        Some("rs") => rust_tests(source).unwrap_or_default().into(),
        Some("zig") => from("\ntest "),
        Some("js" | "ts" | "jsx" | "tsx" | "mjs") => from("import.meta.vitest"),
        Some("py") => {
            let mut is_example = false;
            let of_examples = source.lines().map(str::trim).filter(|line| {
                is_example =
                    line.starts_with(">>> ") || (is_example && !["", "\"\"\"", "'''"].contains(line));
                is_example
            });
            Vec::from_iter(of_examples).join("\n")
        }
        _ => String::new(),
    }
}

/// The beginnings of regular files, by their ids.
fn read_texts<'a>(
    store: &Store,
    files: impl IntoIterator<Item = &'a Entry>,
) -> Result<BTreeMap<String, String>> {
    let regular =
        Vec::from_iter(files.into_iter().filter(|file| matches!(file.mode, FILE | EXECUTABLE)).cloned());
    let mut texts = BTreeMap::new();
    store.read_contents(&regular, |file, content| {
        let mut bytes = Vec::new();
        content.take(TEXT_BYTES_MAX).read_to_end(&mut bytes).with_path(&store.dir)?;
        texts.insert(file.id.clone(), lossy_string(&bytes));
        Ok(())
    })?;
    Ok(texts)
}

fn digest(files: &[Difference]) -> String {
    let mut hash = Sha256::new();
    for Difference { old, new } in files {
        hash.update(&new.path);
        hash.update(format!("\0{} {} {}\0", old.id, new.id, new.mode));
    }
    data_encoding::HEXLOWER.encode(&hash.finalize()[..16])
}
