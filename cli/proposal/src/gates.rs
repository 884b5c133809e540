//! A *gate* is a part of CI that can fail a pull request: a test suite, a lint or a build. This gives each an identity and a name.

use crate::ci::{Job, pre_commit_ci};
use crate::effects::{Effects, Kind, kind_of_name};
use crate::pattern::{file_name, mentions};
use crate::render::{excerpt, is_unprintable};
use crate::suites;

const COMMAND_CHARS_MAX: usize = 120;
const GATES_MAX: usize = 60;
/// Begins the identity of a gate that is a whole job.
pub(crate) const WHOLE_JOB: &str = "all of job ";
/// Begins the identity of a job's tests on a further database.
pub(crate) const ON_DATABASE: &str = "tests with ";
/// Words in the names of gates, beside those of lints.
const INSPECTIONS: &str = "audit codeql semgrep typos spell* codespell cspell mypy pyright";
const TEST_WORDS: &str = "test tests pytest unittest jest vitest mocha rspec phpunit";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gate {
    pub(crate) file: String,
    pub(crate) job: Option<String>,
    /// Its identity, which stays the same when its job or file is renamed.
    pub(crate) command: String,
    /// Its name under `checks.not_run`.
    pub(crate) suite: String,
    pub(crate) is_test: bool,
}

/// FNV-1a. It is stored in project files, so it must never change.
pub(crate) fn digest(text: &str) -> String {
    let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    format!("{:08x}", text.bytes().fold(0x811c_9dc5, step))
}

/// One short line that still tells long texts apart.
pub(crate) fn one_line(text: &str) -> String {
    let words = text.split(|c: char| c.is_whitespace() || is_unprintable(c));
    let line = Vec::from_iter(words.filter(|word| !word.is_empty() && *word != "\\")).join(" ");
    if line.chars().count() <= COMMAND_CHARS_MAX {
        return line;
    }
    format!("{} {}", excerpt(&line, COMMAND_CHARS_MAX), digest(&line))
}

/// The directory and the rest of a gate's command.
pub(crate) fn split_command(command: &str) -> (&str, &str) {
    command.strip_prefix("cd ").and_then(|rest| rest.split_once(" && ")).unwrap_or(("", command))
}

/// The names that a recorded gate can have under `checks.not_run`: that of its job, and its own as a test and as another gate.
pub(crate) fn suite_names(file: &str, job: Option<&str>, command: &str) -> [String; 3] {
    let label = match job {
        Some(job) => format!("{}, job {job}", file_name(file)),
        None if file == pre_commit_ci::FILE => "the hooks of pre-commit.ci".into(),
        None => format!("the tests of {file}"),
    };
    let (dir, run) = split_command(command);
    let placed = if dir.is_empty() { run.to_owned() } else { format!("{run} in {dir}") };
    [suites::name(&label), suites::name_of_command(&label, run), suites::name_of_command(&label, &placed)]
}

impl Gate {
    pub(crate) fn of_command(job: &Job, dir: &str, text: &str, is_test: bool) -> Self {
        let command = one_line(&if dir.is_empty() { text.into() } else { format!("cd {dir} && {text}") });
        let [_, as_test, as_other] = suite_names(&job.file, Some(&job.name), &command);
        Self { command, suite: if is_test { as_test } else { as_other }, ..Self::of_job(job, is_test) }
    }

    /// For a job of which nothing runs.
    pub(crate) fn of_job(job: &Job, is_test: bool) -> Self {
        Self {
            file: job.file.clone(),
            job: Some(one_line(&job.name)),
            command: one_line(&format!("{WHOLE_JOB}{}", job.name)),
            suite: suites::name(&job.label()),
            is_test,
        }
    }

    /// For a CI system that is not translated. Every line counts, except for comments.
    pub(crate) fn of_file(file: &str, text: &str) -> Self {
        let is_content = |line: &&str| !line.is_empty() && !line.starts_with('#') && !line.starts_with("//");
        let content = Vec::from_iter(text.lines().map(str::trim).filter(is_content)).join("\n");
        let [suite, ..] = suite_names(file, None, "");
        Self {
            file: file.into(),
            job: None,
            command: format!("content {}", digest(&content)),
            suite,
            is_test: true,
        }
    }

    /// The versions of hooks do not count, because the service updates them every week.
    pub(crate) fn of_hooks(ids: &[&str]) -> Self {
        let command = one_line(&format!("hooks {}", ids.join(" ")));
        Self { command, is_test: false, ..Self::of_file(pre_commit_ci::FILE, "") }
    }

    /// The only tests of a job have its name.
    pub(crate) fn take_name_of_job(&mut self) {
        [self.suite, ..] = suite_names(&self.file, self.job.as_deref(), "");
    }
}

/// The gates that fit into a file. One more stands for the rest, so that their changes are noticed too.
pub(crate) fn bounded(mut gates: Vec<Gate>) -> Vec<Gate> {
    let rest = gates.split_off(gates.len().min(GATES_MAX));
    let commands = Vec::from_iter(rest.iter().map(|gate| gate.command.as_str())).join("\n");
    gates.extend(
        rest.first()
            .map(|first| Gate { command: format!("more gates {}", digest(&commands)), ..first.clone() }),
    );
    gates
}

/// Whether the name of a job, a step, an action or a command says that it inspects the code.
pub(crate) fn names_inspection(name: &str) -> bool {
    kind_of_name(name).map_or_else(|| mentions(name, INSPECTIONS), |kind| kind == Kind::Lint)
}

/// Whether a statement without tests is a gate. `kind` is what it does at its place in the job.
pub(crate) fn is_gate(kind: Kind, effects: &Effects, text: &str, step_name: Option<&str>) -> bool {
    match kind {
        Kind::Lint | Kind::Build | Kind::Unknown | Kind::Opaque => true,
        Kind::Rewrite | Kind::GitState | Kind::Network | Kind::Docker | Kind::Root => {
            effects.has(Kind::Lint)
                || effects.needs_clean_tree()
                || effects.runs("pre-commit|prek run, docker|docker-compose build")
                || step_name.into_iter().chain([text]).any(names_inspection)
                // What runs inside a container is not always known.
                || effects.runs("docker|docker-compose run|exec") && mentions(text, TEST_WORDS)
        }
        _ => false,
    }
}

/// For a statement that neither tests nor lints. A changed docstring or signature can still fail it.
pub(crate) fn builds_documentation(effects: &Effects, text: &str) -> bool {
    mentions(text, "docs") || effects.runs("sphinx*|mkdocs|mdbook|typedoc|jsdoc|vitepress|docusaurus")
}

/// Whether a statement ends with a fallback that always succeeds.
pub(crate) fn cannot_fail(text: &str) -> bool {
    text.rsplit_once("|| ").is_some_and(|(_, last)| {
        last == "true" || last.starts_with("echo ") && !last.contains([';', '&', '\n'])
    })
}
