//! Finds the files that decide what a Python setup installs.
//!
//! pip lists the directory that it runs in, so without `workspace.inputs` each new file there repeats the setup.

use std::collections::BTreeSet;

use stratavore_commands::Plan;
use stratavore_commands::text::contains_any;

use crate::Proposal;
use crate::pattern::{is_command, is_in};
use crate::tree::{Dir, Tree, absolute, relative, resolve_path, text_of};

const FILES_MAX: usize = 20;
const SETTINGS: &str = "pyproject.toml setup.cfg uv.lock uv.toml poetry.lock poetry.toml .python-version";
/// Options that make an installer read nothing else.
const SWITCHES: &str = "-q -U -y -n --quiet --upgrade --user --pre --no-* --frozen --locked --dev --all-extras \
    --all-groups --sync --require-hashes --disable-pip-version-check --prefer-binary";
const VALUED: &str =
    "--group --extra --extras -E --with --without --only --python -i --index-url --extra-index-url";

/// Returns nothing unless every step only installs published packages, or links a project that needs no build.
pub(crate) fn of_setup(tree: &Tree<'_>, proposal: &Proposal) -> BTreeSet<String> {
    let mut inputs = Inputs { tree, files: BTreeSet::new() };
    let mut steps = proposal
        .setup
        .iter()
        .flat_map(|step| Plan::of(tree, &absolute(&step.script.dir), &step.script.run).steps());
    let is_known = steps.all(|step| {
        let words = Vec::from_iter(step.words[step.start..].iter().map(|word| word.text.as_str()));
        // A script or a Makefile in between would be an input too.
        relative(&step.scope.dir)
            .filter(|_| step.scope.depth == 1)
            .and_then(|dir| inputs.command(tree.dir(dir), &words))
            .is_some()
    });
    let is_pattern = |file: &String| file.contains(['*', '?', '[', '\\']);
    if is_known && proposal.devcontainer.is_none() && !inputs.files.iter().any(is_pattern) {
        inputs.files
    } else {
        BTreeSet::new()
    }
}

/// Its methods return `None` if they cannot name every input.
struct Inputs<'a> {
    tree: &'a Tree<'a>,
    files: BTreeSet<String>,
}

impl Inputs<'_> {
    fn command(&mut self, dir: Dir<'_>, words: &[&str]) -> Option<()> {
        match words {
            _ if is_command(words, "venv, echo, uv venv") => Some(()),
            [pip, "install", arguments @ ..] if is_command(&[pip], "pip|pip3") => {
                self.arguments(dir, dir, arguments)
            }
            ["uv", "pip", "install", arguments @ ..] => self.arguments(dir, dir, arguments),
            ["uv", "sync", arguments @ ..] | ["poetry", "install", arguments @ ..] => {
                self.project(dir)?;
                self.arguments(dir, dir, arguments)
            }
            _ => None,
        }
    }

    /// The arguments of an installer that runs in `dir`. They come from its command line, or from a file in `origin`.
    fn arguments(&mut self, dir: Dir<'_>, origin: Dir<'_>, arguments: &[&str]) -> Option<()> {
        let mut arguments = arguments.iter().copied();
        while let Some(argument) = arguments.next() {
            match argument {
                "-r" | "--requirement" | "-c" | "--constraint" => {
                    self.requirements(dir, &resolve_path(origin.path, arguments.next()?)?)?
                }
                "-e" | "--editable" => {
                    let path = resolve_path(dir.path, arguments.next()?.split('[').next()?)?;
                    self.project(self.tree.dir(&path))?;
                }
                _ if is_in(argument, VALUED) => {
                    arguments.next()?;
                    self.files.extend((argument == "--group").then(|| dir.join("pyproject.toml")));
                }
                _ if is_in(argument, SWITCHES) && argument != "--no-editable"
                    || argument.starts_with("--hash=") => {}
                _ if argument.starts_with(['-', '.'])
                    || argument.contains(['/', '$', '@'])
                    || is_in(argument, "*.whl *.tar.gz *.zip") =>
                {
                    return None;
                }
                _ => {}
            }
        }
        Some(())
    }

    fn requirements(&mut self, dir: Dir<'_>, file: &str) -> Option<()> {
        (self.tree.top().has(file) && self.files.len() < FILES_MAX).then_some(())?;
        if !self.files.insert(file.into()) {
            return Some(());
        }
        let origin = self.tree.dir(file.rsplit_once('/').map_or("", |(parent, _)| parent));
        self.tree.top().text(file).lines().try_for_each(|line| {
            let words = line.split(['#', ';']).next().unwrap_or_default().split_whitespace();
            self.arguments(dir, origin, &Vec::from_iter(words))
        })
    }

    /// An editable installation follows the sources only if it puts their directory on the path and runs no code of the project.
    fn project(&mut self, dir: Dir<'_>) -> Option<()> {
        let project = dir.data("pyproject.toml");
        let backend = text_of(&project["build-system"]["build-backend"]);
        // With any other layout, setuptools records the packages that exist at that time.
        let follows_sources =
            is_in(&backend, "hatchling.build flit_core.buildapi poetry.core.masonry.api uv_build")
                || is_in(&backend, " setuptools.build_meta")
                    && dir.files().any(|path| path.starts_with("src/") && path.ends_with(".py"));
        let parts = [
            "dynamic",
            "hooks",
            "ext-modules",
            "cmdclass",
            "force-include",
            "path =",
            "file:",
            "workspace",
            "build =",
            "poetry.build",
            "package-dir",
        ];
        let is_declarative = project.is_object()
            && !dir.has("setup.py")
            && !contains_any(&dir.text("pyproject.toml"), &parts)
            && !dir.text("setup.cfg").contains("[options");
        (follows_sources && is_declarative).then(|| {
            self.files.extend(SETTINGS.split(' ').filter(|name| dir.has(name)).map(|name| dir.join(name)))
        })
    }
}
