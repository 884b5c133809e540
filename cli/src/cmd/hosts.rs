//! The `hosts` command, which lists and manages the hosts.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use stratavore_proto::v1::{
    DeclareHostDeadRequest, DrainHostRequest, Host, LabelHostRequest, RemoveHostRequest,
    SetHostCordonRequest, TaintHostRequest,
};
use uuid::Uuid;

use super::constraints;
use crate::app::App;
use crate::args::Output;
use crate::args::value::{self, LabelChange};
use crate::client;
use crate::cluster_reads;
use crate::complete;
use crate::errors::{Exit, Failure, OK, Result};
use crate::machines::add::{self, AddArgs};
use crate::term::prompt::confirm_or_abort;
use crate::view;

#[derive(Debug, Clone, Args)]
pub(crate) struct HostsArgs {
    #[command(subcommand)]
    pub(crate) command: Option<HostsCommand>,
    #[command(flatten)]
    pub(crate) list: HostsListArgs,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct HostsListArgs {
    /// Include removed hosts.
    #[arg(short = 'a', long)]
    pub(crate) all: bool,
    /// Let the contacted node answer without asking the Raft leader; the answer might be outdated.
    #[arg(long)]
    pub(crate) stale: bool,
    /// Show more columns.
    #[arg(long)]
    pub(crate) verbose: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct HostArg {
    /// The host's name or id.
    #[arg(value_name = "HOST", add = complete::hosts())]
    pub(crate) host: String,
    /// Idempotency key: a request that is repeated with the same id takes effect only once.
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<Uuid>,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum HostsCommand {
    /// Show the hosts.
    #[command(after_help = "Example:\n  stratavore hosts list --all")]
    List(HostsListArgs),
    /// Install the host agent on machines over ssh, and join them to the cluster.
    #[command(after_help = "Examples:\n  \
        stratavore hosts add big-1 me@big-2\n  \
        stratavore hosts add gpu-1 --label gpu=yes --release ./release")]
    Add(AddArgs),
    /// Install what sandboxes need on this machine, with sudo, and restart its host agents.
    #[cfg(target_os = "linux")]
    #[command(
        after_help = "Examples:\n  stratavore hosts setup\n  stratavore hosts setup --install podman,claude"
    )]
    Setup(crate::machines::setup::SetupArgs),
    /// Stop placing new runners on a host.
    #[command(after_help = "Example:\n  stratavore hosts cordon big-1")]
    Cordon(HostArg),
    /// Undo `cordon`: allow new runners on a host again.
    #[command(after_help = "Example:\n  stratavore hosts uncordon big-1")]
    Uncordon(HostArg),
    /// Set (KEY=VALUE) and remove (KEY-) labels.
    #[command(after_help = "Example:\n  \
        stratavore hosts label big-1 gpu=yes zone-   # sets gpu, removes zone")]
    Label {
        #[command(flatten)]
        host: HostArg,
        /// A label to set, such as zone=eu, or to remove, such as zone-.
        #[arg(required = true, value_name = "KEY=VALUE|KEY-", value_parser = value::parse_label_change)]
        changes: Vec<LabelChange>,
    },
    /// Add (NAME) and remove (NAME-) taints. A host with a taint accepts only runners launched with --tolerate NAME.
    #[command(after_help = "Example:\n  stratavore hosts taint big-1 gpu")]
    Taint {
        #[command(flatten)]
        host: HostArg,
        /// A taint to add, such as gpu, or to remove, such as gpu-.
        #[arg(required = true, value_name = "NAME|NAME-")]
        changes: Vec<String>,
    },
    /// Set a host's amounts of countable resources, such as GPUs; 0 removes a resource.
    #[command(after_help = "Example:\n  stratavore hosts resources big-1 gpu=4")]
    Resources {
        #[command(flatten)]
        host: HostArg,
        /// A resource and the amount that the host has, such as gpu=4.
        #[arg(required = true, value_name = "NAME=N", value_parser = constraints::parse_amount)]
        amounts: Vec<(String, u64)>,
    },
    /// Cordon a host and move its runners elsewhere. Runners launched with `--on-disconnect keep` stay until they end.
    #[command(after_help = "Example:\n  stratavore hosts drain big-1")]
    Drain {
        #[command(flatten)]
        host: HostArg,
        /// Also move sessions whose newest work the host cannot store. They go on from their last checkpoint.
        #[arg(long)]
        accept_loss: bool,
    },
    /// Declare that an unreachable host no longer runs anything. Its runners are restarted elsewhere or marked as ended.
    #[command(after_help = "Example:\n  stratavore hosts declare-dead big-1")]
    DeclareDead {
        #[command(flatten)]
        host: HostArg,
        /// Do not ask for confirmation.
        #[arg(short = 'y', long)]
        yes: bool,
    },
    /// Remove a host permanently, and revoke its authentication key at once. A host that still has runners needs --force.
    #[command(after_help = "Example:\n  stratavore hosts remove big-1")]
    Remove {
        #[command(flatten)]
        host: HostArg,
        /// Remove the host even if it has runners that have not ended; they are stopped.
        #[arg(long)]
        force: bool,
    },
}

/// Shows the hosts, or changes one.
pub(crate) async fn run(app: &App, args: HostsArgs) -> Result<ExitCode> {
    let changed_host = match args.command {
        None => return list(app, &args.list).await,
        Some(HostsCommand::List(after)) => {
            let HostsListArgs { all, stale, verbose } = args.list;
            return list(
                app,
                &HostsListArgs {
                    all: all || after.all,
                    stale: stale || after.stale,
                    verbose: verbose || after.verbose,
                },
            )
            .await;
        }
        Some(HostsCommand::Add(args)) => return Box::pin(add::run(app, args)).await,
        #[cfg(target_os = "linux")]
        Some(HostsCommand::Setup(args)) => return Box::pin(crate::machines::setup::run(app, args)).await,
        Some(HostsCommand::Cordon(host)) => cordon(app, &host, true).await?,
        Some(HostsCommand::Uncordon(host)) => cordon(app, &host, false).await?,
        Some(HostsCommand::Label { host, changes }) => label(app, &host, changes).await?,
        Some(HostsCommand::Taint { host, changes }) => taint(app, &host, changes).await?,
        Some(HostsCommand::Resources { host, amounts }) => {
            constraints::set_resources(app, Some(&host.host), host.request_id, amounts).await?.host
        }
        Some(HostsCommand::Drain { host, accept_loss }) => drain(app, &host, accept_loss).await?,
        Some(HostsCommand::DeclareDead { host, yes }) => declare_dead(app, &host, yes).await?,
        Some(HostsCommand::Remove { host, force }) => remove(app, &host, force).await?,
    };
    let verbose = false;
    view::host::print(app.output(), &changed_host.into_iter().collect::<Vec<_>>(), verbose)?;
    OK
}

async fn list(app: &App, args: &HostsListArgs) -> Result<ExitCode> {
    let hosts = cluster_reads::fetch_hosts(app, args.all, args.stale).await?.hosts;
    view::host::print(app.output(), &hosts, args.verbose)?;
    if hosts.is_empty() && app.output() == Output::Table {
        view::print_message("no hosts yet; next: stratavore token create --role host");
    }
    if hosts.iter().any(|host| host.forgotten) && app.output() == Output::Table {
        view::print_message(
            "`forgotten` means that the host joined after the restored backup was taken; its runners keep running; next: run \
             `stratavore token create --role host`, then run `stratavore-agent join --again` on that host; \
             if the host no longer exists, run `stratavore hosts declare-dead HOST`",
        );
    }
    OK
}

async fn cordon(app: &App, args: &HostArg, cordoned: bool) -> Result<Option<Host>> {
    let operation = format!("{} {}", if cordoned { "cordon" } else { "uncordon" }, args.host);
    let response = app
        .client()?
        .mutate(&operation, args.request_id, async |channel, request_id| {
            let request = SetHostCordonRequest { request_id, host: args.host.clone(), cordoned };
            client::hosts(channel).set_host_cordon(request).await
        })
        .await?;
    Ok(response.host)
}

async fn label(app: &App, args: &HostArg, changes: Vec<LabelChange>) -> Result<Option<Host>> {
    let mut request = LabelHostRequest { host: args.host.clone(), ..Default::default() };
    for change in changes {
        match change {
            LabelChange::Set(key, value) => drop(request.set.insert(key, value)),
            LabelChange::Remove(key) => request.remove.push(key),
        }
    }
    let response = app
        .client()?
        .mutate(&format!("label {}", args.host), args.request_id, async |channel, request_id| {
            client::hosts(channel).label_host(LabelHostRequest { request_id, ..request.clone() }).await
        })
        .await?;
    Ok(response.host)
}

async fn taint(app: &App, args: &HostArg, changes: Vec<String>) -> Result<Option<Host>> {
    let mut request = TaintHostRequest { host: args.host.clone(), ..Default::default() };
    for change in changes {
        match change.strip_suffix('-') {
            Some(name) => request.remove.push(name.to_owned()),
            None => request.add.push(change),
        }
    }
    let response = app
        .client()?
        .mutate(&format!("taint {}", args.host), args.request_id, async |channel, request_id| {
            client::hosts(channel).taint_host(TaintHostRequest { request_id, ..request.clone() }).await
        })
        .await?;
    Ok(response.host)
}

async fn drain(app: &App, args: &HostArg, accept_loss: bool) -> Result<Option<Host>> {
    let response = app
        .client()?
        .mutate(&format!("drain host {}", args.host), args.request_id, async |channel, request_id| {
            let request = DrainHostRequest { request_id, host: args.host.clone(), accept_loss };
            client::hosts(channel).drain_host(request).await
        })
        .await?;
    if !response.unsaved.is_empty() {
        return Err(Failure::new(
            Exit::Conflict,
            format!("some sessions stay on {}; all else is being moved", args.host),
        )
        .cause(response.unsaved.join("; "))
        .advise("remove the cause and drain again; or add --accept-loss to move them without that work"));
    }
    if app.output() == Output::Table {
        view::print_message(
            "sessions are moving to other hosts, and runners with `--on-disconnect keep` stay until they end; \
             next: wait until `stratavore hosts` shows 0 runners on this host; to undo the drain, run `stratavore hosts uncordon HOST`",
        );
    }
    Ok(response.host)
}

async fn declare_dead(app: &App, args: &HostArg, yes: bool) -> Result<Option<Host>> {
    let (include_removed, stale) = (false, false);
    // New runners might be placed on the host while the user confirms. So the request carries the current position in the Raft
    // log, and the cluster refuses the request if runners were placed on the host after that position. The only purpose of
    // fetching the hosts is to learn the position.
    let seen_position =
        cluster_reads::observed_position(cluster_reads::fetch_hosts(app, include_removed, stale).await?.info);
    confirm_or_abort(app, yes, &format!("Are you sure that nothing runs on {} any more? [y/N] ", args.host))?;
    let operation = format!("declare host {} dead", args.host);
    let response = app
        .client()?
        .mutate(&operation, args.request_id, async |channel, request_id| {
            let request = DeclareHostDeadRequest { request_id, host: args.host.clone(), seen: seen_position };
            client::hosts(channel).declare_host_dead(request).await
        })
        .await?;
    Ok(response.host)
}

async fn remove(app: &App, args: &HostArg, force: bool) -> Result<Option<Host>> {
    let response = app
        .client()?
        .mutate(&format!("remove host {}", args.host), args.request_id, async |channel, request_id| {
            let request = RemoveHostRequest { request_id, host: args.host.clone(), force };
            client::hosts(channel).remove_host(request).await
        })
        .await?;
    Ok(response.host)
}
