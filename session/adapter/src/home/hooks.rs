//! Sends the scripts of a person's hooks along with Claude Code's settings.
//!
//! A hook whose script is missing does harm in silence: Python's exit code blocks the prompt, and a shell's lets a guarded tool run.
//! So a hook travels with what it names in the person's home, or it is left out.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::secret;
use crate::files;
use crate::transcript_text::{self, LenientJson};

/// Stands for the private home in a command, until the settings are installed.
pub(super) const PLACEHOLDER: &str = "${CLAUDE_CONFIG_DIR}";
const FOLDER: &str = "hooks";
/// Where a script from any other place in the person's home goes.
const OTHER_SCRIPTS: &str = "hooks/.home";
/// A larger file is a compiled program, and probably for another system.
const SCRIPT_BYTES_MAX: u64 = 1 << 20;
const SCRIPT_EXTENSIONS: [&str; 9] = ["sh", "bash", "zsh", "py", "js", "mjs", "ts", "rb", "pl"];
/// What asks for permission in place of a guard whose matcher is no list of tools.
const ACTING_TOOLS: [&str; 5] = ["Bash", "Edit", "Write", "NotebookEdit", "WebFetch"];

/// The person's directories on their own machine.
pub(super) struct Places {
    pub(super) home: PathBuf,
    pub(super) settings_dir: PathBuf,
}

#[derive(Default)]
pub(super) struct Carried {
    /// The scripts outside the folder of hooks, each with its path in the private home.
    pub(super) scripts: Vec<(PathBuf, String)>,
    pub(super) left_out: Vec<String>,
}

impl Places {
    /// Points the hooks in `settings` at the private home, and removes those that cannot travel.
    pub(super) fn carry(&self, settings: &mut Value) -> Carried {
        let (mut carried, mut unguarded) = (Carried::default(), Vec::new());
        for (event, groups) in settings.get_mut("hooks").and_then(Value::as_object_mut).into_iter().flatten()
        {
            for group in groups.as_array_mut().into_iter().flatten() {
                let guarded =
                    if event == "PreToolUse" { tools_of(group["matcher"].text()) } else { Vec::new() };
                let Some(handlers) = group.get_mut("hooks").and_then(Value::as_array_mut) else { continue };
                handlers.retain_mut(|handler| {
                    let Err(path) = self.carry_handler(handler, &mut carried) else { return true };
                    let instead = if guarded.is_empty() {
                        String::new()
                    } else {
                        format!("; {} will ask for permission", guarded.join(", "))
                    };
                    carried.left_out.push(format!(
                        "a {} hook (it needs {path}, which cannot be sent{instead})",
                        event.escape_debug()
                    ));
                    unguarded.extend(guarded.iter().cloned());
                    false
                });
            }
        }
        if let Some(Err(path)) =
            settings.get_mut("statusLine").map(|line| self.carry_handler(line, &mut carried))
        {
            carried.left_out.push(format!("the status line (it needs {path}, which cannot be sent)"));
            settings.as_object_mut().map(|settings| settings.remove("statusLine"));
        }
        if !unguarded.is_empty() {
            crate::home::json::append_nested(settings, &["permissions", "ask"], unguarded);
        }
        carried
    }

    /// Fails with the first path that cannot travel.
    fn carry_handler(&self, handler: &mut Value, carried: &mut Carried) -> Result<(), String> {
        let Some(mut rest) = handler["command"].as_str() else { return Ok(()) };
        let (mut command, mut scripts) = (String::new(), Vec::new());
        while let Some(first) = rest.chars().next() {
            let begins_word =
                command.chars().next_back().is_none_or(|before| is_separator(before) || before == '=');
            let Some((base, below)) = self.strip_directory(rest).filter(|_| begins_word) else {
                command.push(first);
                rest = &rest[first.len_utf8()..];
                continue;
            };
            let (name, after) = below.split_at(below.find(is_separator).unwrap_or(below.len()));
            let (path, written) = (base.join(name), &rest[..rest.len() - after.len()]);
            let is_output = command.trim_end_matches([' ', '"', '\'']).ends_with('>');
            let in_settings = path.strip_prefix(&self.settings_dir).ok().filter(|_| !name.contains(".."));
            let target = match in_settings {
                Some(inner) if is_output || (inner.starts_with(FOLDER) && is_sent(&path)) => {
                    inner.display().to_string()
                }
                // The host has a home too.
                None if is_output => String::new(),
                _ => {
                    let found = self
                        .script_with_imports(&path)
                        .ok_or_else(|| transcript_text::sanitize(written, 200))?;
                    scripts.extend(found.iter().cloned());
                    found[0].1.clone()
                }
            };
            // `"$HOME"/x` has closed a quote that was opened before the path.
            let quote = if written.contains('"') { "\"" } else { "" };
            command += &if target.is_empty() {
                format!("$HOME{quote}/{name}")
            } else {
                format!("{PLACEHOLDER}{quote}/{target}")
            };
            rest = after;
        }
        handler["command"] = command.into();
        carried.scripts.extend(scripts);
        Ok(())
    }

