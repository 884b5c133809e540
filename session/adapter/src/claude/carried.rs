//! Puts to use on a host what [`crate::home`] has collected besides Claude Code's settings files.

use std::path::Path;

use serde_json::Value;

use crate::adapter::{Host, Launch};
use crate::home::claude::{Extras, MEMORY, PLUGINS, STATE, fingerprint};
use crate::home::guarded::hooks::WRAPPER_START;
use crate::home::{hooks, json};
use crate::transcript_text::{self, LenientJson};
use crate::{MEMORY_FOLDER, Result, Start, files};

pub(super) fn read(start: &Start, host: &Host) -> Extras {
    let extras = (host.read)(&start.dir.join(STATE)).and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let mut extras: Extras = extras.unwrap_or_default();
    // Claude Code reads the file itself if the tree has it, and would run its hooks twice.
    let in_tree = (host.read)(&start.working_dir().join(".claude/settings.local.json"));
    if in_tree.is_some_and(|bytes| {
        fingerprint(&bytes) == extras.local_fingerprint || start.working_dir() == extras.local_dir
    }) {
        extras.local_settings = Value::Null;
    }
    extras
}

/// Adds the MCP servers and their approvals to Claude Code's `state`, and the plugins to its arguments.
pub(super) fn apply(extras: &Extras, start: &Start, host: &Host, state: &mut Value, launch: &mut Launch) {
    for (name, server) in &extras.servers {
        json::set_nested(state, &["mcpServers", name], server.clone());
    }
    for folder in &host.trusted_dirs {
        for (key, value) in &extras.project {
            if state["projects"][folder][key].list().is_empty() {
                json::set_nested(state, &["projects", folder, key], value.clone());
            }
        }
    }
    let local_servers = extras.project.get("mcpServers").and_then(Value::as_object).into_iter().flatten();
    for (name, server) in extras.servers.iter().chain(local_servers) {
        if let Some(program) = missing_program(server["command"].text(), host) {
            launch.warnings.push(format!(
                "the MCP server {} cannot start, because this host has no {program}.",
                name.escape_debug()
            ));
        }
    }
    for name in &extras.plugins {
        launch.add_arguments(["--plugin-dir", &files::join_to_string(&start.dir.join(PLUGINS), name)]);
    }
}

/// A shell lets a tool run if the hook that guards it is missing. Such tools are made to ask instead.
pub(super) fn ask_in_place_of_missing_guards(
    sources: &[&Value],
    host: &Host,
    settings: &mut Value,
    launch: &mut Launch,
) {
    for group in sources.iter().flat_map(|source| source["hooks"]["PreToolUse"].list()) {
        if let Some(program) =
            group["hooks"].list().iter().find_map(|hook| missing_program(hook["command"].text(), host))
        {
            let tools = hooks::tools_of(group["matcher"].text());
            launch.warnings.push(format!(
                "a PreToolUse hook needs {program}, which this host lacks, so {} will ask for permission.",
                tools.join(", ")
            ));
            json::append_nested(settings, &["permissions", "ask"], tools);
        }
    }
}

/// The program or script of a simple command that this host does not have.
fn missing_program(command: &str, host: &Host) -> Option<String> {
    const SHELL_WORDS: &str = ". : [ [[ ! { case cd command echo eval exec exit export false for if printf read set source test true type while";
    let is_plain = |word: &&str| word.chars().all(|c| c.is_alphanumeric() || "/-_.+@".contains(c));
    let path = (host.env)("PATH").unwrap_or_default();
    let is_missing = |(at, word): &(usize, &str)| match Path::new(word) {
        file if file.is_absolute() => {
            (*at == 0 || (*at == 1 && hooks::has_script_extension(file))) && !(host.exists)(file)
        }
        _ => {
            *at == 0
                && !word.contains('/')
                && !crate::arguments::is_in_list(SHELL_WORDS, word)
                && !path.split(':').any(|dir| (host.exists)(&Path::new(dir).join(word)))
        }
    };
    let words = command.trim_start_matches(WRAPPER_START).split_whitespace().take_while(is_plain).enumerate();
    words.take(2).find(is_missing).map(|(_, word)| transcript_text::sanitize(word, 200))
}

/// Adds the laptop's notes on the project to the session's memory, line by line.
pub(super) fn seed_memory(dir: &Path) -> Result<()> {
    for file in files::list_recursively(dir, MEMORY) {
        let target = format!("{MEMORY_FOLDER}{}", &file[MEMORY.len()..]);
        let [theirs, ours] = [&file, &target].map(|name| {
            String::from_utf8_lossy(&files::read_limited(&dir.join(name)).unwrap_or_default()).into_owned()
        });
        let known: std::collections::BTreeSet<_> = ours.lines().collect();
        let new: String = theirs
            .split_inclusive('\n')
            .filter(|line| !known.contains(line.trim_end_matches(['\r', '\n'])))
            .collect();
        if !new.is_empty() {
            let separator = if ours.is_empty() || ours.ends_with('\n') { "" } else { "\n" };
            files::write_atomically(dir, &target, format!("{ours}{separator}{new}").as_bytes(), 0o600)?;
        }
    }
    Ok(())
}
