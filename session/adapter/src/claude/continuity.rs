//! What Claude Code keeps only in its process or under the paths of one host, and needs again at its next start: the permission mode,
//! the answers `always`, and the worktree that it has entered.

use std::io::{BufRead, BufReader};
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Claude, GRAMMAR};
use crate::adapter::{Adapter, Host};
use crate::home::json;
use crate::transcript_text::LenientJson;
use crate::{Result, Start, files};

/// The folder of the files below, in the private home. It is part of checkpoints.
pub(super) const FOLDER: &str = "kept";
const TERMS_FILE: &str = "kept/terms.json";
/// The permission updates that a person has answered with `always`, one to a line.
pub(crate) const ALLOWED_FILE: &str = "kept/allowed.jsonl";
const SKIP_OPTION: &str = "--dangerously-skip-permissions";
const MODE_OPTIONS: &str = "--permission-mode --dangerously-skip-permissions";

/// On which terms the session runs. When they change, they decide the mode, and not what was chosen within the session before.
#[derive(Default, Serialize, Deserialize)]
struct Terms {
    person: String,
    mode_options: Vec<String>,
    /// How often the transcript had named a mode when these terms began.
    modes_before: usize,
}

/// The last word of a transcript on each subject.
#[derive(Default)]
struct Earlier {
    mode: String,
    modes: usize,
    worktree: Value,
    relocation: Value,
}

impl Earlier {
    fn read(transcript: &Path) -> Self {
        let mut earlier = Self::default();
        let lines = files::open(transcript)
            .into_iter()
            .flat_map(|file| BufReader::new(file).split(b'\n').map_while(std::io::Result::ok));
        let is_relevant = |line: &str| {
            ["\"permissionMode\"", "\"plan_mode", "\"worktree-state\"", "\"relocated\""]
                .iter()
                .any(|word| line.contains(word))
        };
        for line in lines
            .filter(|line| str::from_utf8(line).is_ok_and(is_relevant))
            .filter_map(|line| serde_json::from_slice::<Value>(&line).ok())
        {
            let mode = match (line["type"].text(), line["attachment"]["type"].text()) {
                _ if line["isSidechain"] == true => "",
                ("user" | "permission-mode", _) => line["permissionMode"].text(),
                (_, "plan_mode") => "plan",
                (_, "plan_mode_exit") if earlier.mode == "plan" => "default",
                _ => "",
            };
            if !mode.is_empty() && mode.chars().all(char::is_alphabetic) {
                (earlier.mode, earlier.modes) = (mode.into(), earlier.modes + 1);
            }
            match line["type"].text() {
                "worktree-state" => earlier.worktree = line,
                "relocated" => earlier.relocation = line,
                _ => {}
            }
        }
        earlier
    }
}

/// Changes the command line and the transcript so that Claude Code goes on where it was.
pub(super) fn restore(start: &mut Start, host: &Host) -> Result<()> {
    let transcript = host.resume.as_ref().and_then(|id| only_transcript(&start.dir, &host.transcripts, id));
    let earlier = transcript.as_deref().map(Earlier::read).unwrap_or_default();
    let mut arguments = GRAMMAR.parse(&start.command);
    let mut options = arguments.remove_options(MODE_OPTIONS);

    let stored: Option<Terms> =
        (host.read)(&start.dir.join(TERMS_FILE)).and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let keeps_mode = match stored {
        Some(terms) if terms.person == start.person && terms.mode_options == options => {
            earlier.modes > terms.modes_before
        }
        stored => {
            if stored.as_ref().is_some_and(|terms| terms.person != start.person) {
                std::fs::remove_file(start.dir.join(ALLOWED_FILE)).ok();
            }
            // Of an imported conversation only the most careful mode is taken over.
            let keeps_plan = stored.is_none() && earlier.mode == "plan" && options.is_empty();
            let terms = Terms {
                person: start.person.clone(),
                mode_options: options.clone(),
                modes_before: earlier.modes - usize::from(keeps_plan),
            };
            // A full disk must not keep the session from starting.
            files::write_atomically(
                &start.dir,
                TERMS_FILE,
                serde_json::json!(terms).to_string().as_bytes(),
                0o600,
            )
            .ok();
            keeps_plan
        }
    };
    if keeps_mode {
        let could_skip =
            options.iter().any(|word| word == SKIP_OPTION || word.ends_with("bypassPermissions"));
        options = vec![format!("--permission-mode={}", earlier.mode)];
        options.extend(could_skip.then(|| "--allow-dangerously-skip-permissions".to_owned()));
    }

    if let Some(transcript) = transcript.filter(|_| !earlier.worktree.is_null()) {
        // The transcript says which worktree Claude Code is in, and the option would make another.
        arguments.remove_options("-w --worktree");
        relocate(&transcript, &earlier, start, host)?;
    }
    options.extend(arguments.option_words().map(str::to_owned));
    start.command.splice(1.., options.into_iter().chain(["--".into()]).chain(arguments.positionals));
    Ok(())
}

/// The transcript of a conversation. A journal can have a second one, from a move to a worktree's folder; the older is removed here.
fn only_transcript(dir: &Path, transcripts: &[String], id: &str) -> Option<std::path::PathBuf> {
    let is_main = |file: &&String| file.split('/').count() == 3 && Claude.conversation_key(file) == id;
    let mut paths: Vec<_> = transcripts.iter().filter(is_main).map(|file| dir.join(file)).collect();
    paths.sort_by_key(|path| path.metadata().ok().map(|file| (file.modified().ok(), file.len())));
    let newest = paths.pop();
    paths.iter().for_each(|older| drop(std::fs::remove_file(older)));
    newest
}

/// Repeats the lines about the worktree with the paths that it has on this host.
fn relocate(transcript: &Path, earlier: &Earlier, start: &Start, host: &Host) -> Result<()> {
    let old_cwd = earlier.worktree["worktreeSession"]["originalCwd"].text();
    let old = old_cwd.strip_suffix(&start.subdirectory).unwrap_or(old_cwd).trim_end_matches('/');
    let Some(new) = host.trusted_dirs.last().filter(|new| !old.is_empty() && *new != old) else {
        return Ok(());
    };
    let unclosed = |path: &str| Value::from(path).to_string().trim_end_matches('"').to_owned();
    for line in [&earlier.relocation, &earlier.worktree].into_iter().filter(|line| !line.is_null()) {
        if let Ok(line) = serde_json::from_str(&line.to_string().replace(&unclosed(old), &unclosed(new))) {
            files::append_json_line(transcript, &line)?;
        }
    }
    Ok(())
}

/// Adds what was answered with `always` in earlier runs to `settings`.
pub(super) fn add_allowed(start: &Start, host: &Host, settings: &mut Value) {
    let file = (host.read)(&start.dir.join(ALLOWED_FILE)).unwrap_or_default();
    for update in
        file.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice::<Value>(line).ok())
    {
        let as_rule = |rule: &Value| match rule["ruleContent"].as_str() {
            Some(content) => format!(
                "{}({})",
                rule["toolName"].text(),
                content.replace('\\', r"\\").replace('(', r"\(").replace(')', r"\)")
            ),
            None => rule["toolName"].text().to_owned(),
        };
        match update["type"].text() {
            "addRules" if update["behavior"] == "allow" => json::append_nested(
                settings,
                &["permissions", "allow"],
                update["rules"].list().iter().map(as_rule),
            ),
            "addDirectories" => json::append_nested(
                settings,
                &["permissions", "additionalDirectories"],
                update["directories"].list().to_vec(),
            ),
            _ => {}
        }
    }
}
