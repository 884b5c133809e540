//! The screen with which `run` ends.

use serde::Serialize;
use stratavore_proto::SETUP_FAILURE_NOTE;
use stratavore_proto::price_list::ESTIMATE_MARGIN_PERCENT;
use stratavore_proto::v1::{BillLine, ChangedFile, CheckReport, GetDiffResponse, Session};
use stratavore_settings::amount::{format_dollars, round_up_to_cents};

use super::json::{self, Object};
use super::session::{SessionJson, abbreviated_count, sanitized};
use super::style::{BAD, CAUTION, GOOD, QUIET, paint};
use super::{change, result, spending, work};
use crate::args::Output;
use crate::errors::Result;
use crate::filter::one_line;
use crate::session::latest_report;
use crate::suggested_commands::adapt_suggestions;

const FILES_MAX: usize = 10;
/// A node cuts a message of the conversation at the last whole character within 64 KiB.
const WHOLE_MESSAGE_BYTES_MAX: usize = (64 << 10) - 4;

#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) session: Session,
    pub(crate) answer: Option<String>,
    pub(crate) later_replies: Vec<String>,
    pub(crate) changes: Result<GetDiffResponse>,
    pub(crate) cost: Result<Cost>,
    pub(crate) attempts: usize,
    pub(crate) billing_note: Option<String>,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct Cost {
    tokens: u64,
    micro_usd: u64,
    unpriced_tokens: u64,
    /// As in the bill, like the next.
    extrapolated_tokens: u64,
    margin_micro_usd: u64,
    estimated_tokens: u64,
    /// The money is what it would have cost with a key.
    is_subscription: bool,
    /// The bill has all that the transcripts show.
    pub(crate) is_complete: bool,
}

#[derive(Debug, Serialize)]
struct ReportJson<'a> {
    session: SessionJson,
    answer: Option<&'a str>,
    later_replies: &'a [String],
    /// These two are `null` if they could not be read.
    files: Option<Vec<FileJson<'a>>>,
    cost: Option<&'a Cost>,
}

#[derive(Debug, Serialize)]
struct FileJson<'a> {
    path: &'a str,
    kind: &'a str,
    lines_added: Option<u32>,
    lines_removed: Option<u32>,
}

/// Rounds up to whole cents.
pub(crate) fn format_cost(micro_usd: u64) -> String {
    format!("${}", format_dollars(round_up_to_cents(micro_usd)))
}

impl Cost {
    pub(crate) fn of(lines: &[BillLine], output_in_transcripts: u64) -> Self {
        let sum = |at: usize| {
            lines.iter().map(|line| spending::bill_figures(line)[at]).fold(0, u64::saturating_add)
        };
        let [_, _, output, _, _, tokens, estimated_tokens, unpriced_tokens, micro_usd] =
            std::array::from_fn(sum);
        Self {
            tokens,
            micro_usd,
            unpriced_tokens,
            estimated_tokens,
            extrapolated_tokens: lines
                .iter()
                .map(|line| line.extrapolated_tokens)
                .fold(0, u64::saturating_add),
            margin_micro_usd: lines.iter().map(|line| line.margin_micro_usd).fold(0, u64::saturating_add),
            is_subscription: !lines.is_empty() && lines.iter().all(|line| line.subscription),
            is_complete: output >= output_in_transcripts,
        }
    }

    fn text(&self) -> String {
        let bound = if self.is_complete { "" } else { "at least " };
        let estimated = if self.estimated_tokens > 0 {
            ", partly estimated because the provider's token counts were not available"
        } else {
            ""
        };
        if self.extrapolated_tokens > 0 && self.extrapolated_tokens == self.unpriced_tokens {
            let charged = match self.is_subscription {
                true => "The subscription covers it".into(),
                false => format!(
                    "Budgets were charged {}, with a margin of {ESTIMATE_MARGIN_PERCENT}% on the estimate",
                    format_cost(self.micro_usd)
                ),
            };
            return format!(
                "about {} for {bound}{} tokens, estimated from an earlier model because this one has no price yet{estimated}. {charged}",
                format_cost(self.micro_usd.saturating_sub(self.margin_micro_usd)),
                abbreviated_count(self.tokens)
            );
        }
        if self.unpriced_tokens > 0 && !self.is_subscription {
            return format!(
                "unknown for {bound}{} tokens, because a model had no price. Budgets were charged {} at the highest listed prices{estimated}; a price that you add with `stratavore prices set --add FILE` applies only to later requests",
                abbreviated_count(self.tokens),
                format_cost(self.micro_usd)
            );
        }
        let remarks = [
            (self.is_subscription, ", covered by the subscription"),
            (true, estimated),
            (self.unpriced_tokens > 0, ", at the highest listed prices because a model has none"),
        ];
        let remarks =
            String::from_iter(remarks.iter().filter(|(applies, _)| *applies).map(|(_, text)| *text));
        format!(
            "{bound}{} for {} tokens{remarks}",
            format_cost(self.micro_usd),
            abbreviated_count(self.tokens)
        )
    }
}

