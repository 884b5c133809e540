//! The `join` command, which makes this host part of a cluster. It generates a private key that never leaves the host, and sends
//! a one-time join token to a node, which answers with a certificate for the key.
//!
//! The key is saved before the token is used. If the node's answer is lost, a retry therefore presents the same key, and the node
//! repeats its answer instead of rejecting the token as used. `agent.json` is written last, because the host counts as a member
//! of a cluster as soon as that file exists.

use std::path::Path;
use std::sync::Arc;

use stratavore_certs::{Credentials, JoinToken, KeyPair, Role};
use stratavore_join::{Connect, Connecting, JoinError, Kind};
use stratavore_proto::v1;
use stratavore_settings::format_error_chain;

use crate::data_dir::membership::{Gateway, Membership, TrustBundle};
use crate::data_dir::{DataDir, other_addresses};
use crate::link::route::Routes;
use crate::program::args;
use crate::program::failure::{Code, Failure};

/// The base name of the key and certificate files in `pki/`.
const CREDENTIALS_NAME: &str = "host";

/// The environment variable that holds the token when `--token-file` is not given.
const TOKEN_VARIABLE: &str = "STRATAVORE_TOKEN";

/// Joins the cluster, and returns a message that tells the user what to run next.
pub(crate) async fn join(args: args::Join, routes: Routes) -> Result<String, Failure> {
    let token = read_token(args.token_file.as_deref())?;
    if token.role() != Role::Host {
        let cause = format!("this token is for a {}", describe_role_with_advice(token.role()));
        return Err(Failure::new(
            Code::Usage,
            "cannot join as a host",
            cause,
            "create a host token with `stratavore token create --role host`",
        ));
    }
    let dir = resolve_data_dir(&args.data_dir)?;
    dir.create().map_err(|error| directory_failure(&dir, &error))?;
    let _lock = dir.lock().map_err(|error| error.to_failure())?;
    let host_id = if args.again {
        existing_host_id(&dir, &token)?
    } else {
        check_not_joined(&dir)?;
        // A new host sends an empty id, and the node chooses one.
        String::new()
    };
    let key =
        KeyPair::load_or_generate(&dir.pki().join(format!("{CREDENTIALS_NAME}.key"))).map_err(|error| {
            Failure::from_error(Code::Generic, &error, "check the data directory and its permissions")
        })?;
    let request = v1::JoinRequest {
        name: args.name.clone().unwrap_or_else(default_host_name),
        labels: args.labels.iter().cloned().collect(),
        slots: args.slots,
        host_id,
        ..stratavore_join::request(&token, &key).map_err(join_failure)?
    };
    let response = stratavore_join::redeem_through(&connector(routes), &args.server, &token, &request)
        .await
        .map_err(join_failure)?;
    let credentials = stratavore_join::credentials(&token, key, &response).map_err(join_failure)?;
    let membership = store_response(&dir, &args, &credentials, response)?;
    Ok(format!(
        "joined cluster {} as host {} ({})\nrun: {}",
        membership.cluster_id,
        membership.name,
        membership.host_id,
        stratavore_settings::dirs::start_command("stratavore-agent", dir.root())
    ))
}

fn connector(routes: Routes) -> Connect {
    Arc::new(move |server: String| -> Connecting {
        let routes = routes.clone();
        Box::pin(async move { routes.connect(&server).await.map(|(stream, _)| stream) })
    })
}

pub(crate) fn resolve_data_dir(path: &Path) -> Result<DataDir, Failure> {
    DataDir::new(path).map_err(|error| {
        Failure::from_error(Code::Generic, &error, "give the absolute path of the data directory")
    })
}

fn directory_failure(dir: &DataDir, error: &std::io::Error) -> Failure {
    let message = format!("cannot create {}", dir.root().display());
    Failure::new(
        Code::Generic,
        message,
        error.to_string(),
        "name a --data-dir that this user can write to, on a disk with room",
    )
}

fn read_token(file: Option<&Path>) -> Result<JoinToken, Failure> {
    let next_step =
        "give the token with --token-file FILE, on stdin with --token-file -, or in STRATAVORE_TOKEN";
    let token = match (file, std::env::var(TOKEN_VARIABLE)) {
        (Some(file), _) => JoinToken::read(file),
        (None, Ok(text)) if !text.is_empty() => JoinToken::find(&text).map_err(Into::into),
        (None, _) => return Err(Failure::new(Code::Usage, "no token", "", next_step)),
    };
    token.map_err(|error| {
        Failure::new(Code::Usage, "cannot use the token", format_error_chain(&error), next_step)
    })
}

/// Describes the role for an error message. For a role other than host, it also names the command that accepts such a token.
fn describe_role_with_advice(role: Role) -> &'static str {
    match role {
        Role::Node => "control-plane node; use `stratavored join`",
        Role::Host => "host",
        Role::User => "person; use `stratavore login`",
    }
}

