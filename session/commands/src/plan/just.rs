//! Justfiles whose variables and parameters are plain strings.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use super::Planner;
use super::make::Expansion;
use crate::{Node, Scope, Step, shell, text};

const IMPORTS_MAX: usize = 32;
const LINE_BYTES_MAX: usize = 8192;
/// Attributes that change neither whether nor where a recipe runs.
const HARMLESS_ATTRIBUTES: &str = "private group doc no-exit-message no-quiet unix linux default";

type Variables = HashMap<String, Expansion>;

#[derive(Default)]
struct Recipe {
    /// As written, such as `*args` or `target='all'`.
    parameters: Vec<String>,
    /// The recipes that run before it and, after a `&&`, those that follow it.
    dependencies: Vec<String>,
    attributes: Vec<String>,
    lines: Vec<String>,
}

#[derive(Default)]
struct Justfile {
    variables: Variables,
    aliases: HashMap<String, String>,
    recipes: HashMap<String, Recipe>,
    default: Option<String>,
    /// The lines with `set` and `export`.
    settings: Vec<String>,
    imports: usize,
}

/// The value of a string or a variable. Anything else needs just itself.
fn evaluate(expression: &str, variables: &Variables) -> Expansion {
    let expression = expression.trim();
    let literal = ['"', '\''].into_iter().find_map(|quote| {
        expression.strip_prefix(quote)?.strip_suffix(quote).filter(|inner| !inner.contains([quote, '\\']))
    });
    literal
        .map(Expansion::certain)
        .or_else(|| variables.get(expression).cloned())
        .unwrap_or_else(|| Expansion::guess("$UNKNOWN"))
}

fn interpolate(line: &str, variables: &Variables) -> Expansion {
    let mut parts = line.split("{{");
    let mut expanded = Expansion::certain(parts.next().unwrap_or_default());
    for part in parts {
        let Some((expression, rest)) = part.split_once("}}").filter(|_| expanded.text.len() < LINE_BYTES_MAX)
        else {
            return Expansion::guess(expanded.text);
        };
        let value = evaluate(expression, variables);
        expanded.text.extend([&value.text, rest]);
        expanded.is_certain &= value.is_certain;
    }
    expanded
}

impl Justfile {
    fn parse(&mut self, planner: &mut Planner<'_>, path: &Path) -> Option<()> {
        let source = planner.read(path)?.replace("\\\n", " ");
        let mut current = None;
        let mut attributes = Vec::new();
        for line in source.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#')) {
            if line.starts_with([' ', '\t']) {
                if let Some(recipe) = current.as_ref().and_then(|name| self.recipes.get_mut(name)) {
                    recipe.lines.push(line.trim().to_owned());
                }
                continue;
            }
            current = None;
            if let Some(list) = line.strip_prefix('[') {
                attributes.extend(
                    list.split(',')
                        .filter_map(|entry| entry.trim().split(['(', ':', ']']).next())
                        .map(str::to_owned),
                );
                continue;
            }
            let attributes = std::mem::take(&mut attributes);
            let words = shell::words(line);
            match words[..] {
                ["alias", name, ":=", target] => _ = self.aliases.insert(name.to_owned(), target.to_owned()),
                [keyword @ ("import" | "import?"), name] => {
                    self.imports += 1;
                    let path = path.with_file_name(shell::unquote(name));
                    if keyword == "import" || planner.files.is_file(&path) {
                        (self.imports <= IMPORTS_MAX).then(|| self.parse(planner, &path))??;
                    }
                }
                ["set", ..] if line.contains(":=") || !line.contains(':') => {
                    self.settings.push(line.to_owned())
                }
                _ if text::before(line, "=").ends_with(':') && line.contains('=') => {
                    let (name, value) = line.split_once(":=")?;
                    self.settings.extend(name.starts_with("export ").then(|| line.to_owned()));
                    let value = evaluate(text::before(value, " #"), &self.variables);
                    planner.spend(value.text.len())?;
                    self.variables.insert(name.trim_start_matches("export ").trim().to_owned(), value);
                }
                _ => current = self.add_recipe(&words.join(" "), attributes),
            }
        }
        Some(())
    }

    fn add_recipe(&mut self, head: &str, attributes: Vec<String>) -> Option<String> {
        let (signature, dependencies) = head.split_once(": ").or_else(|| head.rsplit_once(':'))?;
        let signature = shell::words(signature.trim_start_matches('@'));
        let (name, parameters) = signature.split_first()?;
        if attributes.iter().any(|name| text::is_in(name, "windows macos"))
            && !attributes.iter().any(|name| text::is_in(name, "linux unix"))
        {
            return None;
        }
        if self.default.is_none() || attributes.iter().any(|attribute| attribute == "default") {
            self.default = Some((*name).to_owned());
        }
        let recipe = Recipe {
            parameters: parameters.iter().map(|word| (*word).to_owned()).collect(),
            dependencies: dependencies.split_whitespace().map(str::to_owned).collect(),
            attributes,
            lines: Vec::new(),
        };
        self.recipes.insert((*name).to_owned(), recipe);
        Some((*name).to_owned())
    }

    fn recipe(&self, name: &str) -> Option<&Recipe> {
        self.recipes.get(self.aliases.get(name).map_or(name, String::as_str))
    }
}

