//! Prints outcomes as a table or as JSON.

use std::collections::BTreeMap;

use serde::Serialize;
use stratavore_proto::v1::OutcomeLine;
use stratavore_settings::amount::format_dollars;

use super::json::non_empty;
use super::table::{Cell, Table};
use super::time::format_duration;
use crate::args::Output;
use crate::errors::Result;

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(crate) enum Dimension {
    Project,
    Profile,
    Model,
    Week,
}

impl Dimension {
    const fn header(self) -> &'static str {
        match self {
            Self::Project => "PROJECT",
            Self::Profile => "PROFILE",
            Self::Model => "MODEL",
            Self::Week => "WEEK",
        }
    }

    pub(crate) fn name(self) -> String {
        self.header().to_lowercase()
    }
}

#[derive(Debug, Serialize)]
struct OutcomeJson<'a> {
    #[serde(flatten)]
    group: BTreeMap<String, Option<String>>,
    begun: u32,
    opened: u32,
    merged: u32,
    closed: u32,
    merged_unedited: u32,
    ready: u32,
    time_to_ready_ms: Option<u64>,
    reviewed: u32,
    review_wait_ms: Option<u64>,
    unreviewed: u32,
    tokens: u64,
    micro_usd: u64,
    micro_usd_per_merged: Option<u64>,
    stuck: u32,
    stuck_causes: BTreeMap<&'a str, u32>,
}

pub(crate) fn print(output: Output, by: &[Dimension], lines: &[OutcomeLine]) -> Result<()> {
    let items = lines.iter().map(|line| OutcomeJson {
        group: by
            .iter()
            .zip(&line.group)
            .map(|(dimension, value)| (dimension.name(), non_empty(value)))
            .collect(),
        begun: line.begun,
        opened: line.opened,
        merged: line.merged,
        closed: line.closed,
        merged_unedited: line.merged_unedited,
        ready: line.ready,
        time_to_ready_ms: line.time_to_ready_ms,
        reviewed: line.reviewed,
        review_wait_ms: line.review_wait_ms,
        unreviewed: line.unreviewed,
        tokens: line.tokens,
        micro_usd: line.micro_usd,
        micro_usd_per_merged: line.micro_usd_per_merged,
        stuck: line.stuck,
        stuck_causes: line.stuck_causes.iter().map(|stuck| (stuck.cause.as_str(), stuck.count)).collect(),
    });
    super::print_list(output, "OutcomeList", items.collect(), || {
        let figures = [
            "BEGUN",
            "OPENED",
            "MERGED",
            "UNEDITED",
            "CLOSED",
            "TO-READY",
            "TO-REVIEW",
            "COST",
            "PER-MERGE",
            "STUCK",
        ];
        let headers = Vec::from_iter(by.iter().map(|dimension| dimension.header()).chain(figures));
        let mut table = Table::new(&headers).never_truncate(true);
        lines.iter().for_each(|line| table.add_row(row(line)));
        table
    })
}

fn row(line: &OutcomeLine) -> Vec<Cell> {
    let share = |count: u32, of: u32| {
        Some(format!("{count} ({}%)", (u64::from(count) * 100 + u64::from(of) / 2).checked_div(of.into())?))
    };
    let median = |ms: Option<u64>, of: u32| Some(format!("{} (of {of})", format_duration(ms?.cast_signed())));
    let dollars = |micro_usd: u64| format!("${}", format_dollars(micro_usd.next_multiple_of(1000)));
    let waiting = (line.unreviewed > 0).then(|| format!("{} waiting", line.unreviewed));
    let causes = Vec::from_iter(
        line.stuck_causes.iter().map(|stuck| format!("{} {}", stuck.cause.replace('_', " "), stuck.count)),
    );
    let figures = [
        Some(line.begun.to_string()),
        share(line.opened, line.begun),
        share(line.merged, line.opened),
        share(line.merged_unedited, line.merged),
        share(line.closed, line.opened),
        median(line.time_to_ready_ms, line.ready),
        non_empty(
            &Vec::from_iter(median(line.review_wait_ms, line.reviewed).into_iter().chain(waiting)).join(", "),
        ),
        Some(dollars(line.micro_usd)),
        line.micro_usd_per_merged.map(dollars),
        share(line.stuck, line.begun)
            .map(|text| if causes.is_empty() { text } else { format!("{text}: {}", causes.join(", ")) }),
    ];
    line.group
        .iter()
        .map(|value| non_empty(value))
        .chain(figures)
        .map(|text| text.as_deref().unwrap_or("-").into())
        .collect()
}
