//! Draws the form in which a user of the `stratavore top` dashboard starts a session, which runs a coding agent or a plain
//! command. The form calls this choice the *program*.

use ratatui::style::Style;
use ratatui::text::Line;
use stratavore_adapter::Kind;

use super::{Lines, selectable_line, title_line, wrap_styled};
use crate::cmd::launch::session_args::Workspace;
use crate::cmd::top::form::{Field, Form, Phase};
use crate::cmd::top::list::Tone;
use crate::cmd::top::text::{to_single_line, truncate_to_width, wrap};
use crate::term::visible::escape_invisible;

/// The width of the column of labels, in terminal cells.
const LABEL_CELLS: usize = 9;

/// A long command or message shows only its end, in at most this many rows.
const COMMAND_ROWS_MAX: usize = 3;
const MESSAGE_ROWS_MAX: usize = 8;

/// Returns the form's lines, at most `height` of them, and the key hints for the bottom of the screen.
pub(super) fn draw(form: &mut Form, width: usize, height: usize) -> (Lines, String) {
    // The key handler reads this flag. It lets Enter start the session only after the Start button was drawn with the focus.
    // That way, keys that were typed ahead cannot start a session before the user has seen the form.
    form.is_start_drawn = form.focus == Field::Start && form.project().is_some();
    let warning_rows_max = height / 4;
    let mut warning_lines = wrap_styled(&form.problem, Tone::Bad, width, warning_rows_max);
    if warning_lines.is_empty() && !form.is_program_installed() {
        let warning = "No host reports this program. The session waits in the queue until one has it.";
        warning_lines = wrap_styled(warning, Tone::Warning, width, warning_rows_max);
    }
    // `focus_end` is the index after the last row of the focused field.
    let (mut rows, mut focus_end) = (Lines::new(), 0);
    for field in form.fields() {
        // The first two terminal cells of a row are reserved for the mark that shows which field has the focus.
        let (label, values) = label_and_rows(form, field, width - 2 - LABEL_CELLS);
        for (index, value) in values.iter().enumerate() {
            let text = format!("{:<LABEL_CELLS$}{value}", if index == 0 { label } else { "" });
            let has_mark = index == 0 && field == form.focus;
            rows.push(selectable_line(&text, Style::new(), has_mark));
        }
        if field == form.focus {
            focus_end = rows.len();
        }
    }
    // If the window has too few rows, scroll to keep the focused field visible.
    let visible_rows = height.saturating_sub(warning_lines.len() + 1);
    let mut lines = vec![title_line("new session", "", width)];
    lines.extend(rows.into_iter().skip(focus_end.saturating_sub(visible_rows)).take(visible_rows));
    if lines.len() + warning_lines.len() < height {
        lines.push(Line::default());
    }
    lines.extend(warning_lines);
    (lines, key_hints(form).into())
}

/// The label of a field, and the rows that show its value.
fn label_and_rows(form: &Form, field: Field, width: usize) -> (&'static str, Vec<String>) {
    // A choice is shown as a single line, shortened to leave room for the arrows.
    let choice_rows = |text: &str| {
        let shortened = truncate_to_width(&to_single_line(text), width - 4);
        vec![format!("‹ {shortened} ›")]
    };
    let input_rows = |text: &str, placeholder: &str, rows_max: usize| {
        let cursor = if field == form.focus { "▏" } else { "" };
        let placeholder = if text.is_empty() { placeholder } else { "" };
        let mut rows = wrap(&format!("{}{cursor}{placeholder}", escape_invisible(text)), width);
        rows.split_off(rows.len().saturating_sub(rows_max))
    };
    match field {
        Field::Project => ("Project", choice_rows(form.project().map_or("…", |project| &project.name))),
        Field::Program => ("Program", choice_rows(&program_name(form.program()))),
        Field::Command => {
            let placeholder = if form.program() == Kind::Command { "(empty: a shell)" } else { "(empty)" };
            ("Command", input_rows(&form.command(), placeholder, COMMAND_ROWS_MAX))
        }
        Field::Workspace => ("Works in", choice_rows(workspace_name(form.expected_workspace()))),
        Field::Message => {
            ("Message", input_rows(&form.message, "(What shall it do? Empty: a terminal.)", MESSAGE_ROWS_MAX))
        }
        Field::Start => ("", vec!["[ Start ]".into()]),
    }
}

fn program_name(program: Kind) -> String {
    match program.coding_agent() {
        Some(agent) if program.names_one_program() => agent.label.into(),
        Some(agent) => format!("{} or another {} agent", agent.label, program.name().to_uppercase()),
        None => "a shell or a plain command".into(),
    }
}

const fn workspace_name(workspace: Option<Workspace>) -> &'static str {
    match workspace {
        // The directory is "free" if no other session is working in it. If it is not free, the default (`None`) uses a clone.
        None | Some(Workspace::Path) => "the project's directory, if it is free",
        Some(Workspace::Worktree) => "a clone on its own branch",
        Some(Workspace::Scratch) => "a new, empty directory",
    }
}

const fn key_hints(form: &Form) -> &'static str {
    match (&form.phase, form.focus) {
        (Phase::Sending, _) => "starting…  Esc back",
        // The cluster has not confirmed the request, so the session might already exist.
        (Phase::Unconfirmed(_), _) => "Enter retries (no duplicate session)  Esc discards the form",
        (Phase::Editing, Field::Start) => "Enter starts it  ↑ back to the fields  Esc close",
        (Phase::Editing, Field::Message) => "Tab go to Start  ↑ other fields  Enter new line  Esc close",
        (Phase::Editing, Field::Command) => "Tab ↑↓ other fields  Ctrl-U clear  Esc close",
        (Phase::Editing, _) => "←→ choose  Tab ↑↓ other fields  Esc close",
    }
}
