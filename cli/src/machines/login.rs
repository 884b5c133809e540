//! Logs the person in to a cluster that was set up over ssh, with the addresses that work from their machine.

use futures::future::join_all;
use stratavore_proto::v1::Node;
use stratavore_settings::context::{Context, ContextError, Contexts};
use stratavore_settings::format_error_chain;

use super::machine::{Applied, Machine};
use super::{Role, ssh};
use crate::app::App;
use crate::context::contexts_file;
use crate::errors::{Exit, Failure, Result};
use crate::{endpoints, view};

const ADMIN: &str = include_str!("scripts/admin.sh");

/// How much of the cluster's id names its context, as after `login`.
const NAME_CHARS: usize = 8;

/// A name that the contexts would refuse has to be refused before anything is installed.
pub(super) fn parse_context_name(text: &str) -> std::result::Result<String, String> {
    let empty = String::new;
    let context = Context {
        cluster_id: empty(),
        user: empty(),
        endpoints: Vec::new(),
        ca: empty(),
        certificate: empty(),
        key: empty(),
    };
    let make_current = false;
    Contexts::default().put(text, context, make_current).map_err(|error| error.to_string())?;
    Ok(text.to_owned())
}

fn context_failure(error: &ContextError) -> Failure {
    Failure::new(Exit::Generic, "cannot use the contexts file")
        .cause(format_error_chain(error))
        .advise("remove the cause, and run this command again")
}

pub(super) fn load_contexts(app: &App) -> Result<Contexts> {
    Contexts::load(&contexts_file(&app.globals)?).map_err(|error| context_failure(&error))
}

pub(super) fn refuse_taken_name(app: &App, name: Option<&str>, cluster: Option<&str>) -> Result<()> {
    let contexts = load_contexts(app)?;
    match name.and_then(|name| contexts.contexts.get_key_value(name)) {
        Some((name, context)) if Some(context.cluster_id.as_str()) != cluster => {
            Err(Failure::new(Exit::Conflict, format!("context {name} already exists"))
                .cause(format!("it is a login to cluster {}; nothing was installed", context.cluster_id))
                .advise("give another --name"))
        }
        _ => Ok(()),
    }
}

/// Makes a context of the cluster the current one, and returns its name. If there is none, the admin's is fetched from `node`.
pub(super) async fn log_in(
    app: &App,
    wanted: Option<&String>,
    cluster: &str,
    node: Option<&(Machine, Applied)>,
) -> Result<String> {
    let saved = load_contexts(app)?;
    let logins = saved.contexts.iter().filter(|(_, context)| context.cluster_id == cluster);
    let preferred = |name: &String| (wanted == Some(name), saved.current_context.as_ref() == Some(name));
    let (name, mut context) = match (logins.max_by_key(|(name, _)| preferred(name)), node) {
        (Some((name, context)), _) => (name.clone(), context.clone()),
        (None, Some((node, _))) => {
            let admin = fetch_admin(node).await?;
            view::print_message(&format!(
                "the admin's private key is in {}/admin.yaml on {}, and is copied to {}",
                node.facts.data_directory(Role::Node),
                node.name(),
                contexts_file(&app.globals)?.display()
            ));
            (default_name(cluster), admin)
        }
        (None, None) => {
            return Err(Failure::new(Exit::Generic, format!("cannot log in to cluster {cluster}"))
                .cause("its first node has failed, and there is no context for it")
                .advise("mend that machine, and run this command again"));
        }
    };
    // The node is behind address translation, or was restored at a new address.
    if let Some((node, Applied { endpoint: Some(endpoint), .. })) = node
        && endpoints::answering(&context, &context.endpoints).await.is_empty()
    {
        let candidates = node.endpoints(endpoint).await;
        context.endpoints.retain(|endpoint| !candidates.contains(endpoint));
        context.endpoints.splice(..0, candidates);
    }
    let name = wanted.cloned().unwrap_or(name);
    let make_current = true;
    edit_contexts(app, |contexts| contexts.put(&name, context, make_current))?;
    Ok(name)
}

pub(super) async fn fetch_admin(node: &Machine) -> Result<Context> {
    let data = node.facts.data_directory(Role::Node);
    let script = ssh::assignments(&[("data", data.as_str())]) + ADMIN;
    let reply = ssh::ask(&node.destination, node.facts.needs_sudo(Role::Node), &script).await?;
    // The parser's message could quote the private key.
    let contexts = serde_saphyr::from_str::<Contexts>(&(reply.all("line").join("\n") + "\n")).ok();
    contexts.and_then(|contexts| contexts.contexts.into_values().next()).ok_or_else(|| {
        Failure::new(Exit::Generic, "cannot log in to the cluster")
            .cause(format!("{data}/admin.yaml on {} is damaged", node.name()))
            .advise("run `stratavore login` with an admin's token")
    })
}

pub(super) fn default_name(cluster: &str) -> String {
    cluster.chars().take(NAME_CHARS).collect()
}

pub(super) fn edit_contexts(
    app: &App,
    change: impl FnOnce(&mut Contexts) -> std::result::Result<(), ContextError>,
) -> Result<()> {
    Contexts::edit(&contexts_file(&app.globals)?, change).map_err(|error| context_failure(&error))
}

/// Gives the selected context one working address for each node. `machines` has the nodes that ssh has reached, by their ids.
pub(super) async fn store_endpoints(app: &App, nodes: &[Node], machines: &[(&str, &Machine)]) -> Result<()> {
    let target = app.target()?;
    let choices = join_all(nodes.iter().map(async |node| {
        let machine = machines.iter().find(|(id, _)| *id == node.id.to_string());
        let candidates = match machine {
            Some((_, machine)) => machine.endpoints(&node.address).await,
            None => vec![node.address.clone()],
        };
        let working = endpoints::answering(&target.context, &candidates).await.into_iter().next();
        if working.is_none() && machine.is_some() {
            view::print_message(&format!(
                "node {} does not answer this machine at {}; open that port, and run `stratavore cluster create` with the nodes again",
                node.id,
                candidates.join(" or ")
            ));
        }
        working.map(|working| (candidates, working))
    }))
    .await;
    edit_contexts(app, |contexts| {
        if let Some(saved) = contexts.contexts.get_mut(&target.name) {
            for (candidates, working) in choices.into_iter().flatten() {
                saved.endpoints.retain(|endpoint| !candidates.contains(endpoint));
                saved.endpoints.push(working);
            }
        }
        Ok(())
    })
}
