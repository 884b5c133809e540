//! Parses a command line far enough to distinguish the prompt from option values.

/// Names of options, with spaces between them. Any other takes the next word, unless that is an option.
pub(crate) struct Grammar {
    /// Take no value.
    pub(crate) switches: &'static str,
    /// Take the next word, even if it begins with a dash.
    pub(crate) texts: &'static str,
    /// Take all words up to the next option.
    pub(crate) lists: &'static str,
}

#[derive(Debug, Default)]
pub(crate) struct Arguments {
    pub(crate) options: Vec<Given>,
    pub(crate) words: Vec<String>,
    /// How many of the words stand before `--`.
    unescaped: usize,
}

#[derive(Debug)]
pub(crate) struct Given {
    pub(crate) name: String,
    pub(crate) value: Option<String>,
    pub(crate) typed: Vec<String>,
}

pub(crate) fn among(names: &str, name: &str) -> bool {
    names.split_whitespace().any(|other| other == name)
}

fn is_option(word: &str) -> bool {
    word.len() > 1 && word.starts_with('-')
}

impl Grammar {
    pub(crate) fn parse(&self, command: &[String]) -> Arguments {
        let mut found = Arguments::default();
        let mut rest: Vec<String> = command.iter().skip(1).rev().cloned().collect();
        while let Some(word) = rest.pop().filter(|word| word != "--") {
            if is_option(&word) {
                found.options.push(self.option(&word, &mut rest));
            } else {
                found.words.push(word);
            }
        }
        found.unescaped = found.words.len();
        found.words.extend(rest.into_iter().rev());
        found
    }

    /// `rest` has the next word last.
    fn option(&self, word: &str, rest: &mut Vec<String>) -> Given {
        let long = word.starts_with("--");
        let joined =
            if long { word.split_once('=') } else { word.split_at_checked(2).filter(|_| word.len() > 2) };
        let name = joined.map_or(word, |(name, _)| name).to_owned();
        let mut typed = vec![name.clone()];
        match joined {
            Some((_, more)) if !long && among(self.switches, &name) => rest.push(format!("-{more}")),
            Some((_, value)) => {
                return Given {
                    name,
                    value: Some(value.trim_start_matches('=').to_owned()),
                    typed: vec![word.to_owned()],
                };
            }
            None if among(self.switches, &name) => {}
            None if among(self.texts, &name) => typed.extend(rest.pop()),
            None => {
                let most = if among(self.lists, &name) { usize::MAX } else { 1 };
                typed.extend(std::iter::from_fn(|| rest.pop_if(|next| !is_option(next))).take(most));
            }
        }
        Given { name, value: typed.get(1).cloned(), typed }
    }
}

impl Arguments {
    pub(crate) fn has(&self, names: &str) -> bool {
        self.options.iter().any(|option| among(names, &option.name))
    }

    /// Whether the word at `index` is one of these subcommands.
    pub(crate) fn calls(&self, index: usize, names: &str) -> bool {
        index < self.unescaped && self.words.get(index).is_some_and(|word| among(names, word))
    }

    /// Removes these options and gives the last value.
    pub(crate) fn take_value(&mut self, names: &str) -> Option<String> {
        self.options.extract_if(.., |option| among(names, &option.name)).last()?.value
    }

    /// Removes these options and gives them as they were typed.
    pub(crate) fn take(&mut self, names: &str) -> Vec<String> {
        self.options
            .extract_if(.., |option| among(names, &option.name))
            .flat_map(|option| option.typed)
            .collect()
    }

    pub(crate) fn typed(&self) -> impl Iterator<Item = &str> {
        self.options.iter().flat_map(|option| &option.typed).map(String::as_str)
    }
}
