//! Keeps the user's context up to date after each command.
//!
//! The certificate is renewed after two thirds of its lifetime. The CA can change too: a removed node still has the CA's key,
//! so the cluster switches to a new CA. The context is then updated to trust the new CA (rule P18 in docs/internals/protocol.md).
//! A failed update does not affect the command, and is reported only with `--debug`.

use std::time::Duration;

use stratavore_certs::Credentials;
use stratavore_proto::v1::RenewCertificateRequest;
use stratavore_settings::context::Contexts;
use stratavore_settings::format_error_chain;

use crate::app::App;
use crate::client::{self, Client};
use crate::context::Target;
use crate::view;

/// The timeout is short because the command has already done its work. If the cluster is slow, the next command tries again.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Updates the certificate or the CA of the context that the command used, if that is due.
pub(crate) async fn update_context_if_due(app: &App) {
    // `target` holds the context that the command used, the context's name, and the path of the file that stores the context.
    let Some((target, client)) = app.target_and_client_if_used() else { return };
    let Ok(saved) = target.credentials() else { return };
    // The CA that a node presented when the command connected to it.
    let presented_ca = client.current_ca();
    let new_ca = presented_ca.filter(|ca| ca != saved.ca_der());
    let (renewed_part, renewed) = match new_ca {
        Some(ca) => ("CA", saved.with_trusted_ca(&ca).map_err(|error| format_error_chain(&error))),
        None if is_renewal_due(&saved) => ("certificate", request_renewal(client, &saved).await),
        None => return,
    };
    let outcome = renewed.and_then(|renewed| save_in_context(target, &renewed));
    if app.globals.debug {
        let text = match outcome {
            Ok(()) => format!("the {renewed_part} of context {} was renewed", target.name),
            Err(reason) => format!("the {renewed_part} of context {} was not renewed: {reason}", target.name),
        };
        view::print_message(&format!("debug: {}", crate::filter::one_line(&text)));
    }
}

/// Whether the certificate is old enough to renew. Even an expired certificate can be renewed, because a node checks only that
/// the client's public key is registered, and ignores the certificate's dates.
fn is_renewal_due(saved: &Credentials) -> bool {
    let now = stratavore_settings::clock::unix_s();
    saved.validity().is_ok_and(|validity| validity.renewal_due(now))
}

async fn request_renewal(client: &Client, saved: &Credentials) -> Result<Credentials, String> {
    let csr_der = saved.key().csr_der().map_err(|error| format_error_chain(&error))?;
    // `read_within` makes the call, and gives up after `TIMEOUT`.
    let response = client
        .read_within(TIMEOUT, "renew the certificate", async |channel| {
            let request = RenewCertificateRequest { csr_der: csr_der.clone().into() };
            client::cluster(channel).renew_certificate(request).await
        })
        .await
        .map_err(|failure| failure.render().trim_end().to_owned())?;
    let renewed = saved.with_certificate(&response.ca_der, &response.certificate_der);
    // The response came over an authenticated connection. As a precaution, still check that the new certificate names the same
    // identity as the old one.
    renewed.map_err(|error| format_error_chain(&error)).and_then(|renewed| {
        if renewed.identity() == saved.identity() {
            Ok(renewed)
        } else {
            Err("the new certificate was issued to a different identity".into())
        }
    })
}

/// Writes the new certificate and CA into the context, unless another process has changed the context since it was read.
fn save_in_context(target: &Target, renewed: &Credentials) -> Result<(), String> {
    Contexts::edit(&target.file, |contexts| {
        let context = contexts.contexts.get_mut(&target.name);
        if let Some(context) = context.filter(|context| context.certificate == target.context.certificate) {
            context.certificate = renewed.certificate_pem();
            context.ca = renewed.ca_pem();
        }
        Ok(())
    })
    .map_err(|error| format_error_chain(&error))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use stratavore_certs::{Ca, Identity, KeyPair, Validity};
    use stratavore_settings::context::Context;

    use super::*;

    const CLUSTER: &str = "0123456789abcdef";
    const DAY_S: u64 = 86_400;

    fn now_s() -> u64 {
        stratavore_settings::clock::unix_s()
    }

    fn issue_credentials(ca: &Ca, days_ago: u64) -> Credentials {
        let identity = Identity::User { cluster: CLUSTER.to_owned(), name: "u".to_owned() };
        let key = KeyPair::generate().unwrap();
        let validity = Validity::for_identity(&identity, now_s() - days_ago * DAY_S);
        let certificate = ca.issue(&key.public(), &identity, &[], validity).unwrap();
        Credentials::new(ca.certificate_der(), &certificate, key).unwrap()
    }

    /// Saves a context with these credentials in `dir`, replacing any earlier one.
    fn save_context(dir: &Path, credentials: &Credentials) -> Target {
        let file = dir.join("contexts.yaml");
        let context = Context {
            cluster_id: CLUSTER.to_owned(),
            user: "u".to_owned(),
            endpoints: vec!["127.0.0.1:1".to_owned()],
            ca: credentials.ca_pem(),
            certificate: credentials.certificate_pem(),
            key: credentials.key_pem().to_string(),
        };
        Contexts::edit(&file, |contexts| contexts.put("c", context.clone(), true)).unwrap();
        Target::new("c".to_owned(), file, context)
    }

    fn saved_certificate(target: &Target) -> String {
        Contexts::load(&target.file).unwrap().contexts["c"].certificate.clone()
    }

    #[test]
    fn renewal_is_due_after_two_thirds_of_the_lifetime() {
        let dir = tempfile::tempdir().unwrap();
        let ca = Ca::generate(CLUSTER, now_s() - 500 * DAY_S).unwrap();
        for (days_ago, is_due) in [(0, false), (240, false), (250, true), (360, true), (470, true)] {
            let target = save_context(dir.path(), &issue_credentials(&ca, days_ago));
            assert_eq!(is_renewal_due(&target.credentials().unwrap()), is_due, "{days_ago} days old");
        }
    }

    #[test]
    fn a_context_that_was_changed_meanwhile_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let ca = Ca::generate(CLUSTER, now_s() - 500 * DAY_S).unwrap();
        let (old, fresh) = (issue_credentials(&ca, 300), issue_credentials(&ca, 0));
        let original = save_context(dir.path(), &old);
        save_in_context(&original, &fresh).unwrap();
        assert_eq!(saved_certificate(&original), fresh.certificate_pem());
        let other = issue_credentials(&ca, 1);
        save_context(dir.path(), &other);
        save_in_context(&original, &fresh).unwrap();
        assert_eq!(saved_certificate(&original), other.certificate_pem());
    }
}
