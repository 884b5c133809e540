//! Converts a host's report on a preview.

use stratavore_model::session::preview::{PreviewReport, PreviewServer};
use stratavore_proto::v1;

pub(super) fn report_from_proto(report: v1::PreviewReport) -> PreviewReport {
    let v1::PreviewReport { port, failure, next_step, host, servers, note, is_unused } = report;
    let servers = servers
        .into_iter()
        .map(|v1::PreviewServer { name, port, host, status }| PreviewServer { name, port, host, status })
        .collect();
    PreviewReport { port, host, failure, next_step, servers, note, is_unused }
}

pub(crate) fn report_to_proto(report: PreviewReport) -> v1::PreviewReport {
    let PreviewReport { port, host, failure, next_step, servers, note, is_unused } = report;
    let servers = servers
        .into_iter()
        .map(|PreviewServer { name, port, host, status }| v1::PreviewServer { name, port, host, status })
        .collect();
    v1::PreviewReport { port, failure, next_step, host, servers, note, is_unused }
}
