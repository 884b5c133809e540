//! Conversations on a laptop: finds one that was started without Stratavore, and installs one that comes back.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use crate::reader::Thread;
use crate::{Env, Error, Kind, Result, files};

const KINDS: [Kind; 2] = [Kind::Claude, Kind::Codex];

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Conversation {
    pub kind: Kind,
    pub own_id: String,
    /// Whole lines, under paths as [`Kind::transcripts`] gives them.
    pub files: Vec<(String, Vec<u8>)>,
}

/// What the first lines of a transcript say.
pub(crate) struct Head {
    pub(crate) id: String,
    pub(crate) parent: Option<String>,
    pub(crate) provider: Option<String>,
    kind: Kind,
    home: PathBuf,
    file: String,
    cwd: String,
    changed: Option<SystemTime>,
}

/// The heads of the transcripts that hold a conversation, the newest last.
pub(crate) fn heads(kind: Kind, home: &Path, transcripts: &[String]) -> Vec<Head> {
    let head = |file: &String| {
        let (path, mut thread) = (home.join(file), Thread::default());
        let id = files::records(&path).find_map(|line| {
            kind.adapter().read(&mut thread, &line);
            thread.id.take()
        })?;
        // A copy made by the program keeps the lines of its origin, and is resumed by its name.
        let named = kind.adapter().thread_of(file);
        let id = if is_id(named) && named.len() == id.len() { named.to_owned() } else { id };
        let changed = path.metadata().and_then(|it| it.modified()).ok();
        Some(Head {
            id,
            parent: thread.parent,
            provider: thread.provider,
            kind,
            home: home.to_owned(),
            file: file.clone(),
            cwd: thread.cwd,
            changed,
        })
    };
    let mut heads: Vec<_> =
        transcripts.iter().filter(|file| !file.contains("/subagents/")).filter_map(head).collect();
    heads.sort_by_key(|head| head.changed);
    heads
}

/// Whether it is safe in a file name and on a command line.
fn is_id(id: &str) -> bool {
    !id.is_empty() && !id.starts_with('-') && id.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
}

/// The program may be writing its last line just now.
fn whole_lines(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = fs::read(path).map_err(files::failed("read", path))?;
    let end = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
    match serde_json::from_slice::<serde::de::IgnoredAny>(&bytes[end..]) {
        Ok(_) => bytes.push(b'\n'),
        Err(_) => bytes.truncate(end),
    }
    Ok(bytes)
}

