//! Takes what the model states about its turn, and hands it to the host agent. All files are read inside the session (rule X6).

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Component, Path, PathBuf};

use data_encoding::BASE64;
use serde_json::{Map, Value};
use stratavore_adapter::answer::{Answer, STATEMENT_MARK};
use stratavore_adapter::{Reader, Start};
use stratavore_journal::commit_message::strays_note;
use stratavore_journal::publishing::{
    Image, LineRemark, STATEMENT_FILE, Statement, TurnKind, image_extension,
};

use super::Steward;
use super::git::Git;
use crate::isolation::say;
use crate::sessions::core::verdict::harmless_subject;
use crate::sessions::journal::redact;

/// In the private home. It has the report's id in its first line, so that an unchanged one is seen at once.
pub const REPORT_FILE: &str = "run/report";
const STATEMENT_BYTES_MAX: u64 = 64 << 10;
const IMAGE_BYTES_MAX: u64 = 2 << 20;
const IMAGES_MAX: usize = 4;

fn read_limited(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    match path.metadata()? {
        found if !found.is_file() => Err(io::Error::other("it is no file")),
        found if found.len() > bytes_max => {
            Err(io::Error::other(format!("it is larger than {} KiB", bytes_max >> 10)))
        }
        _ => fs::read(path),
    }
}

/// Unlike a journal's reader, this refuses an unknown field, whose content would be lost.
fn parse(content: &[u8]) -> io::Result<Statement> {
    let text = stratavore_settings::file::decode(content).map_err(|_| io::Error::other("it is not UTF-8"))?;
    let mut fields: Map<String, Value> = serde_json::from_str(&text)?;
    fields.retain(|_, value| !value.is_null() && value.as_str().is_none_or(|text| !text.trim().is_empty()));
    let known: Map<String, Value> = serde_json::from_value(serde_json::to_value(Statement::default())?)?;
    if let Some(name) = fields.keys().find(|name| !known.contains_key(*name)) {
        let all = Vec::from_iter(known.keys().map(String::as_str)).join(", ");
        return Err(io::Error::other(format!("the field {name:.40} is unknown; there are {all}")));
    }
    if let Some(Value::String(kind)) = fields.get_mut("kind") {
        kind.make_ascii_lowercase();
    }
    Ok(serde_json::from_value(fields.into())?)
}

/// The oldest first. A model's shell may have been in any directory.
fn find_statements(tree: &Path) -> Vec<PathBuf> {
    let arguments = [&format!("--exclude=!{STATEMENT_FILE}"), "--", &format!(":(glob)*/**/{STATEMENT_FILE}")];
    let below = Git(tree).paths("ls-files -zo --exclude-standard", &arguments).unwrap_or_default();
    let mut files =
        Vec::from_iter(below.into_iter().chain([STATEMENT_FILE.into()]).map(|path| tree.join(path)));
    files.retain(|file| file.ends_with(STATEMENT_FILE) && file.symlink_metadata().is_ok());
    files.sort_by_cached_key(|file| file.symlink_metadata().and_then(|found| found.modified()).ok());
    files
}

/// The path as a forge knows it, however the model has written it.
fn path_in_tree(tree: &Path, path: &str) -> String {
    let mut whole = PathBuf::new();
    for part in tree.join(path).components() {
        if part == Component::ParentDir {
            whole.pop();
        } else {
            whole.push(part);
        }
    }
    whole.strip_prefix(tree).map_or_else(|_| path.into(), |path| path.display().to_string())
}

fn read_image(path: &Path) -> io::Result<Image> {
    let content = read_limited(path, IMAGE_BYTES_MAX)?;
    image_extension(&content).ok_or_else(|| io::Error::other("it is no PNG, JPEG, GIF or WebP"))?;
    Ok(Image {
        name: path.file_stem().unwrap_or_default().to_string_lossy().into(),
        base64: BASE64.encode(&content),
    })
}

/// Forges take comments only on the lines of one hunk.
fn is_in_diff(git: Git<'_>, range: &str, remark: &LineRemark) -> bool {
    let diff = git.run(
        "diff -U3 --no-color --no-ext-diff --no-textconv",
        &[range, "--", &format!(":(literal){}", remark.path)],
    );
    let lines_of = |header: &str| {
        let new = header.strip_prefix("@@ ")?.split(' ').nth(1)?;
        let (first, count) = new.split_once(',').unwrap_or((new, "1"));
        let first = first.parse::<u64>().ok()?;
        Some(first..first + count.parse::<u64>().ok()?)
    };
    let ends = [remark.start_line.unwrap_or(remark.line), remark.line];
    !git.0.join(&remark.path).is_dir()
        && diff
            .unwrap_or_default()
            .lines()
            .filter_map(lines_of)
            .any(|hunk| ends.iter().all(|line| hunk.contains(line)))
}

