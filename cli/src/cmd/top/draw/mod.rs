//! Draws the state of the `top` dashboard into a ratatui buffer. Drawing also updates the parts of the state that depend on the window:
//! the scroll positions, and the time at which a question first became visible. A *question* is a coding agent's request that a
//! person must answer. `cell` turns untrusted text into one safe line, and `cut` shortens text to a width.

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
use super::text::{cell, cut, wrap};
use crate::term::visible::escape_invisible;
use crate::view::time;

/// The data is marked stale if no node has confirmed it for this long, even if no call has failed.
const STALE_MS: i64 = 10_000;

/// Other columns of a table are dropped until the last column can be this wide.
const LAST_COLUMN_MIN: usize = 20;
/// The greatest width of every column but the last.
const COLUMN_MAX: usize = 32;

/// The chart of spending takes half of the list's rows, within these limits. With fewer rows it is left out.
const CHART_ROWS_MIN: usize = 4;
const CHART_ROWS_MAX: usize = 10;

type Lines = Vec<Line<'static>>;

pub(super) fn draw(state: &mut State, buffer: &mut Buffer) {
    state.size = (buffer.area.width.into(), buffer.area.height.into());
    state.refresh();
    let lines = if state.is_too_small() { too_small(state) } else { screen(state) };
    Paragraph::new(lines).render(buffer.area, buffer);
}

const fn style(tone: Tone) -> Style {
    match tone {
        Tone::Plain => Style::new(),
        Tone::Good => Style::new().fg(Color::Green),
        Tone::Warning => Style::new().fg(Color::Yellow).bold(),
        Tone::Bad => Style::new().fg(Color::Red),
        Tone::Dim => Style::new().dim(),
    }
}

/// Wraps text into at most `lines_max` lines. If the text is longer, the last line ends with an ellipsis.
fn wrapped(text: &str, tone: Tone, width: usize, lines_max: usize) -> Lines {
    let mut rows = wrap(&escape_invisible(text), width);
    if rows.len() > lines_max {
        let rest = rows.split_off(lines_max.saturating_sub(1)).concat();
        rows.push(cut(&format!("{rest}…"), width));
    }
    rows.into_iter().map(|row| Line::styled(row, style(tone))).collect()
}

fn is_stale(state: &State) -> bool {
    state.connection_error.is_some() || state.confirmed.is_some_and(|(at, _)| state.now_ms - at > STALE_MS)
}

fn too_small(state: &State) -> Lines {
    let stale = if is_stale(state) { " (stale)" } else { "" };
    let text = format!("{} waiting{stale}. Too small; q quits.", state.count(Group::Waiting));
    wrap(&text, state.size.0).into_iter().map(Line::from).collect()
}

/// All lines of the window: the summary, the open dialog or else the list, any notice, and the key hints.
fn screen(state: &mut State) -> Lines {
    let (width, height) = state.size;
    let mut lines = vec![summary(state)];
    let mut footer = Lines::new();
    // Notices must leave space for the content.
    let lines_max = (height / 8).min(3);
    if let Some(connection_error) = &state.connection_error {
        lines.extend(wrapped(&format!("reconnecting: {connection_error}"), Tone::Bad, width, lines_max));
    }
    match &state.notice {
        Some(Ok(done)) => footer.extend(wrapped(done, Tone::Good, width, lines_max)),
        Some(Err(problem)) => footer.extend(wrapped(problem, Tone::Bad, width, lines_max + 1)),
        None => {}
    }
    let free_rows = height.saturating_sub(lines.len() + footer.len() + 1);
    let (body, keys) = match &mut state.dialog {
        Some(Dialog::Pager { title, text, .. }) => {
            let rows: Lines =
                text.fit(width, free_rows.saturating_sub(1)).iter().cloned().map(Line::from).collect();
            (
                [vec![title_line(title, &text.position(), width)], rows].concat(),
                "Esc back  ↑↓ scroll  G end".into(),
            )
        }
        Some(Dialog::Question(dialog)) => question(dialog, width, free_rows, state.now_ms),
        Some(Dialog::Move { entry, hosts, at: chosen }) => {
            let title = title_line(&format!("move {} from {} to", entry.name, entry.host), "", width);
            let keys = "Enter after its turn  ! now, interrupting it  Esc back";
            ([vec![title], host_choices(hosts, *chosen, free_rows.saturating_sub(1))].concat(), keys.into())
        }
        Some(Dialog::Kill(entry)) => {
            let text =
                format!("Kill {} of project {}, with all its processes? [y/N]", entry.name, entry.project);
            let confirmation = wrapped(&text, Tone::Warning, width, 3);
            let body = list(state, free_rows.saturating_sub(confirmation.len()));
            footer.extend(confirmation);
            (body, "y kills it  any other key does not".into())
        }
        Some(Dialog::Launch) => form::draw(&mut state.form, width, free_rows),
        None if state.tab == Tab::Budgets => (budgets(state, free_rows), list_keys(state)),
        None => (list(state, free_rows), list_keys(state)),
    };
    lines.extend(body);
    lines.resize(height.saturating_sub(footer.len() + 1), Line::default());
    lines.extend(footer);
    lines.push(Line::styled(cut(&keys, width), Style::new().bold()));
    lines
}

