//! Log output to standard error: human-readable on a terminal, JSON lines otherwise. Logging never blocks on the reader, except that
//! errors and [`finish`] wait briefly.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{IsTerminal, Write};
use std::panic::PanicHookInfo;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use tracing::level_filters::LevelFilter;
use tracing::{Dispatch, Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::util::SubscriberInitExt;

use crate::stderr::{LineWriter, Queue};

/// The queue of lines for standard error, shared by the whole process.
static QUEUE: Queue = Queue::new();

/// The format of log lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// [`LogFormat::Human`] on a terminal, else [`LogFormat::Json`].
    #[default]
    Auto,
    Human,
    Json,
}

impl FromStr for LogFormat {
    type Err = LogError;

    fn from_str(text: &str) -> Result<Self, LogError> {
        match text.to_ascii_lowercase().as_str() {
            "auto" => Ok(Self::Auto),
            "human" => Ok(Self::Human),
            "json" => Ok(Self::Json),
            _ => Err(LogError::Format { text: text.chars().take(40).collect() }),
        }
    }
}

/// The section `log` of a configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LogOptions {
    pub format: LogFormat,
    /// `error`, `warn`, `info`, `debug` or `trace`, which applies to this project's programs (others log only warnings and errors), or
    /// directives like `info,stratavore_raft=debug`, which are used as they are. Empty means `info`.
    pub level: String,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self { format: LogFormat::Auto, level: "info".to_owned() }
    }
}

/// Why logging could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("log format {text:?} is not known: use auto, human or json")]
    Format { text: String },
    #[error(
        "log level {text:?} is not valid: use error, warn, info, debug or trace, or e.g. info,stratavore_raft=debug"
    )]
    Level { text: String, source: Option<tracing_subscriber::filter::ParseError> },
    #[error("log output is already set up")]
    Twice(#[from] tracing_subscriber::util::TryInitError),
    #[error("cannot start a thread for log output")]
    Thread(#[from] std::io::Error),
}

impl LogOptions {
    /// # Errors
    /// [`LogError::Level`].
    pub fn filter(&self) -> Result<EnvFilter, LogError> {
        let invalid_level = |source| LogError::Level { text: self.level.clone(), source };
        let directives = self.directives();
        // `EnvFilter` reads an unknown word as a target name, which would silence all other targets, including ours.
        if directives.split(',').all(is_unknown_word) {
            return Err(invalid_level(None));
        }
        EnvFilter::try_new(directives).map_err(|source| invalid_level(Some(source)))
    }

    /// Returns these options plus a directive for each `(library, level)` pair whose library `self.level` does not mention.
    #[must_use]
    pub fn with_library_levels(&self, libraries: &[(&str, &str)]) -> Self {
        let mut level = self.directives();
        for (library, library_level) in libraries.iter().filter(|(library, _)| !self.level.contains(library))
        {
            level.push_str(&format!(",{library}={library_level}"));
        }
        Self { format: self.format, level }
    }

    /// The filter directives for `level`. A plain level applies only to our crates, because libraries log every step at `info`: a Raft
    /// election alone is twenty lines.
    fn directives(&self) -> String {
        match self.level.trim().to_ascii_lowercase().as_str() {
            "" => "warn,stratavore=info".to_owned(),
            "warning" => "warn".to_owned(),
            level @ ("info" | "debug" | "trace") => format!("warn,stratavore={level}"),
            _ => self.level.trim().replace("warning", "warn"),
        }
    }

    fn is_json(&self) -> bool {
        match self.format {
            LogFormat::Json => true,
            LogFormat::Human => false,
            LogFormat::Auto => !std::io::stderr().is_terminal(),
        }
    }
}

/// Sets up log output for this process. Call [`finish`] before the process exits.
///
/// # Errors
/// [`LogError::Level`], [`LogError::Twice`] on a second call, or [`LogError::Thread`].
pub fn init(options: &LogOptions) -> Result<(), LogError> {
    dispatch(options, Lines)?.try_init()?;
    let options = options.clone();
    QUEUE.start(std::io::stderr(), move |lines| report_dropped(&options, lines))?;
    std::panic::set_hook(Box::new(log_panic));
    Ok(())
}

/// Call at process exit: writes `last` after what was logged, and waits briefly for all of it to be flushed. Works without [`init`] too.
pub fn finish(last: &str) {
    if QUEUE.start(std::io::stderr(), |_| ()).is_ok() {
        QUEUE.finish(last.as_bytes());
    } else {
        // The writer thread could not start. Blocking on the reader is better than exiting silently.
        std::io::stderr().write_all(last.as_bytes()).ok();
    }
}

/// Creates a writer for each line.
struct Lines;

impl<'a> MakeWriter<'a> for Lines {
    type Writer = LineWriter;

    fn make_writer(&'a self) -> LineWriter {
        LineWriter { queue: &QUEUE, is_error: false }
    }

    fn make_writer_for(&'a self, meta: &Metadata<'_>) -> LineWriter {
        LineWriter { queue: &QUEUE, is_error: *meta.level() == Level::ERROR }
    }
}

fn dispatch(
    options: &LogOptions,
    writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static,
) -> Result<Dispatch, LogError> {
    let builder = tracing_subscriber::fmt().with_env_filter(options.filter()?).with_writer(writer);
    if options.is_json() {
        return Ok(builder.json().flatten_event(true).with_current_span(false).finish().into());
    }
    let colours =
        std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|it| it.is_empty());
    Ok(builder.with_ansi(colours).with_target(false).finish().into())
}

