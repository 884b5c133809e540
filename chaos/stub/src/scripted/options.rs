//! The command line. Options that the scripted agent has no use for are accepted and ignored.

/// Every other option takes a value.
const SWITCHES: [&str; 5] = ["-p", "--print", "--version", "--verbose", "--dangerously-skip-permissions"];
/// These take all words up to the next option.
const ALLOWED_TOOLS: [&str; 2] = ["--allowedTools", "--allowed-tools"];

#[derive(Default)]
pub(crate) struct Options {
    named: Vec<(String, String)>,
    positional: Vec<String>,
}

impl Options {
    pub(crate) fn parse(words: impl Iterator<Item = String>) -> Self {
        let (mut options, mut words) = (Self::default(), words.peekable());
        while let Some(word) = words.next() {
            if word == "--" {
                options.positional.extend(&mut words);
            } else if !word.starts_with('-') {
                options.positional.push(word);
            } else if let Some((name, value)) = word.split_once('=') {
                options.named.push((name.into(), value.into()));
            } else if SWITCHES.contains(&word.as_str()) {
                options.named.push((word, String::new()));
            } else if ALLOWED_TOOLS.contains(&word.as_str()) {
                while let Some(tool) = words.next_if(|next| !next.starts_with('-')) {
                    options.named.push((word.clone(), tool));
                }
            } else {
                options.named.push((word, words.next().unwrap_or_default()));
            }
        }
        options
    }

    pub(crate) fn value(&self, name: &str) -> Option<&str> {
        self.named.iter().rfind(|(it, _)| it == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.value(name).is_some()
    }

    pub(crate) fn prompt(&self) -> Option<&str> {
        self.positional.first().map(String::as_str)
    }

    /// Whether `tool` may be used without asking.
    pub(crate) fn allows(&self, tool: &str) -> bool {
        let lists = self.named.iter().filter(|(name, _)| ALLOWED_TOOLS.contains(&name.as_str()));
        self.has("--dangerously-skip-permissions")
            || self.value("--permission-mode") == Some("bypassPermissions")
            || lists.flat_map(|(_, list)| list.split([',', ' '])).any(|it| it == tool)
    }
}
