//! The flags that every command accepts, before or after the command's name.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::FalseyValueParser;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, ValueEnum};

use super::value;

/// The two forms in which a command can produce its result. [`crate::view::format`] derives every other [`Format`] from one of
/// them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Output {
    Table,
    Json,
}

/// The values of `-o`. The variants have no doc comments on purpose: with them, clap would switch the help of every command to
/// its long layout with several lines for each option.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    Table,
    Wide,
    Json,
    Yaml,
    Name,
    Csv,
}

/// The global flags as they were typed. [`crate::context`] uses them to choose the cluster to connect to.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Globals {
    /// Connect to these nodes instead of the context's nodes, but with its certificates.
    #[arg(long, global = true, env = value::env_name_unless_empty("STRATAVORE_CLUSTER"), value_name = "HOST:PORT", value_delimiter = ',')]
    #[arg(hide_env_values = true)]
    pub(crate) cluster: Vec<String>,
    /// A context's name, or the path of a context file (contains `/`, or ends in .yaml or .yml).
    #[arg(long, global = true, env = value::env_name_unless_empty("STRATAVORE_CONTEXT"), value_name = "NAME|FILE", hide_env_values = true)]
    pub(crate) context: Option<String>,
    /// Output format; `wide` is a table with every column uncut, `name` prints only the names.
    #[arg(short = 'o', long, global = true, env = value::env_name_unless_empty("STRATAVORE_OUTPUT"), value_enum, ignore_case = true, hide_env_values = true)]
    pub(crate) output: Option<Format>,
    /// Give up after this long, with exit code 8.
    #[arg(long, global = true, value_name = "DURATION", value_parser = value::parse_duration)]
    pub(crate) timeout: Option<Duration>,
    /// Read contexts from this file instead of ~/.config/stratavore/contexts.yaml.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Log each attempt on stderr (request id, endpoints, retries).
    #[arg(long, global = true)]
    pub(crate) debug: bool,
    /// Never prompt for input, not even on a terminal.
    #[arg(long, global = true, env = "STRATAVORE_NO_INPUT", value_parser = FalseyValueParser::new())]
    #[arg(hide_env_values = true)]
    pub(crate) no_input: bool,
    /// Ignore quotas and budgets when launching or resuming (operators only; REASON is audited).
    #[arg(long, global = true, value_name = "REASON", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "")]
    // The flag `--god[=REASON]`. The field holds the reason, which is empty if the flag was given without one. Launching and
    // resuming refuse an empty reason; see `cmd::launch::god_reason`.
    pub(crate) god: Option<String>,
}

impl Globals {
    /// Returns the form that the command must produce so that the format chosen with `-o` can be derived from it.
    pub(crate) fn output(&self) -> Output {
        match self.output {
            None | Some(Format::Table | Format::Wide) => Output::Table,
            Some(Format::Json | Format::Yaml | Format::Name | Format::Csv) => Output::Json,
        }
    }

    pub(crate) fn wants_csv(&self) -> bool {
        self.output == Some(Format::Csv)
    }

    /// Returns a copy that selects the context `name` and has no `--cluster` addresses.
    #[must_use]
    pub(crate) fn with_context(&self, name: &str) -> Self {
        Self { context: Some(name.to_owned()), cluster: Vec::new(), ..self.clone() }
    }

    /// Merges the two groups of flags in the command line `stratavore [FLAGS] PROJECT [FLAGS]`. `self` holds the flags before the
    /// project name, and `later` the flags after it. `later_matches` tells which values of `later` came from the command line.
    /// Those values replace the ones in `self`. A value that `later` only took from an environment variable does not.
    #[must_use]
    pub(crate) fn merged(self, later: Self, later_matches: &ArgMatches) -> Self {
        let is_given_later = |id: &str| later_matches.value_source(id) == Some(ValueSource::CommandLine);
        Self {
            cluster: if is_given_later("cluster") { later.cluster } else { self.cluster },
            context: if is_given_later("context") { later.context } else { self.context },
            output: if is_given_later("output") { later.output } else { self.output },
            timeout: later.timeout.or(self.timeout),
            config: later.config.or(self.config),
            debug: self.debug || later.debug,
            no_input: self.no_input || later.no_input,
            god: later.god.or(self.god),
        }
    }
}
