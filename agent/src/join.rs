//! The `join` command, which makes this host part of a cluster. It generates a key that never leaves the host, and exchanges a one-time
//! token for a certificate.
//!
//! The key is on disk before the token is used, so a retry after a lost answer sends the same key and gets the same answer.
//! `agent.json` is written last: only that file says that the host belongs to a cluster.

use std::path::Path;

use stratavore_certs::{Credentials, JoinToken, KeyPair, Role};
use stratavore_join::{JoinError, Kind};
use stratavore_proto::v1;
use stratavore_settings::chain;

use crate::args;
use crate::data_dir::DataDir;
use crate::failure::{Code, Failure};
use crate::membership::{Gateway, Membership, Trust};

/// Name of the key and certificate files below `pki/`.
const CREDENTIALS: &str = "host";

/// The environment variable that holds the token when no file is named.
const TOKEN_VARIABLE: &str = "STRATAVORE_TOKEN";

/// Joins and returns a message about what to run next.
pub(crate) async fn join(args: args::Join) -> Result<String, Failure> {
    let token = read_token(args.token_file.as_deref())?;
    if token.role() != Role::Host {
        let cause = format!("this token is for a {}", role_name(token.role()));
        return Err(Failure::new(
            Code::Usage,
            "cannot join as a host",
            cause,
            "create one with `stratavore token create --role host`",
        ));
    }
    let dir = data_dir(&args.data_dir)?;
    dir.create().map_err(|error| directory_failure(&dir, &error))?;
    let _lock = dir.lock().map_err(|error| error.failure())?;
    let host_id = if args.again { existing_host_id(&dir, &token)? } else { refuse_second_cluster(&dir)? };
    let key = KeyPair::load_or_generate(&dir.pki().join(format!("{CREDENTIALS}.key"))).map_err(|error| {
        Failure::of(Code::Generic, &error, "check the data directory and its permissions")
    })?;
    let request = v1::JoinRequest {
        name: args.name.clone().unwrap_or_else(host_name),
        labels: args.labels.iter().cloned().collect(),
        slots: args.slots,
        host_id,
        ..stratavore_join::request(&token, &key).map_err(join_failure)?
    };
    let response = stratavore_join::redeem(&args.server, &token, &request).await.map_err(join_failure)?;
    let credentials = stratavore_join::credentials(&token, key, &response).map_err(join_failure)?;
    let membership = store_response(&dir, &args, &credentials, response)?;
    Ok(format!(
        "joined cluster {} as host {} ({})\nrun: stratavore-agent run --data-dir {}",
        membership.cluster_id,
        membership.name,
        membership.host_id,
        dir.root().display()
    ))
}

pub(crate) fn data_dir(path: &Path) -> Result<DataDir, Failure> {
    DataDir::new(path)
        .map_err(|error| Failure::of(Code::Generic, &error, "name the data directory by its full path"))
}

fn directory_failure(dir: &DataDir, error: &std::io::Error) -> Failure {
    let what = format!("cannot make {}", dir.root().display());
    Failure::new(
        Code::Generic,
        what,
        error.to_string(),
        "name a --data-dir that this user can write to, on a disk with room",
    )
}

fn read_token(file: Option<&Path>) -> Result<JoinToken, Failure> {
    let next = "give the token by --token-file FILE, by stdin with --token-file -, or in STRATAVORE_TOKEN";
    let token = match (file, std::env::var(TOKEN_VARIABLE)) {
        (Some(file), _) => JoinToken::read(file),
        (None, Ok(text)) if !text.is_empty() => JoinToken::find(&text).map_err(Into::into),
        (None, _) => return Err(Failure::new(Code::Usage, "no token", "", next)),
    };
    token.map_err(|error| Failure::new(Code::Usage, "cannot use the token", chain(&error), next))
}

/// Names the role for an error message, with the command that accepts a token of that role.
fn role_name(role: Role) -> &'static str {
    match role {
        Role::Node => "control-plane node; use `stratavored join`",
        Role::Host => "host",
        Role::User => "person; use `stratavore login`",
    }
}

