//! Draws the form in which a user of `top` starts a session.

use ratatui::style::Style;
use ratatui::text::Line;
use stratavore_adapter::Kind;

use super::{Lines, selectable_line, title_line, wrapped};
use crate::cmd::session_args::Workspace;
use crate::cmd::top::form::{Field, Form, Phase};
use crate::cmd::top::list::Tone;
use crate::cmd::top::text::{cell, cut, wrap};
use crate::term::visible::escape_invisible;

/// The width of the column of labels, in terminal cells.
const LABEL_CELLS: usize = 9;

/// A long command or message shows only its end, in at most this many rows.
const COMMAND_ROWS_MAX: usize = 3;
const MESSAGE_ROWS_MAX: usize = 8;

/// Returns at most `height` lines, and the text that lists the keys.
pub(super) fn draw(form: &mut Form, width: usize, height: usize) -> (Lines, String) {
    // Enter launches only after the user could see that the Start button has the focus.
    form.is_start_drawn = form.focus == Field::Start && form.project().is_some();
    let note_rows_max = height / 4;
    let mut notes = wrapped(&form.problem, Tone::Bad, width, note_rows_max);
    if notes.is_empty() && !form.is_program_installed() {
        let warning = "No host reports this program. The session waits in the queue until one has it.";
        notes = wrapped(warning, Tone::Warning, width, note_rows_max);
    }
    // `focus_end` is the index after the last row of the focused field.
    let (mut rows, mut focus_end) = (Lines::new(), 0);
    for field in form.fields() {
        // Two cells hold the mark of the focused field.
        let (label, values) = label_and_rows(form, field, width - 2 - LABEL_CELLS);
        for (at, value) in values.iter().enumerate() {
            let text = format!("{:<LABEL_CELLS$}{value}", if at == 0 { label } else { "" });
            let has_mark = at == 0 && field == form.focus;
            rows.push(selectable_line(&text, Style::new(), has_mark));
        }
        if field == form.focus {
            focus_end = rows.len();
        }
    }
    // A low window scrolls to keep the focused field visible.
    let visible = height.saturating_sub(notes.len() + 1);
    let mut lines = vec![title_line("new session", "", width)];
    lines.extend(rows.into_iter().skip(focus_end.saturating_sub(visible)).take(visible));
    if lines.len() + notes.len() < height {
        lines.push(Line::default());
    }
    lines.extend(notes);
    (lines, key_hints(form).into())
}

/// The label of a field, and the rows that show its value.
fn label_and_rows(form: &Form, field: Field, width: usize) -> (&'static str, Vec<String>) {
    // `cell` makes the text a single line, and `cut` shortens it to leave room for the arrows.
    let choice = |text: &str| vec![format!("‹ {} ›", cut(&cell(text), width - 4))];
    let text = |text: &str, placeholder: &str, rows_max: usize| {
        let cursor = if field == form.focus { "▏" } else { "" };
        let placeholder = if text.is_empty() { placeholder } else { "" };
        let mut rows = wrap(&format!("{}{cursor}{placeholder}", escape_invisible(text)), width);
        rows.split_off(rows.len().saturating_sub(rows_max))
    };
    match field {
        Field::Project => ("Project", choice(form.project().map_or("…", |project| &project.name))),
        Field::Program => ("Program", choice(program_name(form.program()))),
        Field::Command => {
            let placeholder = if form.program() == Kind::Command { "(empty: a shell)" } else { "(empty)" };
            ("Command", text(&form.command(), placeholder, COMMAND_ROWS_MAX))
        }
        Field::Workspace => ("Works in", choice(workspace_name(form.workspace()))),
        Field::Message => ("Message", text(&form.message, "(What shall it do? Optional.)", MESSAGE_ROWS_MAX)),
        Field::Start => ("", vec!["[ Start ]".into()]),
    }
}

const fn program_name(program: Kind) -> &'static str {
    match program {
        Kind::Claude => "Claude Code",
        Kind::Codex => "Codex",
        Kind::Acp => "OpenCode or another ACP agent",
        Kind::Command => "a shell or a plain command",
    }
}

const fn workspace_name(workspace: Option<Workspace>) -> &'static str {
    match workspace {
        None | Some(Workspace::Path) => "the project's directory, if it is free",
        Some(Workspace::Worktree) => "a clone on its own branch",
        Some(Workspace::Scratch) => "a new, empty directory",
    }
}

const fn key_hints(form: &Form) -> &'static str {
    match (&form.phase, form.focus) {
        (Phase::Sending, _) => "starting…  Esc back",
        (Phase::Unconfirmed(_), _) => "Enter tries again, and never starts it twice  Esc discards the form",
        (Phase::Editing, Field::Start) => "Enter starts it  ↑ back to the fields  Esc later",
        (Phase::Editing, Field::Message) => "Tab on to Start  ↑ other fields  Enter new line  Esc later",
        (Phase::Editing, Field::Command) => "Tab ↑↓ other fields  Ctrl-U clear  Esc later",
        (Phase::Editing, _) => "←→ choose  Tab ↑↓ other fields  Esc later",
    }
}
