//! Updates a command's context when its connection shows that this is due: a certificate is renewed after two thirds of its lifetime,
//! and when the cluster has another CA, that one is trusted from now on (P18). Nothing waits for it, and it is reported only with
//! --debug.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use stratavore_certs::Credentials;
use stratavore_proto::v1::RenewCertificateRequest;
use stratavore_settings::chain;
use stratavore_settings::context::Contexts;

use crate::app::App;
use crate::client::{self, Client};
use crate::context::Target;
use crate::view;

/// The command has done its work; a cluster that is slow now is asked again at the next one.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Renews what the command used, if it is due.
pub(crate) async fn if_due(app: &App) {
    let Some((target, client)) = app.used() else { return };
    let Ok(present) = target.credentials() else { return };
    let other_ca = client.present_ca().filter(|ca| ca != present.ca_der());
    let (what, renewed) = match other_ca {
        Some(ca) => ("CA", present.trusting(&ca).map_err(|error| chain(&error))),
        None if is_old(&present) => ("certificate", renewed(client, &present).await),
        None => return,
    };
    let outcome = renewed.and_then(|renewed| store(target, &renewed));
    if app.globals.debug {
        let text = match outcome {
            Ok(()) => format!("the {what} of context {} was renewed", target.name),
            Err(why) => format!("the {what} of context {} was not renewed: {why}", target.name),
        };
        view::tell(&format!("debug: {}", crate::filter::one_line(&text)));
    }
}

/// Whether the certificate is old enough to renew. An expired one works as well: nodes check the registry.
fn is_old(present: &Credentials) -> bool {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    present.validity().is_ok_and(|validity| validity.renewal_due(now))
}

async fn renewed(client: &Client, present: &Credentials) -> Result<Credentials, String> {
    let csr_der = present.key().csr_der().map_err(|error| chain(&error))?;
    let answer = client
        .read_within(TIMEOUT, "renew the certificate", async |channel| {
            let request = RenewCertificateRequest { csr_der: csr_der.clone().into() };
            client::cluster(channel).renew_certificate(request).await
        })
        .await
        .map_err(|failure| failure.render().trim_end().to_owned())?;
    let renewed = present.renewed(&answer.ca_der, &answer.certificate_der);
    // Only the cluster could have answered; still check that what it sent is for us.
    renewed.map_err(|error| chain(&error)).and_then(|renewed| {
        if renewed.identity() == present.identity() {
            Ok(renewed)
        } else {
            Err("it is for somebody else".into())
        }
    })
}

/// Stores into the context that was read, unless it has been changed since.
fn store(target: &Target, renewed: &Credentials) -> Result<(), String> {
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

    fn stored(target: &Target) -> String {
        Contexts::load(&target.file).unwrap().contexts["c"].certificate.clone()
    }

    #[test]
    fn it_is_due_after_two_thirds_of_a_year_and_ever_after() {
        let dir = tempfile::tempdir().unwrap();
        let ca = Ca::generate(CLUSTER, now() - 500 * DAY_S).unwrap();
        for (days_ago, is_due) in [(0, false), (240, false), (250, true), (360, true), (470, true)] {
            let target = target(dir.path(), &issued(&ca, days_ago));
            assert_eq!(is_old(&target.credentials().unwrap()), is_due, "{days_ago} days old");
        }
    }

    #[test]
    fn a_context_that_somebody_has_changed_meanwhile_stays() {
        let dir = tempfile::tempdir().unwrap();
        let ca = Ca::generate(CLUSTER, now() - 500 * DAY_S).unwrap();
        let (old, fresh) = (issued(&ca, 300), issued(&ca, 0));
        let before = target(dir.path(), &old);
        store(&before, &fresh).unwrap();
        assert_eq!(stored(&before), fresh.certificate_pem());
        let other = issued(&ca, 1);
        target(dir.path(), &other);
        store(&before, &fresh).unwrap();
        assert_eq!(stored(&before), other.certificate_pem());
    }
}
