//! The patterns with which this crate's tables describe words and commands. `*` stands for any text.

pub(crate) use stratavore_commands::text::{base_name as file_name, is_like};

/// The patterns are separated by spaces.
pub(crate) fn is_in(word: &str, patterns: &str) -> bool {
    patterns.split(' ').any(|pattern| is_like(word, pattern))
}

/// Whether a name such as `test:unit` has one of these words, in any letter case.
pub(crate) fn mentions(name: &str, patterns: &str) -> bool {
    name.to_lowercase().split(|c: char| !c.is_alphanumeric()).any(|word| is_in(word, patterns))
}

/// The patterns are separated by commas. `npm|yarn run !--fix` is either program, with the argument `run` and without `--fix`.
pub(crate) fn is_command(words: &[impl AsRef<str>], patterns: &str) -> bool {
    let Some((program, arguments)) = words.split_first() else { return false };
    let program = file_name(program.as_ref());
    let fits = |word: &str, choices: &str| choices.split('|').any(|pattern| is_like(word, pattern));
    let has = |choices: &str| arguments.iter().any(|word| fits(word.as_ref(), choices));
    patterns.split(", ").any(|pattern| {
        let mut parts = pattern.split(' ');
        parts.next().is_some_and(|choices| fits(program, choices))
            && parts.all(|part| part.strip_prefix('!').map_or_else(|| has(part), |part| !has(part)))
    })
}

/// The values of an option, written as `--name value` or `--name=value`.
pub(crate) fn option_values<'a>(words: &'a [String], names: &'a str) -> impl Iterator<Item = &'a str> {
    words.iter().enumerate().filter_map(move |(at, word)| match word.split_once('=') {
        Some((name, value)) => is_in(name, names).then_some(value),
        None => words.get(at + 1).filter(|_| is_in(word, names)).map(String::as_str),
    })
}

/// What follows the leading options. Those in `with_value` take the next word.
pub(crate) fn skip_options<'a>(mut words: &'a [String], with_value: &str) -> &'a [String] {
    while let Some(option) = words.first().filter(|word| word.starts_with('-')) {
        words = words.get(1 + usize::from(is_in(option, with_value))..).unwrap_or_default();
    }
    words
}
