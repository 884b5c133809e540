//! Extracts a program's command-line grammar from its `--help` output: commands, aliases, arguments, options, defaults
//! and environment variables. Compatibility tests compare the grammars of two releases.

use std::collections::BTreeSet;

/// One line for each element of the grammar, from the help of a command and of all its subcommands. `help` takes the words after the
/// program's name and returns what `--help` prints for them.
pub(super) fn typed(program: &str, help: impl Fn(&[String]) -> String) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    let mut pending = vec![Vec::new()];
    while let Some(path) = pending.pop() {
        let text = help(&path);
        let name = [&[program.to_owned()], path.as_slice()].concat().join(" ");
        lines.insert(name.clone());
        lines.extend(arguments(&text).map(|words| format!("{name}: {words}")));
        for entry in entries(&text) {
            if let Some(option) = Flag::of(&entry) {
                lines.extend(option.lines(&name));
                continue;
            }
            let Some(command) = entry.command() else { continue };
            for alias in entry.bracket("alias") {
                lines.insert(format!("{name} {alias}"));
            }
            // clap generates the `help` command, so it is not part of our grammar.
            if command != "help" {
                pending.push([path.as_slice(), &[command.to_owned()]].concat());
            }
        }
    }
    lines
}

/// How many positional arguments a command takes, one line per count, so that an extra optional one is an addition and a required one is
/// a change.
fn arguments(help: &str) -> impl Iterator<Item = String> {
    let usage = help.lines().find_map(|line| line.trim().strip_prefix("Usage: ")).unwrap_or_default();
    let (before, after) = usage.split_once("[-- ").map_or((usage, ""), |(before, after)| (before, after));
    let mut words =
        before.split_whitespace().skip_while(|word| !word.starts_with(['<', '[', '-'])).peekable();
    let (mut min, mut max, mut variadic) = (0, 0, false);
    while let Some(word) = words.next() {
        if word.starts_with('-') {
            // Skip the value of a required option.
            words.next_if(|next| next.starts_with('<'));
            continue;
        }
        if matches!(word, "[OPTIONS]" | "[COMMAND]" | "<COMMAND>") {
            continue;
        }
        max += 1;
        min += usize::from(word.starts_with('<'));
        variadic |= word.ends_with("...");
    }
    let counted = (min..=max).map(|count| format!("{count} arguments"));
    let further = variadic.then(|| "any number of arguments".to_owned());
    let command = (!after.is_empty()).then(|| "a command behind --".to_owned());
    counted.chain(further).chain(command)
}

/// One command or option with its text.
#[derive(Debug)]
struct Entry {
    head: String,
    text: String,
    of_commands: bool,
}

impl Entry {
    fn command(&self) -> Option<&str> {
        self.of_commands.then(|| self.head.split_whitespace().next()).flatten()
    }

    /// The words of `[kind: a, b]`, with `kind` in the singular or plural.
    fn bracket(&self, kind: &str) -> Vec<String> {
        let parts = self.text.split('[').skip(1).filter_map(|part| part.split_once(']'));
        let found = parts
            .filter_map(|(inside, _)| inside.split_once(": "))
            .filter(|(name, _)| name.starts_with(kind));
        found.flat_map(|(_, words)| words.split(", ")).map(|word| word.trim().to_owned()).collect()
    }
}

/// The commands that a help text lists, under any heading.
#[must_use]
pub fn commands(help: &str) -> Vec<String> {
    entries(help).iter().filter_map(Entry::command).map(str::to_owned).collect()
}

/// Splits a help text into its commands and options. A command is indented by two spaces, and an option by at most six.
fn entries(help: &str) -> Vec<Entry> {
    let mut found: Vec<Entry> = Vec::new();
    let (mut of_commands, mut of_options) = (false, false);
    for line in help.lines().filter(|line| !line.trim().is_empty()) {
        let indent = line.len() - line.trim_start().len();
        if indent == 0 {
            of_commands = line.ends_with("ommands:");
            of_options = line.ends_with("ptions:");
            continue;
        }
        let starts_entry =
            (of_commands && indent == 2) || (of_options && indent <= 6 && line.trim_start().starts_with('-'));
        if starts_entry {
            found.push(Entry { head: line.trim().to_owned(), text: line.to_owned(), of_commands });
        } else if let Some(last) = found.last_mut().filter(|_| of_commands || of_options) {
            last.text.push(' ');
            last.text.push_str(line.trim());
        }
    }
    found
}

