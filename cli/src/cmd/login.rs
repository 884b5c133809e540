//! The `login` command. It exchanges a single-use join token for a user certificate, and saves the result as a context (a named
//! login to a cluster).
//!
//! The new key is written to disk before the token is sent. If the reply is lost, a repeated login uses the same key, and the
//! cluster gives the same answer although the token is used up.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use stratavore_certs::{Credentials, JoinToken, KeyPair, Role, tls};
use stratavore_proto::v1::join_service_client::JoinServiceClient;
use stratavore_proto::v1::{JoinRequest, JoinResponse};
use stratavore_settings::chain;
use stratavore_settings::context::{Context, Contexts};

use super::OK;
use crate::app::App;
use crate::client::{Client, Dialer};
use crate::context::{check_endpoint, contexts_file};
use crate::errors::{Exit, Failure, Result};
use crate::view;

const TOKEN_VARIABLE: &str = "STRATAVORE_TOKEN";

/// The longest user name that a cluster accepts.
const NAME_CHARS_MAX: usize = 63;

#[derive(Debug, Clone, Args)]
pub(crate) struct LoginArgs {
    /// Join address of any node; the port is 50054 by default.
    #[arg(long, required = true, value_name = "HOST:PORT", value_delimiter = ',')]
    pub(crate) server: Vec<String>,
    /// File with the token; `-` reads standard input. Without it: $STRATAVORE_TOKEN.
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// Name of the context to write; by default the cluster's id.
    #[arg(long, value_name = "CONTEXT")]
    pub(crate) name: Option<String>,
    /// User name to ask for; by default $USER, or a free name if that is taken.
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Replace a context of that name.
    #[arg(long)]
    pub(crate) replace: bool,
}

/// Redeems the token and writes the context.
///
/// # Errors
/// Fails when the token is invalid, when a context of that name exists, or when the cluster refuses the login.
pub(crate) async fn run(app: &App, mut args: LoginArgs) -> Result<ExitCode> {
    for server in &mut args.server {
        *server = stratavore_join::with_port(server, stratavore_join::PORT);
        check_endpoint(server).map_err(|failure| {
            failure.cause("write a server as HOST or HOST:PORT").next("give --server HOST:50054")
        })?;
    }
    let token = read_token(&args)?;
    let file = contexts_file(&app.globals)?;
    let name = args.name.clone().unwrap_or_else(|| token.cluster_prefix().to_owned());
    refuse_overwrite(&file, &name, args.replace)?;
    let key_file = key_file(&file, &token);
    create_private_dir(key_file.parent())?;
    let key = KeyPair::load_or_generate(&key_file).map_err(|error| {
        Failure::new(Exit::Generic, "cannot load or create a key")
            .cause(chain(&error))
            .next("check the directory's permissions")
    })?;
    let answer = match redeem(app, &args, &token, &key).await {
        Ok(answer) => answer,
        Err(failure) => {
            // A refusal is final; the key is needed again only when the reply may have been lost.
            if !matches!(failure.exit(), Exit::Unreachable | Exit::Timeout) {
                std::fs::remove_file(&key_file).ok();
            }
            return Err(failure);
        }
    };
    let context = context_from(&answer, key)?;
    let make_current = true;
    let saved = Contexts::edit(&file, |contexts| contexts.put(&name, context, make_current));
    saved.map_err(|error| Failure::new(Exit::Generic, "cannot write the context").cause(chain(&error)))?;
    // The key is in the context now; a leftover file would only be a second copy of it.
    std::fs::remove_file(&key_file).ok();
    view::print_message(&format!(
        "logged in to cluster {} as {} (context {name})",
        answer.cluster_id, answer.name
    ));
    view::print_message("next: stratavore status");
    OK
}

