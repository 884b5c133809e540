//! The bar chart of daily spending that the `stratavore top` dashboard shows below its list of budgets. The data comes from the
//! bill. The bill's days begin at midnight UTC.

use jiff::Timestamp;
use stratavore_proto::v1::{BillLine, Budget};

use super::text::to_single_line;

pub(super) const DAY_MS: i64 = 86_400_000;

/// The number of days in the chart, today included.
pub(super) const DAYS: usize = 30;

/// The number of lines that hold no bars: one for the title and one for the dates.
const LABEL_ROWS: usize = 2;

/// The characters that bars are drawn with, from 1/8 of a row high to a full row.
const BLOCKS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

#[derive(Debug)]
pub(super) struct Chart {
    /// The project whose spending is shown. `None` stands for all projects.
    project: Option<String>,
    /// Whether the bars count tokens instead of money.
    in_tokens: bool,
    /// The limit of the budget that the user has selected in the list. It is drawn as a dashed line. `None` unless that budget is
    /// daily and matches the bars in both unit and projects.
    daily_budget: Option<u64>,
    /// Today's date, in days since 1970.
    today: i64,
    /// Each day's spending in tokens or in millionths of a dollar, the oldest day first.
    per_day: [u64; DAYS],
}

impl Chart {
    /// Builds the chart. `bill` must be grouped by day and then by project.
    ///
    /// If the `selected` budget belongs to a project, the chart shows that project. Otherwise it shows all projects. The unit
    /// is that of the selected budget, or dollars if no budget is selected. `swap_unit` changes dollars to tokens, and tokens
    /// to dollars.
    pub(super) fn new(bill: &[BillLine], selected: Option<&Budget>, swap_unit: bool, now_ms: i64) -> Self {
        let project = selected.and_then(|budget| budget.scope.strip_prefix("project:"));
        let in_tokens = selected.is_some_and(|budget| budget.unit == "tokens") != swap_unit;
        let is_comparable = |budget: &&Budget| {
            !swap_unit && budget.period == "daily" && (project.is_some() || budget.scope == "global")
        };
        let (today, mut per_day) = (now_ms / DAY_MS, [0_u64; DAYS]);
        let dates: Vec<String> = (0..DAYS).rev().map(|ago| format_date(today - ago as i64)).collect();
        for line in bill {
            if let [day, billed_project] = &line.group[..]
                && project.is_none_or(|project| project == billed_project)
                && let Some(day_index) = dates.iter().position(|date| date == day)
            {
                let usage = line.usage.unwrap_or_default();
                let tokens = [usage.output, usage.cache_read, usage.cache_write];
                let tokens = tokens.into_iter().fold(usage.input, u64::saturating_add);
                per_day[day_index] =
                    per_day[day_index].saturating_add(if in_tokens { tokens } else { usage.micro_usd });
            }
        }
        let daily_budget = selected.filter(is_comparable).map(|budget| budget.amount);
        Self { project: project.map(to_single_line), in_tokens, daily_budget, today, per_day }
    }

    /// Returns `height` lines: the title, the bars and the dates. A narrow window shows only the newest days.
    pub(super) fn lines(&self, width: usize, height: usize) -> Vec<String> {
        let rows = height.saturating_sub(LABEL_ROWS).max(1);
        let max_amount = self.per_day.into_iter().chain(self.daily_budget).max().unwrap_or(0);
        let top_label = self.format_amount(max_amount);
        let label_width = top_label.len();
        // The axis takes two columns: a space and a vertical line.
        let columns = width.saturating_sub(label_width + 2).max(1);
        let visible_days = &self.per_day[DAYS.saturating_sub(columns)..];
        let day_width = (columns / DAYS).clamp(1, 4);
        // The height of a bar, in eighths of a row. It is rounded up, so that every day with any spending has a bar.
        let height_in_eighths =
            |amount: u64| (u128::from(amount) * 8 * rows as u128).div_ceil(max_amount.max(1).into()) as usize;
        let budget_row = self.daily_budget.map(|amount| height_in_eighths(amount).saturating_sub(1) / 8);
        let mut lines = vec![self.title()];
        for row in (0..rows).rev() {
            let background = if budget_row == Some(row) { '┄' } else { ' ' };
            let mut line =
                format!("{:>label_width$} │", if row + 1 == rows { top_label.as_str() } else { "" });
            for amount in visible_days {
                let filled_eighths = height_in_eighths(*amount).saturating_sub(row * 8).min(8);
                let block = filled_eighths.checked_sub(1).map_or(background, |index| BLOCKS[index]);
                line.extend(std::iter::repeat_n(block, (day_width - 1).max(1)));
                line.extend((day_width > 1).then_some(background));
            }
            lines.push(line);
        }
        // The bottom line has the first date on the left, and "today" right-aligned in the rest of the width.
        let first_date = format_date(self.today + 1 - visible_days.len() as i64);
        let remaining_width = (visible_days.len() * day_width).saturating_sub(first_date.len());
        lines.push(format!("{:label_width$}  {first_date}{:>remaining_width$}", "", "today"));
        lines
    }

    fn title(&self) -> String {
        let total = self.format_amount(self.per_day.into_iter().fold(0, u64::saturating_add));
        format!(
            "{}: {total}{} in {DAYS} days, {} today (UTC){}",
            self.project.as_deref().unwrap_or("All projects"),
            if self.in_tokens { " tokens" } else { "" },
            self.format_amount(self.per_day[DAYS - 1]),
            if self.daily_budget.is_some() { "  ┄ daily budget" } else { "" },
        )
    }

    /// Formats an amount briefly: `$1.25`, `950`, `12.3k`, `4.0M`.
    fn format_amount(&self, amount: u64) -> String {
        if !self.in_tokens {
            return crate::view::report::format_cost(amount);
        }
        match [(1_000_000_000, 'G'), (1_000_000, 'M'), (1000, 'k')]
            .into_iter()
            .find(|(unit, _)| amount >= *unit)
        {
            Some((unit, suffix)) => format!("{}.{}{suffix}", amount / unit, amount % unit / (unit / 10)),
            None => amount.to_string(),
        }
    }
}

/// Formats a day, given in days since 1970, as the bill does: `2026-01-31`.
fn format_date(day: i64) -> String {
    Timestamp::from_millisecond(day * DAY_MS).map(|time| time.strftime("%F").to_string()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use stratavore_proto::v1::Usage;

    use super::*;

    #[test]
    fn the_bars_show_the_selected_project_in_proportion_to_its_daily_budget() {
        let line = |day: &str, project: &str, dollars: u64| BillLine {
            group: vec![day.into(), project.into()],
            usage: Some(Usage { micro_usd: dollars * 1_000_000, input: 1500, ..Default::default() }),
            ..Default::default()
        };
        let bill =
            [line("1970-02-08", "web", 1), line("1970-02-10", "web", 6), line("1970-02-10", "api", 90)];
        let budget = Budget {
            scope: "project:web".into(),
            period: "daily".into(),
            unit: "usd".into(),
            amount: 8_000_000,
            ..Default::default()
        };
        assert_eq!(
            Chart::new(&bill, Some(&budget), false, 40 * DAY_MS).lines(24, 4),
            [
                "web: $7.00 in 30 days, $6.00 today (UTC)  ┄ daily budget",
                "$8.00 │┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄▄",
                "      │              ▂ █",
                "       1970-01-25  today",
            ]
        );
        let swap_unit = true;
        let title = Chart::new(&bill, None, swap_unit, 40 * DAY_MS).title();
        assert_eq!(title, "All projects: 4.5k tokens in 30 days, 3.0k today (UTC)");
    }
}
