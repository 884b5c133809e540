//! Runs git with the repository's own configuration, so its filters apply. Call it only with the rights of the session (rule X6).

use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use stratavore_journal::publishing::Author;

const OVERRIDES: [&str; 7] = [
    // The hooks of a commit run apart from git, with a time limit.
    "core.hooksPath=/dev/null",
    // No daemon is started, here and in the last two.
    "core.fsmonitor=false",
    // The leader signs.
    "commit.gpgSign=false",
    // Git would make up an author from the host's name.
    "user.useConfigOnly=true",
    // The model is to see each conflict.
    "rerere.enabled=false",
    "gc.auto=0",
    "maintenance.auto=false",
];
/// That of nobody. A sandbox configures git with it.
const NO_ADDRESS: &str = "stratavore@noreply.invalid";
const EXCLUDE_FILE: &str = ".git/info/exclude";

/// The repository at the top of a tree. In each method, `words` are arguments that are separated by spaces.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Git<'a>(pub(crate) &'a Path);

impl Git<'_> {
    pub(super) fn command(self, words: &str) -> Command {
        let mut command = Command::new("git");
        command.current_dir(self.0).env("GIT_DIR", self.0.join(".git")).env("GIT_WORK_TREE", self.0);
        command.env("GIT_TERMINAL_PROMPT", "0").env("GIT_NO_REPLACE_OBJECTS", "1").env("LC_ALL", "C");
        // Grafts would give commits other parents, and so move the base.
        command.env("GIT_GRAFT_FILE", "/dev/null/none");
        command.args(OVERRIDES.iter().flat_map(|setting| ["-c", setting])).args(words.split(' '));
        command
    }

    /// Returns the output without its last line end.
    pub(crate) fn run(self, words: &str, more: &[&str]) -> io::Result<String> {
        text_of(self.command(words).args(more), b"")
    }

    pub(crate) fn import_pack(self, pack: std::fs::File) -> io::Result<()> {
        let output = self.command("index-pack --stdin").stdin(pack).output()?;
        let said = || String::from_utf8_lossy(&output.stderr).replace('\n', " ");
        output
            .status
            .success()
            .then_some(())
            .ok_or_else(|| io::Error::other(format!("git cannot read the commits: {:.300}", said())))
    }

    /// Like [`Self::run`], for a command that needs an author.
    pub(super) fn run_as_author(self, words: &str, more: &[&str]) -> io::Result<String> {
        self.run_as(None, words, more)
    }

    pub(super) fn has_identity(self, role: &str) -> bool {
        self.run("var", &[&format!("GIT_{role}_IDENT")]).is_ok_and(|identity| !identity.contains(NO_ADDRESS))
    }

    /// `fallback` is the author unless git is configured with one.
    pub(super) fn run_as(self, fallback: Option<&Author>, words: &str, more: &[&str]) -> io::Result<String> {
        let mut command = self.command(words);
        for role in ["AUTHOR", "COMMITTER"] {
            if !self.has_identity(role) {
                command.env(format!("GIT_{role}_NAME"), fallback.map_or("Stratavore", |author| &author.name));
                command.env(format!("GIT_{role}_EMAIL"), fallback.map_or(NO_ADDRESS, |author| &author.email));
            }
        }
        text_of(command.args(more), b"")
    }

    /// For a command with `-z`.
    pub(super) fn paths(self, words: &str, more: &[&str]) -> io::Result<Vec<PathBuf>> {
        output_of(self.command(words).args(more), b"").map(|output| split(&output))
    }

    /// For a command with `-z --stdin`.
    pub(super) fn with_paths(self, words: &str, paths: &[PathBuf]) -> io::Result<Vec<u8>> {
        if paths.is_empty() { Ok(Vec::new()) } else { output_of(&mut self.command(words), &join(paths)) }
    }

    /// For a listing whose records are words, a tab and a path.
    pub(super) fn entries(self, words: &str, more: &[&str]) -> io::Result<Vec<(PathBuf, Vec<String>)>> {
        let parse = |record: &PathBuf| {
            let mut parts = bytes_of(record).splitn(2, |byte| *byte == b'\t');
            let words = String::from_utf8_lossy(parts.next()?).split(' ').map(Into::into).collect();
            Some((path_of(parts.next()?), words))
        };
        Ok(self.paths(words, more)?.iter().filter_map(parse).collect())
    }

    pub(crate) fn commit_of(self, name: &str) -> Option<String> {
        self.run("rev-parse -q --verify", &[&format!("{name}^{{commit}}")]).ok()
    }

    pub(super) fn is_ancestor(self, older: &str, newer: &str) -> bool {
        self.run("merge-base --is-ancestor", &[older, newer]).is_ok()
    }

    /// A file as `commit` has it. Links are followed within that commit.
    pub(crate) fn file(self, commit: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        let mut command = self.command("cat-file --batch=%(objecttype) --follow-symlinks");
        let output = output_of(&mut command, format!("{commit}:{path}\n").as_bytes())?;
        Ok(output.strip_prefix(b"blob\n").and_then(|rest| rest.strip_suffix(b"\n")).map(Into::into))
    }

    /// The lines of `.git/info/exclude`, which checkpoints keep.
    pub(super) fn excluded(self) -> Vec<String> {
        let content = std::fs::read(self.0.join(EXCLUDE_FILE)).unwrap_or_default();
        String::from_utf8_lossy(&content).lines().map(Into::into).collect()
    }

    pub(super) fn set_excluded(self, lines: &[String]) -> io::Result<()> {
        let (file, new) = (self.0.join(EXCLUDE_FILE), self.0.join(EXCLUDE_FILE).with_extension("new"));
        std::fs::create_dir_all(self.0.join(".git/info"))?;
        std::fs::write(&new, lines.join("\n") + "\n").and_then(|()| std::fs::rename(new, file))
    }

    /// Ignores one path, without a change to the repository's own rules.
    pub(crate) fn ignore(self, path: &Path) -> io::Result<()> {
        self.exclude([rule_for(path)])
    }

    pub(super) fn exclude(self, more: impl IntoIterator<Item = String>) -> io::Result<()> {
        let known = self.excluded();
        let new = Vec::from_iter(more.into_iter().filter(|line| !known.contains(line)));
        if new.is_empty() { Ok(()) } else { self.set_excluded(&[known, new].concat()) }
    }
}

