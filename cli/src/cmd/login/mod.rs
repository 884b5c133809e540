//! The `login` command. A *join token* is a single-use secret that an administrator creates. The command *redeems* such a token:
//! it sends the token to the cluster and gets a user certificate. It saves the result as a context.
//!
//! The command generates the user's private key, and writes it to disk before it sends the token. If the reply is lost, a
//! repeated login uses the same key. The cluster recognises that key and repeats its reply, although the token is used up.

mod sign_on;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use stratavore_certs::{Credentials, JoinToken, KeyPair, Role, tls};
use stratavore_join::login::Certificate;
use stratavore_proto::v1::join_service_client::JoinServiceClient;
use stratavore_proto::v1::{JoinRequest, JoinResponse};
use stratavore_settings::context::{Context, Contexts};
use stratavore_settings::format_error_chain;

use crate::app::App;
use crate::client::{Client, Dialer};
use crate::context::{check_endpoint, contexts_file};
use crate::errors::{Exit, Failure, OK, Result};
use crate::view;

const TOKEN_VARIABLE: &str = "STRATAVORE_TOKEN";

/// The longest user name that a cluster accepts.
const NAME_CHARS_MAX: usize = 63;

#[derive(Debug, Clone, Args)]
pub(crate) struct LoginArgs {
    /// Address of the cluster's web page, for single sign-on.
    #[arg(conflicts_with_all = ["server", "token_file", "user"])]
    pub(crate) url: Option<String>,
    /// Show a code instead of opening a browser.
    #[arg(long, conflicts_with = "server")]
    pub(crate) no_open: bool,
    /// Address at which any node accepts a token; the port is 50054 by default.
    #[arg(long, required_unless_present = "url", value_name = "HOST:PORT", value_delimiter = ',')]
    pub(crate) server: Vec<String>,
    /// File with the token; `-` reads standard input. By default the token is read from $STRATAVORE_TOKEN.
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// Name of the context to write; by default the first 8 digits of the cluster's id.
    #[arg(long, value_name = "CONTEXT")]
    pub(crate) name: Option<String>,
    /// User name to ask for; by default $USER. If $USER is taken, the cluster picks a name.
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Replace the context if one with the same name exists.
    #[arg(long)]
    pub(crate) replace: bool,
}

/// Redeems the token and writes the context.
///
/// # Errors
/// Fails when the token is invalid, when the context already exists and `--replace` is not given, or when the cluster refuses the
/// login.
pub(crate) async fn run(app: &App, mut args: LoginArgs) -> Result<ExitCode> {
    if let Some(url) = &args.url {
        return Box::pin(sign_on::run(app, url, &args)).await;
    }
    for server in &mut args.server {
        *server = stratavore_join::with_default_port(server, stratavore_join::PORT);
        check_endpoint(server).map_err(|failure| {
            failure.cause("write a server as HOST or HOST:PORT").advise("give --server HOST:50054")
        })?;
    }
    let token = read_token(&args)?;
    let contexts_path = contexts_file(&app.globals)?;
    // The cluster prefix is the first 8 digits of the cluster's id.
    let name = args.name.clone().unwrap_or_else(|| token.cluster_prefix().to_owned());
    refuse_overwrite(&contexts_path, &name, args.replace)?;
    let key_file = temporary_key_path(&contexts_path, &token);
    create_private_dir(key_file.parent())?;
    let key = KeyPair::load_or_generate(&key_file).map_err(|error| {
        Failure::new(Exit::Generic, "cannot load or create a key")
            .cause(format_error_chain(&error))
            .advise("check the directory's permissions")
    })?;
    let response = match redeem(app, &args, &token, &key).await {
        Ok(response) => response,
        Err(failure) => {
            // Keep the key only if the reply might have been lost. After any other failure, a repeated login does not need it.
            if matches!(failure.exit_status(), Exit::Unreachable | Exit::Timeout) {
                let file = key_file.display();
                view::print_message(&format!("the new private key stays in {file}, for the next attempt"));
            } else {
                std::fs::remove_file(&key_file).ok();
            }
            return Err(failure);
        }
    };
    let certificate = Certificate {
        cluster_id: response.cluster_id,
        user: response.name,
        endpoints: response.nodes.into_iter().map(|node| node.grpc).collect(),
        ca_der: response.ca_der.into(),
        certificate_der: response.certificate_der.into(),
        warning: None,
    };
    let mut context = context_from_response(certificate, key)?;
    context.endpoints = crate::endpoints::after_login(&context, &args.server).await;
    save_context(&contexts_path, &name, context)?;
    // The key is in the context now; a leftover file would only be a second copy of it.
    std::fs::remove_file(&key_file).ok();
    OK
}

fn save_context(contexts_path: &Path, name: &str, context: Context) -> Result<()> {
    let message = format!("logged in to cluster {} as {} (context {name})", context.cluster_id, context.user);
    let make_current = true;
    let saved = Contexts::edit(contexts_path, |contexts| contexts.put(name, context, make_current));
    saved.map_err(|error| {
        Failure::new(Exit::Generic, "cannot write the context").cause(format_error_chain(&error))
    })?;
    view::print_message(&message);
    view::print_message(&format!("its private key is in {}", contexts_path.display()));
    view::print_message("next: stratavore status");
    Ok(())
}

