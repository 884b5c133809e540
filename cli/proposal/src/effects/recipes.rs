//! Follows the targets of a Makefile, a justfile or a Taskfile.

use std::collections::BTreeMap;

use super::{Kind, Scope, Walker};
use crate::pattern::{file_name, is_in, option_values};
use crate::tree::{Dir, entries, items, text_of};
use crate::{Variables, shell};

#[derive(Default)]
struct Recipe {
    prerequisites: Vec<String>,
    lines: Vec<String>,
}

#[derive(Default)]
struct Recipes {
    by_name: BTreeMap<String, Recipe>,
    default: Option<String>,
    variables: Variables,
}

impl Recipes {
    /// Makefiles and justfiles are alike enough for one reader.
    fn parse(text: &str) -> Self {
        let mut recipes = Self { variables: [("MAKE".into(), "make".into())].into(), ..Self::default() };
        let mut current = Vec::new();
        for line in text.replace("\\\n", " ").lines() {
            let head = line.split('#').next().unwrap_or_default().trim_start_matches("export ");
            let assignment =
                head.split_once('=').map(|(name, value)| (name.trim_matches([' ', '\t', ':', '?']), value));
            if let Some((name, value)) = assignment.filter(|(name, _)| {
                shell::is_name(name) && (current.is_empty() || !line.starts_with(['\t', ' ']))
            }) {
                recipes.variables.entry(name.into()).or_insert_with(|| value.trim().trim_matches('"').into());
            } else if line.starts_with(['\t', ' ']) {
                for name in &current {
                    recipes.by_name.entry(String::clone(name)).or_default().lines.push(line.trim().into());
                }
            } else if let Some((names, rest)) = recipes.expand(head).split_once(':') {
                current =
                    names.trim_start_matches('@').split_whitespace().take(8).map(String::from).collect();
                recipes.default = recipes
                    .default
                    .or_else(|| current.first().filter(|name| !name.starts_with('.')).cloned());
                let (prerequisites, command) = rest.split_once(';').unwrap_or((rest, ""));
                for name in &current {
                    let recipe = recipes.by_name.entry(name.clone()).or_default();
                    recipe.prerequisites.extend(prerequisites.split_whitespace().map(String::from));
                    recipe.lines.push(command.into());
                }
            }
        }
        recipes
    }

    fn of_taskfile(dir: Dir<'_>, file: &str) -> Self {
        let mut recipes = Self { default: Some("default".into()), ..Self::default() };
        for (name, task) in entries(&dir.data(file)["tasks"]) {
            let commands = items(task.get("cmds").unwrap_or(task));
            let called =
                items(&task["deps"]).iter().chain(commands.iter().filter_map(|command| command.get("task")));
            let dir = shell::quote(task["dir"].as_str().unwrap_or("."));
            let recipe = Recipe {
                prerequisites: called.map(|task| text_of(task.get("task").unwrap_or(task))).collect(),
                lines: commands
                    .iter()
                    .filter_map(|command| command.get("cmd").unwrap_or(command).as_str())
                    .map(|line| format!("cd {dir}\n{line}"))
                    .collect(),
            };
            recipes.by_name.insert(name.clone(), recipe);
        }
        recipes
    }

    fn expand(&self, line: &str) -> String {
        let line = line.replace("{{", "${").replace("}}", "}");
        (0..4).fold(line, |line, _| shell::expand(&line, |name| self.variables.get(name.trim()).cloned()))
    }
}

impl Walker<'_> {
    pub(super) fn recipes(&mut self, words: &[String], scope: &Scope) {
        let dir = self.tree.dir(&scope.dir);
        let usual = match file_name(&words[0]) {
            "make" => ["GNUmakefile", "Makefile", "makefile"],
            "just" => ["justfile", "Justfile", ".justfile"],
            _ => ["Taskfile.yml", "Taskfile.yaml", "taskfile.yml"],
        };
        let file = option_values(words, "-f").chain(usual).find(|file| dir.has(file)).unwrap_or(usual[0]);
        let own = dir.text(file);
        let included =
            own.lines().filter_map(|line| line.trim_start_matches('-').strip_prefix("include ")).take(8);
        let text = String::from_iter(included.map(|name| dir.text(name.trim()) + "\n")) + &own;
        self.tree.spend(text.len() / 1000);
        let recipes =
            if is_in(file, "*.yml *.yaml") { Recipes::of_taskfile(dir, file) } else { Recipes::parse(&text) };
        let is_target = |pair: &&[String]| {
            !is_in(&pair[0], "-C -f --directory")
                && !is_in(&pair[1], "-* *=* $* *>*")
                && pair[1].parse::<u32>().is_err()
        };
        let mut targets = Vec::from_iter(words.windows(2).filter(is_target).map(|pair| pair[1].as_str()));
        if targets.is_empty() {
            targets.push(recipes.default.as_deref().unwrap_or("build"));
        }
        for target in targets {
            if recipes.by_name.contains_key(target) {
                self.recipe(&recipes, &dir.join(file), target, scope);
            } else {
                self.add_by_name(target, words, scope);
            }
        }
    }

    fn recipe(&mut self, recipes: &Recipes, file: &str, name: &str, scope: &Scope) {
        let Some(recipe) =
            recipes.by_name.get(name).filter(|_| self.visited.insert((file.into(), name.into())))
        else {
            return;
        };
        if scope.depth > super::DEPTH_MAX {
            return self.add(Kind::Opaque, &[name.into()], scope);
        }
        let scope = Scope { depth: scope.depth + 1, ..scope.clone() };
        for prerequisite in &recipe.prerequisites {
            self.recipe(recipes, file, prerequisite, &scope);
        }
        let first = self.found.all.len();
        for line in &recipe.lines {
            self.script(&recipes.expand(line).trim_start_matches(['@', '-', '+']).replace("$$", "$"), &scope);
        }
        self.found.interpret(first, name);
    }
}
