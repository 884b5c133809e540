//! Follows the scripts of `package.json`, also across the members of a workspace.

use super::{Kind, Scope, Walker};
use crate::pattern::{file_name, is_command, is_in, is_like, option_values, skip_options};
use crate::shell;
use crate::tree::{entries, text_of};

const MANIFEST: &str = "package.json";
const DIRECTORY_OPTIONS: &str = "--prefix -C --dir --cwd";
const BUILT_IN: [(Kind, &str); 6] = [
    (Kind::Install, "ci clean-install install i add rebuild fetch link focus"),
    (Kind::Publish, "publish unpublish dist-tag deploy login"),
    (Kind::Network, "audit outdated view npm"),
    (Kind::Silent, "config cache store ls list set bin why"),
    (Kind::Rewrite, "version update upgrade dedupe prune pkg"),
    (Kind::Unrelated, "pack"),
];

impl Walker<'_> {
    pub(super) fn package_manager(&mut self, words: &[String], mut scope: Scope) {
        scope.change_dir(option_values(words, DIRECTORY_OPTIONS).next());
        let filter_options = if words[0] == "npm" { "-w --workspace" } else { "--filter -F workspace" };
        let with_value = format!(
            "{DIRECTORY_OPTIONS} {filter_options} --loglevel --network-timeout --cache-folder --cache"
        );
        let mut rest = skip_options(&words[1..], &with_value);
        while let Some(word) =
            rest.first().filter(|word| is_in(word, "workspace workspaces foreach recursive global"))
        {
            rest = skip_options(
                rest.get(1 + usize::from(word == "workspace")..).unwrap_or_default(),
                &with_value,
            );
        }
        let subcommand = rest.first().map_or("install", String::as_str);
        if let Some((kind, _)) = BUILT_IN.iter().find(|(_, names)| is_in(subcommand, names)) {
            self.add(*kind, words, &scope);
            if *kind == Kind::Install {
                self.install_hooks(&scope);
            }
            return;
        }
        if is_in(subcommand, "run run-script exec dlx x") {
            rest = skip_options(&rest[1..], &with_value);
        }
        let Some((name, arguments)) = rest.split_first() else { return };
        let name = if name == "t" { "test" } else { name };
        let filters = Vec::from_iter(option_values(words, filter_options));
        let is_recursive = !filters.is_empty()
            || is_command(words, "* -r|--recursive|recursive|--workspaces|-ws|workspaces");
        let scopes = if is_recursive { self.members(&filters, &scope) } else { vec![scope.clone()] };
        let mut is_script = false;
        for scope in scopes.iter().filter(|_| !is_in(subcommand, "exec dlx x")) {
            is_script |= self.package_script(name, arguments, scope);
        }
        if is_script || is_command(words, "* --if-present") {
            return;
        }
        if is_in(name, "test build") {
            self.add_by_name(name, words, &scope);
        } else {
            self.command(rest, scopes.first().unwrap_or(&scope));
        }
    }

    /// Only the programs that the hooks need matter.
    fn install_hooks(&mut self, scope: &Scope) {
        let first = self.found.all.len();
        self.package_script("postinstall", &[], scope);
        self.package_script("prepare", &[], scope);
        let hooks = self.found.all.split_off(first);
        self.found.all.extend(hooks.into_iter().filter(|effect| effect.kind == Kind::Install));
    }

    /// Returns whether the script exists.
    fn package_script(&mut self, name: &str, arguments: &[String], scope: &Scope) -> bool {
        let mut scope = scope.clone();
        while !scope.dir.is_empty() && !self.tree.dir(&scope.dir).has(MANIFEST) {
            scope.dir.truncate(scope.dir.rfind('/').unwrap_or(0));
        }
        let dir = self.tree.dir(&scope.dir);
        let manifest = dir.data(MANIFEST);
        let scripts = &manifest["scripts"];
        let Some(body) = scripts[name].as_str() else { return false };
        let arguments = shell::join(&Vec::from_iter(arguments.iter().filter(|word| *word != "--")));
        if self.visited.insert((dir.join(MANIFEST), format!("{name} {arguments}"))) {
            let first = self.found.all.len();
            self.script(&text_of(&scripts[format!("pre{name}")]), &scope);
            self.script(&format!("{body} {arguments}"), &scope);
            self.script(&text_of(&scripts[format!("post{name}")]), &scope);
            self.found.interpret(first, name);
        }
        true
    }

    fn members(&self, filters: &[&str], scope: &Scope) -> Vec<Scope> {
        let is_selected = |dir: &str| {
            let name = text_of(&self.tree.dir(dir).data(MANIFEST)["name"]);
            let fits = |filter: &str| {
                [&name, file_name(&name), dir]
                    .iter()
                    .any(|text| is_like(text, filter.trim_matches(['.', '/', '{', '}', '^', '!'])))
            };
            let (excluded, included): (Vec<&str>, Vec<&str>) =
                filters.iter().partition(|filter| filter.starts_with('!'));
            !excluded.into_iter().any(fits) && (included.is_empty() || included.into_iter().any(fits))
        };
        let members = self.packages.iter().filter(|package| {
            package.workspace.is_some()
                && crate::tree::is_within(&scope.dir, package.root())
                && is_selected(&package.dir)
        });
        members.map(|package| Scope { dir: package.dir.clone(), ..scope.clone() }).collect()
    }

    /// Turborepo, Lerna and Nx run a script in each member that has it.
    pub(super) fn task_runner(&mut self, words: &[String], scope: &Scope) {
        if is_command(words, "* affected*|--affected|--since*") {
            return self.add(Kind::GitState, words, scope);
        }
        let filters = Vec::from_iter(option_values(words, "--filter -F --scope"));
        let parts = Vec::from_iter(words[1..].split(|word| word == "--"));
        let mut is_script = false;
        for member in self.members(&filters, scope) {
            for name in parts[0].iter().flat_map(|word| word.split(['=', ','])) {
                is_script |= self.package_script(name, parts.get(1).copied().unwrap_or_default(), &member);
            }
        }
        if !is_script {
            self.add_by_name(&words.join(" "), words, scope);
        }
    }

    /// The arguments are commands, or patterns for the names of scripts.
    pub(super) fn script_runner(&mut self, words: &[String], scope: &Scope) {
        let manifest = self.tree.dir(&scope.dir).data(MANIFEST);
        for word in &words[1..] {
            let pattern = word
                .split_once(':')
                .filter(|(manager, _)| is_in(manager, "npm pnpm yarn"))
                .map_or(word.as_str(), |(_, name)| name);
            for (name, _) in entries(&manifest["scripts"])
                .filter(|(name, _)| is_like(name, pattern.split(' ').next().unwrap_or(pattern)))
            {
                self.package_script(name, &[], scope);
            }
            if word.contains(' ') {
                self.script(word, scope);
            }
        }
    }
}
