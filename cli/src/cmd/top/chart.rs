//! The bar chart of spending per day that `top` shows below its list of budgets. Its data is the *bill*, the cluster's report of
//! model usage and cost, which counts days in UTC.

use jiff::Timestamp;
use stratavore_proto::v1::{BillLine, Budget};

use super::text::cell;

pub(super) const DAY_MS: i64 = 86_400_000;

/// The number of days in the chart, today included.
pub(super) const DAYS: usize = 30;

/// The rows that the title and the dates take.
const LABEL_ROWS: usize = 2;

/// A cell that is filled from the bottom by one to eight eighths.
const BLOCKS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

#[derive(Debug)]
pub(super) struct Chart {
    /// `None` stands for all projects.
    project: Option<String>,
    /// Whether the bars count tokens instead of money.
    in_tokens: bool,
    /// The daily budget, if it counts exactly what the bars count.
    limit: Option<u64>,
    /// Today's date, in days since 1970.
    today: i64,
    /// Tokens or millionths of a dollar, the oldest day first.
    per_day: [u64; DAYS],
}

impl Chart {
    /// `bill` must be grouped by day and then by project. The chart uses the unit of the `selected` budget, or dollars if none is selected.
    /// `other_unit` swaps dollars and tokens. For a project's budget it shows that project, and otherwise all projects.
    pub(super) fn new(bill: &[BillLine], selected: Option<&Budget>, other_unit: bool, now_ms: i64) -> Self {
        let project = selected.and_then(|budget| budget.scope.strip_prefix("project:"));
        let in_tokens = selected.is_some_and(|budget| budget.unit == "tokens") != other_unit;
        let is_limit = |budget: &&Budget| {
            !other_unit && budget.period == "daily" && (project.is_some() || budget.scope == "global")
        };
        let (today, mut per_day) = (now_ms / DAY_MS, [0_u64; DAYS]);
        let dates: Vec<String> = (0..DAYS).rev().map(|ago| date(today - ago as i64)).collect();
        for line in bill {
            if let [day, billed_project] = &line.group[..]
                && project.is_none_or(|project| project == billed_project)
                && let Some(at) = dates.iter().position(|date| date == day)
            {
                let usage = line.usage.unwrap_or_default();
                let tokens = [usage.output, usage.cache_read, usage.cache_write];
                let tokens = tokens.into_iter().fold(usage.input, u64::saturating_add);
                per_day[at] = per_day[at].saturating_add(if in_tokens { tokens } else { usage.micro_usd });
            }
        }
        let limit = selected.filter(is_limit).map(|budget| budget.amount);
        Self { project: project.map(cell), in_tokens, limit, today, per_day }
    }

    /// Returns `height` lines: the title, the bars and the dates. A narrow window shows only the newest days.
    pub(super) fn lines(&self, width: usize, height: usize) -> Vec<String> {
        let rows = height.saturating_sub(LABEL_ROWS).max(1);
        let highest = self.per_day.into_iter().chain(self.limit).max().unwrap_or(0);
        let top_label = self.format_amount(highest);
        let margin = top_label.len();
        // The axis takes two columns: a space and a vertical line.
        let columns = width.saturating_sub(margin + 2).max(1);
        let visible_days = &self.per_day[DAYS.saturating_sub(columns)..];
        let day_width = (columns / DAYS).clamp(1, 4);
        // The height of a bar, in eighths of a row. It is rounded up, so that every day with any spending has a bar.
        let eighths =
            |amount: u64| (u128::from(amount) * 8 * rows as u128).div_ceil(highest.max(1).into()) as usize;
        let limit_row = self.limit.map(|limit| eighths(limit).saturating_sub(1) / 8);
        let mut lines = vec![self.title()];
        for row in (0..rows).rev() {
            let background = if limit_row == Some(row) { '┄' } else { ' ' };
            let mut line = format!("{:>margin$} │", if row + 1 == rows { top_label.as_str() } else { "" });
            for amount in visible_days {
                let filled = eighths(*amount).saturating_sub(row * 8).min(8);
                let block = filled.checked_sub(1).map_or(background, |at| BLOCKS[at]);
                line.extend(std::iter::repeat_n(block, (day_width - 1).max(1)));
                line.extend((day_width > 1).then_some(background));
            }
            lines.push(line);
        }
        // The bottom line has the first date on the left, and "today" right-aligned in the rest of the width.
        let first = date(self.today + 1 - visible_days.len() as i64);
        let rest = (visible_days.len() * day_width).saturating_sub(first.len());
        lines.push(format!("{:margin$}  {first}{:>rest$}", "", "today"));
        lines
    }

    fn title(&self) -> String {
        let total = self.format_amount(self.per_day.into_iter().fold(0, u64::saturating_add));
        format!(
            "{}: {total}{} in {DAYS} days, {} today (UTC){}",
            self.project.as_deref().unwrap_or("All projects"),
            if self.in_tokens { " tokens" } else { "" },
            self.format_amount(self.per_day[DAYS - 1]),
            if self.limit.is_some() { "  ┄ daily budget" } else { "" },
        )
    }

    /// Formats an amount briefly: `$1.25`, `950`, `12.3k`, `4.0M`.
    fn format_amount(&self, amount: u64) -> String {
        if !self.in_tokens {
            let cents = amount.div_ceil(10_000);
            return format!("${}.{:02}", cents / 100, cents % 100);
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

/// Formats a day since 1970 as the bill does: `2026-01-31`.
fn date(day: i64) -> String {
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
        let all = Chart::new(&bill, None, true, 40 * DAY_MS).title();
        assert_eq!(all, "All projects: 4.5k tokens in 30 days, 3.0k today (UTC)");
    }
}
