//! The scripts in `package.json`.

use super::{Planner, Scope, Step, Word, inner_scope, shell};
use crate::text;

const QUIET_OPTIONS: &str = "-s --silent -q --quiet --loglevel --if-present --no-color --color --offline";

impl Planner<'_> {
    pub(super) fn package_manager(&mut self, mut step: Step) -> Option<()> {
        let is_npm = step.program() == "npm";
        let mut scope = inner_scope(&step);
        let mut name = None;
        let mut is_run = false;
        let mut arguments = Vec::new();
        let mut words = step.arguments().iter();
        while let Some(word) = words.next() {
            match text::before(&word.text, "=") {
                "--" => arguments.extend(words.by_ref().cloned()),
                // npm keeps options for itself even after the name of the script.
                arg if name.is_some() && !(is_npm && arg.starts_with('-')) => arguments.push(word.clone()),
                "--prefix" | "--cwd" | "--dir" | "-C" | "--workspace" => {
                    let dir = word
                        .text
                        .split_once('=')
                        .map(|(_, dir)| dir)
                        .or_else(|| Some(&words.next()?.text))?;
                    scope.change_dir(dir)?;
                    self.tree.read(&scope.dir.join("package.json"))?;
                }
                "run" | "run-script" if !is_run => is_run = true,
                arg if text::is_in(arg, QUIET_OPTIONS) => {}
                arg if arg.starts_with('-') => return None,
                "t" if !is_run => name = Some("test"),
                _ => name = Some(&word.text),
            }
        }
        let name = name.filter(|name| is_run || !is_npm || *name == "test")?;
        if self.tree.package(&scope.dir)?.1["scripts"][name].is_string() {
            return self.package_script(name, &arguments, scope);
        }
        if is_npm || scope.dir != step.scope.dir || text::is_in(name, "workspace workspaces recursive") {
            return step.has_option("--if-present").then_some(());
        }
        // Yarn and pnpm also run installed programs.
        let index = step.args().position(|arg| arg == name)?;
        step.start += 1 + index;
        self.budget = self.budget.checked_sub(10)?;
        self.command(step)
    }

    /// `node --run` ignores the scripts before and after.
    pub(super) fn node_run(&mut self, step: &Step) -> Option<()> {
        let [_, name] = step.arguments() else { return None };
        let (dir, package) = self.tree.package(&step.scope.dir)?;
        self.script(
            package["scripts"][&name.text].as_str()?,
            &Scope { dir, is_repeatable: false, ..inner_scope(step) },
        )
    }

    pub(super) fn package_script(&mut self, name: &str, arguments: &[Word], mut scope: Scope) -> Option<()> {
        let (dir, package) = self.tree.package(&scope.dir)?;
        package["scripts"][name].as_str()?;
        for _ in 0..scope.dir.strip_prefix(&dir).ok()?.components().count() {
            scope.change_dir("..")?;
        }
        let bins: String = (0..self.tree.ancestors(&dir).count())
            .map(|up| format!("$PWD/{}node_modules/.bin:", "../".repeat(up)))
            .collect();
        scope.setup.push(format!("export PATH=\"{bins}$PATH\""));
        for key in ["name", "version"] {
            if let Some(value) = package[key].as_str() {
                scope.setup.push(format!("export npm_package_{key}={}", shell::quote(value)?));
            }
        }
        scope.is_repeatable &= package["config"].is_null()
            && !self.tree.ancestors(&dir).any(|dir| dir.join(".pnp.cjs").exists());
        for (event, arguments) in
            [(format!("pre{name}"), &[][..]), (name.to_owned(), arguments), (format!("post{name}"), &[])]
        {
            if let Some(script) = package["scripts"][&event].as_str() {
                let mut scope = scope.clone();
                scope.is_repeatable &= !text::contains_any(script, &["npm_", "INIT_CWD"]);
                scope.setup.push(format!("export npm_lifecycle_event={}", shell::quote(&event)?));
                self.script(&format!("{script} {}", shell::source(arguments)), &scope)?;
            }
        }
        Some(())
    }
}