/// One option of a command.
#[derive(Debug)]
struct Flag {
    /// `--count`, `-c`, and every alias.
    names: Vec<String>,
    takes_value: bool,
    /// Whether the option may also be given without a value.
    value_is_optional: bool,
    values: Vec<String>,
    default: Vec<String>,
    variable: Vec<String>,
}

impl Flag {
    fn of(entry: &Entry) -> Option<Self> {
        // The description follows the names after two spaces.
        let names = entry.head.split("  ").next().filter(|head| head.starts_with('-'))?;
        let takes_value = names.contains('<');
        let value_is_optional = names.contains("[<") || names.contains("[=<");
        let words = names.split([',', ' ', '[', '=']).filter(|word| word.starts_with('-'));
        let mut names: Vec<String> = words.map(str::to_owned).collect();
        names.extend(entry.bracket("alias").into_iter().map(dashed));
        names.extend(entry.bracket("short alias").into_iter().map(dashed));
        // An environment variable appears as `[env: NAME]` or `[env: NAME=VALUE]`.
        let variable = entry.bracket("env").into_iter();
        let variable = variable.map(|name| name.split('=').next().unwrap_or_default().to_owned()).collect();
        let (values, default) = (entry.bracket("possible value"), entry.bracket("default"));
        Some(Self { names, takes_value, value_is_optional, values, default, variable })
    }

    fn lines(&self, command: &str) -> Vec<String> {
        let own = self.names.iter().flat_map(|name| {
            let without_value = (!self.takes_value || self.value_is_optional).then(|| name.clone());
            let with_value = self.takes_value.then(|| format!("{name} VALUE"));
            let values = self.values.iter().map(move |value| format!("{name} {value}"));
            without_value.into_iter().chain(with_value).chain(values)
        });
        let long = self.names.iter().find(|name| name.starts_with("--"));
        let name = long.or_else(|| self.names.first()).map_or("", String::as_str);
        let default = self.default.iter().map(|value| format!("{name} is {value} by default"));
        let variable = self.variable.iter().map(|variable| format!("{name} is also {variable}"));
        own.chain(default).chain(variable).map(|line| format!("{command} {line}")).collect()
    }
}

/// Aliases are listed with their dashes by some versions of the parser and without them by others.
fn dashed(name: String) -> String {
    match (name.starts_with('-'), name.chars().count()) {
        (true, _) => name,
        (false, 1) => format!("-{name}"),
        (false, _) => format!("--{name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOT: &str = "What it is.\n\nUsage: tool [OPTIONS] <COMMAND>\n\nCommands:\n  start  Start it. [aliases: run, go]\n  help   Print this\n\n\
                        Options:\n  -V, --version  Print version\n";
    const START: &str = "Start it.\n\nUsage: tool start [OPTIONS] --role <ROLE> <NAME> [MORE]... [-- <COMMAND>...]\n\nArguments:\n  <NAME>  Its name\n\n\
                         Options:\n      --role <ROLE>  What for [possible values: host, user]\n  -n, --count <N>    How many, which is a long\n                     \
                         story [default: 1] [aliases: --number]\n      --quiet        No word\n      --since[=<N>]  Or all\n\nGlobal options:\n  -o, --output <OUTPUT>\n          Form\n          \n          \
                         [env: TOOL_OUTPUT=]\n";

    #[test]
    fn commands_arguments_and_options_are_found_with_all_their_names() {
        let lines = typed("tool", |path| match path {
            [] => ROOT.to_owned(),
            [start] if start == "start" => START.to_owned(),
            other => panic!("{other:?}"),
        });
        let expected = [
            "tool",
            "tool --version",
            "tool -V",
            "tool go",
            "tool run",
            "tool start",
            "tool start --count VALUE",
            "tool start --count is 1 by default",
            "tool start --number VALUE",
            "tool start --output VALUE",
            "tool start --output is also TOOL_OUTPUT",
            "tool start --quiet",
            "tool start --role VALUE",
            "tool start --role host",
            "tool start --role user",
            "tool start --since",
            "tool start --since VALUE",
            "tool start -n VALUE",
            "tool start -o VALUE",
            "tool start: 1 arguments",
            "tool start: 2 arguments",
            "tool start: a command behind --",
            "tool start: any number of arguments",
            "tool: 0 arguments",
        ];
        assert_eq!(lines.iter().map(String::as_str).collect::<Vec<_>>(), expected);
    }
}