impl Report {
    pub(crate) fn print(&self, output: Output) -> Result<()> {
        if output == Output::Table {
            return super::print(&self.text());
        }
        let files = self.changes.as_ref().ok().map(|diff| {
            Vec::from_iter(diff.files.iter().map(|file| FileJson {
                path: &file.path,
                kind: &file.kind,
                lines_added: file.lines_added,
                lines_removed: file.lines_removed,
            }))
        });
        let fields = ReportJson {
            session: (&self.session).into(),
            answer: self.answer.as_deref(),
            later_replies: &self.later_replies,
            files,
            cost: self.cost.as_ref().ok(),
        };
        json::print(&Object::new("TaskReport", fields))
    }

    pub(crate) fn text(&self) -> String {
        let session = &self.session;
        let (style, headline) = match &session.result {
            Some(result) if result.plan.is_some() => (CAUTION, result::headline(session, result)),
            Some(result) if !result.succeeded => (BAD, result::headline(session, result)),
            Some(result) => (
                if change::proof_level(session) == "checked" && change::warnings(session).is_empty() {
                    GOOD
                } else {
                    CAUTION
                },
                result::headline(session, result),
            ),
            None if session.state == "failed" => (BAD, format!("failed: {}", latest_report(session).detail)),
            None if latest_report(session).task => {
                (BAD, "no result, because its host has not stored its files".into())
            }
            None if work::checks(session).is_some() => {
                (CAUTION, format!("{}{}", session.state, change::caveats(session)))
            }
            None => (
                CAUTION,
                format!(
                    "{}{}; this session is not a task, so no checks were run",
                    session.state,
                    change::caveats(session)
                ),
            ),
        };
        let mut text = format!("{}\n\n", paint(style, &one_line(&format!("{}: {headline}", session.name))));
        if let Some(answer) = &self.answer {
            let said = stratavore_adapter::answer::report(answer.trim(), &self.later_replies, usize::MAX);
            // The bar keeps the model's words from passing for ours.
            text.extend(
                sanitized(said.as_bytes())
                    .lines()
                    .map(|line| format!("  | {line}").trim_end().to_owned() + "\n"),
            );
            text.push('\n');
        }
        let mut last_label = "";
        for (label, line) in self.rows() {
            let shown = if std::mem::replace(&mut last_label, label) == label { "" } else { label };
            text += &format!("{}{}\n", paint(QUIET, &format!("{shown:<10}")), one_line(&line));
        }
        text
    }

    fn rows(&self) -> Vec<(&'static str, String)> {
        let mut rows = Vec::from_iter(change::warning_rows(&self.session));
        rows.extend(self.file_lines().into_iter().map(|line| ("changed", line)));
        rows.extend(change::missing_checks(&self.session).map(|why| ("checks", why.into())));
        rows.extend(check_lines(work::checks(&self.session)).map(|line| ("checks", line)));
        if let Some(result) = &self.session.result {
            rows.extend(result::evidence_rows(&self.session, result));
            rows.extend(result::note_rows(&self.session, result));
            if result
                .report
                .as_ref()
                .is_some_and(|report| report.answer_is_cut && self.answer.as_ref() == Some(&report.answer))
                || self.answer.as_ref().is_some_and(|answer| answer.len() > WHOLE_MESSAGE_BYTES_MAX)
            {
                rows.push((
                    "note",
                    format!(
                        "`stratavore sessions show {} --transcript` has the rest of the answer",
                        self.session.name
                    ),
                ));
            }
        }
        let report = self.session.result.as_ref().and_then(|result| result.report.as_ref());
        if let Some((_, output)) = report.and_then(|report| report.setup_failure.split_first()) {
            rows.extend(output.iter().map(|line| ("setup", line.clone())));
        } else {
            let notes = latest_report(&self.session).start.unwrap_or_default().notes;
            rows.extend(
                notes
                    .into_iter()
                    .filter(|note| note.starts_with(SETUP_FAILURE_NOTE))
                    .map(|note| ("note", note)),
            );
        }
        let shortfalls = latest_report(&self.session).start.unwrap_or_default().shortfalls;
        rows.extend(shortfalls.into_iter().map(|text| ("note", text)));
        rows.extend(self.session.pull.iter().map(|pull| match pull.url.as_str() {
            "" if pull.state == "working" => {
                ("pr", format!("the pull request is not open yet. {}", pull.detail).trim_end().into())
            }
            "" => ("pr", format!("there is no pull request: {} {}", pull.state, pull.detail)),
            url if pull.detail.is_empty() => ("pr", format!("{url} ({})", pull.state)),
            url => ("pr", format!("{url} ({}: {})", pull.state, pull.detail)),
        }));
        rows.extend(super::preview::rows(&self.session));
        let of_all =
            if self.attempts > 1 { format!(", in all {} attempts", self.attempts) } else { String::new() };
        rows.push(("cost", self.cost_text() + &of_all));
        rows.extend(self.billing_note.iter().map(|note| ("cost", note.clone())));
        // The report has shown the whole plan.
        let mut commands = change::next_commands(&self.session, &["read_plan"]);
        let attempts = format!("stratavore sessions attempts {}", self.session.attempt_of);
        commands.extend((self.attempts > 1).then(|| adapt_suggestions(&attempts)));
        rows.extend(commands.into_iter().map(|command| ("next", command)));
        rows
    }

