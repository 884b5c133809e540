//! Webhooks and e-mail over TLS, to servers whose certificates come from a private CA.

use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::receivers::{MailServer, TlsProxy, Webhook};
use stratavore_chaos::services::Authority;
use stratavore_chaos::spawned::Spawned;

use super::{await_channel, fails, words};

fn restart_node_trusting(farm: &mut LocalFarm, authority: &Authority) {
    farm.kill_node();
    let mut command = farm.node_command(0, "run");
    command.env("SSL_CERT_FILE", authority.path("ca.crt"));
    farm.nodes[0].process = Some(Spawned::start("node", &mut command, &farm.path("logs/node.log")));
    farm.await_node();
}

fn add_channel(farm: &LocalFarm, name: &str, url: &str) {
    let service =
        if url.starts_with("smtp") { "email --to you@example.invalid --login farm" } else { "webhook" };
    let line = format!("notify add {service} --name {name} --url {url} --events project.created");
    farm.cli_with_input(&words(&line), MailServer::PASSWORD).ok();
}

#[test]
fn messages_wait_until_the_node_trusts_the_private_ca_and_then_arrive() {
    let (mut farm, authority) = (Plan::default().agents(0).start(), Authority::create());
    let (webhook, smtps, starttls) = (Webhook::start(), MailServer::start(), MailServer::start());
    let channels = [
        ("https", format!("https://127.0.0.1:{}/hook", TlsProxy::implicit(&authority, &webhook.url).port)),
        ("smtps", format!("smtps://127.0.0.1:{}", TlsProxy::implicit(&authority, &smtps.url).port)),
        ("starttls", format!("smtp://127.0.0.1:{}", TlsProxy::starttls(&authority, &starttls.url).port)),
    ];
    channels.iter().for_each(|(name, url)| add_channel(&farm, name, url));
    farm.project("delayed");
    for (name, _) in &channels {
        await_channel(&farm, name, |channel| fails(channel, "failure", "its CA is unknown"));
        farm.cli(&["notify", "test", name]).refused(1, &["does not trust the server's certificate"]);
    }
    assert!(webhook.requests().is_empty() && smtps.mails().is_empty() && starttls.mails().is_empty());

    restart_node_trusting(&mut farm, &authority);
    webhook.accepted("delayed");
    smtps.accepted("delayed");
    starttls.accepted("delayed");
    for (name, url) in &channels {
        await_channel(&farm, name, |channel| channel["state"] == "ok");
        // The certificate names only the address.
        let by_name = format!("{name}-by-name");
        add_channel(&farm, &by_name, &url.replace("127.0.0.1", "localhost"));
        farm.cli(&["notify", "test", &by_name]).refused(1, &["another host name"]);
    }
}

#[test]
fn no_mail_goes_to_a_server_without_starttls_unless_the_url_allows_it() {
    let (farm, mail) = (Plan::default().agents(0).start(), MailServer::start());
    add_channel(&farm, "strict", mail.url.trim_end_matches("?tls=none"));
    farm.cli(&words("notify test strict")).refused(1, &["offers no starttls"]);
    assert!(mail.mails().is_empty());
    add_channel(&farm, "plain", &mail.url);
    farm.cli(&words("notify test plain")).ok();
    assert_eq!(mail.mails().len(), 1);
}
