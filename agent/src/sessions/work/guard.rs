//! Shows a guarded session the coding agent's settings as a trusted commit has them (rule G5).
//!
//! A path that differs is *masked*: the tree has the trusted file, or none, while git keeps the branch's and sees no change. The list
//! of masked paths is in `.git/info/exclude`, so it moves with a checkpoint. It is written first and removed last.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Component, Path, PathBuf};

use data_encoding::HEXLOWER;
use stratavore_adapter::{Home, has_script_extension, hook_paths};
use stratavore_checkpoint::MASK_MARK;

use super::git::{Git, bytes_of, output_of, path_of, rule_for, text_of};

/// Files and folders that coding agents read by themselves, at any depth.
const SETTINGS: &str = ".claude .claude-plugin CLAUDE.md CLAUDE.local.md .mcp.json .agents AGENTS.md AGENTS.override.md .codex \
    .opencode opencode.json opencode.jsonc CONTEXT.md .gemini GEMINI.md .cursor .cursorrules .goosehints .kiro";
/// A file with this suffix replaces the branch's version of a masked one at the next commit.
pub(super) const PROPOSED: &str = ".proposed";
const LINK_MODE: &str = "120000";
const SUBMODULE_MODE: &str = "160000";

/// By path, the mode and the id.
type Files = BTreeMap<PathBuf, (String, String)>;

#[derive(Debug)]
pub(super) struct Guard<'a> {
    git: Git<'a>,
    trusted: Files,
    /// What the trusted settings link to or import, and the scripts that deciding hooks call.
    included: BTreeSet<PathBuf>,
}

impl<'a> Guard<'a> {
    /// `home` has the person's settings, as this run has installed them.
    pub(super) fn new(git: Git<'a>, commit: &str, home: &Path) -> io::Result<Self> {
        let trusted = files(git.entries("ls-tree -rz", &[commit])?, 2);
        let included = hook_scripts(git, &trusted, home)?;
        let (mut guard, mut read) = (Self { git, trusted, included }, BTreeSet::new());
        loop {
            let mut found = Vec::new();
            for (path, (mode, id)) in &guard.trusted {
                let may_include =
                    mode == LINK_MODE || (mode != SUBMODULE_MODE && bytes_of(path).ends_with(b".md"));
                if may_include && guard.covers(path) && read.insert(path.clone()) {
                    found.extend(included_by(path, &git.run("cat-file blob", &[id])?, mode == LINK_MODE));
                }
            }
            if found.is_empty() {
                return Ok(guard);
            }
            guard.included.extend(found);
        }
    }

    pub(super) fn covers(&self, path: &Path) -> bool {
        // A link in place of a folder would lead an import elsewhere.
        let is_included = |included: &PathBuf| path.starts_with(included) || included.starts_with(path);
        is_agent_setting(path) || self.included.iter().any(is_included)
    }

    /// Settles conflicts in settings for the incoming side, since the model may not read it. Returns those paths.
    pub(super) fn take_incoming(&self) -> io::Result<Vec<PathBuf>> {
        let mut stages = self.git.entries("ls-files -zu", &[])?;
        stages.retain(|(path, _)| self.covers(path));
        let mut paths = Vec::from_iter(stages.iter().map(|(path, _)| path.clone()));
        paths.dedup();
        stages.retain(|(_, words)| words.last().is_some_and(|stage| stage == "3"));
        let incoming = files(stages, 1);
        self.git.with_paths("update-index -z --force-remove --stdin", &paths)?;
        incoming.iter().try_for_each(|(path, (mode, id))| stage(self.git, path, mode, id))?;
        write(self.git, &paths, &incoming, true).map(|()| paths)
    }

