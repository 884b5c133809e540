//! Draws the state of the `top` dashboard into a ratatui buffer. Drawing also updates the parts of the state that depend on what
//! is shown: the scroll positions, and the time at which a question first became visible.

mod form;

use std::rc::Rc;

use ratatui::buffer::Buffer;
use ratatui::style::{Color, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Paragraph, Widget};
use stratavore_proto::v1::Host;
use unicode_width::UnicodeWidthStr;

use super::chart::Chart;
use super::data::Group;
use super::dialog::{Dialog, Phase, QuestionDialog};
use super::list::{Row, Tab, Tone, question_topic};
use super::state::State;
use super::text::{to_single_line, truncate_to_width, wrap};
use crate::term::visible::escape_invisible;
use crate::view::time;

/// The cluster's nodes confirm from time to time that the dashboard's data is current. `State::last_confirmation` holds the time
/// and the node of the newest confirmation. The data is marked stale once that confirmation is older than `STALE_MS`.
const STALE_MS: i64 = 10_000;

/// The width that a table tries to leave for its last column. Other columns are dropped to make room.
const LAST_COLUMN_WIDTH_MIN: usize = 20;
/// The maximum width of every column but the last.
const COLUMN_WIDTH_MAX: usize = 32;

/// The chart of spending takes half of the free rows, but at most `CHART_ROWS_MAX`. It is left out if it would get fewer than
/// `CHART_ROWS_MIN` rows.
const CHART_ROWS_MIN: usize = 4;
const CHART_ROWS_MAX: usize = 10;

type Lines = Vec<Line<'static>>;

pub(super) fn draw(state: &mut State, buffer: &mut Buffer) {
    state.size = (buffer.area.width.into(), buffer.area.height.into());
    state.refresh();
    let lines = if state.is_too_small() { too_small_lines(state) } else { screen_lines(state) };
    Paragraph::new(lines).render(buffer.area, buffer);
}

const fn style_for(tone: Tone) -> Style {
    match tone {
        Tone::Plain => Style::new(),
        Tone::Good => Style::new().fg(Color::Green),
        Tone::Warning => Style::new().fg(Color::Yellow).bold(),
        Tone::Bad => Style::new().fg(Color::Red),
        Tone::Dim => Style::new().dim(),
    }
}

/// Wraps text into at most `lines_max` lines. If the text is longer, the last line ends with an ellipsis.
fn wrap_styled(text: &str, tone: Tone, width: usize, lines_max: usize) -> Lines {
    let mut rows = wrap(&escape_invisible(text), width);
    if rows.len() > lines_max {
        let rest = rows.split_off(lines_max.saturating_sub(1)).concat();
        rows.push(truncate_to_width(&format!("{rest}…"), width));
    }
    rows.into_iter().map(|row| Line::styled(row, style_for(tone))).collect()
}

fn is_stale(state: &State) -> bool {
    state.connection_error.is_some()
        || state.last_confirmation.is_some_and(|(confirmed_ms, _)| state.now_ms - confirmed_ms > STALE_MS)
}

/// The text that replaces the dashboard when the window is too small.
fn too_small_lines(state: &State) -> Lines {
    let stale = if is_stale(state) { " (stale)" } else { "" };
    let text = format!("{} waiting{stale}. Too small; q quits.", state.count_in_group(Group::Waiting));
    wrap(&text, state.size.0).into_iter().map(Line::from).collect()
}

