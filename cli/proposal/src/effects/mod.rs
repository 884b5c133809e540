//! Works out what a command does, looking through package scripts, make targets, just recipes and shell scripts.

mod node;
mod programs;
mod recipes;

use std::collections::BTreeSet;

pub(crate) use self::programs::{kind_of_name, language};
use crate::packages::{Language, Package};
use crate::pattern::{file_name, is_command, is_in, mentions, option_values, skip_options};
use crate::shell;
use crate::tree::{Tree, resolve_path};

const DEPTH_MAX: usize = 32;

/// A command with several effects counts as the last of them in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// It prints something, or configures CI's machine.
    Silent,
    /// It processes coverage or test results.
    Report,
    Prepare,
    Unknown,
    SystemPackages,
    Network,
    BrowserInstall,
    Install,
    Migrate,
    Build,
    /// Documentation, benchmarks and packaging.
    Unrelated,
    Lint,
    Server,
    GitState,
    Rewrite,
    Root,
    Test,
    BrowserTest,
    Docker,
    /// It could not be read to its end, so it might do anything.
    Opaque,
    Publish,
}

#[derive(Debug, Clone)]
pub(crate) struct Effect {
    pub(crate) kind: Kind,
    pub(crate) language: Option<Language>,
    pub(crate) dir: String,
    pub(crate) words: Vec<String>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Effects {
    pub(crate) all: Vec<Effect>,
    /// The programs that must be on `PATH`, each with the directory in which it runs.
    pub(crate) programs: BTreeSet<(String, String)>,
}

impl Effect {
    /// Whether only a name suggests its kind.
    pub(crate) fn is_guess(&self) -> bool {
        programs::kind(&self.words).is_none() && !is_command(&self.words, "tox|nox|npm|pnpm|yarn|bun")
    }
}

impl Effects {
    pub(crate) fn of(tree: &Tree<'_>, packages: &[Package], dir: &str, script: &str) -> Self {
        let mut walker = Walker { tree, packages, found: Self::default(), visited: BTreeSet::new() };
        walker.script(script, &Scope { dir: dir.into(), language: None, depth: 0 });
        walker.found
    }

    pub(crate) fn kind(&self) -> Kind {
        self.all.iter().map(|effect| effect.kind).max().unwrap_or(Kind::Silent)
    }

    pub(crate) fn has(&self, kind: Kind) -> bool {
        self.all.iter().any(|effect| effect.kind == kind)
    }

    /// Whether it fails when the tree has uncommitted changes.
    pub(crate) fn needs_clean_tree(&self) -> bool {
        self.runs("git diff|diff-index --exit-code|--quiet, git status --porcelain*|-s|--short")
    }

    pub(crate) fn runs(&self, patterns: &str) -> bool {
        self.all.iter().any(|effect| is_command(&effect.words, patterns))
    }

    /// Lets a name decide what the unknown programs do, from the effect at `first` on.
    pub(crate) fn interpret(&mut self, first: usize, name: &str) {
        let Some(kind) = kind_of_name(name) else { return };
        let effects = &mut self.all[first..];
        if kind == Kind::Publish
            || effects
                .iter()
                .all(|effect| effect.kind != kind && (effect.kind, kind) != (Kind::Migrate, Kind::Build))
        {
            effects
                .iter_mut()
                .filter(|effect| effect.kind == Kind::Unknown)
                .for_each(|effect| effect.kind = kind);
        }
    }
}

#[derive(Clone)]
struct Scope {
    dir: String,
    /// That of the package manager or interpreter which has started the command.
    language: Option<Language>,
    depth: usize,
}

impl Scope {
    fn change_dir(&mut self, path: Option<&str>) {
        if let Some(dir) = path.and_then(|path| resolve_path(&self.dir, path)) {
            self.dir = dir;
        }
    }
}

struct Walker<'a> {
    tree: &'a Tree<'a>,
    packages: &'a [Package],
    found: Effects,
    /// Scripts and targets, each with its file.
    visited: BTreeSet<(String, String)>,
}

