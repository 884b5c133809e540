//! The colours of the output. The functions here always add colour codes. The code that prints the text strips them again if the
//! output is not a terminal or `NO_COLOR` is set.

use anstyle::{AnsiColor, Style};
use stratavore_proto::v1::RunnerState;

/// For column headers.
pub(crate) const HEADER: Style = Style::new().dimmed();
/// For something that works.
pub(crate) const GOOD: Style = AnsiColor::Green.on_default();
/// For something that is in progress or needs attention.
pub(crate) const CAUTION: Style = AnsiColor::Yellow.on_default();
/// For something that is broken.
pub(crate) const BAD: Style = AnsiColor::Red.on_default();
/// For something that is finished or unimportant.
pub(crate) const QUIET: Style = Style::new().dimmed();
/// No colour.
pub(crate) const PLAIN: Style = Style::new();

/// Returns the colour for the state of a runner.
pub(crate) fn for_runner_state(state: RunnerState) -> Style {
    match state {
        RunnerState::Running => GOOD,
        RunnerState::Pending | RunnerState::Starting | RunnerState::Paused | RunnerState::Stopping => CAUTION,
        RunnerState::Failed | RunnerState::Lost => BAD,
        RunnerState::Terminated => QUIET,
        RunnerState::Unspecified => PLAIN,
    }
}

/// Wraps `text` in the escape sequences of a style.
pub(crate) fn paint(style: Style, text: &str) -> String {
    if style == PLAIN || text.is_empty() { text.to_owned() } else { format!("{style}{text}{style:#}") }
}

/// Colours the `error:`, `cause:` and `next:` labels of an error message.
pub(crate) fn paint_error_labels(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 32);
    for line in text.lines() {
        let (label, style) = match line.split_once(": ") {
            Some(("error", _)) => ("error:", BAD),
            Some(("cause", _)) => ("cause:", CAUTION),
            Some(("next", _)) => ("next:", GOOD),
            _ => ("", PLAIN),
        };
        out.push_str(&paint(style, label));
        out.push_str(&line[label.len()..]);
        out.push('\n');
    }
    out
}