/// For `--again`: this host's existing id. The token's cluster no longer knows the host, because it was restored from an older backup.
fn existing_host_id(dir: &DataDir, token: &JoinToken) -> Result<String, Failure> {
    let membership = Membership::load(dir)
        .map_err(|error| Failure::of(Code::Usage, &error, "join without --again: this host is a new one"))?;
    token.check_cluster(&membership.cluster_id).map_err(|error| {
        Failure::of(Code::Conflict, &error, "ask for a token of the cluster that this host belongs to")
    })?;
    Ok(membership.host_id)
}

/// Fails if the data directory already belongs to a cluster. Otherwise returns the empty id with which a new host joins.
fn refuse_second_cluster(dir: &DataDir) -> Result<String, Failure> {
    let found = Membership::find(dir)
        .map_err(|error| Failure::of(Code::Generic, &error, "repair or remove that file"))?;
    let Some(found) = found else { return Ok(String::new()) };
    let cause = format!("{} is host {} of cluster {}", dir.root().display(), found.name, found.cluster_id);
    let next = "run `stratavore-agent run` with it, or join with another --data-dir";
    Err(Failure::new(Code::Conflict, "this data directory belongs to a cluster already", cause, next))
}

fn join_failure(error: JoinError) -> Failure {
    let code = match error {
        JoinError::Refused { kind, reason, message, next } => return refused(kind, &reason, &message, &next),
        JoinError::Setup(_) | JoinError::Unusable(_) => Code::Generic,
        JoinError::OtherCluster(_) => Code::Permission,
        JoinError::Unanswered(_) => Code::Unreachable,
    };
    Failure::saying(code, chain(&error), error.next_step())
}

/// Builds the failure for a join that a node refused. `reason` is the node's error code, and `kind` is the class of that code.
fn refused(kind: Kind, reason: &str, message: &str, node_advice: &str) -> Failure {
    let (code, next) = match reason {
        "token_expired" | "token_used" | "token_revoked" | "token_unknown" => {
            (Code::Permission, "create a new token with `stratavore token create --role host`")
        }
        "token_foreign" => (Code::Permission, "check --server: the token was made by another cluster"),
        "token_role" => (Code::Permission, "create one with `stratavore token create --role host`"),
        // This happens only with `--again`: for a new host the node chooses the id itself, and retries if it is taken.
        "id_taken" => (Code::Conflict, "the cluster knows this host: run `stratavore-agent run` with it"),
        "name_taken" | "bad_name" => (Code::Conflict, "join with another --name"),
        _ => match kind {
            Kind::Argument => (Code::Usage, ""),
            Kind::Permission => (Code::Permission, ""),
            Kind::Conflict => (Code::Conflict, ""),
        },
    };
    let error = if reason.is_empty() {
        "the join was refused".to_owned()
    } else {
        format!("the join was refused: {reason}")
    };
    Failure::new(
        code,
        error,
        message,
        if node_advice.is_empty() || reason == "id_taken" { next } else { node_advice },
    )
}

/// Stores the credentials and the cluster's response; `agent.json` is written last.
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
        incarnation: response.incarnation,
        slots: args.slots,
        labels: args.labels.iter().cloned().collect(),
        nodes: Gateway::of_nodes(&response.nodes),
    };
    let stored = credentials.save(&dir.pki(), CREDENTIALS).map_err(|error| chain(&error));
    // With `--again`, the stored list of trusted nodes dates from before the cluster's restore, so it is replaced.
    let reset_trust = || if args.again { Trust::first(&membership).save(dir) } else { Ok(()) };
    let stored = stored.and_then(|()| reset_trust().map_err(|error| chain(&error)));
    let stored = stored.and_then(|()| membership.save(dir).map_err(|error| chain(&error)));
    stored.map_err(|cause| {
        let next =
            "make room or fix permissions, then run the same line again: the same key gets the same answer";
        Failure::new(Code::Generic, "joined, but the data directory cannot be written", cause, next)
    })?;
    Ok(membership)
}

/// The machine's name, converted to a valid host name for the cluster. If it is empty, the cluster chooses one.
fn host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().to_lowercase();
    let first_label = name.split('.').next().unwrap_or_default();
    let legal: String =
        first_label.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).take(63).collect();
    legal.trim_start_matches('-').to_owned()
}