/// The first line. It always shows how many sessions wait for an answer and how old the data is, and the other counts as far as they fit.
fn summary(state: &State) -> Line<'static> {
    let width = state.size.0;
    let age = match state.confirmed.map(|(at, node)| (time::span(state.now_ms - at), node)) {
        None => Span::styled("connecting", style(Tone::Warning)),
        Some((age, _)) if is_stale(state) => {
            Span::styled(format!("STALE: {age} old"), style(Tone::Bad).reversed())
        }
        Some((age, node)) if width >= 70 => Span::styled(format!("{age} old, node {node}"), style(Tone::Dim)),
        Some((age, _)) => Span::styled(format!("{age} old"), style(Tone::Dim)),
    };
    let counts = [
        (state.count(Group::Waiting), "waiting", Tone::Warning),
        (state.data.alarms.len(), "alarms", Tone::Bad),
        (state.count(Group::Failed), "failed", Tone::Bad),
        (state.count(Group::Working), "working", Tone::Good),
        (state.count(Group::Idle), "idle", Tone::Plain),
        (state.count(Group::Queued), "queued", Tone::Plain),
        (state.count(Group::Resting), "resting", Tone::Dim),
    ];
    let mut line = Line::default();
    for (at, (count, word, tone)) in counts.into_iter().enumerate().filter(|_| state.confirmed.is_some()) {
        let text = format!("{count} {}  ", if count == 1 { word.trim_end_matches('s') } else { word });
        // The first count, of those waiting, is always shown.
        if at == 0 || (count > 0 && line.width() + text.len() + age.width() <= width) {
            line.push_span(Span::styled(text, style(if count > 0 { tone } else { Tone::Plain })));
        }
    }
    line.push_span(" ".repeat(width.saturating_sub(line.width() + age.width())));
    line.push_span(age);
    line
}

fn title_line(title: &str, right: &str, width: usize) -> Line<'static> {
    let title = cut(&cell(title), width.saturating_sub(right.len() + 1));
    let gap = " ".repeat(width.saturating_sub(title.width() + right.len()));
    Line::styled(format!("{title}{gap}{right}"), Style::new().reversed())
}

/// The row of tabs, with the selected row's position on the right. A narrow window shows only the numbers of the other tabs.
fn tabs(state: &State) -> Line<'static> {
    // The other tabs lose their titles where those would crowd out the position in the list, such as ` 10000/10000`.
    let titles_width: usize = Tab::ALL.iter().map(|tab| " 1  ".len() + tab.title().len()).sum();
    let position_width = format!(" {0}/{0}", state.rows.len()).len();
    let has_titles = state.size.0 >= titles_width + position_width;
    let mut line = Line::default();
    for (at, tab) in Tab::ALL.into_iter().enumerate() {
        line.push_span(match (tab == state.tab, has_titles) {
            (true, _) => Span::styled(format!("[{} {}]", at + 1, tab.title()), Style::new().bold()),
            (false, true) => Span::raw(format!(" {} {} ", at + 1, tab.title())),
            (false, false) => Span::raw(format!(" {} ", at + 1)),
        });
    }
    let position = format!("{}/{}", state.selection().map_or(0, |at| at + 1), state.rows.len());
    if let Some(gap) = state.size.0.checked_sub(line.width() + position.len() + 1) {
        line.push_span(Span::styled(format!(" {}{position}", " ".repeat(gap)), style(Tone::Dim)));
    }
    line
}

