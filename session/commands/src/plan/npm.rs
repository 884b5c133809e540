//! The scripts in `package.json`.

use std::path::PathBuf;
use std::rc::Rc;

use serde_json::Value;

use super::Planner;
use crate::shell::{self, Word};
use crate::{Node, Scope, Step, text};

/// They change neither which scripts run nor how their output is labelled.
const HARMLESS_OPTIONS: &str = "-s --silent -q --quiet --if-present --no-color --color --offline --no -y --yes \
    --stream --aggregate-output --include-workspace-root";
/// pnpm's options for a workspace. Outside one, `--no-bail` makes pnpm 10 succeed whatever the script does.
const WORKSPACE_OPTIONS: &str = "--no-bail --bail --parallel --no-sort --sort --sequential --reverse";
const VALUED_OPTIONS: &str =
    "--loglevel --package --workspace-concurrency --network-timeout --cache-folder --cache";

/// The command line of npm, pnpm, Yarn or Bun.
#[derive(Debug, Default)]
pub struct PackageCommand<'a> {
    pub dir: Option<&'a str>,
    /// `run`, `exec`, `install`, or any other first operand.
    pub subcommand: Option<&'a str>,
    /// The script or program, and its index among the step's words.
    pub(super) name: Option<(usize, &'a str)>,
    pub(super) arguments: Vec<Word>,
    pub(crate) options: Vec<&'a str>,
    pub(super) filters: Vec<&'a str>,
    is_recursive: bool,
}

impl<'a> PackageCommand<'a> {
    pub fn of(step: &'a Step) -> Self {
        let is_npm = step.program() == "npm";
        let mut command = Self::default();
        let mut words = step.words.iter().enumerate().skip(step.start + 1);
        while let Some((index, word)) = words.next() {
            let mut value = || {
                let attached = word.text.split_once('=').map(|(_, value)| value);
                attached.or_else(|| Some(&words.next()?.1.text))
            };
            match text::before(&word.text, "=") {
                "--" if command.name.is_some() => {
                    command.arguments.extend(words.by_ref().map(|(_, word)| word.clone()))
                }
                "--" => {}
                // npm keeps options for itself even after the name of the script.
                arg if command.name.is_some() && !(is_npm && arg.starts_with('-') && !command.is_exec()) => {
                    command.arguments.push(word.clone());
                }
                "--prefix" | "--cwd" | "--dir" | "-C" => command.dir = value(),
                "-w" | "--workspace" if is_npm => command.filters.extend(value()),
                "--filter" | "-F" | "workspace" if !is_npm => command.filters.extend(value()),
                "-r" | "--recursive" | "recursive" | "--workspaces" | "-ws" | "workspaces" | "foreach" => {
                    command.is_recursive = true;
                }
                arg if text::is_in(arg, VALUED_OPTIONS) => _ = value(),
                arg if arg.starts_with('-') || arg == "global" => command.options.push(arg),
                arg if command.subcommand.is_none() && text::is_in(arg, "run run-script exec dlx x") => {
                    command.subcommand = Some(arg);
                }
                _ => {
                    let name =
                        if command.subcommand.is_none() && word.text == "t" { "test" } else { &word.text };
                    command.subcommand.get_or_insert(name);
                    command.name = Some((index, name));
                }
            }
        }
        command.is_recursive |= command.options.contains(&"--parallel");
        command
    }

    /// The script or program that it runs.
    pub fn name(&self) -> Option<&'a str> {
        self.name.map(|(_, name)| name)
    }

    pub(super) fn is_exec(&self) -> bool {
        self.subcommand.is_some_and(|subcommand| text::is_in(subcommand, "exec dlx x"))
    }

    pub(super) fn is_for_workspace(&self) -> bool {
        self.is_recursive || !self.filters.is_empty()
    }
}

