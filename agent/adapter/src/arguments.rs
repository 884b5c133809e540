//! Parses the command line of an agent program far enough to distinguish the prompt from the values of options.

/// The options of a program. Each field is a list of names separated by spaces. An option that is in no list takes the next word as
/// its value, unless that word is an option.
pub(crate) struct Grammar {
    /// Options that take no value.
    pub(crate) switches: &'static str,
    /// Options that take the next word, even if it begins with a dash.
    pub(crate) texts: &'static str,
    /// Options that take all words up to the next option.
    pub(crate) lists: &'static str,
}

#[derive(Debug, Default)]
pub(crate) struct Arguments {
    pub(crate) options: Vec<ParsedOption>,
    /// The positional arguments: subcommands and the prompt.
    pub(crate) words: Vec<String>,
    /// How many of the words stand before `--`.
    words_before_separator: usize,
}

#[derive(Debug)]
pub(crate) struct ParsedOption {
    pub(crate) name: String,
    pub(crate) value: Option<String>,
    /// The option and its values as the user wrote them.
    pub(crate) typed: Vec<String>,
}

/// Whether `name` is in the list `names`, which is separated by whitespace.
pub(crate) fn is_in_list(names: &str, name: &str) -> bool {
    names.split_whitespace().any(|other| other == name)
}

fn is_option(word: &str) -> bool {
    word.len() > 1 && word.starts_with('-')
}

impl Grammar {
    pub(crate) fn parse(&self, command: &[String]) -> Arguments {
        let mut parsed = Arguments::default();
        let mut rest: Vec<String> = command.iter().skip(1).rev().cloned().collect();
        while let Some(word) = rest.pop().filter(|word| word != "--") {
            if is_option(&word) {
                parsed.options.push(self.option(&word, &mut rest));
            } else {
                parsed.words.push(word);
            }
        }
        parsed.words_before_separator = parsed.words.len();
        parsed.words.extend(rest.into_iter().rev());
        parsed
    }

    /// Parses the option `word`, and pops its values from `rest`, which holds the remaining words in reverse order.
    fn option(&self, word: &str, rest: &mut Vec<String>) -> ParsedOption {
        let long = word.starts_with("--");
        let joined =
            if long { word.split_once('=') } else { word.split_at_checked(2).filter(|_| word.len() > 2) };
        let name = joined.map_or(word, |(name, _)| name).to_owned();
        let mut typed = vec![name.clone()];
        match joined {
            Some((_, more)) if !long && is_in_list(self.switches, &name) => rest.push(format!("-{more}")),
            Some((_, value)) => {
                return ParsedOption {
                    name,
                    value: Some(value.trim_start_matches('=').to_owned()),
                    typed: vec![word.to_owned()],
                };
            }
            None if is_in_list(self.switches, &name) => {}
            None if is_in_list(self.texts, &name) => typed.extend(rest.pop()),
            None => {
                let max_values = if is_in_list(self.lists, &name) { usize::MAX } else { 1 };
                typed.extend(std::iter::from_fn(|| rest.pop_if(|next| !is_option(next))).take(max_values));
            }
        }
        ParsedOption { name, value: typed.get(1).cloned(), typed }
    }
}

impl Arguments {
    pub(crate) fn has(&self, names: &str) -> bool {
        self.options.iter().any(|option| is_in_list(names, &option.name))
    }

    /// Whether the word at `index` is one of these subcommands.
    pub(crate) fn has_subcommand(&self, index: usize, names: &str) -> bool {
        index < self.words_before_separator
            && self.words.get(index).is_some_and(|word| is_in_list(names, word))
    }

    /// Removes the options with these names, and returns the value of the last one.
    pub(crate) fn take_value(&mut self, names: &str) -> Option<String> {
        self.options.extract_if(.., |option| is_in_list(names, &option.name)).last()?.value
    }

    /// Removes the options with these names, and returns them as the user wrote them.
    pub(crate) fn take(&mut self, names: &str) -> Vec<String> {
        self.options
            .extract_if(.., |option| is_in_list(names, &option.name))
            .flat_map(|option| option.typed)
            .collect()
    }

    /// The remaining options as the user wrote them.
    pub(crate) fn typed(&self) -> impl Iterator<Item = &str> {
        self.options.iter().flat_map(|option| &option.typed).map(String::as_str)
    }
}
