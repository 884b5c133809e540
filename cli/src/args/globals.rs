//! Flags that every command takes, before or after its name.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::FalseyValueParser;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, ValueEnum};

use super::value;

/// What a command makes of its result. [`crate::view::format`] makes the other formats of these two.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Output {
    Table,
    Json,
}

/// What `-o` takes. Values without a text of their own keep the help of every command to one line an option.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    Table,
    Wide,
    Json,
    Yaml,
    Name,
    Csv,
}

/// What was typed; [`crate::context`] says what it means.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Globals {
    /// Talk to these nodes; certificates still come from the context.
    #[arg(long, global = true, env = value::variable("STRATAVORE_CLUSTER"), value_name = "HOST:PORT", value_delimiter = ',')]
    #[arg(hide_env_values = true)]
    pub(crate) cluster: Vec<String>,
    /// A context by name, or a context file (when it holds a `/` or ends in .yaml or .yml).
    #[arg(long, global = true, env = value::variable("STRATAVORE_CONTEXT"), value_name = "NAME|FILE", hide_env_values = true)]
    pub(crate) context: Option<String>,
    /// Output format; `wide` is a table with every column uncut, `name` prints only the names.
    #[arg(short = 'o', long, global = true, env = value::variable("STRATAVORE_OUTPUT"), value_enum, ignore_case = true, hide_env_values = true)]
    pub(crate) output: Option<Format>,
    /// Give up after this long, with exit code 8.
    #[arg(long, global = true, value_name = "DURATION", value_parser = value::duration)]
    pub(crate) timeout: Option<Duration>,
    /// Read contexts from this file instead of ~/.config/stratavore/contexts.yaml.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Log each attempt on stderr (request id, endpoints, retries).
    #[arg(long, global = true)]
    pub(crate) debug: bool,
    /// Never ask, not even on a terminal.
    #[arg(long, global = true, env = "STRATAVORE_NO_INPUT", value_parser = FalseyValueParser::new())]
    #[arg(hide_env_values = true)]
    pub(crate) no_input: bool,
    /// Launch or resume beyond quotas and budgets. For operators; the reason is audited.
    #[arg(long, global = true, value_name = "REASON", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "")]
    pub(crate) god: Option<String>,
}

impl Globals {
    /// The output format, by default for people.
    pub(crate) fn output(&self) -> Output {
        match self.output {
            None | Some(Format::Table | Format::Wide) => Output::Table,
            Some(Format::Json | Format::Yaml | Format::Name | Format::Csv) => Output::Json,
        }
    }

    pub(crate) fn wants_csv(&self) -> bool {
        self.output == Some(Format::Csv)
    }

    /// The same flags, but for another context and no other endpoints.
    #[must_use]
    pub(crate) fn with_context(&self, name: &str) -> Self {
        Self { context: Some(name.to_owned()), cluster: Vec::new(), ..self.clone() }
    }

    /// `self` was typed before the project name of a smart launch, `later` after it: what was typed on the
    /// command line beats what came from the environment, and the later of two typed values wins.
    #[must_use]
    pub(crate) fn merged(self, later: Self, typed: &ArgMatches) -> Self {
        let newer = |id: &str| typed.value_source(id) == Some(ValueSource::CommandLine);
        Self {
            cluster: if newer("cluster") { later.cluster } else { self.cluster },
            context: if newer("context") { later.context } else { self.context },
            output: if newer("output") { later.output } else { self.output },
            timeout: later.timeout.or(self.timeout),
            config: later.config.or(self.config),
            debug: self.debug || later.debug,
            no_input: self.no_input || later.no_input,
            god: later.god.or(self.god),
        }
    }
}
