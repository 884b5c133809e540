//! Works out what a command does, from the programs in its plan and from the names of its scripts.

mod programs;

use std::collections::BTreeSet;

use stratavore_commands::{Node, PackageCommand, Plan, Step};

pub(crate) use self::programs::{kind_of_name, language};
use crate::packages::{Language, Package};
use crate::pattern::{file_name, is_command, is_in, mentions, option_values, skip_options};
use crate::script::WORKSPACE;
use crate::tree::{TOP, Tree, absolute, relative, resolve_path};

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
    fn change_dir(&mut self, path: Option<&str>) {
        if let Some(dir) = path.and_then(|path| resolve_path(&self.dir, path)) {
            self.dir = dir;
        }
    }

    /// Whether only a name suggests its kind.
    pub(crate) fn is_guess(&self) -> bool {
        programs::kind(&self.words).is_none() && !is_command(&self.words, "tox|nox|npm|pnpm|yarn|bun")
    }
}

impl Effects {
    pub(crate) fn of(tree: &Tree<'_>, packages: &[Package], dir: &str, script: &str) -> Self {
        let mut walker = Walker { tree, packages, found: Self::default() };
        let place = Effect { kind: Kind::Opaque, language: None, dir: dir.into(), words: Vec::new() };
        if tree.spend(1) {
            walker.plan(&Plan::of(tree, &absolute(dir), &script.replace(WORKSPACE, TOP)), &place);
        } else {
            walker.add(Kind::Opaque, &place);
        }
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

/// Its methods take the command that they are in as an [`Effect`] whose kind is still open.
struct Walker<'a> {
    tree: &'a Tree<'a>,
    packages: &'a [Package],
    found: Effects,
}

impl Walker<'_> {
    fn add(&mut self, kind: Kind, command: &Effect) {
        self.found.all.push(Effect { kind, ..command.clone() });
    }

    fn add_by_name(&mut self, name: &str, command: &Effect) {
        self.add(kind_of_name(name).unwrap_or(Kind::Unknown), command);
    }

    fn plan(&mut self, plan: &Plan, caller: &Effect) {
        // A plan also counts each file and directory that it looks at.
        self.tree.spend(plan.cost / 4);
        self.nodes(&plan.nodes, caller);
    }

    /// Returns whether they say anything about the caller.
    fn nodes(&mut self, nodes: &[Node], caller: &Effect) -> bool {
        let mut is_followed = false;
        for node in nodes {
            let first = self.found.all.len();
            match node {
                Node::Step(step) | Node::Builtin(step) => self.step(step, caller),
                Node::Script(name, nodes) => {
                    self.nodes(nodes, caller);
                    self.found.interpret(first, name);
                }
                // Examples and documentation can be members of a workspace too.
                Node::Task(task)
                    if self.packages.iter().any(|package| absolute(&package.dir) == task.dir) =>
                {
                    self.nodes(&task.nodes, caller);
                }
                Node::Task(_) | Node::Unclear => continue,
                Node::Missing(name) => self.add_by_name(name, caller),
                Node::Truncated => self.add(Kind::Opaque, caller),
            }
            is_followed = true;
        }
        is_followed
    }

    fn step(&mut self, step: &Step, caller: &Effect) {
        let words = step.words.iter().chain(&step.redirections).map(|word| word.text.replace(TOP, WORKSPACE));
        let words = Vec::from_iter(words);
        let dir = relative(&step.scope.dir).and_then(|dir| resolve_path("", dir));
        let mut command = Effect { dir: dir.unwrap_or_else(|| caller.dir.clone()), ..caller.clone() };
        let first = self.found.all.len();
        // A script of Node.js is named by the whole command.
        let start =
            step.wrappers.iter().copied().find(|at| file_name(&words[*at]) == "node").unwrap_or(step.start);
        for at in step.wrappers.iter().copied().filter(|at| *at < start && !step.words[*at].is_assignment()) {
            self.enter(&words[at..start], "--project", &mut command);
        }
        if step.words.get(start).is_some_and(|word| !word.is_assignment()) {
            self.program(step, &words[start..], command.clone());
        }
        if step.has_wrapper("coverage nyc c8") {
            self.found.interpret(first, "test");
        }
        for (_, inner) in words.iter().filter_map(|word| word.split_once("$(")) {
            command.words = inner.split([' ', ')']).map(String::from).collect();
            let kind = programs::kind(&command.words)
                .filter(|kind| matches!(kind, Kind::Lint | Kind::Network | Kind::GitState | Kind::Publish));
            kind.into_iter().for_each(|kind| self.add(kind, &command));
        }
        // Scripts often use Docker or root only where something is missing.
        let optional = self.found.all[first..]
            .iter_mut()
            .filter(|effect| step.scope.is_conditional && matches!(effect.kind, Kind::Docker | Kind::Root));
        optional.for_each(|effect| effect.kind = Kind::Silent);
    }

