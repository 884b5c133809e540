//! Tests that every command has an example in its help text, and that the parser accepts every example.

use std::ffi::OsString;

use clap::Command;

/// Extracts the `stratavore` command from a line of help text, and splits it as a shell would. Returns no words if the line has no such
/// command.
fn words(line: &str) -> Vec<String> {
    let line = line.strip_prefix("Example: ").or_else(|| line.strip_prefix("  ")).unwrap_or_default();
    let (mut words, mut quote) = (vec![String::new()], None);
    for letter in line.chars() {
        match (quote, letter) {
            (None, '\'' | '"') => quote = Some(letter),
            (Some(open), _) if open == letter => quote = None,
            (None, ' ') => words.push(String::new()),
            _ => words.last_mut().unwrap().push(letter),
        }
    }
    let is_argument = |word: &String| !word.starts_with(['#', '|', '<', '>', '&']);
    let words = words.into_iter().filter(|word| !word.is_empty()).take_while(|word| word != "#");
    words.skip_while(|word| word != "stratavore").take_while(is_argument).collect()
}

/// Adds to `problems` what is wrong with the examples of `command` and of its visible subcommands.
fn check(command: &Command, problems: &mut Vec<String>) {
    let name = command.get_bin_name().unwrap_or_else(|| command.get_name());
    let help = command.get_after_help().or_else(|| command.get_after_long_help());
    let help = help.map(ToString::to_string).unwrap_or_default();
    let examples: Vec<_> = help.lines().map(words).filter(|words| !words.is_empty()).collect();
    if examples.is_empty() && !command.has_subcommands() {
        problems.push(format!("{name} has no example"));
    }
    for example in examples {
        if let Err(error) = super::parse(example.iter().map(OsString::from)) {
            problems.push(format!("{}: {error}", example.join(" ")));
        } else if command.get_name() != "stratavore" && !example.iter().any(|word| word == command.get_name())
        {
            // An example may show another command, such as a preceding step, if the help also shows this command.
            problems.extend(
                (!help.contains(name)).then(|| format!("{name} has only examples of other commands")),
            );
        }
    }
    command.get_subcommands().filter(|inner| !inner.is_hide_set()).for_each(|inner| check(inner, problems));
}

#[test]
fn every_command_has_an_example_that_parses() {
    let (mut grammar, mut problems) = (super::grammar(), Vec::new());
    grammar.build();
    check(&grammar, &mut problems);
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn an_example_is_split_as_a_shell_does() {
    assert_eq!(
        words("  cat a | stratavore send x 'two words' >out  # why"),
        ["stratavore", "send", "x", "two words"]
    );
}