/// All lines of the window: the summary, the body, any notice about the last action, and the key hints. The body is the open
/// dialog, or the list if no dialog is open.
fn screen_lines(state: &mut State) -> Lines {
    let (width, height) = state.size;
    let mut lines = vec![summary_line(state)];
    let mut footer = Lines::new();
    // Errors and notices are limited, so that they leave space for the list or dialog.
    let notice_lines_max = (height / 8).min(3);
    if let Some(connection_error) = &state.connection_error {
        lines.extend(wrap_styled(
            &format!("reconnecting: {connection_error}"),
            Tone::Bad,
            width,
            notice_lines_max,
        ));
    }
    match &state.notice {
        Some(Ok(success)) => footer.extend(wrap_styled(success, Tone::Good, width, notice_lines_max)),
        Some(Err(problem)) => footer.extend(wrap_styled(problem, Tone::Bad, width, notice_lines_max + 1)),
        None => {}
    }
    let free_rows = height.saturating_sub(lines.len() + footer.len() + 1);
    let (body, key_hints) = match &mut state.dialog {
        Some(Dialog::Pager { title, text, .. }) => {
            let rows: Lines =
                text.lay_out(width, free_rows.saturating_sub(1)).iter().cloned().map(Line::from).collect();
            (
                [vec![title_line(title, &text.position_label(), width)], rows].concat(),
                "Esc back  ↑↓ scroll  G end".into(),
            )
        }
        Some(Dialog::Question(dialog)) => question_lines(dialog, width, free_rows, state.now_ms),
        Some(Dialog::Move { entry, hosts, selected: chosen }) => {
            let title = title_line(&format!("move {} from {} to", entry.name, entry.host), "", width);
            // The Enter key moves the session after its current turn. The `!` key interrupts the turn and moves the session at
            // once.
            let key_hints = "Enter after its turn  ! now, interrupting it  Esc back";
            (
                [vec![title], host_choice_lines(hosts, *chosen, free_rows.saturating_sub(1))].concat(),
                key_hints.into(),
            )
        }
        Some(Dialog::Kill(entry)) => {
            let text =
                format!("Kill {} of project {}, with all its processes? [y/N]", entry.name, entry.project);
            let confirmation = wrap_styled(&text, Tone::Warning, width, 3);
            let body = list_lines(state, free_rows.saturating_sub(confirmation.len()));
            footer.extend(confirmation);
            (body, "y kills it  any other key does not".into())
        }
        Some(Dialog::Launch) => form::draw(&mut state.form, width, free_rows),
        None if state.tab == Tab::Budgets => (budget_lines(state, free_rows), list_key_hints(state)),
        None => (list_lines(state, free_rows), list_key_hints(state)),
    };
    lines.extend(body);
    lines.resize(height.saturating_sub(footer.len() + 1), Line::default());
    lines.extend(footer);
    lines.push(Line::styled(truncate_to_width(&key_hints, width), Style::new().bold()));
    lines
}

/// The first line of the window. It always shows how many sessions wait for an answer and how old the data is. The other counts
/// are shown if there is room.
fn summary_line(state: &State) -> Line<'static> {
    let width = state.size.0;
    let age = match state
        .last_confirmation
        .map(|(confirmed_ms, node)| (time::format_duration(state.now_ms - confirmed_ms), node))
    {
        None => Span::styled("connecting", style_for(Tone::Warning)),
        Some((age, _)) if is_stale(state) => {
            Span::styled(format!("STALE: {age} old"), style_for(Tone::Bad).reversed())
        }
        Some((age, node)) if width >= 70 => {
            Span::styled(format!("{age} old, node {node}"), style_for(Tone::Dim))
        }
        Some((age, _)) => Span::styled(format!("{age} old"), style_for(Tone::Dim)),
    };
    let resting = if state.data.are_sessions_cut { "newest resting" } else { "resting" };
    let counts = [
        (state.count_in_group(Group::Waiting), "waiting", Tone::Warning),
        (state.data.alarms.len(), "alarms", Tone::Bad),
        (state.count_in_group(Group::Failed), "failed", Tone::Bad),
        (state.count_in_group(Group::Working), "working", Tone::Good),
        (state.count_in_group(Group::Idle), "idle", Tone::Plain),
        (state.count_in_group(Group::Queued), "queued", Tone::Plain),
        // A resting session has no running process, but can be resumed.
        (state.count_in_group(Group::Resting), resting, Tone::Dim),
    ];
    let mut line = Line::default();
    for (index, (count, word, tone)) in
        counts.into_iter().enumerate().filter(|_| state.last_confirmation.is_some())
    {
        let text = format!("{count} {}  ", if count == 1 { word.trim_end_matches('s') } else { word });
        // The first count is the number of waiting sessions, which is always shown.
        if index == 0 || (count > 0 && line.width() + text.len() + age.width() <= width) {
            line.push_span(Span::styled(text, style_for(if count > 0 { tone } else { Tone::Plain })));
        }
    }
    line.push_span(" ".repeat(width.saturating_sub(line.width() + age.width())));
    line.push_span(age);
    line
}

