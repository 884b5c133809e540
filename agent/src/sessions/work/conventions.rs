//! Tells the model how its work is published, and what the repository's pull requests and commits look like.

use std::path::Path;

use stratavore_adapter::mail::{NOTICE_MARK, quoted};
use stratavore_adapter::{Kind, Mode, Start};
use stratavore_journal::publishing::{FORGE_DIR, STATEMENT_FILE};

use super::git::Git;
use super::{Purpose, Work};

const TEMPLATE_DIRS: [&str; 6] = [".", ".gitea/", ".forgejo/", ".github/", ".gitlab/", "docs/"];
/// Of a file, or of a directory with several.
const TEMPLATE_NAMES: [&str; 2] = ["pull_request_template", "merge_request_templates"];
const TEMPLATE_CHARS_MAX: usize = 6000;
const SCRATCH_ADVICE: &str = "Keep scratch files, such as one-off scripts, logs and backups, in /tmp: every file in the repository \
    that git does not ignore is committed.";
const FIELDS: &str = r#"- "kind": "change", "answer" (no change is wanted), "question" (you need an answer; ask in your last message) or "review"
- "title", "description": of the pull request. The description is Markdown about the whole diff as it is now, and not about this turn. State it again whenever it no longer fits.
- "commit_message": for what you leave uncommitted
- "closes_issue": false if the change settles only a part of the issue
- "replies": [{"thread": NUMBER, "body": "…", "resolve": true}], in review threads. Resolve only what you have dealt with.
- "comments": [{"path": "…", "line": 9, "start_line": 3, "body": "…"}], on lines of somebody's diff that you review
- "screenshots": the paths of up to four images that reviewers should see. Keep them outside the repository.
- "rerun_ci": true if CI has failed by chance, and should only run again"#;

impl Work {
    /// Tells the model about the forge's files, or about the commit that `pull` makes.
    pub(in crate::sessions) fn add_notices(&self, start: &mut Start) {
        name_forge_files(start);
        if self.publishing.is_none() && Path::new(FORGE_DIR).join("README.md").is_file() {
            start.add_instructions(&describe_forge_files());
        }
        let takes_statements = self.publishing.is_some() || self.prepares_pull(start);
        let is_own_work =
            self.purpose == Purpose::Session && self.owns_tree && start.tree.join(".git").is_dir();
        if is_own_work && (self.is_task || start.unattended) {
            // In a chat, nobody reads the statement before the commit.
            let text = super::remember::instructions(start, takes_statements && start.mode == Mode::Task);
            start.add_instructions(&text);
        }
        if self.prepares_pull(start) && self.setup.is_none() {
            let git = Git(&start.tree);
            let template = self.trusted_commit().and_then(|commit| describe_template(git, commit));
            let style = self.trusted_commit().and_then(|commit| describe_style(git, commit));
            let request = format!(
                "The user reads your last message, and fetches your work as a git branch: your own commits, if you make any, and one \
                 commit of everything that is uncommitted. {SCRATCH_ADVICE} Before you end a turn in which you changed files, write \
                 {{\"title\": \"…\", \"description\": \"…\", \"commit_message\": \"…\"}} to {STATEMENT_FILE} at the top of the \
                 repository. The title and the Markdown description are for a pull request. They cover your whole change as it is \
                 then, and not just this turn, so keep what a reviewer still has to know, such as guesses and risks. The commit \
                 message describes the whole uncommitted diff, including earlier turns. Leave it out if you have committed everything."
            );
            start.add_instructions(
                &Vec::from_iter([request].into_iter().chain(template).chain(style)).join("\n"),
            );
        }
        let fetched =
            self.target.as_ref().filter(|target| !target.is_uploaded && self.purpose == Purpose::Session);
        if let Some(target) = fetched.filter(|_| start.unattended) {
            start.add_instructions(&format!(
                "origin/{} is fetched for you whenever the session starts. If `git fetch` is refused, use it as it is.",
                target.branch
            ));
        }
    }

    /// Whether the model describes its change for `pull` and for a later pull request. In an attended task, that would cost a permission prompt.
    pub(super) fn prepares_pull(&self, start: &Start) -> bool {
        self.is_task
            && self.owns_tree
            && self.publishing.is_none()
            && self.purpose == Purpose::Session
            && start.unattended
            && start.kind != Kind::Command
            && start.tree.join(".git").is_dir()
    }