impl Planner<'_> {
    pub(super) fn just(&mut self, step: &Step) -> Option<()> {
        let count = step.args().take_while(|arg| arg.starts_with('-') || arg.contains('=')).count();
        self.unclear_if(count > 0 || step.arguments().iter().any(|word| word.is_dynamic));
        let mut scope = step.inner_scope();
        let mut file = Justfile::default();
        if let Some(path) = self.find_upwards(&scope.dir, &["justfile", "Justfile", ".justfile"]) {
            scope.move_to(path.parent()?);
            let is_incomplete = file.parse(self, &path).is_none();
            self.unclear_if(is_incomplete);
        }
        let is_foreign = |line: &String| {
            line.starts_with("set working-directory")
                || line.starts_with("set shell") && !text::contains_any(line, &["bash", "\"sh\"", "'sh'"])
        };
        self.unclear_if(file.settings.iter().any(is_foreign));
        scope.is_repeatable &= file
            .settings
            .iter()
            .all(|line| text::starts_with_any(line, &["set windows-", "set quiet", "set positional-"]));
        scope.setup.extend(file.settings.iter().filter(|line| line.starts_with("export ")).cloned());
        let default = [file.default.as_deref().unwrap_or("build")];
        let operands: Vec<_> = step.args().skip(count).collect();
        let mut rest = if operands.is_empty() { &default[..] } else { &operands };
        let mut done = HashSet::new();
        while let Some((name, others)) = rest.split_first() {
            let parameters = file.recipe(name).map_or(&[][..], |recipe| &recipe.parameters);
            let is_variadic = parameters.last().is_some_and(|last| last.starts_with(['*', '+']));
            let count = if is_variadic { others.len() } else { parameters.len().min(others.len()) };
            self.just_recipe(&file, name, &others[..count], &scope, &mut done)?;
            rest = &others[count..];
        }
        Some(())
    }

    fn just_recipe(
        &mut self,
        file: &Justfile,
        name: &str,
        arguments: &[&str],
        scope: &Scope,
        done: &mut HashSet<String>,
    ) -> Option<()> {
        let Some(recipe) = file.recipe(name) else {
            self.nodes.push(Node::Missing(name.to_owned()));
            return Some(());
        };
        if !done.insert(format!("{name} {arguments:?}")) {
            return Some(());
        }
        let scope = self.descend(scope, file.variables.values().map(|value| 100 + value.text.len()).sum())?;
        let mut own = scope.clone();
        let mut variables = file.variables.clone();
        for (index, parameter) in recipe.parameters.iter().enumerate() {
            self.spend(0)?;
            let (declared, default) = parameter.split_once('=').unwrap_or((parameter, "''"));
            let count = if declared.starts_with(['*', '+']) { arguments.len() } else { 1 };
            let given: Vec<_> = arguments.iter().skip(index).take(count).copied().collect();
            let value = if given.is_empty() {
                evaluate(default, &variables)
            } else {
                Expansion::certain(given.join(" "))
            };
            own.is_repeatable &= !declared.contains('$');
            variables.insert(declared.trim_start_matches(['*', '+', '$']).to_owned(), value);
        }
        // A dependency in parentheses has arguments.
        self.unclear_if(
            recipe.dependencies.iter().any(|word| word == "(")
                || !recipe.attributes.iter().all(|name| text::is_in(name, HARMLESS_ATTRIBUTES)),
        );
        let mut groups = recipe.dependencies.split(|word| word == "&&");
        let mut follow_next_group = |this: &mut Self| {
            let mut names = groups.next().into_iter().flatten().filter(|name| file.recipe(name).is_some());
            names.try_for_each(|name| this.just_recipe(file, name, &[], &scope, done))
        };
        follow_next_group(self)?;
        let positional =
            arguments.iter().map(|argument| shell::quote(argument)).collect::<Option<Vec<_>>>()?.join(" ");
        let expand = |line: &str| interpolate(&line.replacen("\"$@\"", &positional, 16), &variables);
        match recipe.lines.first().filter(|line| line.starts_with("#!")) {
            None => self.recipe(name, recipe.lines.iter().map(|line| expand(line)), own),
            Some(shebang) if shebang.split([' ', '/']).any(|word| text::is_in(word, "sh bash dash")) => {
                own.is_repeatable = false;
                self.recipe(name, [expand(&recipe.lines.join("\n"))].into_iter(), own);
            }
            Some(_) => self.nodes.push(Node::Missing(name.to_owned())),
        }
        follow_next_group(self)
    }
}
