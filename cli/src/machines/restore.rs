//! `cluster restore`: installs a node on a machine, restores a backup there, and logs the person in.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use stratavore_cli::destination::Destination;
use stratavore_settings::context::{Context, Contexts};

use super::machine::{self, Machine};
use super::plan::{self, Entry, Payload};
use super::release::{self, Release};
use super::report::{self, Outcome};
use super::tools::InstallArg;
use super::{ReleaseArg, Role, advertise, login, readiness};
use crate::app::App;
use crate::client::{self, Client};
use crate::context::Target;
use crate::errors::{Exit, Failure, Result};
use crate::{cluster_reads, view};

/// How a scheduled backup begins.
const ENCRYPTED_MAGIC: &[u8] = b"stratavore sealed ";

#[derive(Debug, Clone, Args)]
pub(crate) struct RestoreArgs {
    /// A machine without a node, as you name it to ssh.
    #[arg(value_name = "[USER@]HOST", value_parser = Destination::parse)]
    machine: Destination,
    /// A local file written by `cluster snapshot`, or a backup on the target machine: `newest`, a name or a path.
    #[arg(long, value_name = "BACKUP")]
    from: String,
    /// Test the backup: the restored cluster changes nothing outside itself.
    #[arg(long)]
    trial: bool,
    /// Continue even if some session data is damaged or missing.
    #[arg(long)]
    accept_loss: bool,
    /// Install this file on the target machine as stratavore.yaml.
    #[arg(long, value_name = "FILE")]
    node_config: Option<PathBuf>,
    /// Install this file on the target machine as stratavored.env.
    #[arg(long, value_name = "FILE")]
    node_env: Option<PathBuf>,
    /// The password of a scheduled backup, unless the settings have it.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// An old node's `removed-keys` file, which says who lost access after the backup.
    #[arg(long, value_name = "FILE")]
    removed_keys: Option<PathBuf>,
    /// Let the backup's logins work even if it is unknown who lost access after the backup.
    #[arg(long)]
    keep_logins: bool,
    /// Lock out one of the backup's logins: user/NAME, host/NAME or device/ID.
    #[arg(long, value_name = "LOGIN")]
    revoke: Vec<String>,
    /// The lowest incarnation, as for `stratavored restore`.
    #[arg(long, value_name = "N")]
    incarnation: Option<u64>,
    /// The address at which other nodes reach it; by default its own.
    #[arg(long, value_name = "ADDRESS")]
    advertise: Option<String>,
    /// Name of the new context.
    #[arg(long, value_name = "CONTEXT", value_parser = login::parse_context_name)]
    name: Option<String>,
    #[command(flatten)]
    source: ReleaseArg,
}

pub(crate) async fn run(app: &App, args: RestoreArgs) -> Result<ExitCode> {
    login::refuse_taken_name(app, args.name.as_deref(), None)?;
    let release = Release::open(&args.source).await?;
    let restored = Box::pin(restore(app, &args, &release)).await;
    let outcome =
        restored.unwrap_or_else(|failure| Outcome::failed(args.machine.as_str(), Role::Node, &failure));
    report::print(app.output(), &[outcome])
}

async fn restore(app: &App, args: &RestoreArgs, release: &Release) -> Result<Outcome> {
    let (options, inputs) = options_and_inputs(args).await?;
    let machine = Machine::inspect(&args.machine).await?;
    check_free(&machine)?;
    let advertise = advertise::choose(&machine, args.advertise.as_deref(), &[]).await?;
    advertise::check_reachable(&machine, &advertise).await?;
    let applied =
        machine.install(app, release, Role::Node, Entry::Restore { advertise, options, inputs }).await?;
    let mut admin = login::fetch_admin(&machine).await?;
    if let Some(endpoint) = &applied.endpoint {
        admin.endpoints = machine.endpoints(endpoint).await;
    }
    // The earlier context stays as it is, since the original cluster may still run.
    let earlier = login::load_contexts(app)?;
    let name = context_name(args, &earlier, &admin.cluster_id);
    let make_current = !args.trial;
    login::edit_contexts(app, |contexts| contexts.put(&name, admin, make_current))?;
    let app = &App::new(app.globals.with_context(&name));
    let mut outcome = machine.await_ready(app, Role::Node, applied).await?;
    if let Some(public) = machine.public_address().await {
        outcome.note(format!("people and hosts outside its network have to use the address {public}"));
    }
    let context = Box::pin(own_login(app.target()?, earlier)).await;
    let message = format!("logged in to cluster {} as {} (context {name})", context.cluster_id, context.user);
    login::edit_contexts(app, |contexts| contexts.put(&name, context, make_current))?;
    login::store_endpoints(app, &machine::status(app).await?.nodes, outcome.ready(Role::Node).as_slice())
        .await?;
    Box::pin(readiness::complete(
        app,
        &InstallArg { install: Vec::new() },
        std::slice::from_mut(&mut outcome),
    ))
    .await?;
    view::print_message(&message);
    view::print_message(&if args.trial {
        format!("to look at the trial, give your commands --context {name}")
    } else {
        format!("next: stratavore cluster create {} NODE NODE --hosts HOST", machine.name())
    });
    Ok(outcome)
}