impl Walker<'_> {
    fn add(&mut self, kind: Kind, words: &[String], scope: &Scope) {
        self.found.all.push(Effect {
            kind,
            language: scope.language,
            dir: scope.dir.clone(),
            words: words.into(),
        });
    }

    fn add_by_name(&mut self, name: &str, words: &[String], scope: &Scope) {
        self.add(kind_of_name(name).unwrap_or(Kind::Unknown), words, scope);
    }

    fn script(&mut self, script: &str, scope: &Scope) {
        let mut scope = scope.clone();
        for statement in shell::statements(script) {
            let before = scope.clone();
            let first = self.found.all.len();
            for words in &statement.commands {
                if is_command(words, "cd|pushd") {
                    scope.change_dir(words.get(1).map(String::as_str));
                }
                self.command(words, &scope);
                for (_, inner) in words.iter().filter_map(|word| word.split_once("$(")) {
                    let inner = Vec::from_iter(inner.split([' ', ')']).map(String::from));
                    let kind = programs::kind(&inner).filter(|kind| {
                        matches!(kind, Kind::Lint | Kind::Network | Kind::GitState | Kind::Publish)
                    });
                    kind.into_iter().for_each(|kind| self.add(kind, &inner, &scope));
                }
            }
            // Scripts often use Docker or root only where something is missing.
            if scope.depth > 0 && statement.text.starts_with("if ") {
                let optional = self.found.all[first..]
                    .iter_mut()
                    .filter(|effect| matches!(effect.kind, Kind::Docker | Kind::Root));
                optional.for_each(|effect| effect.kind = Kind::Silent);
            }
            if statement.text.starts_with('(') {
                scope = before;
            }
        }
    }

    fn command(&mut self, words: &[String], scope: &Scope) {
        let Some(path) = words.first() else { return };
        if scope.depth > DEPTH_MAX || !self.tree.spend(1) {
            return self.add(Kind::Opaque, words, scope);
        }
        let program = file_name(path);
        if scope.language.is_none()
            || is_in(path, "pnpm yarn bun wasm-pack")
            || language(path).is_some_and(|own| Some(own) != scope.language)
        {
            let subcommand = words.get(1).filter(|_| path == "cargo").map(|name| format!("cargo-{name}"));
            self.found
                .programs
                .extend(subcommand.into_iter().chain([path.clone()]).map(|name| (name, scope.dir.clone())));
        }
        let mut scope = Scope {
            dir: scope.dir.clone(),
            language: language(path).or(scope.language),
            depth: scope.depth + 1,
        };
        if is_in(program, "uv poetry go make") {
            scope.change_dir(option_values(words, "-C --directory --project").next());
        } else if is_in(program, "cargo mvn mvnw") {
            scope.change_dir(
                option_values(words, "--manifest-path -f --file")
                    .find_map(|file| Some(file.rsplit_once('/')?.0)),
            );
        }
        if let Some(inner) = programs::wrapped(words) {
            let first = self.found.all.len();
            self.command(inner, &scope);
            if is_in(program, "coverage nyc c8") {
                self.found.interpret(first, "test");
            }
            return;
        }
        // As in `scripts/test` or `pdm run test`, which are not the programs of those names.
        let is_namesake = is_in(program, "test build") && path.contains('/')
            || is_in(path, "test task")
                && scope.language == Some(Language::Python)
                && !self.tree.top().has("Taskfile.yml");
        if is_namesake {
            return self.unknown(words, &scope);
        } else if let Some(kind) = programs::kind(words).filter(|_| !is_command(words, "bun run")) {
            return self.add(kind, words, &scope);
        }
        let operands = skip_options(&words[1..], "-o -eo -euo -r --import --require");
        match program {
            "npm" | "pnpm" | "yarn" | "bun" => self.package_manager(words, scope),
            "node" if is_command(words, "node --run") => self.package_manager(words, scope),
            "turbo" | "lerna" | "nx" => self.task_runner(words, &scope),
            "run-s" | "run-p" | "npm-run-all" | "concurrently" | "start-server-and-test" => {
                self.script_runner(words, &scope)
            }
            "make" | "just" | "task" => self.recipes(words, &scope),
            "tox" | "nox" => self.python_sessions(words, &scope),
            "sh" | "bash" if is_command(words, "* -c|-ec|-lc") => self.script(&operands.join(" "), &scope),
            "sh" | "bash" | "." | "source" => self.command(operands, &scope),
            _ => self.unknown(words, &scope),
        }
    }

    fn python_sessions(&mut self, words: &[String], scope: &Scope) {
        let names = Vec::from_iter(option_values(words, "-e -s -f -m --session")).join(" ");
        let kind = kind_of_name(&names).filter(|_| !mentions(&names, "py py3* test tests"));
        self.add(
            if names == "pre-commit" { Kind::Network } else { kind.unwrap_or(Kind::Test) },
            words,
            scope,
        );
    }

    /// A shell script of the repository is read, and any other program is judged by its name.
    fn unknown(&mut self, words: &[String], scope: &Scope) {
        let path = resolve_path(&scope.dir, &words[0]).unwrap_or_default();
        let text = self.tree.top().text(&path);
        let is_shell = path.ends_with(".sh")
            || text.lines().next().is_some_and(|line| line.starts_with("#!") && mentions(line, "sh bash"));
        // `node --import ./setup.js test.js` is named by its script. Inline code is no name.
        let preloaded = Vec::from_iter(option_values(words, "-r --require --import --loader --conditions"));
        let operands = words
            .iter()
            .filter(|word| !preloaded.contains(&word.as_str()))
            .filter(|word| !word.starts_with('-') && !word.contains([' ', '(']))
            .take(3);
        let name = Vec::from_iter(operands.map(|word| file_name(word))).join(" ");
        if !is_shell || text.is_empty() {
            self.add_by_name(&name, words, scope);
        } else if self.visited.insert((path, name.clone())) {
            let first = self.found.all.len();
            self.script(&text, scope);
            // A script of tests may consist of ordinary programs.
            let ordinary = if kind_of_name(&name) == Some(Kind::Test) { Kind::Build } else { Kind::Silent };
            if self.found.all[first..].iter().all(|effect| effect.kind <= ordinary) {
                self.add(Kind::Unknown, words, scope);
            }
            self.found.interpret(first, &name);
        }
    }
}
