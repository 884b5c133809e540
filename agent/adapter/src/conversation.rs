//! Moves conversations of Claude Code and Codex between a user's own machine and the cluster. The command line uses this file to
//! find a conversation that was started without Stratavore, and to install one from the cluster so that the local program can
//! resume it.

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
    /// The id that the agent program has given the conversation.
    pub own_id: String,
    /// Each transcript's path, as [`Kind::transcripts`] returns it, and its complete lines.
    pub files: Vec<(String, Vec<u8>)>,
}

/// The identity of a conversation, read from the first lines of its transcript.
pub(crate) struct TranscriptHeader {
    pub(crate) id: String,
    /// The conversation that started this one, if this one belongs to a sub-agent.
    pub(crate) parent: Option<String>,
    pub(crate) provider: Option<String>,
    kind: Kind,
    home: PathBuf,
    file: String,
    cwd: String,
    changed: Option<SystemTime>,
}

/// Reads the headers of those transcripts that hold a conversation. The most recently modified one comes last.
pub(crate) fn read_headers(kind: Kind, home: &Path, transcripts: &[String]) -> Vec<TranscriptHeader> {
    let header = |file: &String| {
        let (path, mut thread) = (home.join(file), Thread::default());
        let id = files::json_lines(&path).find_map(|line| {
            kind.adapter().read(&mut thread, &line);
            thread.id.take()
        })?;
        // When the program copies a conversation, the lines keep the old id. The program resumes the copy by the id in its file
        // name.
        let named = kind.adapter().thread_of(file);
        let id = if is_safe_id(named) && named.len() == id.len() { named.to_owned() } else { id };
        let changed = path.metadata().and_then(|it| it.modified()).ok();
        Some(TranscriptHeader {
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
    let mut headers: Vec<_> =
        transcripts.iter().filter(|file| !file.contains("/subagents/")).filter_map(header).collect();
    headers.sort_by_key(|header| header.changed);
    headers
}

/// Whether the id is safe to use in a file name and on a command line.
fn is_safe_id(id: &str) -> bool {
    !id.is_empty() && !id.starts_with('-') && id.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
}

/// Reads a transcript without an incomplete last line, which the program may be writing just now.
fn read_complete_lines(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = fs::read(path).map_err(files::io_error("read", path))?;
    let end = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
    match serde_json::from_slice::<serde::de::IgnoredAny>(&bytes[end..]) {
        Ok(_) => bytes.push(b'\n'),
        Err(_) => bytes.truncate(end),
    }
    Ok(bytes)
}

fn canonical(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// On a laptop the transcript folder may be a symlink; a trailing slash follows it.
fn local_transcripts(kind: Kind, home: &Path) -> Vec<String> {
    let root = format!("{}/", kind.adapter().properties().transcripts.unwrap_or_default());
    files::list_recursively(home, &root)
        .iter()
        .map(|file| file.replacen("//", "/", 1))
        .filter(|file| kind.is_transcript(file))
        .collect()
}

impl Conversation {
    /// Finds a local conversation. `query` is an id, a prefix of an id, or the path of a transcript. Without a query, this finds
    /// the newest conversation in `cwd`.
    pub fn find(query: Option<&str>, env: Env, cwd: &Path) -> Result<Conversation> {
        let cwd = canonical(cwd);
        let homes =
            KINDS.into_iter().filter_map(|kind| Some((kind, kind.adapter().properties().default_home(env)?)));
        let all: Vec<_> = homes
            .flat_map(|(kind, home)| read_headers(kind, &home, &local_transcripts(kind, &home)))
            .collect();
        if let Some(path) = query.map(|query| canonical(&cwd.join(query))).filter(|path| path.is_file()) {
            let known = all
                .iter()
                .find(|header| header.parent.is_none() && canonical(&header.home.join(&header.file)) == path);
            return known.map_or_else(
                || Conversation::from_file(&path),
                |header| Conversation::with_sub_agents(header, &all),
            );
        }
        let is_match = |header: &&TranscriptHeader| match query {
            Some(query) => header.id.starts_with(query),
            // A conversation that was installed from the cluster names another working directory, but Claude Code's folder for
            // `cwd` holds it.
            None => {
                Path::new(&header.cwd) == cwd
                    || (header.kind == Kind::Claude
                        && header.kind.adapter().local_path(&header.file, &cwd) == header.file)
            }
        };
        let found: Vec<_> = all.iter().filter(|header| header.parent.is_none()).filter(is_match).collect();
        let ids: BTreeSet<_> = found.iter().map(|header| header.id.as_str()).collect();
        if let Some(query) = query.filter(|_| ids.len() > 1) {
            let examples = ids.iter().take(5).copied().collect::<Vec<_>>().join(", ");
            return Err(Error::Invalid(format!(
                "{} conversations begin with {query:?}, such as {examples}. Give more of the id",
                ids.len()
            )));
        }
        let header = found.into_iter().max_by_key(|header| header.changed).ok_or_else(|| {
            let description = query.map_or_else(|| format!("in {}", cwd.display()), |query| format!("{query:?}"));
            Error::NotFound(format!("neither Claude Code nor Codex has a conversation {description}. Name one by its id or its .jsonl file"))
        })?;
        Conversation::with_sub_agents(header, &all)
    }

    /// Reads the transcripts of a conversation and of all its sub-agents.
    fn with_sub_agents(header: &TranscriptHeader, all: &[TranscriptHeader]) -> Result<Conversation> {
        let mut family = BTreeSet::from([header.id.as_str()]);
        let mut to_visit = vec![&header.id];
        while let Some(id) = to_visit.pop() {
            to_visit.extend(
                all.iter()
                    .filter(|it| it.parent.as_ref() == Some(id) && family.insert(&it.id))
                    .map(|it| &it.id),
            );
        }
        let mut names = local_transcripts(header.kind, &header.home);
        names.retain(|file| {
            family.contains(header.kind.adapter().thread_of(file))
                && files::base_name(file) != files::base_name(&header.file)
        });
        let files = [header.file.clone()]
            .into_iter()
            .chain(names)
            .map(|file| read_complete_lines(&header.home.join(&file)).map(|bytes| (file, bytes)));
        Ok(Conversation {
            kind: header.kind,
            own_id: header.id.clone(),
            files: files.collect::<Result<_>>()?,
        })
    }

    /// Reads a transcript that lies outside the programs' homes and may have any name.
    fn from_file(path: &Path) -> Result<Conversation> {
        let folder = path.parent().unwrap_or(path);
        let name = [path.file_name().unwrap_or_default().to_string_lossy().into_owned()];
        let header = KINDS
            .into_iter()
            .flat_map(|kind| read_headers(kind, folder, &name))
            .find(|header| is_safe_id(&header.id) && header.parent.is_none());
        let TranscriptHeader { kind, id, .. } = header.ok_or_else(|| {
            let next = "Their transcripts are below ~/.claude/projects and ~/.codex/sessions";
            Error::Invalid(format!(
                "{} holds no conversation of Claude Code or Codex. {next}",
                path.display()
            ))
        })?;
        let file = match kind {
            Kind::Claude => format!("projects/imported/{id}.jsonl"),
            _ => format!("sessions/2000/01/01/rollout-2000-01-01T00-00-00-{id}.jsonl"),
        };
        let mut found = vec![(file, read_complete_lines(path)?)];
        for related_file in files::list_recursively(folder, &id) {
            let file = format!("projects/imported/{related_file}");
            if kind.is_transcript(&file) {
                found.push((file, read_complete_lines(&folder.join(related_file))?));
            }
        }
        Ok(Conversation { kind, own_id: id, files: found })
    }

    /// Installs the conversation in the program's home on the user's machine, and returns the shell command that resumes it. A
    /// local transcript that has diverged is kept under another name, which a comment after the command gives.
    pub fn install(&self, env: Env, cwd: &Path) -> Result<String> {
        let (adapter, cwd) = (self.kind.adapter(), canonical(cwd));
        let invalid = |text: &str| Error::Invalid(format!("the conversation cannot be installed: {text}"));
        if !KINDS.contains(&self.kind) {
            return Err(invalid(
                "only Claude Code and Codex can resume one. `stratavore sessions show --transcript` prints it",
            ));
        }
        let home = adapter
            .properties()
            .default_home(env)
            .ok_or_else(|| invalid("HOME is not set. Set it and try again"))?;
        if let Some((file, _)) = self.files.iter().find(|(file, _)| !self.kind.is_transcript(file)) {
            return Err(invalid(&format!("{file:?} is not a transcript's path. Nothing was written")));
        }
        if !is_safe_id(&self.own_id) || !self.files.iter().any(|(file, _)| file.contains(&self.own_id)) {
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
        let own =
            read_headers(self.kind, &home, &written).into_iter().find(|header| header.id == self.own_id);
        Ok(adapter.local_resume(&self.own_id, own.and_then(|header| header.provider), &home, &files::read)
            + &comments)
    }
}

/// Writes a transcript unless the existing file already contains it. If the existing file has lines that would be lost, it is
/// renamed first, and its new path is returned.
fn replace(home: &Path, file: &str, bytes: &[u8]) -> Result<Option<PathBuf>> {
    let path = home.join(file);
    let old =
        if path.exists() { fs::read(&path).map_err(files::io_error("read", &path))? } else { Vec::new() };
    if old.starts_with(bytes) {
        return Ok(None);
    }
    let mut names = (1..u32::MAX).map(|number| home.join(format!("{file}.local-{number}")));
    let kept =
        if bytes.starts_with(&old) { None } else { names.find(|name| name.symlink_metadata().is_err()) };
    if let Some(kept) = &kept {
        fs::rename(&path, kept).map_err(files::io_error("rename", &path))?;
    }
    files::write(path.parent().unwrap_or(home), files::base_name(file), bytes, 0o600).map(|()| kept)
}
