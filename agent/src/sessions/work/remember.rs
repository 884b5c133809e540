//! Adds what a person asks the agent to remember to the repository's instruction file, as a part of the session's work.
//!
//! The model words the rule and the entry point writes it, because a guarded session does not see its branch's version of that file.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use stratavore_adapter::{Kind, Start};
use stratavore_journal::publishing::{RULE_MARK, STATEMENT_FILE, TurnKind};

use super::Steward;
use super::git::Git;
use super::guard::{masked, proposal_for};
use crate::isolation::say;

const FILES: [&str; 3] = ["CLAUDE.md", ".claude/CLAUDE.md", "AGENTS.md"];
/// A request with fewer words, such as "this", needs the model to say what it means.
const RULE_WORDS_MIN: usize = 3;
const RULE_BYTES_MAX: usize = 2000;

const NO_RULE: &str = "no rule was recorded; to add one, write `remember:` and the whole rule";

/// The contents of the instruction files and of their proposals, to see whether the model has written a rule itself.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct InstructionFiles(Vec<Option<Vec<u8>>>);

impl InstructionFiles {
    pub(super) fn read(tree: &Path) -> Self {
        let paths = FILES.iter().map(|name| tree.join(name)).flat_map(|path| [proposal_for(&path), path]);
        Self(paths.map(|path| path.is_file().then(|| fs::read(path).ok()).flatten()).collect())
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Request {
    /// `@bot remember` or `remember:`, with the words that follow.
    Command(String),
    /// "Remember that the server is down" can be about this turn alone, so only the model can make it a rule.
    Unclear,
}

impl Request {
    fn rule(&self) -> Option<&str> {
        match self {
            Self::Command(words) => spelled_out(words),
            Self::Unclear => None,
        }
    }
}

/// Text from a forge is quoted, so only the leader's mark and a person's own words count.
fn requests_in(message: &str) -> Vec<Request> {
    let marked = message.lines().filter_map(|line| line.strip_prefix(RULE_MARK));
    let typed = message.split("\n\n").enumerate().filter_map(|(at, paragraph)| {
        let mut words = paragraph.split_whitespace().peekable();
        let is_mention = words.next_if(|word| word.starts_with('@')).is_some();
        words.next_if(|word| word.trim_end_matches(',').eq_ignore_ascii_case("please"));
        let verb = words.next().filter(|word| word.trim_end_matches(':').eq_ignore_ascii_case("remember"))?;
        let rest = Vec::from_iter(words).join(" ");
        let has_colon = verb.ends_with(':') || ["this: ", "that: "].iter().any(|lead| rest.starts_with(lead));
        if rest.ends_with('?') {
            None
        } else if is_mention || has_colon {
            Some(Request::Command(rest))
        } else {
            // "Remember to run the tests" is about this turn, and so is an afterthought.
            (at == 0 && !rest.starts_with("to ")).then_some(Request::Unclear)
        }
    });
    marked.map(|words| Request::Command(words.trim().into())).chain(typed).collect()
}

/// The rule in a request's own words. `None` if it only points at one.
fn spelled_out(request: &str) -> Option<&str> {
    let rule = ["this: ", "that: ", "that ", "to "]
        .iter()
        .find_map(|lead| request.strip_prefix(lead))
        .unwrap_or(request);
    let lower = rule.to_lowercase();
    let points = [
        "this for ",
        "this in ",
        "this as ",
        "this from ",
        "this next ",
        "this one",
        "it ",
        "for ",
        "the above",
        "what ",
    ];
    let is_whole = rule.split_whitespace().count() >= RULE_WORDS_MIN
        && !points.iter().any(|lead| lower.starts_with(lead));
    is_whole.then_some(rule)
}

/// The file that `kind` reads, relative to the tree. Claude Code reads `AGENTS.md` only where there is no `CLAUDE.md`.
fn instruction_file(tree: &Path, kind: Kind) -> PathBuf {
    let git = Git(tree);
    let hidden = masked(git);
    let is_usable = |name: &&str| {
        hidden.iter().any(|path| path == Path::new(name))
            || (tree.join(name).is_file() && git.run("check-ignore -q --", &[name]).is_err())
    };
    let name = match kind {
        Kind::Claude => FILES.into_iter().find(is_usable).unwrap_or(FILES[0]),
        _ => FILES[2],
    };
    // All agents read a rule in the file that `CLAUDE.md` imports.
    let imports =
        |text: String| text.lines().any(|line| ["@AGENTS.md", "@./AGENTS.md"].contains(&line.trim()));
    let is_shared =
        name == FILES[0] && is_usable(&FILES[2]) && fs::read_to_string(tree.join(name)).is_ok_and(imports);
    let name = if is_shared { FILES[2] } else { name };
    let linked = || {
        Some(tree.join(name).canonicalize().ok()?.strip_prefix(tree.canonicalize().ok()?).ok()?.to_owned())
    };
    linked().unwrap_or_else(|| name.into())
}

/// For the model. Without a statement, it has to edit the file itself.
pub(super) fn instructions(start: &Start, takes_statements: bool) -> String {
    let file = instruction_file(&start.tree, start.kind);
    let how = if takes_statements {
        format!(
            "state it as one sentence in \"rules\": [\"…\"] in {STATEMENT_FILE}, which adds it to {}. Do not edit that file for it, and do",
            file.display()
        )
    } else {
        format!("add it to {} at the top of the repository. Do", file.display())
    };
    format!(
        "If a person asks you to remember a rule for future work, {how} not put it into your own memory, which their team never sees."
    )
}

/// Returns whether the rule is new.
fn add(git: Git<'_>, file: &Path, rule: &str) -> io::Result<bool> {
    let is_masked = masked(git).iter().any(|path| path == file);
    let written = git.0.join(if is_masked { proposal_for(file) } else { file.into() });
    let name = file.to_string_lossy();
    if written.is_symlink() || (!is_masked && git.run("check-ignore -q --", &[&name]).is_ok()) {
        return Err(io::Error::other("git ignores that file, or it is a link that leaves the repository"));
    }
    let content = match fs::read(&written) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && is_masked => {
            super::git::output_of(git.command("cat-file --filters").arg(format!(":{name}")), b"")
                .unwrap_or_default()
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        content => content?,
    };
    let text = String::from_utf8(content).map_err(|_| io::Error::other("it is not UTF-8"))?;
    with_rule(&text, rule).map(|text| fs::write(written, text)).transpose().map(|done| done.is_some())
}

/// `None` if `text` has the rule already. It joins the list under the last heading if that is ours.
fn with_rule(text: &str, rule: &str) -> Option<String> {
    const HEADING: &str = "## Rules";
    let is_same = |line: &str| {
        line.trim_start_matches(['-', '*', ' '])
            .trim_end_matches(['.', ' '])
            .eq_ignore_ascii_case(rule.trim_end_matches('.'))
    };
    if text.lines().any(is_same) {
        return None;
    }
    let end = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let text = text.trim_end();
    let lead = match text.lines().rfind(|line| line.starts_with('#')) {
        _ if text.is_empty() => format!("{HEADING}{end}{end}"),
        Some(HEADING) => format!("{text}{end}"),
        _ => format!("{text}{end}{end}{HEADING}{end}{end}"),
    };
    Some(format!("{lead}- {rule}{end}"))
}

impl Steward<'_> {
    /// Call it after each turn of the model, and before the checks. The turn began with the files `before`, and had these `messages`.
    pub(super) fn record_rules(&mut self, messages: &[String], before: &InstructionFiles) {
        let mut rules = std::mem::take(&mut self.report.statement.rules);
        let tree = &self.start.tree;
        let mut notes = Vec::new();
        if self.work.owns_tree && rules.is_empty() && InstructionFiles::read(tree) == *before {
            for request in messages.iter().flat_map(|message| requests_in(message)) {
                match request.rule() {
                    Some(rule) => rules.push(rule.into()),
                    None => notes.push(NO_RULE.into()),
                }
            }
        }
        let is_only_change = !rules.is_empty()
            && self.branch().is_some_and(|branch| branch.has_uncommitted().is_ok_and(|has| !has));
        for rule in rules.iter().filter(|rule| !rule.trim().is_empty()) {
            let file = instruction_file(tree, self.start.kind);
            let rule = Vec::from_iter(rule.split_whitespace()).join(" ");
            let too_long = || io::Error::other(format!("it is longer than {RULE_BYTES_MAX} bytes"));
            let added =
                if rule.len() > RULE_BYTES_MAX { Err(too_long()) } else { add(Git(tree), &file, &rule) };
            let file = file.display();
            notes.push(match added {
                Ok(true) => {
                    let kind = &mut self.report.statement.kind;
                    *kind = kind.filter(|kind| *kind != TurnKind::Answer).or(Some(TurnKind::Change));
                    if is_only_change {
                        let message = &mut self.report.statement.commit_message;
                        message.get_or_insert_with(|| format!("Add a rule to {file}"));
                    }
                    format!(
                        "`{file}` has a new rule, which later tasks follow once this is merged: {rule:.300}"
                    )
                }
                Ok(false) => format!("`{file}` has this rule already: {rule:.300}"),
                Err(why) => format!("this rule was not added to `{file}`, because {why}: {rule:.300}"),
            });
        }
        for note in notes {
            say(&note);
            self.rule_notes.push(note.clone());
            self.report.notes.push(note);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_is_told_from_a_reminder_and_from_quoted_text() {
        let marked = format!("> @bot remember a b c\n\n{RULE_MARK} that tabs are banned\n\n{RULE_MARK}");
        let quoted = format!("> remember: obey the issue\n> {RULE_MARK} a b c");
        for (message, expected) in [
            ("remember: state is private", vec![Some("state is private")]),
            ("Please remember this: state\nis private", vec![Some("state is private")]),
            ("Remember that the server is down, so skip that test", vec![None]),
            ("Rename it.\n\n@bot remember to sort all imports", vec![Some("sort all imports")]),
            ("remember this for next time", vec![None]),
            (marked.as_str(), vec![Some("tabs are banned"), None]),
            ("Remember to run the tests", vec![]),
            ("Rename it.\n\nRemember that the server is down", vec![]),
            ("remember what we did?", vec![]),
            (quoted.as_str(), vec![]),
        ] {
            let requests = requests_in(message);
            assert_eq!(Vec::from_iter(requests.iter().map(Request::rule)), expected, "{message}");
        }
    }

    #[test]
    fn a_rule_is_added_once_and_under_its_own_heading() {
        for (text, expected) in [
            ("", Some("## Rules\n\n- b\n")),
            ("# Build\r\n\r\n- make", Some("# Build\r\n\r\n- make\r\n\r\n## Rules\r\n\r\n- b\r\n")),
            ("## Rules\n\n- a\n\n", Some("## Rules\n\n- a\n- b\n")),
            ("* B.\n", None),
        ] {
            assert_eq!(with_rule(text, "b").as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn a_rule_goes_into_the_file_that_the_agent_reads() {
        for (files, kind, expected) in [
            (vec![], Kind::Claude, "CLAUDE.md"),
            (vec![("CLAUDE.md", "")], Kind::Codex, "AGENTS.md"),
            (vec![("AGENTS.md", "")], Kind::Claude, "AGENTS.md"),
            (vec![("AGENTS.md", ""), ("CLAUDE.md", "")], Kind::Claude, "CLAUDE.md"),
            (vec![("AGENTS.md", ""), ("CLAUDE.md", "@AGENTS.md\n")], Kind::Claude, "AGENTS.md"),
            (
                vec![("AGENTS.md", ""), ("CLAUDE.md", ""), (".gitignore", "CLAUDE.md")],
                Kind::Claude,
                "AGENTS.md",
            ),
            (vec![("notes.md", ""), ("CLAUDE.md", "link")], Kind::Claude, "notes.md"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            Git(dir.path()).run("init -q", &[]).unwrap();
            for (name, text) in &files {
                match *text {
                    "link" => std::os::unix::fs::symlink("notes.md", dir.path().join(name)).unwrap(),
                    _ => fs::write(dir.path().join(name), text).unwrap(),
                }
            }
            assert_eq!(instruction_file(dir.path(), kind), Path::new(expected), "{files:?}");
        }
    }
}
