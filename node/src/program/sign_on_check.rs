//! The part of `--config-check` that asks the provider of single sign-on.

use stratavore_signon::Provider;

use crate::config::Config;
use crate::exit::{Code, Failure};
use crate::gate::Gate;

/// Reads the provider's public metadata, which changes nothing there. Returns a line for the report, if there is a provider.
pub(super) async fn check_provider(config: &Config) -> Result<Option<String>, Failure> {
    let Some(registration) = config.sign_on.registration(&config.web) else { return Ok(None) };
    let report = format!(
        "sign-on: only a sign-in tries the client's id and secret, and the return address {}\n",
        registration.redirect_url
    );
    Gate::without_cluster().permit().map_err(|shut| Failure::generic("cannot ask the provider", &shut))?;
    Box::pin(Provider::discover(registration)).await.map_err(|error| {
        Failure::from_message(Code::Usage, format!("nobody could sign in: {error}"), "check sign_on.issuer")
    })?;
    Ok(Some(report))
}
