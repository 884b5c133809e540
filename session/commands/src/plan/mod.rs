//! Follows a command through the scripts that it starts.

mod just;
mod make;
mod npm;
mod taskfile;
mod tox;
mod workspace;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use serde_json::Value;

pub use self::npm::PackageCommand;
pub use self::tox::ini_value;
use crate::shell::{self, Item, OnFailure, Script, Word};
use crate::{Files, Kind, Node, Scope, Step, files, programs, step, text};

const DEPTH_MAX: usize = 24;
/// A command, a file and a directory each cost 1, and so does every [`BYTES_PER_UNIT`] of text.
const BUDGET: usize = 10_000;
const BYTES_PER_UNIT: usize = 1000;

/// What a command runs.
#[derive(Debug)]
pub struct Plan {
    pub nodes: Vec<Node>,
    /// The work that it took, in which one command counts as 1.
    pub cost: usize,
    dir: PathBuf,
}

impl Plan {
    pub fn of(files: &dyn Files, dir: &Path, command: &str) -> Self {
        Self::build(files, dir, |planner, scope| planner.script(command, &scope))
    }

    /// The plan for a script of the nearest `package.json`. It is empty if there is no such script.
    pub fn of_package_script(files: &dyn Files, dir: &Path, name: &str) -> Self {
        Self::build(files, dir, |planner, scope| _ = planner.package_script(name, &[], scope))
    }

    fn build(files: &dyn Files, dir: &Path, follow: impl FnOnce(&mut Planner<'_>, Scope)) -> Self {
        let mut planner = Planner {
            files,
            nodes: Vec::new(),
            cost: 0,
            has_tests: false,
            active: Vec::new(),
            parsed: HashMap::new(),
        };
        follow(&mut planner, Scope { dir: files::join(dir, "."), is_repeatable: true, ..Scope::default() });
        if planner.cost > BUDGET {
            planner.nodes.push(Node::Truncated);
        }
        Self { nodes: planner.nodes, cost: planner.cost, dir: files::join(dir, ".") }
    }

    /// The programs that do the work, in order. Whatever is not certain is a step of [`Kind::Opaque`].
    pub fn steps(&self) -> Vec<Step> {
        step::steps(&self.nodes, &self.dir)
    }
}

/// Its methods return `None` if they cannot go on.
struct Planner<'a> {
    files: &'a dyn Files,
    nodes: Vec<Node>,
    cost: usize,
    has_tests: bool,
    /// The directories and texts of the scripts that are being followed.
    active: Vec<(PathBuf, String)>,
    parsed: HashMap<PathBuf, Rc<Value>>,
}

