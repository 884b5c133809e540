//! What the tasks of a sequence are meant to change. It knows nothing of commits, or of how the product moves them.

use std::collections::BTreeMap;

/// Contents by path.
pub(super) type Files = BTreeMap<String, String>;

/// Each task has a section in this file, so far from the others that their lines never conflict.
pub(super) const SHARED: &str = "src/shared";

pub(super) fn first_files(tasks: usize) -> Files {
    let sections = (0..tasks).map(|at| format!("section-{at}\nand\nsome\nlines\nof-{at}\n"));
    [
        (".stratavore.yaml", "checks: {commands: [sh check], rounds: 1}\n".into()),
        ("check", "! grep -r BAD src\n".into()),
        (SHARED, sections.collect()),
    ]
    .map(|(path, text)| (path.into(), text))
    .into()
}

/// No two files are alike, or git would take the removal of one and the addition of another for a rename.
pub(super) fn line_of(path: &str, word: &str) -> String {
    format!("{word} in {path}")
}

#[derive(Debug, Clone)]
pub(super) enum Edit {
    Write {
        path: String,
        line: String,
    },
    Remove {
        path: String,
    },
    /// An insertion shows if it is made twice.
    AddLine {
        section: usize,
        line: String,
    },
    RemoveLine {
        line: String,
    },
}

impl Edit {
    pub(super) fn write(path: &str, word: &str) -> Self {
        Self::Write { path: format!("src/{path}"), line: line_of(path, word) }
    }

    pub(super) fn remove(path: &str) -> Self {
        Self::Remove { path: format!("src/{path}") }
    }

    fn command(&self) -> String {
        match self {
            Self::Write { path, line } => format!("echo {line} >{path}"),
            Self::Remove { path } => format!("rm -f {path}"),
            Self::AddLine { section, line } => format!("sed -i '/^section-{section}$/a {line}' {SHARED}"),
            Self::RemoveLine { line } => format!("sed -i '/^{line}$/d' {SHARED}"),
        }
    }
}

/// For the scripted agent.
pub(super) fn script(edits: &[Edit]) -> String {
    format!("run: {}", Vec::from_iter(edits.iter().map(Edit::command)).join("; "))
}

pub(super) fn edited(mut files: Files, edits: &[Edit]) -> Files {
    for edit in edits {
        match edit {
            Edit::Write { path, line } => _ = files.insert(path.clone(), format!("{line}\n")),
            Edit::Remove { path } => _ = files.remove(path),
            Edit::AddLine { section, line } => {
                let heading = format!("section-{section}\n");
                files.insert(SHARED.into(), files[SHARED].replace(&heading, &format!("{heading}{line}\n")));
            }
            Edit::RemoveLine { line } => {
                files.insert(SHARED.into(), files[SHARED].replace(&format!("\n{line}\n"), "\n"));
            }
        }
    }
    files
}

#[derive(Debug, Default)]
pub(super) struct Task {
    pub(super) name: String,
    /// Of its pull request.
    pub(super) number: u64,
    pub(super) branch: String,
    pub(super) is_open: bool,
    /// The open task that it builds on.
    pub(super) parent: Option<usize>,
    pub(super) edits: Vec<Edit>,
    /// The messages of the commits that a person has pushed to it.
    pub(super) persons_commits: Vec<String>,
    /// The commit of the target with which it has reached the bottom.
    pub(super) needed_commit: Option<String>,
}
