//! What a person's own machine adds to a repository without git seeing it: global ignore rules and line endings, and a coding agent's
//! ignored instructions.

use std::path::{Path, PathBuf};

use crate::config;
use crate::error::Result;
use crate::git::{bytes_to_path, lossy_string};
use crate::manifest::ByteString;
use crate::repository::{Repository, read_regular_file};
use crate::state::RepositoryState;

const INSTRUCTIONS: &str = "CLAUDE.local.md CLAUDE.md AGENTS.md AGENTS.override.md .claude";
/// In any `.claude`.
const FOLDERS: &str = "agents commands hooks output-styles rules skills";
pub(crate) const LOCAL_SETTINGS: &str = ".claude/settings.local.json";

/// Whether an ignored path is included without being named under `carry`, because it decides how the coding agent behaves.
///
/// A laptop's local settings travel with the person's settings instead, where credentials are removed. In a session they hold the answers
/// to Claude Code's dialogs.
pub(crate) fn is_always_carried(tree: &Path, path: &[u8], is_session: bool) -> bool {
    let name = lossy_string(path);
    if Path::new(&name).starts_with(crate::merge::conflicts::DIRECTORY) {
        return is_session;
    }
    if Path::new(&name).ends_with(LOCAL_SETTINGS) {
        let may_have_key = |text: String| text.contains("\"env\"") || text.contains("Helper\"");
        return is_session
            && read_regular_file(&tree.join(name)).is_some_and(|file| !may_have_key(lossy_string(&file)));
    }

    let is_unwanted =
        |part: &str| part.starts_with(".env") || [".venv", "node_modules", "__pycache__"].contains(&part);
    let parts: Vec<_> = name.split('/').collect();
    let in_folder = parts
        .windows(2)
        .any(|pair| pair[0] == ".claude" && FOLDERS.split(' ').any(|folder| folder == pair[1]));
    INSTRUCTIONS.split(' ').any(|known| parts.last() == Some(&known))
        || (in_folder && !parts.into_iter().any(is_unwanted))
}

/// Adds this machine's global settings for line endings. Without them a host would find every file with CRLF changed, and an agent
/// would commit it so.
pub(crate) fn add_global_line_endings(repository: &Repository, state: &mut RepositoryState) -> Result<()> {
    let all = config::read(repository.query("config").with_user_config())?;
    for key in ["core.autocrlf", "core.eol"] {
        if let (Some(value), None) = (config::get(&all, key), config::get(&state.config, key)) {
            state.config.push((key.into(), value.into()));
        }
    }
    Ok(())
}

/// Puts this machine's global ignore rules before those of `.git/info/exclude`, where they have the same effect on any host.
pub(crate) fn add_global_ignore_rules(repository: &Repository, state: &mut RepositoryState) -> Result<()> {
    if let Some(global) = global_ignore_rules(repository)? {
        let own = state.files.entry(ByteString(b"info/exclude".into())).or_default();
        own.0 = [&global[..], b"\n", &own.0].concat();
    }
    Ok(())
}

pub(crate) fn global_ignore_rules(repository: &Repository) -> Result<Option<Vec<u8>>> {
    let named =
        repository.query("config --path core.excludesFile").with_user_config().accept_exit_code(1).run()?;
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let file = match named.trim_ascii_end() {
        [] => variable("XDG_CONFIG_HOME")
            .or_else(|| Some(variable("HOME")?.join(".config")))
            .map(|dir| dir.join("git/ignore")),
        named => Some(repository.top.join(bytes_to_path(named))),
    };
    Ok(file.and_then(|file| read_regular_file(&file.canonicalize().ok()?)))
}