fn read_token(args: &LoginArgs) -> Result<JoinToken> {
    let token = match (&args.token_file, std::env::var(TOKEN_VARIABLE)) {
        (Some(file), _) => JoinToken::read(file).map_err(|error| chain(&error)),
        (None, Ok(text)) if !text.is_empty() => JoinToken::find(&text).map_err(|error| error.to_string()),
        (None, _) => Err(format!("neither --token-file nor {TOKEN_VARIABLE} is given")),
    };
    let token = token.map_err(|why| {
        Failure::usage("there is no token to log in with").cause(why).next(
            "ask for a token (stratavore token create --role user), then pass it with --token-file FILE",
        )
    })?;
    if token.role() != Role::User {
        return Err(Failure::usage(format!("this token is for a {}, not for a person", token.role()))
            .cause("a token is for one role: node, host or user")
            .next("stratavore token create --role user"));
    }
    Ok(token)
}

fn refuse_overwrite(file: &Path, name: &str, replace: bool) -> Result<()> {
    let contexts = Contexts::load(file)
        .map_err(|error| Failure::new(Exit::Generic, "cannot read the contexts").cause(chain(&error)))?;
    if contexts.contexts.contains_key(name) && !replace {
        return Err(Failure::new(Exit::Conflict, format!("context {name} already exists"))
            .cause("nothing was sent; the token is still good")
            .next(format!("repeat with --name OTHER, or with --replace to overwrite {name}")));
    }
    Ok(())
}

/// The path of the temporary key file. It is next to the contexts file and is named after the token's id, which is not secret.
fn key_file(contexts: &Path, token: &JoinToken) -> PathBuf {
    contexts.with_file_name(format!("login-{}.key", token.id()))
}

/// Creates the configuration directory with mode 0700. It does not exist yet at a user's first login.
fn create_private_dir(dir: Option<&Path>) -> Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    let Some(dir) = dir.filter(|dir| !dir.as_os_str().is_empty()) else { return Ok(()) };
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(|error| {
        Failure::new(Exit::Generic, format!("cannot make {}", dir.display()))
            .cause(error.to_string())
            .next("check its permissions, or set XDG_CONFIG_HOME")
    })
}

/// Sends the token and the public key to the cluster, which answers with a certificate.
async fn redeem(app: &App, args: &LoginArgs, token: &JoinToken, key: &KeyPair) -> Result<JoinResponse> {
    let failed = |why: String| Failure::new(Exit::Generic, "cannot prepare the login").cause(why);
    // The pin is a hash of the key of the cluster's CA. It lets this machine recognise the cluster before it has a certificate.
    let tls = tls::join_client(token.pin(), token.cluster_prefix()).map_err(|error| failed(chain(&error)))?;
    let request = stratavore_join::request(token, key).map_err(|error| failed(chain(&error)))?;
    let client = Client::new(Dialer::new(args.server.clone(), tls), app.globals.timeout, app.globals.debug);
    let wanted_name = args.user.clone().unwrap_or_else(user_name);
    let join_as = async |name: &str| {
        // Redeeming twice with one key is the same as redeeming once, so it is retried like a read.
        client
            .read("log in", async |channel| {
                let request = JoinRequest { name: name.to_owned(), ..request.clone() };
                JoinServiceClient::new(channel).join(request).await
            })
            .await
    };
    match join_as(&wanted_name).await {
        // The user did not choose the name, so let the cluster pick a free one.
        Err(failure) if failure.reason() == "name_taken" && args.user.is_none() => join_as("").await,
        other => other,
    }
}

/// Converts `$USER` into a valid user name for the cluster.
fn user_name() -> String {
    let name = std::env::var("USER").unwrap_or_default().to_ascii_lowercase();
    let name: String = name.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    name.trim_matches('-').chars().take(NAME_CHARS_MAX).collect()
}

fn context_from(answer: &JoinResponse, key: KeyPair) -> Result<Context> {
    let credentials = Credentials::new(&answer.ca_der, &answer.certificate_der, key).map_err(|error| {
        Failure::new(Exit::Permission, "the cluster's answer is not valid")
            .cause(chain(&error))
            .next("stratavore login again, with a new token")
    })?;
    Ok(Context {
        cluster_id: answer.cluster_id.clone(),
        user: answer.name.clone(),
        endpoints: answer.nodes.iter().map(|node| node.grpc.clone()).collect(),
        ca: credentials.ca_pem(),
        certificate: credentials.certificate_pem(),
        key: credentials.key_pem().to_string(),
    })
}