fn read_token(args: &LoginArgs) -> Result<JoinToken> {
    let token = match (&args.token_file, std::env::var(TOKEN_VARIABLE)) {
        (Some(file), _) => JoinToken::read(file).map_err(|error| format_error_chain(&error)),
        (None, Ok(text)) if !text.is_empty() => JoinToken::find(&text).map_err(|error| error.to_string()),
        (None, _) => Err(format!("neither --token-file nor {TOKEN_VARIABLE} is given")),
    };
    let token = token.map_err(|why| {
        Failure::usage("there is no token to log in with").cause(why).advise(
            "ask an administrator to run `stratavore token create --role user`, then pass the token with --token-file FILE",
        )
    })?;
    if token.role() != Role::User {
        return Err(Failure::usage(format!("this token is for a {}, not for a person", token.role()))
            .cause("a token is for one role: node, host or user")
            .advise("ask an administrator to run `stratavore token create --role user`"));
    }
    Ok(token)
}

fn load_contexts(file: &Path) -> Result<Contexts> {
    Contexts::load(file).map_err(|error| {
        Failure::new(Exit::Generic, "cannot read the contexts").cause(format_error_chain(&error))
    })
}

fn refuse_overwrite(file: &Path, name: &str, replace: bool) -> Result<()> {
    if load_contexts(file)?.contexts.contains_key(name) && !replace {
        return Err(Failure::new(Exit::Conflict, format!("context {name} already exists"))
            .cause("nothing was sent; the token is still good")
            .advise(format!("repeat with --name OTHER, or with --replace to overwrite {name}")));
    }
    Ok(())
}

/// The path of the temporary key file. It is next to the contexts file and is named after the token's id, which is not secret.
fn temporary_key_path(contexts_path: &Path, token: &JoinToken) -> PathBuf {
    contexts_path.with_file_name(format!("login-{}.key", token.id()))
}

/// Creates the configuration directory with mode 0700. It does not exist yet at a user's first login.
fn create_private_dir(dir: Option<&Path>) -> Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    let Some(dir) = dir.filter(|dir| !dir.as_os_str().is_empty()) else { return Ok(()) };
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(|error| {
        Failure::new(Exit::Generic, format!("cannot make {}", dir.display()))
            .cause(error.to_string())
            .advise("check its permissions, or set XDG_CONFIG_HOME")
    })
}

/// Sends the token and the public key to the cluster, which answers with a certificate.
async fn redeem(app: &App, args: &LoginArgs, token: &JoinToken, key: &KeyPair) -> Result<JoinResponse> {
    let preparation_failure =
        |cause: String| Failure::new(Exit::Generic, "cannot prepare the login").cause(cause);
    // The token contains a *pin*: a hash of the public key of the cluster's CA. This machine does not have the CA's certificate
    // yet, so it verifies the server with the pin.
    let tls = tls::join_client_config(token.pin(), token.cluster_prefix())
        .map_err(|error| preparation_failure(format_error_chain(&error)))?;
    let request = stratavore_join::request(token, key)
        .map_err(|error| preparation_failure(format_error_chain(&error)))?;
    let client = Client::new(Dialer::new(args.server.clone(), tls), app.globals.timeout, app.globals.debug);
    // The join port has no status.
    client.accept_any_release();
    let wanted_name = args.user.clone().unwrap_or_else(default_user_name);
    let join_as = async |name: &str| {
        // `Client::read` is meant for calls that change nothing, and so it retries them. Retrying is safe here too, because
        // redeeming the token twice with the same key has the effect of redeeming it once.
        client
            .read("log in", async |channel| {
                let request = JoinRequest { name: name.to_owned(), ..request.clone() };
                JoinServiceClient::new(channel).join(request).await
            })
            .await
    };
    match join_as(&wanted_name).await {
        // The default name is taken. Try again with an empty name, which lets the cluster pick an unused one.
        Err(failure) if failure.reason() == "name_taken" && args.user.is_none() => join_as("").await,
        other => other,
    }
}

/// Converts `$USER` into a valid user name for the cluster.
fn default_user_name() -> String {
    let name = std::env::var("USER").unwrap_or_default().to_ascii_lowercase();
    let name: String = name.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    name.trim_matches('-').chars().take(NAME_CHARS_MAX).collect()
}

fn context_from_response(response: Certificate, key: KeyPair) -> Result<Context> {
    let credentials =
        Credentials::new(&response.ca_der, &response.certificate_der, key).map_err(|error| {
            Failure::new(Exit::Permission, "the cluster's answer is not valid")
                .cause(format_error_chain(&error))
                .advise("run `stratavore login` again, with a new token")
        })?;
    Ok(Context {
        cluster_id: response.cluster_id,
        user: response.user,
        endpoints: response.endpoints,
        ca: credentials.ca_pem(),
        certificate: credentials.certificate_pem(),
        key: credentials.key_pem().to_string(),
    })
}