fn check_free(machine: &Machine) -> Result<()> {
    plan::check_machine(&machine.facts, Role::Node)?;
    let Some(member) = machine.facts.member(Role::Node) else { return Ok(()) };
    let name = machine.name();
    Err(Failure::new(Exit::Conflict, "it has a node already")
        .cause(format!("that is node {} of cluster {}, and a restore overwrites nothing", member.id, member.cluster))
        .advise(format!(
            "start it with `stratavore cluster create {name}`, or give it up with `stratavore cluster uninstall {name} --role node --delete-data`"
        )))
}

/// The options of `stratavored restore`, and the files to send.
async fn options_and_inputs(args: &RestoreArgs) -> Result<(Vec<String>, Vec<Payload>)> {
    let mut options = Vec::from_iter(args.trial.then(|| "--trial".to_owned()));
    options.extend(args.accept_loss.then(|| "--accept-loss".to_owned()));
    options.extend(args.keep_logins.then(|| "--keep-logins".to_owned()));
    options.extend(args.revoke.iter().map(|login| format!("--revoke={login}")));
    options.extend(args.incarnation.map(|number| format!("--incarnation={number}")));
    let backup = local_backup(&args.from)?;
    if backup.is_none() {
        report::progress(
            args.machine.as_str(),
            &format!("{} is no file here, so it is looked for there", args.from),
        );
        options.push(format!("--from={}", args.from));
    }
    let mut inputs = Vec::new();
    for (name, option, path) in [
        ("backup", Some("--from"), backup),
        ("password", Some("--password-file"), args.password_file.as_deref()),
        ("removed-keys", Some("--removed-keys"), args.removed_keys.as_deref()),
        ("stratavore.yaml", None, args.node_config.as_deref()),
        ("stratavored.env", None, args.node_env.as_deref()),
    ] {
        let Some(path) = path else { continue };
        // A file is read twice, for its checksum and for the copy, which a pipe does not allow.
        if !path.is_file() {
            return Err(Failure::new(Exit::NotFound, format!("cannot send {}", path.display()))
                .cause("there is no regular file of that name here")
                .advise("name a file on this machine"));
        }
        let measured = release::measure(name, path.to_owned()).await;
        inputs.push(measured.map_err(|failure| failure.advise("check the file's permissions"))?);
        options.extend(option.map(|option| format!("{option}={name}")));
    }
    Ok((options, inputs))
}

/// The file to send, or `None` for a backup that the machine finds by itself.
fn local_backup(from: &str) -> Result<Option<&Path>> {
    let path = Path::new(from);
    if !path.is_file() {
        return Ok(None);
    }
    let mut start = [0; ENCRYPTED_MAGIC.len()];
    if File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok() && start == ENCRYPTED_MAGIC {
        return Err(Failure::usage(format!("cannot send {from} alone"))
            .cause("a scheduled backup needs the other files of its directory")
            .advise("copy or mount the directory there, set backup.to to it, and give --from the backup's name or newest"));
    }
    Ok(Some(path))
}

fn context_name(args: &RestoreArgs, saved: &Contexts, cluster: &str) -> String {
    let first = format!("{}-{}", login::default_name(cluster), if args.trial { "trial" } else { "restored" });
    let numbered = (2..u32::MAX).map(|number| format!("{first}-{number}"));
    let mut names = args.name.iter().chain([&first]).cloned().chain(numbered);
    names.find(|name| !saved.contexts.contains_key(name)).unwrap_or_default()
}

/// The person's earlier login if the restored cluster accepts it, or else the new admin's. Their secrets belong to the earlier one.
async fn own_login(admin: &Target, saved: Contexts) -> Context {
    let logins =
        saved.contexts.into_iter().filter(|(_, context)| context.cluster_id == admin.context.cluster_id);
    if let Some((name, context)) = logins.max_by_key(|(name, _)| saved.current_context.as_ref() == Some(name))
    {
        let own =
            Target::new(name, admin.file.clone(), Context { endpoints: admin.endpoints.clone(), ..context });
        let debug = false;
        let stale = false;
        if let Ok(dialer) = own.dialer()
            && cluster_reads::fetch_status(&Client::new(dialer, None, debug), stale, client::READ_TIMEOUT)
                .await
                .is_ok()
        {
            return own.context;
        }
    }
    admin.context.clone()
}