fn title_line(title: &str, right_text: &str, width: usize) -> Line<'static> {
    let title = truncate_to_width(&to_single_line(title), width.saturating_sub(right_text.len() + 1));
    let gap = " ".repeat(width.saturating_sub(title.width() + right_text.len()));
    Line::styled(format!("{title}{gap}{right_text}"), Style::new().reversed())
}

/// The line of tabs, with the position of the selected list row on the right. A narrow window shows the title of the current tab
/// only.
fn tabs_line(state: &State) -> Line<'static> {
    // Titles are shown for all tabs only if they leave room for the widest position, such as ` 10000/10000`.
    let titles_width: usize = Tab::ALL.iter().map(|tab| " 1  ".len() + tab.title().len()).sum();
    let position_width = format!(" {0}/{0}", state.rows.len()).len();
    let shows_all_titles = state.size.0 >= titles_width + position_width;
    let mut line = Line::default();
    for (index, tab) in Tab::ALL.into_iter().enumerate() {
        line.push_span(match (tab == state.tab, shows_all_titles) {
            (true, _) => Span::styled(format!("[{} {}]", index + 1, tab.title()), Style::new().bold()),
            (false, true) => Span::raw(format!(" {} {} ", index + 1, tab.title())),
            (false, false) => Span::raw(format!(" {} ", index + 1)),
        });
    }
    let position = format!("{}/{}", state.selection().map_or(0, |index| index + 1), state.rows.len());
    if let Some(gap) = state.size.0.checked_sub(line.width() + position.len() + 1) {
        line.push_span(Span::styled(format!(" {}{position}", " ".repeat(gap)), style_for(Tone::Dim)));
    }
    line
}

/// The line of tabs, followed by the visible part of the current tab's table. Two tabs show text above the table. The cluster tab
/// shows the alarms. The audit tab, which lists users' requests, shows any note that the server sent with the list.
fn list_lines(state: &mut State, free_rows: usize) -> Lines {
    let width = state.size.0;
    let mut lines = vec![tabs_line(state)];
    if state.tab == Tab::Cluster {
        let alarms = state.data.alarms.iter().map(|alarm| format!("alarm: {alarm}\n"));
        lines.extend(wrap_styled(&alarms.collect::<String>(), Tone::Bad, width, free_rows / 2));
    }
    if state.tab == Tab::Audit {
        match &state.data.audit_note {
            Some(Ok(note)) => lines.extend(wrap_styled(note, Tone::Warning, width, free_rows / 4)),
            Some(Err(problem)) => lines.extend(wrap_styled(problem, Tone::Bad, width, free_rows / 4)),
            None => {}
        }
    }
    if state.rows.is_empty() {
        // `audit_note` is `Some(Ok(_))` once the audit entries have arrived. If the server sent no note, the string is empty.
        let is_audit_loaded = matches!(state.data.audit_note, Some(Ok(_)));
        // `refused_tabs` lists the tabs that the cluster does not let this user see.
        let text = match state.refused_tabs.iter().find(|(tab, _)| *tab == state.tab) {
            Some((_, reason)) => reason,
            None if state.last_confirmation.is_none() => "",
            // The audit entries have not arrived or could not be read, so do not claim that there are none.
            None if state.tab == Tab::Audit && !is_audit_loaded => "",
            None if state.filter.is_empty() => state.tab.text_when_empty(),
            None => "Nothing matches the filter; Esc clears it.",
        };
        lines.extend(wrap_styled(&format!("\n{text}"), Tone::Plain, width, free_rows));
        return lines;
    }
    let height = free_rows.saturating_sub(lines.len() + 1);
    state.scroll(height);
    let visible_rows = || state.rows.iter().enumerate().skip(state.scroll_offset).take(height);
    let headers: Vec<String> = state.tab.headers().iter().map(|&header| header.into()).collect();
    let cells: Vec<_> = visible_rows().map(|(_, row)| row.cells(state.tab, state.now_ms)).collect();
    let columns = fit_columns(&headers, &cells, width - 2);
    lines.push(Line::styled(format!("  {}", align_cells(&headers, &columns)), style_for(Tone::Dim)));
    lines.extend(visible_rows().zip(&cells).map(|((index, row), cells)| {
        selectable_line(
            &align_cells(cells, &columns),
            style_for(row.tone()),
            state.selection() == Some(index),
        )
    }));
    lines
}

