//! Prompts the user on stderr and reads the reply from stdin.

use std::io::{BufRead, Write};

use crate::app::App;
use crate::errors::{Failure, Result};

/// Asks for confirmation before an irreversible action. If `yes` is set or the command is not interactive, it succeeds without
/// asking.
///
/// # Errors
/// Fails with exit code 130 when the answer is no.
pub(crate) fn confirm_or_abort(app: &App, yes: bool, question: &str) -> Result<()> {
    if yes || app.globals.no_input || !super::is_interactive() || ask_yes_no(question)? {
        return Ok(());
    }
    Err(Failure::interrupted())
}

/// Asks a yes-or-no question. Any reply other than "y" or "yes" means no.
pub(crate) fn ask_yes_no(question: &str) -> Result<bool> {
    Ok(matches!(ask_for_line(question)?.to_ascii_lowercase().as_str(), "y" | "yes"))
}

pub(crate) fn can_ask(app: &App) -> bool {
    !app.globals.no_input && super::is_interactive()
}

/// What was typed before a question appeared is no answer to it.
pub(crate) fn discard_typed_input() {
    rustix::termios::tcflush(std::io::stdin(), rustix::termios::QueueSelector::IFlush).ok();
}

/// What Enter alone means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Usually {
    Yes,
    No,
}

/// Asks until the reply is yes or no. Where nobody can be asked, it is no.
pub(crate) fn offer(app: &App, question: &str, usually: Usually) -> Result<bool> {
    let choices = if usually == Usually::Yes { "[Y/n]" } else { "[y/N]" };
    while can_ask(app) {
        discard_typed_input();
        match ask_for_line(&format!("{} {choices} ", crate::filter::one_line(question)))?
            .to_lowercase()
            .as_str()
        {
            "" => return Ok(usually == Usually::Yes),
            "y" | "yes" => return Ok(true),
            "n" | "no" => break,
            _ => {}
        }
    }
    Ok(false)
}

/// Asks for a line, and returns it without surrounding whitespace.
///
/// # Errors
/// Fails when stderr cannot be written, stdin cannot be read, or the input ends (Ctrl-D).
pub(crate) fn ask_for_line(question: &str) -> Result<String> {
    let mut stderr = std::io::stderr().lock();
    stderr.write_all(question.as_bytes())?;
    stderr.flush()?;
    let mut line = String::new();
    // Within `run_prompt`, a signal such as Ctrl-C ends the program at once.
    if crate::signals::run_prompt(|| std::io::stdin().lock().read_line(&mut line))? == 0 {
        return Err(Failure::interrupted());
    }
    Ok(line.trim().to_owned())
}