    /// Returns the masked paths. Call it only while no program runs.
    pub(super) fn mask(&self) -> io::Result<Vec<PathBuf>> {
        let git = self.git;
        self.take_incoming()?;
        unmask(git)?;
        let index = files(git.entries("ls-files -zs", &[])?, 1);
        let differs = |path: &&PathBuf| index.get(*path) != self.trusted.get(*path) && self.covers(path);
        let paths = BTreeSet::from_iter(index.keys().chain(self.trusted.keys()).filter(differs).cloned());
        let paths = Vec::from_iter(paths);
        if paths.is_empty() {
            return Ok(paths);
        }
        // What is not staged is the session's own work.
        for path in
            git.paths("ls-files -zmo --exclude-standard", &[])?.iter().filter(|path| paths.contains(path))
        {
            if is_plain_file(git, path) {
                fs::rename(git.0.join(path), git.0.join(proposal_for(path)))?;
            }
        }
        git.set_excluded(
            &[git.excluded(), paths.iter().flat_map(|path| lines_for(path)).collect()].concat(),
        )?;
        git.with_paths("update-index -z --skip-worktree --stdin", &among(&paths, &index))?;
        write(git, &paths, &self.trusted, false).map(|()| paths)
    }
}

pub(crate) fn is_agent_setting(path: &Path) -> bool {
    path.iter().any(|part| SETTINGS.split(' ').any(|name| part == name))
}

/// The scripts of the trusted commit that the person's hooks or its own call.
fn hook_scripts(git: Git<'_>, trusted: &Files, home: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let mut paths = Home::installed_hook_paths(home);
    for (path, (mode, id)) in trusted {
        let is_definition =
            [".claude/skills", ".claude/commands", ".claude/agents"].iter().any(|dir| path.starts_with(dir))
                && bytes_of(path).ends_with(b".md");
        if mode != SUBMODULE_MODE && (is_definition || path == Path::new(".claude/settings.json")) {
            paths.extend(hook_paths(git.run("cat-file blob", &[id])?.as_bytes()));
        }
    }
    paths.retain(|path| {
        trusted.get(path).is_some_and(|(mode, _)| mode == "100755" || has_script_extension(path))
    });
    Ok(BTreeSet::from_iter(paths))
}

/// The target of a link, or the Markdown files that a text imports with `@PATH`.
fn included_by(path: &Path, text: &str, is_link: bool) -> Vec<PathBuf> {
    let imports =
        text.split_whitespace().filter_map(|word| word.strip_prefix('@')?.get(..word.rfind(".md")? + 2));
    let resolve = |name: &str| {
        let mut target = path.parent()?.to_owned();
        for part in Path::new(name).components() {
            match part {
                Component::Normal(name) => target.push(name),
                Component::ParentDir => target.pop().then_some(())?,
                Component::CurDir => {}
                _ => return None,
            }
        }
        target.file_name().is_some().then_some(target)
    };
    if is_link { Vec::from_iter(resolve(text)) } else { imports.filter_map(resolve).collect() }
}

fn files(entries: Vec<(PathBuf, Vec<String>)>, id_at: usize) -> Files {
    let file =
        |(path, words): (_, Vec<String>)| Some((path, (words.first()?.clone(), words.get(id_at)?.clone())));
    entries.into_iter().filter_map(file).collect()
}

fn among(paths: &[PathBuf], files: &Files) -> Vec<PathBuf> {
    paths.iter().filter(|path| files.contains_key(*path)).cloned().collect()
}

fn lines_for(path: &Path) -> [String; 2] {
    [format!("{MASK_MARK}{}", HEXLOWER.encode(bytes_of(path))), rule_for(path)]
}

pub(super) fn proposal_for(path: &Path) -> PathBuf {
    path_of(&[bytes_of(path), PROPOSED.as_bytes()].concat())
}

pub(super) fn masked(git: Git<'_>) -> Vec<PathBuf> {
    let decode = |line: &String| HEXLOWER.decode(line.strip_prefix(MASK_MARK)?.as_bytes()).ok();
    git.excluded().iter().filter_map(decode).map(|bytes| path_of(&bytes)).collect()
}

