//! Parses the command line of a coding agent, such as Claude Code, just enough to tell the prompt from the values of options. A
//! *word* is one element of the command line.

/// Describes how a coding agent's options take values. Each field is a list of option names separated by spaces. An option that
/// is in no list takes the next word as its value, unless that word is an option.
pub(crate) struct Grammar {
    /// Options that take no value.
    pub(crate) switches: &'static str,
    /// Options whose value is free text. They take the next word, even if it begins with a dash.
    pub(crate) texts: &'static str,
    /// Options whose value is a list. They take all words up to the next option.
    pub(crate) lists: &'static str,
}

/// A parsed command line. In its methods, `names` is a list of names separated by spaces.
#[derive(Debug, Default)]
pub(crate) struct Arguments {
    pub(crate) options: Vec<ParsedOption>,
    /// The positional arguments: subcommands and the prompt.
    pub(crate) positionals: Vec<String>,
    /// How many of the positional arguments come before `--`.
    positionals_before_separator: usize,
}

#[derive(Debug)]
pub(crate) struct ParsedOption {
    pub(crate) name: String,
    /// The option's value, or its first value if it has several.
    pub(crate) value: Option<String>,
    /// The option and its values as the user wrote them.
    pub(crate) original_words: Vec<String>,
}

/// Whether `name` is one of the whitespace-separated `names`.
pub(crate) fn is_in_list(names: &str, name: &str) -> bool {
    names.split_whitespace().any(|other| other == name)
}

fn is_option(word: &str) -> bool {
    word.len() > 1 && word.starts_with('-')
}

impl Grammar {
    /// Parses `command`, whose first word is the coding agent's executable.
    pub(crate) fn parse(&self, command: &[String]) -> Arguments {
        let mut parsed = Arguments::default();
        let mut rest: Vec<String> = command.iter().skip(1).rev().cloned().collect();
        while let Some(word) = rest.pop().filter(|word| word != "--") {
            if is_option(&word) {
                parsed.options.push(self.parse_option(&word, &mut rest));
            } else {
                parsed.positionals.push(word);
            }
        }
        parsed.positionals_before_separator = parsed.positionals.len();
        parsed.positionals.extend(rest.into_iter().rev());
        parsed
    }

    /// Parses the option `word`, and pops its values from `rest`, which holds the remaining words in reverse order.
    fn parse_option(&self, word: &str, rest: &mut Vec<String>) -> ParsedOption {
        let is_long = word.starts_with("--");
        // The word can hold more than the name: a value (`--model=x`, `-mx`), or further short options (`-pc`).
        let name_and_suffix =
            if is_long { word.split_once('=') } else { word.split_at_checked(2).filter(|_| word.len() > 2) };
        let name = name_and_suffix.map_or(word, |(name, _)| name).to_owned();
        let mut words = vec![name.clone()];
        match name_and_suffix {
            Some((_, more_options)) if !is_long && is_in_list(self.switches, &name) => {
                rest.push(format!("-{more_options}"))
            }
            Some((_, value)) => {
                return ParsedOption {
                    name,
                    value: Some(value.trim_start_matches('=').to_owned()),
                    original_words: vec![word.to_owned()],
                };
            }
            None if is_in_list(self.switches, &name) => {}
            None if is_in_list(self.texts, &name) => words.extend(rest.pop()),
            None => {
                let max_values = if is_in_list(self.lists, &name) { usize::MAX } else { 1 };
                words.extend(std::iter::from_fn(|| rest.pop_if(|next| !is_option(next))).take(max_values));
            }
        }
        ParsedOption { name, value: words.get(1).cloned(), original_words: words }
    }
}

impl Arguments {
    pub(crate) fn option_value(&self, names: &str) -> Option<&str> {
        self.options.iter().rfind(|option| is_in_list(names, &option.name))?.value.as_deref()
    }

    pub(crate) fn has_option(&self, names: &str) -> bool {
        self.options.iter().any(|option| is_in_list(names, &option.name))
    }

    /// Whether the positional argument at `index` is one of the subcommands in `names`. An argument after `--` is never a
    /// subcommand.
    pub(crate) fn has_subcommand(&self, index: usize, names: &str) -> bool {
        index < self.positionals_before_separator
            && self.positionals.get(index).is_some_and(|word| is_in_list(names, word))
    }

    /// Removes the options with these names, and returns the value of the last one.
    pub(crate) fn remove_option_value(&mut self, names: &str) -> Option<String> {
        self.options.extract_if(.., |option| is_in_list(names, &option.name)).last()?.value
    }

    /// Removes the options with these names, and returns them as the user wrote them.
    pub(crate) fn remove_options(&mut self, names: &str) -> Vec<String> {
        self.options
            .extract_if(.., |option| is_in_list(names, &option.name))
            .flat_map(|option| option.original_words)
            .collect()
    }

    /// The options that have not been removed, with their values, as the user wrote them.
    pub(crate) fn option_words(&self) -> impl Iterator<Item = &str> {
        self.options.iter().flat_map(|option| &option.original_words).map(String::as_str)
    }
}