    pub(crate) fn cost_text(&self) -> String {
        self.cost.as_ref().map_or_else(|failure| failure.render_one_line(), Cost::text)
    }

    fn file_lines(&self) -> Vec<String> {
        let diff = match &self.changes {
            Ok(diff) if diff.files.is_empty() => return vec!["nothing".into()],
            Ok(diff) => diff,
            Err(failure) => return vec![failure.render_one_line()],
        };
        let shown = &diff.files[..diff.files.len().min(FILES_MAX)];
        let width = shown.iter().map(|file| file.path.chars().count()).max().unwrap_or_default();
        let mut lines = Vec::from_iter(
            shown.iter().map(|file| format!("{:<width$}  {}", file.path, size_of_change(file))),
        );
        if diff.files.len() > FILES_MAX {
            lines.push(format!(
                "… {} files in all, +{} -{}",
                diff.files_changed, diff.lines_added, diff.lines_removed
            ));
        }
        lines
    }
}

fn size_of_change(file: &ChangedFile) -> String {
    let lines = file
        .lines_added
        .zip(file.lines_removed)
        .map_or_else(|| "binary".into(), |(added, removed)| format!("+{added} -{removed}"));
    match (&file.renamed_from, file.kind.as_str()) {
        (Some(old), _) => format!("{lines} (was {old})"),
        (None, "modified") => lines,
        (None, kind) => format!("{lines} ({kind})"),
    }
}

pub(crate) fn check_lines(report: Option<&CheckReport>) -> impl Iterator<Item = String> {
    report.into_iter().flat_map(|checks| &checks.results).map(|check| {
        let label = check.name.as_ref().unwrap_or(&check.command);
        match check.failure.as_str() {
            "" => format!("passed: {label}"),
            _ if check.is_explained => format!("no new failures: {label}"),
            failure => format!("failed: {label} ({failure})"),
        }
    })
}

#[cfg(test)]
mod tests {
    use stratavore_proto::v1::Usage;

    use super::*;

    #[test]
    fn a_cost_that_is_not_wholly_known_says_so() {
        let line = BillLine {
            usage: Some(Usage { output: 10, micro_usd: 1, ..Default::default() }),
            ..Default::default()
        };
        for (line, in_transcripts, text) in [
            (line.clone(), 10, "$0.01 for 10 tokens"),
            (line.clone(), 11, "at least $0.01 for 10 tokens"),
            (
                BillLine { unpriced_tokens: 5, ..line.clone() },
                10,
                "unknown for 10 tokens, because a model had no price. Budgets were charged $0.01 at the highest listed prices; a price that you add with `stratavore prices set --add FILE` applies only to later requests",
            ),
            (
                BillLine {
                    usage: Some(Usage { output: 10, micro_usd: 500_000, ..Default::default() }),
                    unpriced_tokens: 10,
                    extrapolated_tokens: 10,
                    margin_micro_usd: 100_000,
                    ..line.clone()
                },
                10,
                "about $0.40 for 10 tokens, estimated from an earlier model because this one has no price yet. Budgets were charged $0.50, with a margin of 25% on the estimate",
            ),
            (BillLine { subscription: true, ..line }, 10, "$0.01 for 10 tokens, covered by the subscription"),
        ] {
            assert_eq!(Cost::of(&[line], in_transcripts).text(), text);
        }
    }
}