/// Gives the tree the branch's own files back.
pub(crate) fn unmask(git: Git<'_>) -> io::Result<()> {
    let paths = masked(git);
    if paths.is_empty() {
        return Ok(());
    }
    stage_proposals(git)?;
    let index = files(git.entries("ls-files -zs", &[])?, 1);
    write(git, &paths, &index, true)?;
    git.with_paths("update-index -z --no-skip-worktree --stdin", &among(&paths, &index))?;
    git.run("update-index -q --unmerged --refresh", &[]).ok();
    let (mut lines, mut is_rule) = (git.excluded(), false);
    lines.retain(|line| !std::mem::replace(&mut is_rule, line.starts_with(MASK_MARK)) && !is_rule);
    git.set_excluded(&lines)
}

pub(super) fn stage_proposals(git: Git<'_>) -> io::Result<()> {
    for path in masked(git).into_iter().filter(|path| is_plain_file(git, &proposal_for(path))) {
        let file = git.0.join(proposal_for(&path));
        let id = text_of(git.command("hash-object -w --path").arg(&path).arg(&file), b"")?;
        let is_program =
            |file: &Path| file.metadata().is_ok_and(|found| found.permissions().mode() & 0o100 != 0);
        stage(
            git,
            &path,
            if is_program(&file) || is_program(&git.0.join(&path)) { "100755" } else { "100644" },
            &id,
        )?;
        git.with_paths("update-index -z --skip-worktree --stdin", &[path])?;
        fs::remove_file(file)?;
    }
    Ok(())
}

fn stage(git: Git<'_>, path: &Path, mode: &str, id: &str) -> io::Result<()> {
    let record = [format!("{mode} {id}\t").as_bytes(), bytes_of(path), b"\0"].concat();
    output_of(&mut git.command("update-index -z --index-info"), &record).map(drop)
}

/// Whether no link and no file stands in place of one of the path's folders.
fn is_reachable(git: Git<'_>, path: &Path) -> bool {
    let is_in_the_way = |dir: &Path| git.0.join(dir).symlink_metadata().is_ok_and(|found| !found.is_dir());
    path.components().all(|part| matches!(part, Component::Normal(_)))
        && !path.ancestors().skip(1).any(is_in_the_way)
}

fn is_plain_file(git: Git<'_>, path: &Path) -> bool {
    is_reachable(git, path) && git.0.join(path).symlink_metadata().is_ok_and(|found| found.is_file())
}

/// Makes these paths of the tree what `files` says. The attributes that choose filters are the branch's, so trusted files get none.
fn write(git: Git<'_>, paths: &[PathBuf], files: &Files, uses_filters: bool) -> io::Result<()> {
    for file in paths.iter().filter(|path| is_reachable(git, path)).map(|path| git.0.join(path)) {
        match file.symlink_metadata() {
            Ok(found) if found.is_dir() => fs::remove_dir_all(file)?,
            Ok(_) => fs::remove_file(file)?,
            Err(_) => {}
        }
    }
    for path in paths.iter().filter(|path| is_reachable(git, path)) {
        let (Some((mode, id)), file) = (files.get(path), git.0.join(path)) else { continue };
        file.parent().map_or(Ok(()), fs::create_dir_all)?;
        let raw = || output_of(git.command("cat-file blob").arg(id), b"");
        match mode.as_str() {
            SUBMODULE_MODE => fs::create_dir(file)?,
            LINK_MODE => symlink(path_of(&raw()?), file)?,
            _ => {
                let filtered = || output_of(git.command("cat-file --filters --path").arg(path).arg(id), b"");
                fs::write(&file, if uses_filters { filtered()? } else { raw()? })?;
                fs::set_permissions(
                    file,
                    Permissions::from_mode(if mode == "100755" { 0o755 } else { 0o644 }),
                )?;
            }
        }
    }
    Ok(())
}
