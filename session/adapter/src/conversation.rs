//! Moves conversations of the coding agents Claude Code and Codex between a user's own machine and the cluster. The CLI uses this
//! module to find a conversation that was started without Stratavore. It also uses the module to install a conversation from the
//! cluster, so that the local coding agent can resume it.
//!
//! A coding agent keeps its transcripts, files of JSON lines, in its *home*, such as `~/.claude`. A *sub-agent* is a helper that
//! a coding agent starts, and has its own transcript.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use crate::reader::Thread;
use crate::{Env, Error, Kind, Result, files};

const SUPPORTED_KINDS: [Kind; 2] = [Kind::Claude, Kind::Codex];

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Conversation {
    /// Which coding agent the conversation belongs to.
    pub kind: Kind,
    /// The coding agent's own id for the conversation.
    pub own_id: String,
    /// For each transcript, its path relative to the home, and its content without any incomplete last line.
    pub files: Vec<(String, Vec<u8>)>,
}

/// The identity and location of a conversation. The identity is read from the first lines of the transcript.
pub(crate) struct TranscriptHeader {
    pub(crate) id: String,
    /// If the transcript is that of a sub-agent, the id of the conversation that started the sub-agent.
    pub(crate) parent: Option<String>,
    /// The model provider that the conversation uses.
    pub(crate) provider: Option<String>,
    kind: Kind,
    home: PathBuf,
    /// The transcript's path relative to `home`.
    file: String,
    cwd: String,
    modified_at: Option<SystemTime>,
}

/// Reads the headers of `transcripts`, skipping files that hold no conversation. The most recently modified transcript comes
/// last.
///
/// Claude Code's sub-agents are skipped too: their files are in a `subagents` folder, whose path already names the parent
/// conversation. Codex's sub-agents do get a header, with `parent` set.
pub(crate) fn read_headers(kind: Kind, home: &Path, transcripts: &[String]) -> Vec<TranscriptHeader> {
    let read_header = |file: &String| {
        // A `Thread` collects what the lines read so far say about the conversation.
        let (path, mut parsed) = (home.join(file), Thread::default());
        let id = files::json_lines(&path).find_map(|line| {
            kind.adapter().apply_transcript_line(&mut parsed, &line);
            parsed.id.take()
        })?;
        // When a coding agent copies a conversation, the copied lines keep the old id, but the copy is resumed by the id in its
        // file name. The file name therefore takes precedence if it looks like an id.
        let id_in_name = kind.adapter().conversation_key(file);
        let id =
            if is_safe_id(id_in_name) && id_in_name.len() == id.len() { id_in_name.to_owned() } else { id };
        let modified_at = path.metadata().and_then(|metadata| metadata.modified()).ok();
        Some(TranscriptHeader {
            id,
            parent: parsed.parent,
            provider: parsed.provider,
            kind,
            home: home.to_owned(),
            file: file.clone(),
            cwd: parsed.cwd,
            modified_at,
        })
    };
    let mut headers: Vec<_> =
        transcripts.iter().filter(|file| !file.contains("/subagents/")).filter_map(read_header).collect();
    headers.sort_by_key(|header| header.modified_at);
    headers
}

/// Whether the id is safe to use in a file name and on a command line.
fn is_safe_id(id: &str) -> bool {
    !id.is_empty() && !id.starts_with('-') && id.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
}

/// Reads a transcript. A last line that has no newline and is not valid JSON is left out, because the coding agent might still be
/// writing it.
fn read_complete_lines(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = fs::read(path).map_err(files::io_error("read", path))?;
    let last_line_start = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
    match serde_json::from_slice::<serde::de::IgnoredAny>(&bytes[last_line_start..]) {
        Ok(_) => bytes.push(b'\n'),
        Err(_) => bytes.truncate(last_line_start),
    }
    Ok(bytes)
}