/// The row of tabs, any alarms or notes, and the visible part of the current tab's table.
fn list(state: &mut State, free_rows: usize) -> Lines {
    let width = state.size.0;
    let mut lines = vec![tabs(state)];
    if state.tab == Tab::Cluster {
        let alarms = state.data.alarms.iter().map(|alarm| format!("alarm: {alarm}\n"));
        lines.extend(wrapped(&alarms.collect::<String>(), Tone::Bad, width, free_rows / 2));
    }
    if state.tab == Tab::Audit {
        match &state.data.audit_note {
            Some(Ok(note)) => lines.extend(wrapped(note, Tone::Warning, width, free_rows / 4)),
            Some(Err(problem)) => lines.extend(wrapped(problem, Tone::Bad, width, free_rows / 4)),
            None => {}
        }
    }
    if state.rows.is_empty() {
        // `refused` lists the tabs that the cluster does not let this user see.
        let text = match state.refused.iter().find(|(tab, _)| *tab == state.tab) {
            Some((_, why)) => why,
            None if state.confirmed.is_none() => "",
            None if state.tab == Tab::Audit && !matches!(state.data.audit_note, Some(Ok(_))) => "",
            None if state.filter.is_empty() => state.tab.empty_text(),
            None => "Nothing matches the filter; Esc clears it.",
        };
        lines.extend(wrapped(&format!("\n{text}"), Tone::Plain, width, free_rows));
        return lines;
    }
    let height = free_rows.saturating_sub(lines.len() + 1);
    state.scroll(height);
    let visible_rows = || state.rows.iter().enumerate().skip(state.scroll_offset).take(height);
    let headers: Vec<String> = state.tab.headers().iter().map(|&head| head.into()).collect();
    let cells: Vec<_> = visible_rows().map(|(_, row)| row.cells(state.tab, state.now_ms)).collect();
    let columns = columns(&headers, &cells, width - 2);
    lines.push(Line::styled(format!("  {}", aligned(&headers, &columns)), style(Tone::Dim)));
    lines.extend(visible_rows().zip(&cells).map(|((at, row), cells)| {
        selectable_line(&aligned(cells, &columns), style(row.tone()), state.selection() == Some(at))
    }));
    lines
}

/// The list of budgets, and below it the chart of spending per day.
fn budgets(state: &mut State, free_rows: usize) -> Lines {
    let (width, height) = (state.size.0, (free_rows / 2).min(CHART_ROWS_MAX));
    let selected = match state.selected_row() {
        Some(Row::Budget(budget)) => Some(&**budget),
        _ => None,
    };
    let chart = match &state.data.bill {
        Some(Ok(bill)) if height >= CHART_ROWS_MIN => {
            let chart = Chart::new(bill, selected, state.is_chart_unit_switched, state.now_ms);
            chart.lines(width, height).iter().map(|line| Line::from(cut(line, width))).collect()
        }
        Some(Err(problem)) => wrapped(problem, Tone::Bad, width, height),
        _ => Lines::new(),
    };
    let list_rows = free_rows.saturating_sub(chart.len());
    let mut lines = list(state, list_rows);
    lines.resize(list_rows, Line::default());
    lines.extend(chart);
    lines
}

/// One line of a list, marked and highlighted if it is selected.
fn selectable_line(text: &str, style: Style, is_chosen: bool) -> Line<'static> {
    if is_chosen {
        Line::styled(format!("> {text}"), style.reversed())
    } else {
        Line::styled(format!("  {text}"), style)
    }
}

/// Returns the index and the width of each column that fits. The last column gets the remaining width.
fn columns(headers: &[String], rows: &[Vec<String>], width: usize) -> Vec<(usize, usize)> {
    let last = headers.len() - 1;
    let widest = |at: usize| rows.iter().map(|row| row[at].width()).fold(headers[at].len(), usize::max);
    let mut columns: Vec<_> = (0..last).map(|at| (at, widest(at).min(COLUMN_MAX).min(width / 2))).collect();
    // Two spaces follow each column.
    let used = |columns: &[(usize, usize)]| columns.iter().map(|(_, width)| width + 2).sum::<usize>();
    while columns.len() > 2 && used(&columns) + widest(last).min(LAST_COLUMN_MIN) > width {
        columns.pop();
    }
    columns.push((last, width.saturating_sub(used(&columns))));
    columns
}

/// Joins a row's cells into one line. `columns` holds the index and the width of each cell to show.
fn aligned(cells: &[String], columns: &[(usize, usize)]) -> String {
    let padded = |&(at, width): &(usize, usize)| {
        let text = cut(&cells[at], width);
        format!("{text}{}", " ".repeat(width.saturating_sub(text.width())))
    };
    columns.iter().map(padded).collect::<Vec<_>>().join("  ")
}