impl Planner<'_> {
    pub(super) fn package_manager(&mut self, step: &Step) -> Option<()> {
        let command = PackageCommand::of(step);
        let (index, name) = command.name?;
        let is_npm = step.program() == "npm";
        let is_known = |option: &&str| {
            text::is_in(option, HARMLESS_OPTIONS)
                || command.is_for_workspace() && text::is_in(option, WORKSPACE_OPTIONS)
        };
        self.unclear_if(
            step.program() == "bun"
                || !command.options.iter().all(is_known)
                || is_npm && command.subcommand == Some(name) && name != "test",
        );
        let mut scope = step.inner_scope();
        command.dir.into_iter().for_each(|dir| scope.change_dir(dir));
        let has_script = if command.is_for_workspace() {
            self.in_workspace(step, &command, &scope).is_some()
        } else {
            !command.is_exec() && self.package_script(name, &command.arguments, scope.clone()).is_some()
        };
        if has_script || step.has_option("--if-present") {
            return Some(());
        }
        if !command.is_exec() && text::is_in(name, "test build") {
            self.nodes.push(Node::Missing(name.to_owned()));
            return Some(());
        }
        // Yarn and pnpm also run installed programs.
        self.unclear_if(command.is_for_workspace() || is_npm && !command.is_exec());
        let is_repeatable = step.scope.is_repeatable && command.dir.is_none();
        self.forward(step, index, &Scope { dir: scope.dir, is_repeatable, ..step.scope.clone() })
    }

    /// The nearest `package.json`, and its directory.
    fn package(&mut self, scope: &Scope) -> Option<(PathBuf, Rc<Value>)> {
        let file = self.find_upwards(&scope.dir, &["package.json"])?;
        Some((file.parent()?.to_owned(), self.data(&file)))
    }

    /// `node --run` ignores the scripts before and after.
    pub(super) fn node_run(&mut self, step: &Step) -> Option<()> {
        let name = step.values("--run").next()?;
        let (dir, package) = self.package(&step.scope)?;
        let script = package["scripts"][name].as_str()?;
        self.unclear_if(step.arguments().len() > 2);
        self.named(name, |this| {
            this.script(script, &Scope { dir, is_repeatable: false, ..step.inner_scope() });
            Some(())
        });
        Some(())
    }

    /// The arguments are commands, or patterns for the names of scripts. Only a plain sequence of names is certain.
    pub(super) fn script_runner(&mut self, step: &Step) -> Option<()> {
        let (_, package) = self.package(&step.scope)?;
        let scripts = package["scripts"].as_object()?;
        self.unclear_if(
            !text::is_in(step.program(), "run-s npm-run-all")
                || !step.args().all(|arg| scripts.contains_key(arg)),
        );
        for arg in step.args() {
            let pattern = ["npm:", "pnpm:", "yarn:"].iter().find_map(|prefix| arg.strip_prefix(prefix));
            let pattern = text::before(pattern.unwrap_or(arg), " ");
            self.spend(scripts.len())?;
            for name in scripts.keys().filter(|name| text::is_like(name, pattern)) {
                self.package_script(name, &[], step.inner_scope());
            }
            if arg.contains(' ') {
                self.script(arg, &step.inner_scope());
            }
        }
        Some(())
    }

    /// Returns `None` if there is no such script.
    pub(super) fn package_script(&mut self, name: &str, arguments: &[Word], mut scope: Scope) -> Option<()> {
        let (dir, package) = self.package(&scope)?;
        let stages = stages(&package, name)?;
        scope.move_to(&dir);
        let bins: String = (0..self.ancestors(&dir).len())
            .map(|up| format!("$PWD/{}node_modules/.bin:", "../".repeat(up)))
            .collect();
        scope.setup.push(format!("export PATH=\"{bins}$PATH\""));
        for key in ["name", "version"] {
            if let Some(value) = package[key].as_str() {
                scope.add_setup(&format!("export npm_package_{key}="), value);
            }
        }
        scope.is_repeatable &=
            package["config"].is_null() && self.find_upwards(&dir, &[".pnp.cjs"]).is_none();
        self.named(name, |this| {
            for (event, script) in stages {
                let mut scope = scope.clone();
                scope.is_repeatable &= !text::contains_any(&script, &["npm_", "INIT_CWD"]);
                scope.add_setup("export npm_lifecycle_event=", &event);
                let arguments = if event == name { arguments } else { &[] };
                this.script(&format!("{script} {}", shell::source(arguments)), &scope);
            }
            Some(())
        });
        Some(())
    }
}

/// See [`crate::Task::stages`]. Returns `None` if there is no such script.
pub(super) fn stages(package: &Value, name: &str) -> Option<Vec<(String, String)>> {
    package["scripts"][name].as_str()?;
    let events = [format!("pre{name}"), name.to_owned(), format!("post{name}")];
    Some(
        events
            .iter()
            .filter_map(|event| Some((event.clone(), package["scripts"][event].as_str()?.to_owned())))
            .collect(),
    )
}