/// The ignore rule for one path.
pub(super) fn rule_for(path: &Path) -> String {
    let escape = |c: char| match c {
        '*' | '?' | '[' | '\\' | ' ' => format!("\\{c}"),
        '\n' | '\r' | char::REPLACEMENT_CHARACTER => "?".into(),
        _ => c.into(),
    };
    format!("/{}", path.to_string_lossy().chars().map(escape).collect::<String>())
}

pub(super) fn output_of(command: &mut Command, input: &[u8]) -> io::Result<Vec<u8>> {
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = child.map_err(|error| io::Error::other(format!("git cannot be run: {error}")))?;
    let stdin = child.stdin.take().filter(|_| !input.is_empty());
    let output = std::thread::scope(|scope| {
        if let Some(mut stdin) = stdin {
            scope.spawn(move || stdin.write_all(input));
        }
        child.wait_with_output()
    })?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let verb = command.get_args().nth(2 * OVERRIDES.len()).unwrap_or_default().display();
    let said = Vec::from_iter(String::from_utf8_lossy(&output.stderr).split_whitespace()).join(" ");
    Err(io::Error::other(format!("`git {verb}` has failed ({}): {said:.300}", output.status)))
}

pub(super) fn text_of(command: &mut Command, input: &[u8]) -> io::Result<String> {
    Ok(String::from_utf8_lossy(output_of(command, input)?.trim_ascii_end()).into())
}

pub(super) fn split(output: &[u8]) -> Vec<PathBuf> {
    output.split(|byte| *byte == 0).filter(|record| !record.is_empty()).map(path_of).collect()
}

/// The opposite of [`split`].
pub(super) fn join<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> Vec<u8> {
    paths.into_iter().flat_map(|path| bytes_of(path).iter().copied().chain([0])).collect()
}

pub(super) fn path_of(bytes: &[u8]) -> PathBuf {
    OsStr::from_bytes(bytes).into()
}

pub(super) fn bytes_of(path: &Path) -> &[u8] {
    path.as_os_str().as_bytes()
}

/// Names for a message. A stranger may have chosen them, so they are short and on one line.
pub(super) fn names(paths: &[PathBuf]) -> String {
    const NAMED_MAX: usize = 20;
    let named = paths.iter().take(NAMED_MAX).map(|path| {
        let name = path.to_string_lossy().replace(char::is_control, "?");
        name[..name.floor_char_boundary(120)].to_owned()
    });
    let rest = (paths.len() > NAMED_MAX).then(|| format!("and {} more", paths.len() - NAMED_MAX));
    Vec::from_iter(named.chain(rest)).join(", ")
}