/// The list of budgets, and below it the chart of spending per day.
fn budget_lines(state: &mut State, free_rows: usize) -> Lines {
    let (width, height) = (state.size.0, (free_rows / 2).min(CHART_ROWS_MAX));
    let selected = match state.selected_row() {
        Some(Row::Budget(budget)) => Some(&**budget),
        _ => None,
    };
    // The bill lists the spending per day and project.
    let chart = match &state.data.bill {
        Some(Ok(bill)) if height >= CHART_ROWS_MIN => {
            let chart = Chart::new(bill, selected, state.is_chart_unit_switched, state.now_ms);
            chart.lines(width, height).iter().map(|line| Line::from(truncate_to_width(line, width))).collect()
        }
        Some(Err(problem)) => wrap_styled(problem, Tone::Bad, width, height),
        _ => Lines::new(),
    };
    let list_rows = free_rows.saturating_sub(chart.len());
    let mut lines = list_lines(state, list_rows);
    lines.resize(list_rows, Line::default());
    lines.extend(chart);
    lines
}

/// One line of a list, marked and highlighted if it is selected.
fn selectable_line(text: &str, style: Style, is_selected: bool) -> Line<'static> {
    if is_selected {
        Line::styled(format!("> {text}"), style.reversed())
    } else {
        Line::styled(format!("  {text}"), style)
    }
}

/// Returns the index and the width of each column that fits. The last column gets the remaining width.
fn fit_columns(headers: &[String], rows: &[Vec<String>], width: usize) -> Vec<(usize, usize)> {
    let last = headers.len() - 1;
    let widest_cell =
        |index: usize| rows.iter().map(|row| row[index].width()).fold(headers[index].len(), usize::max);
    let mut columns: Vec<_> =
        (0..last).map(|index| (index, widest_cell(index).min(COLUMN_WIDTH_MAX).min(width / 2))).collect();
    // Two spaces follow each column.
    let used_width = |columns: &[(usize, usize)]| columns.iter().map(|(_, width)| width + 2).sum::<usize>();
    while columns.len() > 2 && used_width(&columns) + widest_cell(last).min(LAST_COLUMN_WIDTH_MIN) > width {
        columns.pop();
    }
    columns.push((last, width.saturating_sub(used_width(&columns))));
    columns
}

/// Joins a row's cells into one line. `columns` holds the index and the width of each cell to show.
fn align_cells(cells: &[String], columns: &[(usize, usize)]) -> String {
    let pad_cell = |&(index, width): &(usize, usize)| {
        let text = truncate_to_width(&cells[index], width);
        format!("{text}{}", " ".repeat(width.saturating_sub(text.width())))
    };
    columns.iter().map(pad_cell).collect::<Vec<_>>().join("  ")
}

/// The key hints for the bottom line, which depend on the selected row.
fn list_key_hints(state: &State) -> String {
    let filter = to_single_line(&state.filter);
    if state.is_filtering {
        return format!("/{filter}▏  Enter keeps it  Esc clears it");
    }
    // An item is a session or a plain command. `item.entry` holds the displayed fields.
    let row_hints = match state.selected_row() {
        Some(Row::Item(item)) if item.question.is_some() => "a answer  Enter attach  l logs  K kill  ",
        Some(Row::Item(item)) if item.group == Group::Queued => "e explain  K kill  ",
        Some(Row::Item(item)) if item.entry.is_live => "Enter attach  l logs  e explain  m move  K kill  ",
        // This item is a plain command that has ended. It is not a session, so it cannot be resumed.
        Some(Row::Item(item)) if item.entry.session.is_empty() => "l logs  e explain  ",
        Some(Row::Item(_)) => "r resume  c conversation  l logs  ",
        Some(Row::Question(_)) => "Enter answer  o observe  c conversation  ",
        Some(Row::Host(_)) => "Enter what runs there  ",
        Some(Row::Audit(_)) => "Enter details  ",
        _ if state.tab == Tab::Budgets => "u dollars or tokens  ",
        _ => "",
    };
    let filter_hint = if filter.is_empty() { String::new() } else { format!("/{filter}  Esc clears  ") };
    format!("? keys  {filter_hint}{row_hints}n new  / filter  q quit")
}

