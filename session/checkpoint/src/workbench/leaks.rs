//! Puts new commits before the guards, and searches them for secrets. Every commit counts, since a push also sends what a later one
//! removes.

use std::collections::{BTreeSet, HashMap};
use std::io::{self, Read};

use super::{keys, lfs};
use crate::delivery::{
    ABSENT, Cause, Delivery, Guard, Refusal, Work, differences, is_plain, parse_pointer, read_beginnings,
};
use crate::encodings::Finder;
use crate::error::{Result, WithPath};
use crate::git::{join_terminated, printable_tail};
use crate::state::RepositoryState;
use crate::store::{Entry, Store};

const SECRET: &str = "the value of a secret";
const REWRITE: &str =
    "rewrite the unpublished commits without it, since a later commit does not take it out of the history";

pub(super) struct Search<'a> {
    pub(super) work: &'a Work<'a>,
    /// The top repository.
    state: &'a RepositoryState,
    store: &'a Store,
    /// The heads of the base and, if it exists, of the branch.
    pub(super) published: Vec<&'a str>,
    secrets: Finder,
}

pub(super) enum Finding {
    /// The cause and the next step.
    Refused(String),
    /// The commits can be pushed, together with these objects.
    Clean(Vec<lfs::Object>),
}

impl<'a> Search<'a> {
    pub(super) fn new(
        work: &'a Work<'a>,
        state: &'a RepositoryState,
        base: &'a str,
        over: Option<&'a str>,
        secrets: &[String],
    ) -> Self {
        Self {
            work,
            state,
            store: work.store,
            published: [base].into_iter().chain(over).collect(),
            secrets: Finder::new(secrets.iter().map(String::as_str)),
        }
    }

    /// A path for a message. The path itself can be the secret.
    fn printable(&self, path: &[u8]) -> String {
        let mut hidden = self.secrets.hide(path);
        for (key, _) in keys::find(&hidden) {
            hidden = hidden.replace(&key, "[secret]");
        }
        printable_tail(hidden.as_bytes(), 100)
    }

    /// Searches the commits and their Git LFS objects. Both arguments have one id in each line.
    pub(super) fn run(&self, commits: &str, objects: &str) -> Result<Finding> {
        let mut uploads = Vec::new();
        let guard = Guard::new(self.work, self.state, &self.published)?;
        let (mut places, mut paths) = (HashMap::new(), BTreeSet::new());
        for commit in commits.lines() {
            let changes = differences(self.store, &[commit])?;
            if let Some(why) = self.describe_first(&guard.judge_commit(commit, &changes)?) {
                return Ok(Finding::Refused(why));
            }
            let files = changes.into_iter().map(|change| change.new);
            let files: Vec<_> = files.filter(|file| file.mode != ABSENT).collect();
            let place = |file: &Entry| format!("{} in commit {commit:.10}", self.printable(&file.path));
            let beginnings = read_beginnings(
                self.store,
                files.iter().filter(|file| is_plain(file) && guard.is_new(file)),
            )?;
            for file in &files {
                let Some(sha256) = beginnings.get(&file.id).and_then(|text| parse_pointer(text)) else {
                    continue;
                };
                let Some(object) = lfs::Object::find(self.work, sha256)? else {
                    return Ok(Finding::Refused(format!(
                        "{} points to a Git LFS object that the session lacks or has damaged, or that its checkpoint leaves out; add the real file again without any secret, or get the object with `git lfs fetch`",
                        place(file)
                    )));
                };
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
        let overlap = self.secrets.overlap().max(keys::KEY_BYTES_MAX);
        let mut window = Vec::new();
        while content.take(1 << 20).read_to_end(&mut window).with_path(&self.store.dir)? > 0 {
            for found in self.secrets.find(&window) {
                if !harmless.contains(&found.value)
                    && !self.is_published(&found.text)?
                    && !self.is_published(&found.value)?
                {
                    return Ok(Some(SECRET));
                }
                harmless.insert(found.value.clone());
            }
            for (key, what) in keys::find(&String::from_utf8_lossy(&window)) {
                if !harmless.contains(&key) && !self.is_published(&key)? {
                    return Ok(Some(what));
                }
                harmless.insert(key);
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

    /// The first refusal of the newest files that no commit would do away with.
    pub(super) fn find_missing_work(&self, delivery: &Delivery) -> Result<Option<String>> {
        if let Some(place) = &self.work.manifest.withheld_head {
            return Ok(Some(format!("{} holds {SECRET}; {REWRITE}", self.printable(place.as_bytes()))));
        }
        let mut refusals = self.work.file_refusals(b"", delivery, &self.published)?;
        refusals.retain(|refusal| refusal.cause != Cause::UnpushedSubmodule);
        Ok(self.describe_first(&refusals))
    }

    /// Only the host knows which filters a session has, and it commits nothing for which one is missing.
    fn describe_first(&self, refusals: &[Refusal]) -> Option<String> {
        let refusal = refusals.iter().find(|refusal| !matches!(refusal.cause, Cause::NeedsFilter { .. }))?;
        let name = self.printable(&refusal.path);
        let with_reason =
            self.work.checkpoint.left_out.iter().find(|text| text.starts_with(&format!("{name} (")));
        Some(refusal.describe(with_reason.filter(|_| refusal.cause == Cause::Unsaved).unwrap_or(&name)))
    }
}