impl Planner<'_> {
    fn spend(&mut self, bytes: usize) -> Option<()> {
        self.cost += 1 + bytes / BYTES_PER_UNIT;
        (self.cost <= BUDGET).then_some(())
    }

    fn read(&mut self, path: &Path) -> Option<String> {
        self.spend(0)?;
        let source = self.files.read(&files::join(path, "."))?;
        self.spend(source.len()).map(|()| source)
    }

    /// Parses JSON or YAML. A file that is missing or invalid is null.
    fn data(&mut self, path: &Path) -> Rc<Value> {
        if let Some(value) = self.parsed.get(path) {
            return Rc::clone(value);
        }
        let is_json = path.extension().is_some_and(|extension| extension == "json");
        let value = self.read(path).and_then(|source| {
            if is_json { serde_json::from_str(&source).ok() } else { serde_saphyr::from_str(&source).ok() }
        });
        Rc::clone(self.parsed.entry(path.to_owned()).or_insert_with(|| value.unwrap_or(Value::Null).into()))
    }

    /// `dir` and its parents within the tree.
    fn ancestors(&self, dir: &Path) -> Vec<PathBuf> {
        dir.ancestors().take_while(|dir| dir.starts_with(self.files.top())).map(Path::to_owned).collect()
    }

    /// The first of these files in `dir` or its parents.
    fn find_upwards(&self, dir: &Path, names: &[&str]) -> Option<PathBuf> {
        let dirs = self.ancestors(dir);
        let mut paths = dirs.iter().flat_map(|dir| names.iter().map(|name| dir.join(name)));
        paths.find(|path| self.files.is_file(path))
    }

    fn unclear_if(&mut self, is_unclear: bool) {
        self.nodes.extend(is_unclear.then_some(Node::Unclear));
    }

    /// Collects the nodes that `follow` adds.
    fn nested(&mut self, follow: impl FnOnce(&mut Self) -> Option<()>) -> Vec<Node> {
        let outer = std::mem::take(&mut self.nodes);
        let has_given_up = follow(self).is_none();
        self.unclear_if(has_given_up);
        std::mem::replace(&mut self.nodes, outer)
    }

    fn named(&mut self, name: &str, follow: impl FnOnce(&mut Self) -> Option<()>) {
        let nodes = self.nested(follow);
        self.nodes.push(Node::Script(name.to_owned(), nodes));
    }

    /// The scope one level further down, if the limits allow that.
    fn descend(&mut self, scope: &Scope, bytes: usize) -> Option<Scope> {
        self.spend(bytes + scope.setup.iter().map(String::len).sum::<usize>())?;
        if scope.depth >= DEPTH_MAX {
            self.nodes.push(Node::Truncated);
            return None;
        }
        Some(Scope { depth: scope.depth + 1, ..scope.clone() })
    }

    fn script(&mut self, source: &str, scope: &Scope) {
        let Some(scope) = self.descend(scope, source.len()) else { return };
        let key = (scope.dir.clone(), source.to_owned());
        if self.active.contains(&key) {
            return self.nodes.push(Node::Unclear);
        }
        self.active.push(key);
        let script = Script::parse(source);
        self.unclear_if(!script.runs_straight);
        let first = self.nodes.len();
        self.items(script.items, scope);
        step::set_on_failure(&mut self.nodes[first..], OnFailure::Stop);
        self.active.pop();
    }

    fn items(&mut self, items: Vec<Item>, mut scope: Scope) -> Option<()> {
        let was_conditional = scope.is_conditional;
        let mut conditions = 0_usize;
        let mut exits_on_error = false;
        let mut subshells = Vec::new();
        // The first node of the command or subshell that the next separator ends.
        let mut first = self.nodes.len();
        for item in items {
            if !matches!(item, Item::Separator(_)) {
                self.spend(scope.setup.iter().map(String::len).sum())?;
            }
            match item {
                Item::If => conditions += 1,
                Item::EndIf => conditions = conditions.saturating_sub(1),
                Item::OpenSubshell => subshells.push((scope.clone(), exits_on_error, first)),
                Item::CloseSubshell => (scope, exits_on_error, first) = subshells.pop()?,
                Item::Separator(on_failure) => {
                    let on_failure = if exits_on_error { OnFailure::Stop } else { on_failure };
                    step::set_on_failure(&mut self.nodes[first..], on_failure);
                    first = self.nodes.len();
                }
                Item::Command { words, redirections } => {
                    scope.is_conditional = was_conditional || conditions > 0 && scope.depth > 1;
                    let step = Step::new(words, redirections, scope.clone());
                    exits_on_error |= step.program() == "set"
                        && step
                            .args()
                            .any(|arg| arg == "errexit" || arg.starts_with('-') && arg.contains('e'));
                    self.statement(step, &mut scope);
                }
            }
        }
        Some(())
    }

    fn statement(&mut self, step: Step, scope: &mut Scope) {
        match (step.words[0].text.as_str(), step.arguments()) {
            ("set", _) => {}
            ("cd" | "pushd", [path]) if !path.is_dynamic && !path.text.starts_with(['-', '~']) => {
                self.unclear_if(step.program() == "pushd");
                scope.change_dir(&path.text);
            }
            ("cd", _) => self.nodes.push(Node::Unclear),
            ("." | "source", [path]) if path.text.ends_with("/activate") => {
                return scope.setup.push(format!(". {}", path.raw));
            }
            (name, _)
                if text::is_in(name, "export unset ulimit umask")
                    || step.words.iter().all(Word::is_assignment) =>
            {
                self.unclear_if(self.may_hide_check(&step.words));
                scope.setup.push(shell::source(&step.words));
            }
            _ => return self.command(step),
        }
        self.nodes.push(Node::Builtin(step));
    }

    fn command(&mut self, mut step: Step) {
        while let Some(length) = programs::wrapper_length(&step.words[step.start..]) {
            let wrapper = &step.words[step.start..][..length];
            if let Some(dir) = step::values(wrapper, "-C --directory").next() {
                step.scope.change_dir(dir);
                step.scope.is_repeatable = false;
            }
            step.wrappers.push(step.start);
            step.start += length;
        }
        let path = step.words.get(step.start).map(|word| word.text.clone()).unwrap_or_default();
        step.kind = programs::kind(step.program(), &step.args().collect::<Vec<_>>());
        // A project's own `scripts/test` is not the well-known program of that name.
        let is_installed = text::contains_any(&path, &["node_modules/", "env/bin/"])
            || text::is_in(step.program(), "manage.py mvnw gradlew");
        if path.is_empty() || step.program().contains(['$', '`']) {
            step.kind = Kind::Opaque;
        } else if !is_installed
            && path.contains(['/', '.'])
            && let Some(source) = self.read(&step.scope.dir.join(&path))
        {
            let first_line = source.lines().next().unwrap_or_default();
            if path.ends_with(".sh")
                || first_line.starts_with("#!")
                    && first_line.split([' ', '/']).any(|word| text::is_in(word, "sh bash dash"))
            {
                step.inner =
                    self.nested(|this| this.shell_file(&path, step.arguments(), &step.inner_scope()));
                step.kind = Kind::Caller;
            } else if path.rsplit_once('.').is_some_and(|(_, end)| text::is_in(end, "py js mjs cjs ts")) {
                step.kind = programs::script_kind(&source);
            } else {
                step.kind = Kind::Program;
            }
        } else if step.kind == Kind::Program {
            self.look_through(&mut step);
        }
        self.unclear_if(step.kind == Kind::Message && self.may_hide_check(&step.words));
        self.has_tests |= matches!(step.kind, Kind::Test(_));
        self.nodes.push(Node::Step(step));
    }

    fn look_through(&mut self, step: &mut Step) {
        let follow = match step.program() {
            "sh" | "bash" | "dash" | "." | "source" => Self::shell,
            "npm" | "pnpm" | "yarn" | "bun" => Self::package_manager,
            "node" if step.has_option("--run") => Self::node_run,
            "run-s" | "run-p" | "npm-run-all" | "concurrently" | "start-server-and-test" => {
                Self::script_runner
            }
            "turbo" | "lerna" | "nx" => Self::task_runner,
            "make" | "gmake" => Self::make,
            "just" => Self::just,
            "task" => Self::taskfile,
            "tox" => Self::tox,
            "xargs" => Self::xargs,
            _ => return,
        };
        step.inner = self.nested(|this| follow(this, step));
        step.kind = self.task_runner_of(step).map_or(Kind::Caller, Kind::Workspace);
    }

    /// Follows the program at `step.words[index]`, which `step` starts.
    fn forward(&mut self, step: &Step, index: usize, scope: &Scope) -> Option<()> {
        let scope = self.descend(scope, step.words.iter().map(|word| word.raw.len()).sum())?;
        self.command(Step { start: index, wrappers: Vec::new(), scope, ..step.clone() });
        Some(())
    }

    fn xargs(&mut self, step: &Step) -> Option<()> {
        self.nodes.push(Node::Unclear);
        let is_program =
            |pair: &[Word]| !pair[1].text.starts_with('-') && !text::is_in(&pair[0].text, "-n -I -P");
        let index = step.words[step.start..].windows(2).position(is_program)?;
        self.forward(step, step.start + 1 + index, &step.scope)
    }

    /// A command substitution after the tests may be a check of its own.
    fn may_hide_check(&self, words: &[Word]) -> bool {
        self.has_tests
            && words.iter().any(|word| word.is_dynamic && text::contains_any(&word.raw, &["$(", "`"]))
    }

    fn shell(&mut self, step: &Step) -> Option<()> {
        let count = step.args().take_while(|arg| arg.starts_with('-') || *arg == "pipefail").count();
        let (script, arguments) = step.arguments()[count..].split_first()?;
        if text::is_in(text::base_name(&script.text), "mvnw gradlew") {
            return self.forward(step, step.start + 1 + count, &step.scope);
        }
        // A sourced file changes the shell that goes on afterwards.
        self.unclear_if(script.is_dynamic || text::is_in(step.program(), ". source"));
        if step.args().take(count).any(|option| !option.starts_with("--") && option.contains('c')) {
            self.script(&script.text, &step.inner_scope());
            return Some(());
        }
        self.shell_file(&script.text, arguments, &step.inner_scope())
    }

    fn shell_file(&mut self, path: &str, arguments: &[Word], scope: &Scope) -> Option<()> {
        let mut script = self.read(&scope.dir.join(path))?;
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
        );
        Some(())
    }

    /// The paths below `dir` that fit a pattern with `*` and `**`, without hidden and installed directories.
    fn glob(&mut self, dir: &Path, pattern: &str) -> Vec<PathBuf> {
        let parts: Vec<_> = pattern.split('/').collect();
        let mut found = Vec::new();
        let mut pending = vec![(dir.to_owned(), &parts[..])];
        while let Some((path, parts)) = pending.pop().filter(|_| self.spend(0).is_some()) {
            match parts {
                [] => found.push(path),
                [part, rest @ ..] if !part.contains('*') => pending.push((files::join(&path, part), rest)),
                [part, rest @ ..] => {
                    let names = self.files.entries(&path);
                    let children = names
                        .iter()
                        .filter(|name| {
                            !name.starts_with('.') && *name != "node_modules" && text::is_like(name, part)
                        })
                        .map(|name| path.join(name));
                    if *part == "**" {
                        let dirs = children.filter(|child| !self.files.is_file(child));
                        pending.extend(dirs.map(|child| (child, parts)));
                        pending.push((path, rest));
                    } else {
                        pending.extend(children.map(|child| (child, rest)));
                    }
                }
            }
        }
        found.sort();
        found
    }
}