fn real(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// On a laptop the transcript folder may be a symlink; a trailing slash follows it.
fn local_transcripts(kind: Kind, home: &Path) -> Vec<String> {
    let root = format!("{}/", kind.adapter().facts().transcripts.unwrap_or_default());
    files::below(home, &root)
        .iter()
        .map(|file| file.replacen("//", "/", 1))
        .filter(|file| kind.is_transcript(file))
        .collect()
}

impl Conversation {
    /// `what` is an id, its beginning, or a transcript's file. Without it: the newest conversation of `cwd`.
    pub fn find(what: Option<&str>, env: Env, cwd: &Path) -> Result<Conversation> {
        let cwd = real(cwd);
        let homes =
            KINDS.into_iter().filter_map(|kind| Some((kind, kind.adapter().facts().usual_home(env)?)));
        let all: Vec<_> =
            homes.flat_map(|(kind, home)| heads(kind, &home, &local_transcripts(kind, &home))).collect();
        if let Some(path) = what.map(|what| real(&cwd.join(what))).filter(|path| path.is_file()) {
            let known =
                all.iter().find(|head| head.parent.is_none() && real(&head.home.join(&head.file)) == path);
            return known
                .map_or_else(|| Conversation::of_file(&path), |head| Conversation::gather(head, &all));
        }
        let fits = |head: &&Head| match what {
            Some(what) => head.id.starts_with(what),
            // A conversation that came back from the farm started elsewhere, but is stored in this directory's folder.
            None => {
                Path::new(&head.cwd) == cwd
                    || (head.kind == Kind::Claude
                        && head.kind.adapter().local_path(&head.file, &cwd) == head.file)
            }
        };
        let found: Vec<_> = all.iter().filter(|head| head.parent.is_none()).filter(fits).collect();
        let ids: BTreeSet<_> = found.iter().map(|head| head.id.as_str()).collect();
        if let Some(what) = what.filter(|_| ids.len() > 1) {
            let some = ids.iter().take(5).copied().collect::<Vec<_>>().join(", ");
            return Err(Error::Invalid(format!(
                "{} conversations begin with {what:?}, such as {some}. Give more of the id",
                ids.len()
            )));
        }
        let head = found.into_iter().max_by_key(|head| head.changed).ok_or_else(|| {
            let sought = what.map_or_else(|| format!("in {}", cwd.display()), |what| format!("{what:?}"));
            Error::NotFound(format!("neither Claude Code nor Codex has a conversation {sought}. Name one by its id or its .jsonl file"))
        })?;
        Conversation::gather(head, &all)
    }

    /// With its sub-agents.
    fn gather(head: &Head, all: &[Head]) -> Result<Conversation> {
        let mut family = BTreeSet::from([head.id.as_str()]);
        let mut open = vec![&head.id];
        while let Some(id) = open.pop() {
            open.extend(
                all.iter()
                    .filter(|it| it.parent.as_ref() == Some(id) && family.insert(&it.id))
                    .map(|it| &it.id),
            );
        }
        let mut names = local_transcripts(head.kind, &head.home);
        names.retain(|file| {
            family.contains(head.kind.adapter().thread_of(file))
                && files::base_name(file) != files::base_name(&head.file)
        });
        let files = [head.file.clone()]
            .into_iter()
            .chain(names)
            .map(|file| whole_lines(&head.home.join(&file)).map(|bytes| (file, bytes)));
        Ok(Conversation { kind: head.kind, own_id: head.id.clone(), files: files.collect::<Result<_>>()? })
    }

    /// A transcript outside of the programs' homes, under any name.
    fn of_file(path: &Path) -> Result<Conversation> {
        let folder = path.parent().unwrap_or(path);
        let name = [path.file_name().unwrap_or_default().to_string_lossy().into_owned()];
        let head = KINDS
            .into_iter()
            .flat_map(|kind| heads(kind, folder, &name))
            .find(|head| is_id(&head.id) && head.parent.is_none());
        let Head { kind, id, .. } = head.ok_or_else(|| {
            let next = "Theirs lie below ~/.claude/projects and ~/.codex/sessions";
            Error::Invalid(format!(
                "{} holds no conversation of Claude Code or Codex. {next}",
                path.display()
            ))
        })?;
        let file = match kind {
            Kind::Claude => format!("projects/imported/{id}.jsonl"),
            _ => format!("sessions/2000/01/01/rollout-2000-01-01T00-00-00-{id}.jsonl"),
        };
        let mut found = vec![(file, whole_lines(path)?)];
        for beside in files::below(folder, &id) {
            let file = format!("projects/imported/{beside}");
            if kind.is_transcript(&file) {
                found.push((file, whole_lines(&folder.join(beside))?));
            }
        }
        Ok(Conversation { kind, own_id: id, files: found })
    }

    /// Installs the conversation in the user's own home and returns the shell command that resumes it. A local file that has diverged is
    /// kept beside it, and a comment after the command says so.
    pub fn install(&self, env: Env, cwd: &Path) -> Result<String> {
        let (adapter, cwd) = (self.kind.adapter(), real(cwd));
        let invalid = |text: &str| Error::Invalid(format!("the conversation cannot be installed: {text}"));
        if !KINDS.contains(&self.kind) {
            return Err(invalid(
                "only Claude Code and Codex can resume one. `stratavore sessions show --transcript` prints it",
            ));
        }
        let home = adapter
            .facts()
            .usual_home(env)
            .ok_or_else(|| invalid("HOME is not set. Set it and try again"))?;
        if let Some((file, _)) = self.files.iter().find(|(file, _)| !self.kind.is_transcript(file)) {
            return Err(invalid(&format!("{file:?} is no path of a transcript. Nothing was written")));
        }
        if !is_id(&self.own_id) || !self.files.iter().any(|(file, _)| file.contains(&self.own_id)) {
            return Err(invalid(&format!(
                "{:?} has no transcript. Send the session a message first",
                self.own_id
            )));
        }
        // Given two files with one id the program might resume either, so a local one is replaced in place.
        let key = |file: &str| match self.kind {
            Kind::Claude => adapter.local_path(file, &cwd),
            _ => adapter.thread_of(file).to_owned(),
        };
        let local: BTreeMap<_, _> =
            local_transcripts(self.kind, &home).into_iter().map(|file| (key(&file), file)).collect();
        let (mut comments, mut written) = (String::new(), Vec::new());
        for (file, bytes) in &self.files {
            let file = local.get(&key(file)).cloned().unwrap_or_else(|| adapter.local_path(file, &cwd));
            if let Some(kept) = replace(&home, &file, bytes)? {
                comments += &format!(" # the local conversation went another way and is kept as {kept:?}");
            }
            written.push(file);
        }
        let own = heads(self.kind, &home, &written).into_iter().find(|head| head.id == self.own_id);
        Ok(adapter.local_resume(&self.own_id, own.and_then(|head| head.provider), &home, &files::read)
            + &comments)
    }
}

/// Gives the new name of a file whose lines would have been lost.
fn replace(home: &Path, file: &str, bytes: &[u8]) -> Result<Option<PathBuf>> {
    let path = home.join(file);
    let old = if path.exists() { fs::read(&path).map_err(files::failed("read", &path))? } else { Vec::new() };
    if old.starts_with(bytes) {
        return Ok(None);
    }
    let mut names = (1..u32::MAX).map(|number| home.join(format!("{file}.local-{number}")));
    let kept =
        if bytes.starts_with(&old) { None } else { names.find(|name| name.symlink_metadata().is_err()) };
    if let Some(kept) = &kept {
        fs::rename(&path, kept).map_err(files::failed("rename", &path))?;
    }
    files::write(path.parent().unwrap_or(home), files::base_name(file), bytes, 0o600).map(|()| kept)
}