fn canonical_or_unchanged(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// Lists the transcripts in `home`, as paths relative to `home`.
fn local_transcripts(kind: Kind, home: &Path) -> Vec<String> {
    // Users sometimes make the transcript folder a symlink. The trailing slash makes the listing follow that symlink. It also
    // leaves a double slash in each path, which is removed below.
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
        let cwd = canonical_or_unchanged(cwd);
        let homes = SUPPORTED_KINDS
            .into_iter()
            .filter_map(|kind| Some((kind, kind.adapter().properties().default_home(env)?)));
        let headers: Vec<_> = homes
            .flat_map(|(kind, home)| read_headers(kind, &home, &local_transcripts(kind, &home)))
            .collect();
        if let Some(path) =
            query.map(|query| canonical_or_unchanged(&cwd.join(query))).filter(|path| path.is_file())
        {
            let header_of_path = headers.iter().find(|header| {
                header.parent.is_none() && canonical_or_unchanged(&header.home.join(&header.file)) == path
            });
            return header_of_path.map_or_else(
                || Conversation::from_file(&path),
                |header| Conversation::with_sub_agents(header, &headers),
            );
        }
        let is_match = |header: &&TranscriptHeader| match query {
            Some(query) => header.id.starts_with(query),
            // A transcript that was installed from the cluster records the working directory that it had there. Claude Code has
            // one transcript folder for each working directory, so a transcript also matches if it is in the folder for `cwd`.
            // `transcript_path_for` returns the path that a transcript would have if the coding agent ran in `cwd`.
            None => {
                Path::new(&header.cwd) == cwd
                    || (header.kind == Kind::Claude
                        && header.kind.adapter().transcript_path_for(&header.file, &cwd) == header.file)
            }
        };
        let matching: Vec<_> =
            headers.iter().filter(|header| header.parent.is_none()).filter(is_match).collect();
        let ids: BTreeSet<_> = matching.iter().map(|header| header.id.as_str()).collect();
        if let Some(query) = query.filter(|_| ids.len() > 1) {
            let examples = ids.iter().take(5).copied().collect::<Vec<_>>().join(", ");
            return Err(Error::Invalid(format!(
                "{} conversations have an id that begins with {query:?}, such as {examples}. Give more of the id",
                ids.len()
            )));
        }
        let header = matching.into_iter().max_by_key(|header| header.modified_at).ok_or_else(|| {
            let description = query.map_or_else(|| format!("in {}", cwd.display()), |query| format!("{query:?}"));
            Error::NotFound(format!("neither Claude Code nor Codex has a conversation {description}. Give a conversation's id or the path of its .jsonl file"))
        })?;
        Conversation::with_sub_agents(header, &headers)
    }

    /// Reads the transcripts of a conversation and of all its sub-agents.
    fn with_sub_agents(header: &TranscriptHeader, headers: &[TranscriptHeader]) -> Result<Conversation> {
        let mut related_ids = BTreeSet::from([header.id.as_str()]);
        let mut to_visit = vec![&header.id];
        while let Some(id) = to_visit.pop() {
            to_visit.extend(
                headers
                    .iter()
                    .filter(|child| child.parent.as_ref() == Some(id) && related_ids.insert(&child.id))
                    .map(|child| &child.id),
            );
        }
        let mut related_files = local_transcripts(header.kind, &header.home);
        // `conversation_key` is the conversation id in a file's path. The main transcript is left out here, and put first below.
        related_files.retain(|file| {
            related_ids.contains(header.kind.adapter().conversation_key(file))
                && files::base_name(file) != files::base_name(&header.file)
        });
        let files = [header.file.clone()]
            .into_iter()
            .chain(related_files)
            .map(|file| read_complete_lines(&header.home.join(&file)).map(|bytes| (file, bytes)));
        Ok(Conversation {
            kind: header.kind,
            own_id: header.id.clone(),
            files: files.collect::<Result<_>>()?,
        })
    }

    /// Reads a transcript that is outside the coding agents' homes. The file can have any name.
    fn from_file(path: &Path) -> Result<Conversation> {
        let folder = path.parent().unwrap_or(path);
        let name = [path.file_name().unwrap_or_default().to_string_lossy().into_owned()];
        let header = SUPPORTED_KINDS
            .into_iter()
            .flat_map(|kind| read_headers(kind, folder, &name))
            .find(|header| is_safe_id(&header.id) && header.parent.is_none());
        let TranscriptHeader { kind, id, .. } = header.ok_or_else(|| {
            let hint =
                "These coding agents keep their transcripts under ~/.claude/projects and ~/.codex/sessions";
            Error::Invalid(format!(
                "{} holds no conversation of Claude Code or Codex. {hint}",
                path.display()
            ))
        })?;
        // Make up a path of the form that the coding agent uses in its home. The folder `imported` and the date are placeholders.
        let file = match kind {
            Kind::Claude => format!("projects/imported/{id}.jsonl"),
            _ => format!("sessions/2000/01/01/rollout-2000-01-01T00-00-00-{id}.jsonl"),
        };
        let mut transcripts = vec![(file, read_complete_lines(path)?)];
        // Claude Code keeps the transcripts of sub-agents in a folder that is named after the conversation's id.
        for related_file in files::list_recursively(folder, &id) {
            let file = format!("projects/imported/{related_file}");
            if kind.is_transcript(&file) {
                transcripts.push((file, read_complete_lines(&folder.join(related_file))?));
            }
        }
        Ok(Conversation { kind, own_id: id, files: transcripts })
    }

    /// Installs the conversation in the coding agent's home on the user's machine, and returns the shell command that resumes the
    /// conversation. If a local transcript has diverged from the new one, the local file is renamed, and the returned command
    /// ends with a shell comment that gives the new name.
    pub fn install(&self, env: Env, cwd: &Path) -> Result<String> {
        let (adapter, cwd) = (self.kind.adapter(), canonical_or_unchanged(cwd));
        let invalid = |text: &str| Error::Invalid(format!("the conversation cannot be installed: {text}"));
        if !SUPPORTED_KINDS.contains(&self.kind) {
            return Err(invalid(
                "only Claude Code and Codex can resume a conversation locally. To print the conversation, run `stratavore sessions show --transcript`",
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
        // If two files had the same conversation id, the coding agent might resume either of them. A transcript that already
        // exists locally is therefore written to its existing path. `transcript_key` is equal for two files of the same
        // transcript.
        let transcript_key = |file: &str| match self.kind {
            Kind::Claude => adapter.transcript_path_for(file, &cwd),
            _ => adapter.conversation_key(file).to_owned(),
        };
        let existing_paths: BTreeMap<_, _> = local_transcripts(self.kind, &home)
            .into_iter()
            .map(|file| (transcript_key(&file), file))
            .collect();
        let (mut comments, mut written) = (String::new(), Vec::new());
        for (file, bytes) in &self.files {
            let file = existing_paths
                .get(&transcript_key(file))
                .cloned()
                .unwrap_or_else(|| adapter.transcript_path_for(file, &cwd));
            if let Some(backup) = write_transcript(&home, &file, bytes)? {
                comments += &format!(" # the local conversation has diverged and is kept as {backup:?}");
            }
            written.push(file);
        }
        let main_header =
            read_headers(self.kind, &home, &written).into_iter().find(|header| header.id == self.own_id);
        Ok(adapter.local_resume_command(
            &self.own_id,
            main_header.and_then(|header| header.provider),
            &home,
            &files::read_limited,
        ) + &comments)
    }
}

/// Writes `bytes` to the transcript `file`, unless the existing file already begins with those bytes. If the existing file has
/// lines that would be lost, it is first renamed as a backup, and the backup's path is returned.
fn write_transcript(home: &Path, file: &str, bytes: &[u8]) -> Result<Option<PathBuf>> {
    let path = home.join(file);
    let old =
        if path.exists() { fs::read(&path).map_err(files::io_error("read", &path))? } else { Vec::new() };
    if old.starts_with(bytes) {
        return Ok(None);
    }
    let mut backup_paths = (1..u32::MAX).map(|number| home.join(format!("{file}.local-{number}")));
    let backup = if bytes.starts_with(&old) {
        None
    } else {
        backup_paths.find(|candidate| candidate.symlink_metadata().is_err())
    };
    if let Some(backup) = &backup {
        fs::rename(&path, backup).map_err(files::io_error("rename", &path))?;
    }
    files::write_atomically(path.parent().unwrap_or(home), files::base_name(file), bytes, 0o600)
        .map(|()| backup)
}