impl Steward<'_> {
    pub(super) fn takes_statements(&self) -> bool {
        self.work.publishing.is_some() || self.work.prepares_pull(self.start)
    }

    /// Removes the file, so that no check sees it. Returns a message for the model the first time that it is malformed.
    pub(super) fn take_statement(&mut self) -> Option<String> {
        if !self.takes_statements() {
            return None;
        }
        let tree = &self.start.tree;
        let worktree = stratavore_checkpoint::work_directory(tree, self.work.terms.baseline.as_ref());
        let mut files = find_statements(tree);
        files.extend(worktree.iter().filter(|dir| *dir != tree).flat_map(|dir| find_statements(dir)));
        let complaints = Vec::from_iter(files.iter().filter_map(|file| self.take_file(file)));
        complaints.into_iter().next_back().filter(|_| self.statement_problem.is_some())
    }

    fn take_file(&mut self, file: &Path) -> Option<String> {
        let base = self.branch().and_then(|branch| branch.fork_point());
        // A branch that has the file would speak for the model.
        let is_tracked = Git(&self.start.tree)
            .run("cat-file -e", &[&format!("{}:{STATEMENT_FILE}", base.as_deref().unwrap_or("HEAD"))])
            .is_ok();
        if is_tracked {
            self.statement_problem = Some("the repository has committed a file of that name".into());
            return None;
        }
        let statement = read_limited(file, STATEMENT_BYTES_MAX).and_then(|content| parse(&content));
        fs::remove_file(file).ok();
        match statement {
            Ok(statement) => {
                self.statement_problem = None;
                self.report.statement.update(statement);
                self.save_report();
                None
            }
            Err(error) => {
                let is_first =
                    self.statement_problem.replace(format!("{:.200}", error.to_string())).is_none();
                let next = "Write it again, and end your turn.";
                is_first.then(|| format!("{STATEMENT_MARK} {STATEMENT_FILE} cannot be used: {error}. {next}"))
            }
        }
    }

    /// A model that has tried something, and then asks, must not open a pull request with its question as the description.
    pub(super) fn infer_question(&mut self) {
        let Statement { kind, title, description, commit_message, .. } = &self.report.statement;
        let is_unstated =
            kind.is_none() && [title, description, commit_message].iter().all(|part| part.is_none());
        let is_first = self.work.publishing.as_ref().is_some_and(|publishing| publishing.rules.follows_base);
        if is_unstated
            && is_first
            && self.read_transcripts().1.text().is_some_and(|text| text.trim_end().ends_with('?'))
        {
            self.report.statement.kind = Some(TurnKind::Question);
        }
    }

    pub(super) fn read_transcripts(&self) -> (Reader, Answer) {
        let Start { kind, dir, .. } = self.start;
        let mut reader = Reader::new(*kind);
        let mut answer = Answer::default();
        for path in kind.transcripts(dir) {
            let lines =
                File::open(dir.join(&path)).into_iter().flat_map(|file| BufReader::new(file).split(b'\n'));
            for entry in lines.map_while(Result::ok).flat_map(|line| reader.read(&path, &line)) {
                answer.see(&entry.role, &entry.text);
            }
        }
        (reader, answer)
    }

    /// What an answer or a review has left in the tree is no reason for a pull request.
    pub(super) fn holds_back(&self) -> bool {
        !self.report.statement.may_be_change()
            && self
                .branch()
                .is_some_and(|branch| branch.publishing.rules.follows_base && branch.has_changes())
    }

    /// Adds what is known at the end of a run.
    pub(super) fn finish_report(&mut self) {
        let Some(publishing) = &self.work.publishing else {
            // The work may be published without another run.
            if self.takes_statements() && !self.report.notes.is_empty() {
                self.save_report();
            }
            return;
        };
        let reviewed = self.branch().and_then(|branch| branch.published());
        self.report.is_held_back = self.holds_back();
        let report = &mut self.report;
        for remark in &mut report.statement.comments {
            remark.path = path_in_tree(&self.start.tree, &remark.path);
            let fits = |(commit, target): &(String, &String)| {
                is_in_diff(Git(&self.start.tree), &format!("refs/remotes/origin/{target}...{commit}"), remark)
            };
            remark.commit =
                reviewed.clone().zip(publishing.rules.target.as_ref()).filter(fits).map(|(commit, _)| commit);
        }
        for path in report.statement.screenshots.iter().take(IMAGES_MAX) {
            match read_image(&self.start.working_dir().join(path)) {
                Ok(image) => report.images.push(image),
                Err(error) => report.notes.push(format!("the screenshot {path:.100} is left out: {error}")),
            }
        }
        if report.statement.screenshots.len() > IMAGES_MAX {
            report.notes.push(format!("only the first {IMAGES_MAX} screenshots are published"));
        }
        report.notes.extend(self.statement_problem.iter().map(|why| {
            format!("the agent's {STATEMENT_FILE} cannot be used ({why}), so its last answer serves")
        }));
        if !report.is_held_back {
            report.notes.extend(strays_note(&self.strays.scratch));
        }
        report.notes.extend_from_slice(&publishing.omissions);
        self.save_report();
    }

    pub(super) fn save_report(&mut self) {
        self.report.id = uuid::Uuid::new_v4().to_string();
        let json = serde_json::to_string(&self.report).unwrap_or_default();
        if let Err(error) = self.hand_over(REPORT_FILE, format!("{}\n{json}", self.report.id).as_bytes()) {
            say(&format!("{STATEMENT_FILE} cannot be stored, so the last answer serves: {error}"));
        }
    }

    pub(super) fn commit_message(&self) -> String {
        let Some(branch) = self.branch() else { return String::new() };
        let Statement { commit_message, title, .. } = &self.report.statement;
        let title = title.as_ref().or(self.work.title.as_ref());
        if commit_message.is_none()
            && let Some(subject) = self.subject_for_strays()
        {
            return harmless_subject(&redact(&self.secrets, subject));
        }
        let is_first = branch.publishing.pushed.is_empty();
        if let Some(stated) = commit_message.as_ref().or_else(|| title.filter(|_| is_first)) {
            return redact(&self.secrets, stated.replace('\0', ""));
        }
        if !branch.publishing.subject.trim().is_empty() {
            return branch.publishing.subject.clone();
        }
        let Start { name, is_guarded, .. } = self.start;
        let (reader, answer) = self.read_transcripts();
        // The title of a person's own session says what they have asked for.
        let is_later_work = !is_first || branch.publishing.rules.merged.is_some();
        let answer = answer.text().filter(|_| is_later_work || *is_guarded);
        let sentence = answer.and_then(|text| text.trim().lines().next()?.split(". ").next());
        let subject =
            sentence.map_or_else(|| reader.summary().title, |text| text.trim_end_matches(['.', ':']).into());
        let subject = harmless_subject(&redact(&self.secrets, subject));
        if subject.is_empty() { format!("Work of session {name}") } else { subject }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_is_found_in_any_directory_that_is_not_ignored() {
        let dir = tempfile::tempdir().unwrap();
        Git(dir.path()).run("init -q", &[]).unwrap();
        fs::write(dir.path().join(".gitignore"), format!("{STATEMENT_FILE}\nvendor/\n")).unwrap();
        for (folder, is_found) in [("", true), ("docs", true), ("a b/c", true), ("vendor/a", false)] {
            let file = dir.path().join(folder).join(STATEMENT_FILE);
            fs::create_dir_all(dir.path().join(folder)).unwrap();
            fs::write(&file, "{}").unwrap();
            assert_eq!(find_statements(dir.path()), Vec::from_iter(is_found.then(|| file.clone())));
            fs::remove_file(file).unwrap();
        }
    }

    #[test]
    fn a_comment_names_its_file_in_any_way() {
        for path in ["src/a", "./src/a", "/w/src/a", "src//a", "docs/../src/./a"] {
            assert_eq!(path_in_tree(Path::new("/w"), path), "src/a");
        }
        assert_eq!(path_in_tree(Path::new("/w"), "../a"), "../a");
    }

    #[test]
    fn a_statement_is_read_as_models_write_it_or_refused_with_the_cause() {
        let clean = parse(br#"{"kind": "change", "title": "T"}"#).unwrap();
        let loose =
            "\u{feff}{\"kind\": \"Change\",\r\n\"title\": \"T\", \"description\": \" \", \"replies\": null}";
        assert_eq!(parse(loose.as_bytes()).unwrap(), clean);
        assert_eq!(parse(&Vec::from_iter(loose.encode_utf16().flat_map(u16::to_le_bytes))).unwrap(), clean);
        for (text, cause) in [
            ("", "EOF"),
            ("[]", "expected a map"),
            (r#"{"body": "x"}"#, "body is unknown"),
            (r#"{"kind": "approve"}"#, "`review`"),
            (r#"{"comments": [{"path": "a", "body": "b"}]}"#, "`line`"),
        ] {
            let error = parse(text.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
