//! Tests that every command has an example in its help text, and that the parser accepts every example.

use std::ffi::OsString;

use clap::Command;

/// Extracts the `stratavore` command from a line of help text, and splits it into words as a shell would. An example line is
/// indented or starts with "Example: ". Any other line, or a line without such a command, yields no words.
fn example_words(line: &str) -> Vec<String> {
    let line = line.strip_prefix("Example: ").or_else(|| line.strip_prefix("  ")).unwrap_or_default();
    let (mut words, mut quote) = (vec![String::new()], None);
    for character in line.chars() {
        match (quote, character) {
            (None, '\'' | '"') => quote = Some(character),
            (Some(open), _) if open == character => quote = None,
            (None, ' ') => words.push(String::new()),
            _ => words.last_mut().unwrap().push(character),
        }
    }
    // A comment, a pipe, a redirection or `&` ends the command.
    let is_part_of_command = |word: &String| !word.starts_with(['#', '|', '<', '>', '&']);
    let words = words.into_iter().filter(|word| !word.is_empty()).take_while(|word| word != "#");
    words.skip_while(|word| word != "stratavore").take_while(is_part_of_command).collect()
}

/// Adds to `problems` what is wrong with the examples of `command` and of its visible subcommands.
fn check_examples(command: &Command, problems: &mut Vec<String>) {
    let name = command.get_bin_name().unwrap_or_else(|| command.get_name());
    let help = command.get_after_help().or_else(|| command.get_after_long_help());
    let help = help.map(ToString::to_string).unwrap_or_default();
    let examples: Vec<_> = help.lines().map(example_words).filter(|words| !words.is_empty()).collect();
    if examples.is_empty() && !command.has_subcommands() {
        problems.push(format!("{name} has no example"));
    }
    for example in examples {
        if let Err(error) = super::parse(example.iter().map(OsString::from)) {
            problems.push(format!("{}: {error}", example.join(" ")));
        } else if command.get_name() != "stratavore" && !example.iter().any(|word| word == command.get_name())
        {
            // This example does not use `command`; it might show a step that comes first. Such an example is allowed if the help
            // mentions `command` somewhere else.
            problems.extend(
                (!help.contains(name)).then(|| format!("{name} has only examples of other commands")),
            );
        }
    }
    command
        .get_subcommands()
        .filter(|subcommand| !subcommand.is_hide_set())
        .for_each(|subcommand| check_examples(subcommand, problems));
}

#[test]
fn every_command_has_an_example_that_parses() {
    let (mut root_command, mut problems) = (super::clap_command(), Vec::new());
    root_command.build();
    check_examples(&root_command, &mut problems);
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn an_example_is_split_into_words_as_in_a_shell() {
    assert_eq!(
        example_words("  cat a | stratavore send x 'two words' >out  # why"),
        ["stratavore", "send", "x", "two words"]
    );
}