    /// Only what has reached the base branch may instruct a guarded session (rule G5).
    fn trusted_commit(&self) -> Option<&str> {
        self.terms.settings_commit.as_deref().or(self.terms.first_commit.as_deref())
    }

    /// For the model. `None` if nothing is published.
    pub(in crate::sessions) fn describe_publishing(&self, tree: &Path) -> Option<String> {
        let publishing = self.publishing.as_ref()?;
        let git = Git(tree);
        let trusted = self.trusted_commit().unwrap_or("HEAD");
        let mut parts = vec![format!(
            "When your turn ends, your changes are committed with the repository's hooks, and published as a pull request. You may commit \
             yourself, and reword or rebase your own commits onto origin/{}. Do not push, switch branches or skip hooks. \
             {SCRATCH_ADVICE} Before you end a \
             turn, write one JSON object to {STATEMENT_FILE} at the top of the repository, with those of these fields that apply:\n{FIELDS}",
            publishing.base
        )];
        if Path::new(FORGE_DIR).is_dir() {
            parts.push(describe_forge_files());
        }
        parts.extend(describe_template(git, trusted));
        // The instructions would otherwise change, and be sent again, whenever the base moves.
        let first = self.terms.first_commit.as_deref();
        let shared = first.and_then(|first| git.run("merge-base", &[trusted, first]).ok());
        parts.extend(describe_style(git, shared.as_deref().unwrap_or(trusted)));
        Some(parts.join("\n"))
    }
}

fn describe_forge_files() -> String {
    format!(
        "{FORGE_DIR}/README.md lists the discussion on the forge, its images and attachments, and the whole logs of failed jobs."
    )
}

/// Names the attachments and logs with the next message, which may not show that there are any.
fn name_forge_files(start: &mut Start) {
    let entries = std::fs::read_dir(FORGE_DIR).into_iter().flatten().flatten();
    let mut names = Vec::from_iter(entries.flat_map(|entry| entry.file_name().into_string()));
    names.retain(|name| name.starts_with("attachment-") || name.starts_with("job-"));
    names.sort();
    if start.mail.is_on && !names.is_empty() {
        notify(
            start,
            &format!("The discussion's attachments and logs are in {FORGE_DIR}: {}.", names.join(", ")),
        );
    }
}

pub(super) fn notify(start: &mut Start, text: &str) {
    start.mail.notice = format!("{NOTICE_MARK}{text}\n\n{}", start.mail.notice).trim_end().into();
}

fn describe_style(git: Git<'_>, commit: &str) -> Option<String> {
    let subjects = git.run("log -10 --no-merges --no-show-signature --format=%s", &[commit, "--"]).ok()?;
    let subjects = quoted(&format!("{subjects:.1500}"));
    Some(format!("Titles and commits follow the style of these recent subjects:\n{subjects}"))
}

fn describe_template(git: Git<'_>, commit: &str) -> Option<String> {
    template(git, commit).map(|text| format!("The description follows this template:\n{}", quoted(&text)))
}

fn template(git: Git<'_>, commit: &str) -> Option<String> {
    let paths = git.paths("ls-tree -z --name-only", &[&[commit, "--"], &TEMPLATE_DIRS[..]].concat()).ok()?;
    let named = paths.iter().filter(|path| {
        path.file_stem().is_some_and(|stem| TEMPLATE_NAMES.iter().any(|name| stem.eq_ignore_ascii_case(name)))
    });
    let describe = |path: &str| {
        let default = || {
            ["Default.md", "default.md"]
                .iter()
                .find_map(|name| git.file(commit, &format!("{path}/{name}")).ok()?)
        };
        let Some(content) = git.file(commit, path).ok()?.or_else(default) else {
            return Some(format!("(the one in {path} that fits)"));
        };
        let text = stratavore_settings::file::decode(&content)
            .unwrap_or_else(|_| String::from_utf8_lossy(&content).into());
        Some(if text.chars().count() > TEMPLATE_CHARS_MAX {
            format!("(see {path})")
        } else {
            text.replace('\0', "")
        })
    };
    named.filter_map(|path| path.to_str()).find_map(describe)
}
