//! Finds the addresses at which this machine reaches the nodes. Behind address translation, they differ from the advertised ones.

use std::sync::Arc;

use futures::future::join_all;
use stratavore_certs::{Credentials, tls};
use stratavore_cli::destination::without_port;
use stratavore_join::translated_addresses;
use stratavore_settings::context::Context;

use crate::client::Dialer;
use crate::view;

/// Those of `candidates` at which a node of the context's cluster completes a handshake.
pub(crate) async fn answering(context: &Context, candidates: &[String]) -> Vec<String> {
    let credentials = Credentials::from_pem(&context.ca, &context.certificate, &context.key).ok();
    // The first request reports unusable credentials.
    let Some(tls) = credentials.and_then(|credentials| tls::grpc_client(&credentials).ok()) else {
        return Vec::new();
    };
    let attempts = candidates.iter().map(async |candidate| {
        let dialer = Dialer::new(vec![candidate.clone()], Arc::clone(&tls));
        dialer.dial(0).await.is_ok().then(|| candidate.clone())
    });
    join_all(attempts).await.into_iter().flatten().collect()
}

/// The endpoints to store for a login that went through `servers`. `context` has the advertised ones.
pub(crate) async fn after_login(context: &Context, servers: &[String]) -> Vec<String> {
    let advertised = context.endpoints.clone();
    let translated = translated_addresses(servers, &advertised);
    if translated.is_empty() {
        return advertised;
    }
    let candidates: Vec<String> = advertised.iter().cloned().chain(translated).collect();
    let found = answering(context, &candidates).await;
    if found.is_empty() {
        view::print_message(&format!(
            "warning: no node answers at {}; open that port to this machine",
            candidates.join(" or ")
        ));
        return candidates;
    }
    if found.iter().any(|endpoint| advertised.contains(endpoint)) {
        return advertised;
    }
    view::print_message(&format!(
        "the nodes' own addresses do not answer here, so this login uses {}",
        found.join(", ")
    ));
    found
}

/// The addresses to join at: the advertised ones, and then those by which a login with `endpoints` reaches the nodes instead.
pub(crate) fn join_servers(advertised: &[String], endpoints: &[String]) -> Vec<String> {
    let is_used =
        |address: &String| endpoints.iter().any(|endpoint| without_port(endpoint) == without_port(address));
    let mut servers = advertised.to_vec();
    if !advertised.iter().all(is_used) {
        servers.extend(translated_addresses(endpoints, advertised));
    }
    servers
}