/// The hosts that a session can be moved to, scrolled so that the one at index `chosen` is visible.
fn host_choice_lines(hosts: &[Rc<Host>], chosen: usize, free_rows: usize) -> Lines {
    let host_line = |(index, host): (usize, &Rc<Host>)| {
        let text =
            format!("{}  ({} of {} slots used)", to_single_line(&host.name), host.slots_used, host.slots);
        selectable_line(&text, Style::new(), index == chosen)
    };
    hosts
        .iter()
        .enumerate()
        .skip((chosen + 1).saturating_sub(free_rows))
        .take(free_rows)
        .map(host_line)
        .collect()
}

/// Returns the lines of a question dialog and its key hints.
fn question_lines(
    dialog: &mut QuestionDialog,
    width: usize,
    free_rows: usize,
    now_ms: i64,
) -> (Lines, String) {
    // `Loaded` means that the question's text has arrived but has not been drawn yet.
    if dialog.phase == Phase::Loaded {
        dialog.phase = Phase::Shown { since_ms: now_ms };
    }
    let question = Rc::clone(&dialog.question);
    // The lines below the question's text: any error, then either the answer that the user is typing or the choices.
    let mut answer_lines = wrap_styled(&dialog.problem, Tone::Bad, width, free_rows / 4);
    let answer_rows = (free_rows / 2).saturating_sub(answer_lines.len()).max(1);
    if let Some(typed) = &dialog.typed_answer {
        // A question of the kind "options" is a multiple-choice question. All other kinds ask for approval, and for those a typed
        // answer is a denial with a reason.
        let label = if question.kind == "options" { "Your answer" } else { "Deny, because" };
        let rows = wrap(&escape_invisible(&format!("{label}: {typed}▏")), width);
        answer_lines.extend(rows[rows.len().saturating_sub(answer_rows)..].iter().cloned().map(Line::from));
    } else if dialog.phase != Phase::Closed {
        let first_visible = (dialog.selected_choice.unwrap_or(0) + 1).saturating_sub(answer_rows);
        let visible_choices = question.choices.iter().enumerate().skip(first_visible).take(answer_rows);
        answer_lines.extend(visible_choices.map(|(index, label)| {
            selectable_line(
                &truncate_to_width(&format!("{} {}", index + 1, to_single_line(label)), width - 2),
                Style::new(),
                dialog.selected_choice == Some(index),
            )
        }));
    }
    let height = free_rows.saturating_sub(answer_lines.len() + 2).max(1);
    let text: Lines = dialog.text.lay_out(width, height).iter().cloned().map(Line::from).collect();
    let waited = time::format_duration(now_ms - question.asked_at_unix_ms);
    let title = format!(
        "{} asks: {} ({}, for {waited})",
        question.session_name,
        question_topic(&question),
        question.project
    );
    // The separator below the text says how many more lines follow. Otherwise, a command that the user is asked to allow could
    // hide its dangerous part behind blank lines.
    let separator = match dialog.text.rows_below() {
        0 => Line::styled("─".repeat(width), style_for(Tone::Dim)),
        more => Line::styled(
            format!("{:─<width$}", format!("── ↓ {more} more to read ")),
            style_for(Tone::Warning),
        ),
    };
    let lines =
        [vec![title_line(&title, &dialog.text.position_label(), width)], text, vec![separator], answer_lines]
            .concat();
    let key_hints = match dialog.phase {
        // The question no longer accepts an answer.
        Phase::Closed => "Esc back".into(),
        Phase::Sending => "sending…".into(),
        // Answer keys are ignored until the question has been visible for a moment, so that nobody answers it unseen.
        _ if !dialog.is_ready(now_ms) => "reading…  Esc back".into(),
        _ if dialog.typed_answer.is_some() => "Enter sends it  Esc back to the choices".into(),
        _ => {
            let choice_hint = match question.choices.len() {
                _ if dialog.selected_choice.is_some() => "Enter sends it  ".into(),
                0 => String::new(),
                count => format!("1-{} choose  ", count.min(9)),
            };
            format!(
                "{choice_hint}{}↑↓ scroll  Esc later",
                if question.takes_text { "t type text  " } else { "" }
            )
        }
    };
    (lines, key_hints)
}
