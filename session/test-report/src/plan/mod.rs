//! Lists the programs that a command runs, looking through shell scripts, package scripts, Makefiles and `tox.ini`.

mod make;
mod npm;
mod programs;
pub(crate) mod shell;
mod step;
mod tox;

use serde::{Deserialize, Serialize};

pub(crate) use self::programs::{Kind, Runner};
use self::shell::{Command, List};
pub(crate) use self::shell::{OnFailure, Word};
use self::step::Scope;
pub(crate) use self::step::Step;
pub(crate) use self::tox::ini_value;
use crate::files::{self, Tree};
use crate::{Invocation, text};

const DEPTH_MAX: usize = 12;
const COMMANDS_MAX: usize = 500;
const SCRIPT_BYTES_MAX: usize = 64 << 10;

/// What a command is for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Only well-known linters, type checkers and format checks.
    Lint,
    /// Only those, and at least one build.
    Build,
    #[default]
    Other,
}

pub fn role(invocation: Invocation<'_>) -> Role {
    let mut role = Role::Other;
    for step in steps(invocation) {
        match step.kind {
            Kind::Build => role = Role::Build,
            Kind::Lint if role == Role::Other => role = Role::Lint,
            Kind::Lint | Kind::Message => {}
            Kind::Utility if text::is_in(step.program(), "rm rimraf mkdir cp") => {}
            _ => return Role::Other,
        }
    }
    role
}

pub(crate) fn steps(invocation: Invocation<'_>) -> Vec<Step> {
    let scope = Scope {
        dir: files::join(invocation.dir, "."),
        setup: Vec::new(),
        is_repeatable: true,
        is_in_make: false,
        depth: 0,
    };
    let mut planner = Planner { tree: Tree { top: invocation.top }, steps: Vec::new(), budget: COMMANDS_MAX };
    if planner.script(invocation.command, &scope).is_none() {
        planner.steps.push(Step {
            kind: Kind::Opaque,
            words: Vec::new(),
            start: 0,
            redirections: Vec::new(),
            scope,
            on_failure: OnFailure::Stop,
        });
    }
    planner.steps
}

/// Its methods return `None` at the first thing that they cannot see through.
struct Planner<'a> {
    tree: Tree<'a>,
    steps: Vec<Step>,
    budget: usize,
}

impl Scope {
    fn change_dir(&mut self, path: &str) -> Option<()> {
        self.dir = files::join(&self.dir, path);
        self.setup.push(format!("cd {}", shell::quote(path)?));
        Some(())
    }
}

