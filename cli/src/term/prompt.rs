//! Prompts the user on stderr and reads the reply from stdin.

use rustix::termios::{self, LocalModes, OptionalActions, SpecialCodeIndex};
use std::io::{BufRead, Read, Write};

use crate::app::App;
use crate::errors::{Failure, Result};

/// Asks for confirmation before an irreversible action. If `yes` is set or the command is not interactive, it succeeds without
/// asking.
///
/// # Errors
/// Fails with exit code 130 when the answer is no.
pub(crate) fn confirm_or_abort(app: &App, yes: bool, question: &str) -> Result<()> {
    if yes || app.globals.no_input || !super::is_interactive() {
        return Ok(());
    }
    app.hang_up();
    if ask_yes_no(question)? { Ok(()) } else { Err(Failure::interrupted()) }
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
    termios::tcflush(std::io::stdin(), termios::QueueSelector::IFlush).ok();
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
        app.hang_up();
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

/// Asks for free text, and takes all lines of a paste. Asks again if the terminal may have damaged the text.
pub(crate) fn ask_for_text(question: &str) -> Result<String> {
    /// A terminal drops the rest of a longer line.
    const LINE_BYTES_MAX: usize = 4000;
    loop {
        discard_typed_input();
        let first_line = ask_for_line(question)?;
        let text = format!("{first_line}\n{}", read_pending_input()?);
        let problem = if first_line.len() > LINE_BYTES_MAX {
            "that line is too long for this prompt; pass it as an argument instead"
        } else if text.contains('\x1b') {
            "arrow keys do not work at this prompt; use Backspace to correct the text"
        } else {
            return Ok(text.trim().to_owned());
        };
        writeln!(std::io::stderr(), "nothing was sent, because {problem}")?;
    }
}

/// Reads until the terminal is silent for a fifth of a second, including a last line that has no line break.
fn read_pending_input() -> std::io::Result<String> {
    let mut stdin = std::io::stdin().lock();
    let usual = termios::tcgetattr(&stdin)?;
    let mut timed = usual.clone();
    timed.local_modes.remove(LocalModes::ICANON);
    timed.special_codes[SpecialCodeIndex::VMIN] = 0;
    timed.special_codes[SpecialCodeIndex::VTIME] = 2;
    termios::tcsetattr(&stdin, OptionalActions::Now, &timed)?;
    let mut text = String::new();
    let read = stdin.read_to_string(&mut text);
    termios::tcsetattr(&stdin, OptionalActions::Now, &usual)?;
    read.map(|_| text)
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