/// The key hints for the bottom line, which depend on the selected row.
fn list_keys(state: &State) -> String {
    let filter = cell(&state.filter);
    if state.is_filtering {
        return format!("/{filter}▏  Enter keeps it  Esc clears it");
    }
    let row_keys = match state.selected_row() {
        Some(Row::Item(item)) if item.question.is_some() => "a answer  Enter attach  l logs  K kill  ",
        Some(Row::Item(item)) if item.group == Group::Queued => "e explain  K kill  ",
        Some(Row::Item(item)) if item.entry.is_live => "Enter attach  l logs  e explain  m move  K kill  ",
        Some(Row::Item(item)) if item.entry.session.is_empty() => "l logs  e explain  ",
        Some(Row::Item(_)) => "r resume  c conversation  l logs  ",
        Some(Row::Question(_)) => "Enter answer  o observe  c conversation  ",
        Some(Row::Host(_)) => "Enter what runs there  ",
        Some(Row::Audit(_)) => "Enter details  ",
        _ if state.tab == Tab::Budgets => "u dollars or tokens  ",
        _ => "",
    };
    let filter = if filter.is_empty() { String::new() } else { format!("/{filter}  Esc clears  ") };
    format!("? keys  {filter}{row_keys}n new  / filter  q quit")
}

/// The hosts that a session can be moved to, scrolled so that the one at index `chosen` is visible.
fn host_choices(hosts: &[Rc<Host>], chosen: usize, free_rows: usize) -> Lines {
    let line = |(at, host): (usize, &Rc<Host>)| {
        let text = format!("{}  ({} of {} slots used)", cell(&host.name), host.slots_used, host.slots);
        selectable_line(&text, Style::new(), at == chosen)
    };
    hosts.iter().enumerate().skip((chosen + 1).saturating_sub(free_rows)).take(free_rows).map(line).collect()
}

/// Returns the lines of a question dialog and its key hints.
fn question(dialog: &mut QuestionDialog, width: usize, free_rows: usize, now_ms: i64) -> (Lines, String) {
    if dialog.phase == Phase::Loaded {
        dialog.phase = Phase::Shown { since_ms: now_ms };
    }
    let question = Rc::clone(&dialog.question);
    // The lines below the question's text: any error, and then the free-text answer being typed or else the choices.
    let mut below = wrapped(&dialog.problem, Tone::Bad, width, free_rows / 4);
    let answer_rows = (free_rows / 2).saturating_sub(below.len()).max(1);
    if let Some(typed) = &dialog.typed {
        let label = if question.kind == "options" { "Your answer" } else { "Deny, because" };
        let rows = wrap(&escape_invisible(&format!("{label}: {typed}▏")), width);
        below.extend(rows[rows.len().saturating_sub(answer_rows)..].iter().cloned().map(Line::from));
    } else if dialog.phase != Phase::Gone {
        let first = (dialog.chosen.unwrap_or(0) + 1).saturating_sub(answer_rows);
        let visible_choices = question.choices.iter().enumerate().skip(first).take(answer_rows);
        below.extend(visible_choices.map(|(at, label)| {
            selectable_line(
                &cut(&format!("{} {}", at + 1, cell(label)), width - 2),
                Style::new(),
                dialog.chosen == Some(at),
            )
        }));
    }
    let height = free_rows.saturating_sub(below.len() + 2).max(1);
    let text: Lines = dialog.text.fit(width, height).iter().cloned().map(Line::from).collect();
    let waited = time::span(now_ms - question.asked_at_unix_ms);
    let title = format!(
        "{} asks: {} ({}, for {waited})",
        question.session_name,
        question_topic(&question),
        question.project
    );
    // The rule below the text says when more follows, so that blank lines cannot hide the rest of a long command.
    let rule = match dialog.text.rows_below() {
        0 => Line::styled("─".repeat(width), style(Tone::Dim)),
        more => {
            Line::styled(format!("{:─<width$}", format!("── ↓ {more} more to read ")), style(Tone::Warning))
        }
    };
    let lines = [vec![title_line(&title, &dialog.text.position(), width)], text, vec![rule], below].concat();
    let keys = match dialog.phase {
        Phase::Gone => "Esc back".into(),
        Phase::Sending => "sending…".into(),
        _ if !dialog.is_ready(now_ms) => "reading…  Esc back".into(),
        _ if dialog.typed.is_some() => "Enter sends it  Esc back to the choices".into(),
        _ => {
            let choose = match question.choices.len() {
                _ if dialog.chosen.is_some() => "Enter sends it  ".into(),
                0 => String::new(),
                count => format!("1-{} choose  ", count.min(9)),
            };
            format!("{choose}{}↑↓ scroll  Esc later", if question.takes_text { "t own words  " } else { "" })
        }
    };
    (lines, keys)
}