/// Returns the id that this host already has, for `join --again`. A cluster that is restored from a backup forgets the hosts
/// that joined after the backup was made. Such a host must join again, under its old id.
fn existing_host_id(dir: &DataDir, token: &JoinToken) -> Result<String, Failure> {
    let membership = Membership::load(dir).map_err(|error| {
        Failure::from_error(
            Code::Usage,
            &error,
            "join without --again, because this host has not joined before",
        )
    })?;
    token.check_cluster(&membership.cluster_id).map_err(|error| {
        Failure::from_error(
            Code::Conflict,
            &error,
            "ask for a token of the cluster that this host belongs to",
        )
    })?;
    Ok(membership.host_id)
}

/// Fails if the data directory already belongs to a cluster.
fn check_not_joined(dir: &DataDir) -> Result<(), Failure> {
    let membership = Membership::load_if_joined(dir)
        .map_err(|error| Failure::from_error(Code::Generic, &error, "repair or remove that file"))?;
    let Some(membership) = membership else { return Ok(()) };
    let cause =
        format!("{} is host {} of cluster {}", dir.root().display(), membership.name, membership.cluster_id);
    let next_step = "run `stratavore-agent run` with this data directory, or join with another --data-dir";
    Err(Failure::new(Code::Conflict, "this data directory belongs to a cluster already", cause, next_step))
}

fn join_failure(error: JoinError) -> Failure {
    let code = match error {
        JoinError::Refused { kind, reason, message, next: node_advice } => {
            return refusal_failure(kind, &reason, &message, &node_advice);
        }
        JoinError::Setup(_) | JoinError::Unusable(_) => Code::Generic,
        JoinError::OtherCluster(_) => Code::Permission,
        JoinError::Unanswered(_) => Code::Unreachable,
    };
    Failure::from_message(code, format_error_chain(&error), error.next_step())
}

/// Builds the failure for a join that a node refused. `reason` is the node's error code, and `kind` is the category of that code.
fn refusal_failure(kind: Kind, reason: &str, message: &str, node_advice: &str) -> Failure {
    let (code, next_step) = match reason {
        "token_expired" | "token_used" | "token_revoked" | "token_unknown" => {
            (Code::Permission, "create a new token with `stratavore token create --role host`")
        }
        "token_foreign" => (Code::Permission, "check --server: the token was made by another cluster"),
        "token_role" => (Code::Permission, "create a host token with `stratavore token create --role host`"),
        // `id_taken` occurs only with `--again`. For a new host, the node chooses the id, and picks another if that id is taken.
        "id_taken" => (
            Code::Conflict,
            "the cluster knows this host already, so no join is needed: run `stratavore-agent run`",
        ),
        "name_taken" | "bad_name" => (Code::Conflict, "join with another --name"),
        _ => match kind {
            Kind::Argument => (Code::Usage, ""),
            Kind::Permission => (Code::Permission, ""),
            Kind::Conflict => (Code::Conflict, ""),
        },
    };
    let headline = if reason.is_empty() {
        "the join was refused".to_owned()
    } else {
        format!("the join was refused: {reason}")
    };
    // The node's advice is preferred. The exception is `id_taken`, for which the advice above is specific to `--again`.
    Failure::new(
        code,
        headline,
        message,
        if node_advice.is_empty() || reason == "id_taken" { next_step } else { node_advice },
    )
}

/// Stores the credentials and the node's response. The [`Membership`], which is the file `agent.json`, is written last.
fn store_response(
    dir: &DataDir,
    args: &args::Join,
    credentials: &Credentials,
    response: v1::JoinResponse,
) -> Result<Membership, Failure> {
    let membership = Membership {
        host_id: response.id,
        name: response.name,
        cluster_id: response.cluster_id,
        // A number that rises whenever the cluster is restored from a backup.
        incarnation: response.incarnation,
        slots: args.slots,
        labels: args.labels.iter().cloned().collect(),
        nodes: Gateway::from_nodes(&response.nodes),
    };
    let result = credentials.save(&dir.pki(), CREDENTIALS_NAME).map_err(|error| format_error_chain(&error));
    // With `--again`, the stored list of trusted nodes dates from before the cluster's restore, so it is replaced.
    let reset_trust = || if args.again { TrustBundle::initial(&membership).save(dir) } else { Ok(()) };
    let result = result.and_then(|()| reset_trust().map_err(|error| format_error_chain(&error)));
    let advertised: Vec<String> = membership.nodes.iter().map(|node| node.quic.clone()).collect();
    let others = stratavore_join::translated_addresses(&args.server, &advertised);
    let result =
        result.and_then(|()| other_addresses::save(dir, &others).map_err(|error| format_error_chain(&error)));
    let result = result.and_then(|()| membership.save(dir).map_err(|error| format_error_chain(&error)));
    result.map_err(|cause| {
        let next_step = "free disk space or fix the permissions, then repeat the command with the same token";
        Failure::new(Code::Generic, "joined, but the data directory cannot be written", cause, next_step)
    })?;
    Ok(membership)
}

/// The machine's name, converted to a valid host name for the cluster. If the result is empty, the cluster chooses a name.
fn default_host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().to_lowercase();
    let first_label = name.split('.').next().unwrap_or_default();
    let sanitized: String =
        first_label.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).take(63).collect();
    sanitized.trim_start_matches('-').to_owned()
}
