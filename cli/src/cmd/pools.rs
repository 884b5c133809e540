//! The `pools` command, which shows and manages hosts on demand.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use stratavore_proto::v1::{PoolOrder, RemovePoolRequest, SetPoolRequest};

use crate::app::App;
use crate::args::Output;
use crate::args::value::{LabelChange, parse_duration, parse_label_change};
use crate::cluster_reads::fetch_pools;
use crate::errors::{Exit, Failure, OK, Result};
use crate::{client, complete, view};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Args)]
pub(crate) struct PoolsArgs {
    #[command(subcommand)]
    command: Option<PoolsCommand>,
}

#[derive(Debug, Clone, Subcommand)]
enum PoolsCommand {
    /// Create a pool, or change the settings that you name.
    #[command(after_help = "Examples:\n  \
        stratavore pools set cloud --max 5 --slots 8 --label zone=eu -- /usr/local/bin/scale\n  \
        stratavore pools set cloud --min 1 --idle 30m")]
    Set(Box<SetArgs>),
    /// Show every machine that is ordered, serves or is being removed.
    #[command(after_help = "Example:\n  stratavore pools orders")]
    Orders,
    /// Remove a pool; its hosts take no new runners, and each is removed as soon as it is idle.
    #[command(after_help = "Example:\n  stratavore pools remove cloud --wait")]
    Remove {
        /// Its name.
        #[arg(value_name = "POOL", add = complete::pools())]
        name: String,
        /// Return only when its last machine is removed.
        #[arg(long)]
        wait: bool,
        /// Forget it at once, and remove no machine; its hosts stay in the cluster.
        #[arg(long, conflicts_with = "wait")]
        force: bool,
    },
}

#[derive(Debug, Clone, Args)]
struct SetArgs {
    /// Its name, with which the names of its hosts begin.
    #[arg(value_name = "POOL", add = complete::pools())]
    name: String,
    /// Hosts to keep even when they are idle (at first 0).
    #[arg(long, value_name = "N")]
    min: Option<u32>,
    /// The most machines at any time (at first 1).
    #[arg(long, value_name = "N")]
    max: Option<u32>,
    /// Slots of each host (at first 4).
    #[arg(long, value_name = "N")]
    slots: Option<u32>,
    /// A label of its hosts; KEY- removes one. They always have pool=POOL.
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_label_change)]
    labels: Vec<LabelChange>,
    /// Remove a host that has had no work for this long (at first 10m).
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    idle: Option<Duration>,
    /// Give up on a machine that has not connected by then, and on any call (at first 10m).
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    join_timeout: Option<Duration>,
    /// Post to this URL instead of running a command. Prints a new signing secret.
    #[arg(long, value_name = "URL", conflicts_with = "command")]
    webhook: Option<String>,
    /// With --webhook: read the signing secret from stdin instead.
    #[arg(long, requires = "webhook")]
    ask_key: bool,
    /// The command that the leader runs, with `create ORDER` or `remove ORDER` appended.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

pub(crate) async fn run(app: &App, args: PoolsArgs) -> Result<ExitCode> {
    match args.command {
        Some(PoolsCommand::Set(args)) => Box::pin(set(app, *args)).await?,
        Some(PoolsCommand::Orders) => view::pool::print_orders(app.output(), &fetch_pools(app).await?)?,
        Some(PoolsCommand::Remove { name, wait, force }) => Box::pin(remove(app, &name, wait, force)).await?,
        None => {
            let pools = fetch_pools(app).await?;
            view::pool::print(app.output(), &pools)?;
            if pools.is_empty() && app.output() == Output::Table {
                view::print_message("no pools yet; next: stratavore pools set --help");
            }
        }
    }
    OK
}

async fn set(app: &App, args: SetArgs) -> Result<()> {
    let webhook_secret = match args.webhook {
        Some(_) if args.ask_key => super::secrets::read_value("the signing secret").await?,
        Some(_) => super::notify::generate_signing_secret()?,
        None => String::new(),
    };
    let to_ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let mut request = SetPoolRequest {
        name: args.name,
        command: args.command,
        webhook_url: args.webhook.unwrap_or_default(),
        webhook_secret,
        min: args.min,
        max: args.max,
        slots: args.slots,
        idle_ms: args.idle.map(to_ms),
        join_timeout_ms: args.join_timeout.map(to_ms),
        ..Default::default()
    };
    for change in args.labels {
        match change {
            LabelChange::Set(key, value) => drop(request.labels.insert(key, value)),
            LabelChange::Remove(key) => request.removed_labels.push(key),
        }
    }
    let call = async |channel, request_id| {
        client::pools(channel).set_pool(SetPoolRequest { request_id, ..request.clone() }).await
    };
    let answer = app.client()?.mutate(&format!("set pool {}", request.name), None, call).await?;
    view::pool::print(app.output(), answer.pool.as_slice())?;
    if !request.webhook_secret.is_empty() && !args.ask_key {
        view::print_message(&format!(
            "its requests are signed with this secret, which is shown only now: {}",
            request.webhook_secret
        ));
    }
    Ok(())
}

async fn remove(app: &App, name: &str, wait: bool, force: bool) -> Result<()> {
    let call = async |channel, request_id| {
        client::pools(channel).remove_pool(RemovePoolRequest { request_id, name: name.into(), force }).await
    };
    let mut orders = app.client()?.mutate(&format!("remove pool {name}"), None, call).await?.orders;
    let list =
        |orders: &[PoolOrder]| orders.iter().map(|order| order.id.as_str()).collect::<Vec<_>>().join(", ");
    if wait && !orders.is_empty() {
        view::print_message(
            "waiting for its hosts to become idle; `stratavore pools orders` shows what they do",
        );
    }
    let began = Instant::now();
    while wait && !orders.is_empty() {
        if app.globals.timeout.is_some_and(|max_wait| began.elapsed() >= max_wait) {
            return Err(Failure::new(Exit::Timeout, format!("timed out: pool {name} is not removed yet"))
                .cause(format!("it still has the orders {}", list(&orders)))
                .advise("stratavore pools orders"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        orders = fetch_pools(app)
            .await?
            .into_iter()
            .find(|pool| pool.name == name)
            .map(|pool| pool.orders)
            .unwrap_or_default();
    }
    view::print_message(&match (orders.is_empty(), force) {
        (true, _) => format!("pool {name} is removed"),
        (false, true) => format!(
            "pool {name} is forgotten; remove the machines of these orders yourself: {}",
            list(&orders)
        ),
        (false, false) => format!("pool {name} goes with its last machine; next: stratavore pools orders"),
    });
    Ok(())
}