    /// Records that a program is needed, and takes on its language and the project that it is pointed to.
    fn enter(&mut self, words: &[String], dir_options: &str, command: &mut Effect) {
        let path = &words[0];
        if command.language.is_none()
            || is_in(path, "pnpm yarn bun wasm-pack")
            || language(path).is_some_and(|own| Some(own) != command.language)
        {
            let subcommand = words.get(1).filter(|_| path == "cargo").map(|name| format!("cargo-{name}"));
            let names = subcommand.into_iter().chain([path.clone()]);
            self.found.programs.extend(names.map(|name| (name, command.dir.clone())));
        }
        command.language = language(path).or(command.language);
        command.words = words.into();
        let dir = match file_name(path) {
            "uv" | "poetry" | "go" => option_values(words, dir_options).next(),
            "cargo" | "mvn" | "mvnw" => option_values(words, "--manifest-path -f --file")
                .find_map(|file| Some(file.rsplit_once('/')?.0)),
            _ => None,
        };
        command.change_dir(dir);
    }

    fn program(&mut self, step: &Step, words: &[String], mut command: Effect) {
        self.enter(words, "-C --directory --project", &mut command);
        let path = &words[0];
        let program = file_name(path);
        // As in `scripts/test` or `pdm run test`, which are not the programs of those names.
        let is_namesake = is_in(program, "test build") && path.contains('/')
            || is_in(path, "test task")
                && command.language == Some(Language::Python)
                && !self.tree.top().has("Taskfile.yml");
        if is_namesake {
            return self.unknown(if path == "task" { &[] } else { &step.inner }, &command);
        } else if let Some(kind) = programs::kind(words).filter(|_| !is_command(words, "bun run")) {
            return self.add(kind, &command);
        }
        let operands = skip_options(&words[1..], "-o -eo -euo");
        match program {
            "npm" | "pnpm" | "yarn" | "bun" => self.package_manager(step, command),
            "turbo" | "lerna" | "nx" if is_command(words, "* affected*|--affected|--since*") => {
                self.add(Kind::GitState, &command);
            }
            "tox" | "nox" => self.python_sessions(&command),
            "sh" | "bash" | "." | "source" if !is_command(words, "* -c|-ec|-lc") && !operands.is_empty() => {
                self.program(step, operands, command);
            }
            _ if path.contains(['/', '.']) || step.inner.is_empty() => self.unknown(&step.inner, &command),
            _ => {
                if !self.nodes(&step.inner, &command) {
                    self.add_by_name(&words.join(" "), &command);
                }
            }
        }
    }

    fn package_manager(&mut self, step: &Step, mut command: Effect) {
        let parsed = PackageCommand::of(step);
        command.change_dir(parsed.dir);
        let subcommand = parsed.subcommand.unwrap_or("install");
        let Some((kind, _)) = programs::SUBCOMMANDS.iter().find(|(_, names)| is_in(subcommand, names)) else {
            if !self.nodes(&step.inner, &command) && !step.has_option("--if-present") {
                self.add_by_name(parsed.name().unwrap_or_default(), &command);
            }
            return;
        };
        self.add(*kind, &command);
        // Of the hooks of an installation, only the programs that they need matter.
        let first = self.found.all.len();
        for hook in ["postinstall", "prepare"].into_iter().filter(|_| *kind == Kind::Install) {
            self.plan(&Plan::of_package_script(self.tree, &absolute(&command.dir), hook), &command);
        }
        let hooks = self.found.all.split_off(first);
        self.found.all.extend(hooks.into_iter().filter(|effect| effect.kind == Kind::Install));
    }

    fn python_sessions(&mut self, command: &Effect) {
        let names = Vec::from_iter(option_values(&command.words, "-e -s -f -m --session")).join(" ");
        let kind = kind_of_name(&names).filter(|_| !mentions(&names, "py py3* test tests"));
        self.add(if names == "pre-commit" { Kind::Network } else { kind.unwrap_or(Kind::Test) }, command);
    }

    /// A shell script of the repository is judged by what it runs, and any other program by its name.
    fn unknown(&mut self, inner: &[Node], command: &Effect) {
        let words = &command.words;
        // `node --import ./setup.js test.js` is named by its script. Inline code is no name.
        let preloaded = Vec::from_iter(option_values(words, "-r --require --import --loader --conditions"));
        let operands = words
            .iter()
            .filter(|word| !preloaded.contains(&word.as_str()))
            .filter(|word| !word.starts_with('-') && !word.contains([' ', '(']))
            .take(3);
        let name = Vec::from_iter(operands.map(|word| file_name(word))).join(" ");
        let first = self.found.all.len();
        if !self.nodes(inner, command) {
            return self.add_by_name(&name, command);
        }
        // A script of tests may consist of ordinary programs.
        let ordinary = if kind_of_name(&name) == Some(Kind::Test) { Kind::Build } else { Kind::Silent };
        if self.found.all[first..].iter().all(|effect| effect.kind <= ordinary) {
            self.add(Kind::Unknown, command);
        }
        self.found.interpret(first, &name);
    }
}
