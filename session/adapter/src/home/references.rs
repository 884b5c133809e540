//! Sends along the files that instructions and settings refer to, and points the references at their place in the private home.

use std::ops::Range;
use std::path::{Path, PathBuf};

use super::hooks::{PLACEHOLDER, Places};
use super::{CARRIED, Collector, SETTINGS, decode_text, json, toml};
use crate::transcript_text::LenientJson;

/// Claude Code follows imports this deep.
const IMPORT_DEPTH_MAX: usize = 5;

/// Where the paths of a Markdown text's `@path` imports are. Code is no import.
pub(super) fn imports(text: &str) -> impl Iterator<Item = Range<usize>> {
    let (mut offset, mut in_fence, mut found) = (0, false, Vec::new());
    for line in text.split_inclusive('\n') {
        in_fence ^= ["```", "~~~"].iter().any(|fence| line.trim_start().starts_with(fence));
        let mut in_code = in_fence;
        for piece in line.split_inclusive(char::is_whitespace) {
            if !in_code && piece.starts_with('@') {
                found.push(offset + 1..offset + piece.split('#').next().unwrap_or(piece).trim_end().len());
            }
            in_code ^= !in_fence && piece.matches('`').count() % 2 == 1;
            offset += piece.len();
        }
    }
    found.into_iter()
}

impl Places {
    /// The file that `written` names, as seen from `dir`.
    pub(super) fn resolve(&self, dir: &Path, written: &str) -> Option<PathBuf> {
        let path =
            written.strip_prefix("~/").map_or_else(|| dir.join(written), |inner| self.home.join(inner));
        Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?)).filter(|path| path.is_file())
    }
}

impl Collector {
    /// Sends `source`, and returns its path in the private home.
    fn carry_file(&mut self, places: &Places, source: &Path) -> Option<String> {
        let below =
            |dir: &Path| Some(source.strip_prefix(dir.canonicalize().ok()?).ok()?.to_str()?.to_owned());
        if let Some(path) = below(&places.settings_dir).filter(|path| self.home.files.contains_key(path)) {
            return Some(path);
        }
        let path = format!("{CARRIED}/home/{}", below(&places.home).or_else(|| below(Path::new("/")))?);
        if !self.home.files.contains_key(&path) {
            self.visit(source, &path);
        }
        self.home.files.contains_key(&path).then_some(path)
    }

    fn text_of(&self, path: &str) -> Option<String> {
        self.home.files.get(path).map(|file| decode_text(&file.bytes))
    }

    /// Follows the imports of `CLAUDE.md` and of the rules.
    pub(super) fn carry_imports(&mut self, places: &Places) {
        let is_instruction =
            |path: &&String| *path == "CLAUDE.md" || (path.starts_with("rules/") && path.ends_with(".md"));
        let mut to_visit: Vec<_> = self
            .home
            .files
            .keys()
            .filter(is_instruction)
            .map(|path| (places.settings_dir.join(path), path.clone(), 0))
            .collect();
        let mut seen: std::collections::BTreeSet<_> =
            to_visit.iter().map(|(_, path, _)| path.clone()).collect();
        while let Some((source, path, depth)) = to_visit.pop() {
            let (Some(mut text), Ok(source)) = (self.text_of(&path), source.canonicalize()) else { continue };
            let mut has_changed = false;
            for range in imports(&text).collect::<Vec<_>>().into_iter().rev() {
                let Some(imported) = places.resolve(source.parent().unwrap_or(&source), &text[range.clone()])
                else {
                    continue;
                };
                let Some(target) = self.carry_file(places, &imported) else { continue };
                text.replace_range(range, &format!("./{}{target}", "../".repeat(path.matches('/').count())));
                has_changed = true;
                to_visit.extend((depth + 1 < IMPORT_DEPTH_MAX && seen.insert(target.clone())).then_some((
                    imported,
                    target,
                    depth + 1,
                )));
            }
            if has_changed {
                self.replace(&path, text);
            }
        }
    }

    /// Sends the files that Codex's configuration names. It does not start without them.
    pub(super) fn carry_configured_files(&mut self, places: &Places) {
        for path in self
            .home
            .files
            .keys()
            .filter(|path| path.ends_with("config.toml") && !path.contains('/'))
            .cloned()
            .collect::<Vec<_>>()
        {
            let mut carry =
                |written: &str| self.carry_file(places, &places.resolve(&places.settings_dir, written)?);
            let text = crate::files::read_limited(&places.settings_dir.join(&path))
                .and_then(|bytes| toml::without_credentials(&decode_text(&bytes), &mut Vec::new()));
            if let Some(text) = text.and_then(|text| toml::with_file_paths(&text, &mut carry)) {
                self.replace(&path, text);
            }
        }
    }

    /// Rewrites `~/.claude/skills/…` and the like in instructions, scripts and permission rules.
    pub(super) fn point_at_private_home(&mut self, places: &Places) {
        let folders: std::collections::BTreeSet<_> =
            self.home.files.keys().filter_map(|path| Some(path.split_once('/')?.0.to_owned())).collect();
        let mut spellings = vec![places.settings_dir.display().to_string()];
        if let Ok(inner) = places.settings_dir.strip_prefix(&places.home) {
            spellings.extend(["~", "$HOME", "${HOME}"].map(|home| format!("{home}/{}", inner.display())));
        }
        let pairs: Vec<_> = spellings
            .iter()
            .flat_map(|dir| {
                folders
                    .iter()
                    .map(move |folder| (format!("{dir}/{folder}/"), format!("{PLACEHOLDER}/{folder}/")))
            })
            .collect();
        let rewrite = |text: &str| {
            pairs
                .iter()
                .any(|(old, _)| text.contains(old))
                .then(|| pairs.iter().fold(text.to_owned(), |text, (old, new)| text.replace(old, new)))
        };

        let texts = self.home.files.iter().filter(|(path, _)| {
            *path != SETTINGS && *path != super::claude::STATE && !path.starts_with(super::claude::MEMORY)
        });
        let changed: Vec<_> = texts
            .filter_map(|(path, file)| Some((path.clone(), rewrite(str::from_utf8(&file.bytes).ok()?)?)))
            .collect();
        changed.into_iter().for_each(|(path, text)| self.replace(&path, text));

        let Some(mut settings) = self.text_of(SETTINGS).and_then(|text| json::parse(text.as_bytes())) else {
            return;
        };
        for list in ["allow", "ask", "deny"] {
            let commands = settings["permissions"][list]
                .list()
                .iter()
                .map(LenientJson::text)
                .filter(|rule| rule.starts_with("Bash("));
            let rules: Vec<_> = commands.filter_map(rewrite).collect();
            json::append_nested(&mut settings, &["permissions", list], rules);
        }
        self.replace(SETTINGS, format!("{settings:#}\n"));
    }
}
