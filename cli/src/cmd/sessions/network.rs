//! `stratavore sessions network`: lists the destinations that a session's sandbox has reached, or was refused.

use std::collections::BTreeMap;

use clap::Args;
use serde::Serialize;
use stratavore_journal::{Traffic, conversation};
use stratavore_proto::v1::Session;

use crate::app::App;
use crate::args::{Output, isolation};
use crate::errors::Result;
use crate::session::store::{Operation, Store};
use crate::view::table::Table;
use crate::{complete, session, view};

#[derive(Debug, Clone, Args)]
pub(super) struct NetworkArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
}

#[derive(Debug, Serialize)]
struct HostJson<'a> {
    host: &'a str,
    connections: u64,
    sent_bytes: u64,
    received_bytes: u64,
    refused: u64,
    /// Of the last refusal.
    reason: &'a str,
}

/// By destination, over all of the session's runs.
pub(in crate::cmd) async fn traffic(app: &App, session: &Session) -> Result<BTreeMap<String, Traffic>> {
    conversation::traffic(&Store::new(app, Operation::ReadSession), &session.id).await
}

pub(super) async fn run(app: &App, args: NetworkArgs) -> Result<()> {
    let session = session::get(app, &args.session).await?;
    let hosts = traffic(app, &session).await?;
    let items = hosts.iter().map(|(host, traffic)| HostJson {
        host,
        connections: traffic.connections,
        sent_bytes: traffic.sent,
        received_bytes: traffic.received,
        refused: traffic.refused,
        reason: &traffic.reason,
    });
    view::print_list(app.output(), "NetworkHostList", items.collect(), || table(&hosts))?;
    if app.output() == Output::Table
        && !session.spec.is_some_and(|spec| isolation::is_sandboxed(spec.isolation()))
    {
        view::print_message("the session is not in a sandbox, so its connections are not recorded");
    }
    Ok(())
}

fn table(hosts: &BTreeMap<String, Traffic>) -> Table {
    let mut table = Table::new(&["DESTINATION", "CONNECTIONS", "SENT", "RECEIVED", "REFUSED", "REASON"]);
    for (host, traffic) in hosts {
        let [sent, received] =
            [traffic.sent, traffic.received].map(stratavore_journal::progress::format_size);
        let [connections, refused] = [traffic.connections, traffic.refused].map(|count| count.to_string());
        let reason = if traffic.reason.is_empty() { "-" } else { &traffic.reason }.to_owned();
        table.add_row([host.clone(), connections, sent, received, refused, reason].map(Into::into).into());
    }
    table
}
