//! Brings the images that messages name from the store into the coding agent's home.

use std::io::Write;

use stratavore_adapter::images;
use stratavore_journal::publishing::image_extension;
use stratavore_journal::{names, remote};
use tracing::warn;

use super::owner::Access;
use super::{Error, GatewayClient, SessionDir, run_blocking};

/// A missing image does not hold its message back. The driver tells the model and the person of it.
pub(super) async fn fetch_all(gateway: &GatewayClient, dir: &SessionDir, text: &str) {
    for name in Vec::from_iter(images::names_in(text).take(images::COUNT_MAX)) {
        if let Err(error) = Box::pin(fetch(gateway, dir.clone(), name)).await {
            warn!(session = gateway.session, %error, "an image of a message is missing");
        }
    }
}

async fn fetch(gateway: &GatewayClient, dir: SessionDir, name: &str) -> Result<(), Error> {
    // A provider would refuse this and every later request of the conversation.
    let is_as_named =
        |content: &Vec<u8>| image_extension(content).is_some_and(|ending| name.ends_with(ending));
    let content = remote::get_all(gateway, &names::image(name)).await?.pop().filter(is_as_named);
    let content = content.ok_or_else(|| Error::Failed("the store has no such image".into()))?;
    let path = images::path(&dir.coding_agent_home(), name);
    run_blocking(move || {
        let partial = path.with_extension("new");
        dir.owner.open(&partial, Access::Replace)?.write_all(&content)?;
        dir.owner.rename(partial, path)
    })
    .await
}
