//! Keeps the user's context (saved login) up to date after each command. The certificate is renewed after two thirds of its
//! lifetime. If the cluster has switched to a new CA, which it does when a node is removed, the context trusts that CA from now
//! on (rule P18 in docs/protocol.md). A failure does not affect the command, and is reported only with `--debug`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use stratavore_certs::Credentials;
use stratavore_proto::v1::RenewCertificateRequest;
use stratavore_settings::chain;
use stratavore_settings::context::Contexts;

use crate::app::App;
use crate::client::{self, Client};
use crate::context::Target;
use crate::view;

/// The timeout is short because the command has already done its work. If the cluster is slow, the next command tries again.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Updates the certificate or the CA of the context that the command used, if that is due.
pub(crate) async fn if_due(app: &App) {
    // `target` is the context that the command used, with its name and the file that it is saved in.
    let Some((target, client)) = app.target_and_client_if_used() else { return };
    let Ok(current) = target.credentials() else { return };
    let new_ca = client.current_ca().filter(|ca| ca != current.ca_der());
    // `chain` formats an error together with its causes.
    let (what, renewed) = match new_ca {
        Some(ca) => ("CA", current.trusting(&ca).map_err(|error| chain(&error))),
        None if is_renewal_due(&current) => ("certificate", request_renewal(client, &current).await),
        None => return,
    };
    let outcome = renewed.and_then(|renewed| save_in_context(target, &renewed));
    if app.globals.debug {
        let text = match outcome {
            Ok(()) => format!("the {what} of context {} was renewed", target.name),
            Err(why) => format!("the {what} of context {} was not renewed: {why}", target.name),
        };
        view::print_message(&format!("debug: {}", crate::filter::one_line(&text)));
    }
}

/// Whether the certificate is old enough to renew. Even an expired one can be renewed, because nodes admit a key by their list of
/// registered keys and not by the certificate's dates.
fn is_renewal_due(current: &Credentials) -> bool {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    current.validity().is_ok_and(|validity| validity.renewal_due(now))
}

async fn request_renewal(client: &Client, current: &Credentials) -> Result<Credentials, String> {
    let csr_der = current.key().csr_der().map_err(|error| chain(&error))?;
    let answer = client
        .read_within(TIMEOUT, "renew the certificate", async |channel| {
            let request = RenewCertificateRequest { csr_der: csr_der.clone().into() };
            client::cluster(channel).renew_certificate(request).await
        })
        .await
        .map_err(|failure| failure.render().trim_end().to_owned())?;
    let renewed = current.renewed(&answer.ca_der, &answer.certificate_der);
    // Only the cluster could have answered, but still check that the new certificate names the same identity.
    renewed.map_err(|error| chain(&error)).and_then(|renewed| {
        if renewed.identity() == current.identity() {
            Ok(renewed)
        } else {
            Err("it was issued to a different identity".into())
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
    .map_err(|error| chain(&error))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use stratavore_certs::{Ca, Identity, KeyPair, Validity};
    use stratavore_settings::context::Context;

    use super::*;

    const CLUSTER: &str = "0123456789abcdef";
    const DAY_S: u64 = 86_400;

    fn now() -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
    }

    fn issued(ca: &Ca, days_ago: u64) -> Credentials {
        let identity = Identity::User { cluster: CLUSTER.to_owned(), name: "u".to_owned() };
        let key = KeyPair::generate().unwrap();
        let validity = Validity::for_identity(&identity, now() - days_ago * DAY_S);
        let certificate = ca.issue(&key.public(), &identity, &[], validity).unwrap();
        Credentials::new(ca.certificate_der(), &certificate, key).unwrap()
    }

    /// Saves a context with these credentials in `dir`, replacing any earlier one.
    fn target(dir: &Path, credentials: &Credentials) -> Target {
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
    fn renewal_is_due_from_two_thirds_of_the_lifetime_on() {
        let dir = tempfile::tempdir().unwrap();
        let ca = Ca::generate(CLUSTER, now() - 500 * DAY_S).unwrap();
        for (days_ago, is_due) in [(0, false), (240, false), (250, true), (360, true), (470, true)] {
            let target = target(dir.path(), &issued(&ca, days_ago));
            assert_eq!(is_renewal_due(&target.credentials().unwrap()), is_due, "{days_ago} days old");
        }
    }

    #[test]
    fn a_context_that_was_changed_meanwhile_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let ca = Ca::generate(CLUSTER, now() - 500 * DAY_S).unwrap();
        let (old, fresh) = (issued(&ca, 300), issued(&ca, 0));
        let before = target(dir.path(), &old);
        save_in_context(&before, &fresh).unwrap();
        assert_eq!(saved_certificate(&before), fresh.certificate_pem());
        let other = issued(&ca, 1);
        target(dir.path(), &other);
        save_in_context(&before, &fresh).unwrap();
        assert_eq!(saved_certificate(&before), other.certificate_pem());
    }
}