    /// The script at `path`, and the scripts beside it whose names it mentions. Each comes with its path in the private home.
    pub(super) fn script_with_imports(&self, path: &Path) -> Option<Vec<(PathBuf, String)>> {
        let (folder, mut found, mut read) = (path.parent()?, vec![path.to_owned()], 0);
        let siblings: Vec<_> = files::list_names(folder)
            .iter()
            .map(|name| folder.join(name))
            .filter(|file| has_script_extension(file) && is_script(file))
            .collect();
        if !is_script(path) || path.to_string_lossy().contains("..") {
            return None;
        }
        while let Some(script) = found.get(read) {
            let text = String::from_utf8_lossy(&files::read_limited(script)?).into_owned();
            let is_import = |line: &&str| {
                ["import", "require", "source ", ". ", "dirname"].iter().any(|word| line.contains(word))
            };
            let words: Vec<_> = text
                .lines()
                .filter(is_import)
                .flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && !"-_".contains(c)))
                .collect();
            let imported = siblings.iter().filter(|file| {
                !found.contains(file)
                    && words.iter().any(|word| file.file_stem().is_some_and(|stem| stem == *word))
            });
            found.extend(imported.cloned().collect::<Vec<_>>());
            read += 1;
        }
        let with_target = |file: PathBuf| {
            let inner =
                file.strip_prefix(&self.home).or_else(|_| file.strip_prefix(&self.settings_dir)).ok()?;
            let target = format!("{OTHER_SCRIPTS}/{}", inner.display());
            Some((file, target))
        };
        found.into_iter().map(with_target).collect()
    }

    /// The path that `word` names, if it is in the person's directories.
    pub(super) fn in_home(&self, word: &str) -> Option<PathBuf> {
        self.strip_directory(word).map(|(base, below)| base.join(below))
    }

    /// The person's directory that `text` begins with, and what follows it.
    fn strip_directory<'a>(&self, text: &'a str) -> Option<(&Path, &'a str)> {
        let (home, settings_dir) = (self.home.to_string_lossy(), self.settings_dir.to_string_lossy());
        let of_home = ["~", "$HOME", "${HOME}", &*home].map(|name| (name, &self.home));
        let of_settings =
            ["$CLAUDE_CONFIG_DIR", PLACEHOLDER, &*settings_dir].map(|name| (name, &self.settings_dir));
        of_settings.into_iter().chain(of_home).find_map(|(name, dir)| {
            let rest = text.strip_prefix(name)?;
            Some((dir.as_path(), rest.strip_prefix('/').or_else(|| rest.strip_prefix("\"/"))?))
        })
    }
}

fn is_separator(c: char) -> bool {
    c.is_whitespace() || "\"';&|<>()`".contains(c)
}

fn is_sent(path: &Path) -> bool {
    path.exists() && !secret::is_credential_file(&path.to_string_lossy())
}

pub fn has_script_extension(path: &Path) -> bool {
    path.extension().is_some_and(|extension| SCRIPT_EXTENSIONS.iter().any(|known| extension == *known))
}

fn is_script(path: &Path) -> bool {
    let has_extension = has_script_extension(path);
    let is_runnable = |file: std::fs::Metadata| {
        file.is_file()
            && file.len() <= SCRIPT_BYTES_MAX
            && (has_extension || file.permissions().mode() & 0o100 != 0)
    };
    is_sent(path) && path.metadata().is_ok_and(is_runnable)
}

/// The tools that a hook's matcher stands for.
pub(crate) fn tools_of(matcher: &str) -> Vec<String> {
    let is_name =
        |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
    match matcher.split('|').all(is_name) {
        true => matcher.split('|').map(Into::into).collect(),
        false => ACTING_TOOLS.map(Into::into).into(),
    }
}