impl Planner<'_> {
    fn script(&mut self, script: &str, scope: &Scope) -> Option<()> {
        if scope.depth > DEPTH_MAX
            || script.len() + scope.setup.iter().map(String::len).sum::<usize>() > SCRIPT_BYTES_MAX
        {
            return None;
        }
        let first = self.steps.len();
        self.list(shell::parse(script)?, Scope { depth: scope.depth + 1, ..scope.clone() })?;
        if let Some(last) = self.steps[first..].last_mut() {
            last.on_failure = OnFailure::Stop;
        }
        Some(())
    }

    fn list(&mut self, list: List, mut scope: Scope) -> Option<()> {
        let mut exits_on_error = false;
        for (command, on_failure) in list {
            self.budget = self.budget.checked_sub(1)?;
            let first = self.steps.len();
            match command {
                Command::Subshell(list) => self.list(list, scope.clone())?,
                Command::Simple { words, redirections } => {
                    match (words.first()?.text.as_str(), &words[1..]) {
                        ("set", options) => {
                            exits_on_error |= options.iter().any(|word| {
                                word.text == "errexit"
                                    || word.text.starts_with('-') && word.text.contains('e')
                            })
                        }
                        ("cd", [path]) if !path.is_dynamic && !path.text.starts_with(['-', '~']) => {
                            scope.change_dir(&path.text)?
                        }
                        ("." | "source", [path]) if path.text.ends_with("/activate") => {
                            scope.setup.push(format!(". {}", path.raw))
                        }
                        ("cd" | "." | "source", _) => return None,
                        (name, _)
                            if text::is_in(name, "export unset ulimit umask")
                                || words.iter().all(Word::is_assignment) =>
                        {
                            if self.may_hide_check(&words) {
                                return None;
                            }
                            scope.setup.push(shell::source(&words));
                        }
                        _ => self.command(Step {
                            kind: Kind::Program,
                            words,
                            start: 0,
                            redirections,
                            scope: scope.clone(),
                            on_failure,
                        })?,
                    }
                }
            }
            if let Some(last) = self.steps[first..].last_mut() {
                last.on_failure = if exits_on_error { OnFailure::Stop } else { on_failure };
            }
        }
        Some(())
    }

    fn command(&mut self, mut step: Step) -> Option<()> {
        while let Some(length) = programs::wrapper_length(&step.words[step.start..]) {
            step.start += length;
        }
        let path =
            &step.words.get(step.start).filter(|word| !programs::name(word).contains(['$', '`']))?.text;
        step.kind = programs::kind(step.program(), &step.args().collect::<Vec<_>>());
        // A project's own `scripts/test` is not the well-known program of that name.
        let is_installed = text::contains_any(path, &["node_modules/", "env/bin/"])
            || text::is_in(step.program(), "manage.py mvnw gradlew");
        if !is_installed
            && path.contains(['/', '.'])
            && let Some(source) = self.tree.read(&step.scope.dir.join(path))
        {
            let first_line = source.lines().next().unwrap_or_default();
            if path.ends_with(".sh")
                || first_line.starts_with("#!")
                    && first_line.split([' ', '/']).any(|word| text::is_in(word, "sh bash dash"))
            {
                return self.shell_file(path, step.arguments(), &inner_scope(&step));
            }
            let is_script = path
                .rsplit_once('.')
                .is_some_and(|(_, extension)| text::is_in(extension, "py js mjs cjs ts"));
            step.kind = if is_script { programs::script_kind(&source) } else { Kind::Program };
        } else if step.kind == Kind::Program {
            match step.program() {
                "sh" | "bash" | "dash" => return self.shell(&step),
                "npm" | "pnpm" | "yarn" => return self.package_manager(step),
                "node" if step.has_option("--run") => return self.node_run(&step),
                "run-s" | "npm-run-all" => {
                    return step
                        .args()
                        .try_for_each(|name| self.package_script(name, &[], inner_scope(&step)));
                }
                "make" | "gmake" => return self.make(&step),
                "tox" => return self.tox(&step),
                _ => {}
            }
        }
        if step.kind == Kind::Message && self.may_hide_check(&step.words) {
            return None;
        }
        self.steps.push(step);
        Some(())
    }

    /// A command substitution after the tests may be a check of its own.
    fn may_hide_check(&self, words: &[Word]) -> bool {
        words.iter().any(|word| word.is_dynamic && text::contains_any(&word.raw, &["$(", "`"]))
            && self.steps.iter().any(|step| matches!(step.kind, Kind::Test(_)))
    }

    fn shell(&mut self, step: &Step) -> Option<()> {
        let count = step.args().take_while(|arg| arg.starts_with('-') || *arg == "pipefail").count();
        let (script, arguments) =
            step.arguments()[count..].split_first().filter(|(script, _)| !script.is_dynamic)?;
        if step.args().take(count).any(|option| !option.starts_with("--") && option.contains('c')) {
            self.script(&script.text, &inner_scope(step))
        } else {
            self.shell_file(&script.text, arguments, &inner_scope(step))
        }
    }

    fn shell_file(&mut self, path: &str, arguments: &[Word], scope: &Scope) -> Option<()> {
        let mut script =
            self.tree.read(&scope.dir.join(path)).filter(|script| script.len() <= SCRIPT_BYTES_MAX)?;
        let dir = path.rsplit_once('/').map_or(".", |(dir, _)| dir);
        if shell::quote(dir)? == dir {
            for idiom in ["$(dirname \"$0\")", "$(dirname $0)", "$(dirname \"${BASH_SOURCE[0]}\")"] {
                script = script.replacen(idiom, dir, 16);
            }
        }
        for all in ["\"$@\"", "$@"] {
            script = script.replacen(all, &shell::source(arguments), 16);
        }
        let needs_own_shell = text::contains_any(&script, &["$0", "$1", "${", "set -a"]);
        self.script(
            &script,
            &Scope { is_repeatable: scope.is_repeatable && !needs_own_shell, ..scope.clone() },
        )
    }
}

/// The scope of a script that `step` starts.
fn inner_scope(step: &Step) -> Scope {
    let mut scope = step.scope.clone();
    for word in &step.words[..step.start] {
        if word.is_assignment() {
            scope.setup.push(format!("export {}", word.raw));
        } else if !text::is_in(&word.text, "env cross-env exec") {
            scope.is_repeatable = false;
        }
    }
    scope
}