/// Whether a directive is one word that is neither a level nor a program or module of ours.
fn is_unknown_word(directive: &str) -> bool {
    let is_word = directive.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    is_word && directive.parse::<LevelFilter>().is_err() && !directive.starts_with("stratavore")
}

/// Reports dropped lines in the log's own format. Runs on the writer thread, so it may block.
fn report_dropped(options: &LogOptions, lines: u64) {
    if let Ok(dispatch) = dispatch(options, std::io::stderr) {
        tracing::dispatcher::with_default(&dispatch, || {
            tracing::warn!(lines, "lines of this log are missing here: nobody read them in time");
        });
    }
}

/// Logs the panic message, which the standard library would write directly to standard error, blocking on its reader.
fn log_panic(panic: &PanicHookInfo<'_>) {
    let backtrace = Backtrace::capture();
    let thread = std::thread::current();
    let thread = thread.name().unwrap_or_default();
    if backtrace.status() == BacktraceStatus::Captured {
        tracing::error!(thread, "{panic}\n{backtrace}");
    } else {
        tracing::error!(thread, "{panic}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_level_applies_only_to_our_own_crates() {
        let with = |level: &str| LogOptions { level: level.to_owned(), ..LogOptions::default() }.directives();
        assert_eq!(with("debug"), "warn,stratavore=debug");
        assert_eq!(with("error"), "error");
        // "warning" is other programs' name for `warn`, and a compose file passes "" for an unset variable.
        assert_eq!(with("warning"), "warn");
        assert_eq!(with(""), with("info"));
        assert_eq!(with("debug,hyper=off"), "debug,hyper=off");
        let quiet = LogOptions::default().with_library_levels(&[("sqlx", "error")]);
        assert_eq!(quiet.directives(), "warn,stratavore=info,sqlx=error");
        // The prefix covers all crates of the project: a subscriber with this filter lets their events through.
        let filter = EnvFilter::new(with("info"));
        tracing::subscriber::with_default(tracing_subscriber::fmt().with_env_filter(filter).finish(), || {
            assert!(tracing::enabled!(target: "stratavore_node::server", Level::INFO));
            assert!(!tracing::enabled!(target: "openraft::engine", Level::INFO));
            assert!(tracing::enabled!(target: "openraft::engine", Level::WARN));
        });
    }

    #[test]
    fn levels_and_formats_are_checked() {
        let with = |level: &str| LogOptions { level: level.to_owned(), ..LogOptions::default() };
        assert!(with("info,stratavore_raft=debug").filter().is_ok());
        assert!(with("stratavore_raft").filter().is_ok() && with("off").filter().is_ok());
        for nonsense in ["loud=very", "verbose", "verbose,chatty"] {
            assert!(matches!(with(nonsense).filter(), Err(LogError::Level { .. })), "{nonsense}");
        }
        assert_eq!("json".parse::<LogFormat>().unwrap(), LogFormat::Json);
        assert!("xml".parse::<LogFormat>().is_err());
    }
}
