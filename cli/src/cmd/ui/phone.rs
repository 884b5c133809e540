//! `stratavore ui --phone`: creates a one-time login link to the cluster's web page, and prints the link as a QR code for a phone
//! to scan.

use std::process::ExitCode;

use qrcode::render::unicode::Dense1x2;
use qrcode::{EcLevel, QrCode};
use serde::Serialize;
use stratavore_proto::v1::CreateDeviceLinkRequest;

use crate::app::App;
use crate::args::Output;
use crate::errors::{Exit, Failure, OK, Result};
use crate::token::{new_secret, sha256};
use crate::view::json::{self, Object};
use crate::{client, filter, view};

/// The QR code is drawn with white characters on a black background, whatever the terminal's theme. Otherwise a light theme would
/// invert the QR code, and some cameras cannot read an inverted one.
const QR_STYLE: anstyle::Style = anstyle::AnsiColor::BrightWhite
    .on_default()
    .bg_color(Some(anstyle::Color::Ansi(anstyle::AnsiColor::Black)));

#[derive(Debug, Serialize)]
struct DeviceLinkJson {
    id: String,
    url: String,
    expires_at: Option<String>,
}

/// Creates and prints the link. `device_name` is what the phone will be called in the list of the user's devices.
pub(super) async fn run(app: &App, device_name: &str) -> Result<ExitCode> {
    // The secret goes into the link. The request that creates the link carries only the secret's hash.
    let (client, secret) = (app.client()?, new_secret());
    let create_link = async |channel, request_id| {
        let secret_sha256 = sha256(&secret).to_vec().into();
        let request = CreateDeviceLinkRequest { request_id, name: device_name.to_owned(), secret_sha256 };
        client::users(channel).create_device_link(request).await
    };
    // Often only one of the cluster's nodes is configured to serve the web page, and the others answer `web_off`. After that
    // answer, disconnect, so that the client connects to the next node. `remaining_endpoints` is used only as a counter, so
    // that there is at most one attempt for each node.
    let mut remaining_endpoints = app.target()?.endpoints.iter().skip(1);
    let answer = loop {
        // With `None`, the client generates the request id.
        match client.mutate("create a login link for the phone", None, &create_link).await {
            Err(failure) if failure.reason() == "web_off" && remaining_endpoints.next().is_some() => {
                client.disconnect()
            }
            answer => break answer?,
        }
    };
    let (url, link) =
        (format!("{}/#login={secret}", filter::one_line(&answer.url)), answer.link.unwrap_or_default());
    if app.output() == Output::Json {
        let expires_at = view::time::format_rfc3339(link.expires_at_unix_ms);
        json::print(&Object::new("DeviceLink", DeviceLinkJson { id: link.id, url, expires_at }))?;
        return OK;
    }
    let code = QrCode::with_error_correction_level(&url, EcLevel::L).map_err(|error| {
        Failure::new(Exit::Generic, "cannot draw the link as a QR code")
            .cause(error.to_string())
            .advise("run the command with `-o json` to get the link as text")
    })?;
    // By default the renderer prints a block character for each dark square of the QR code. `QR_STYLE` makes those characters
    // white, so swap dark and light.
    let picture = code.render::<Dense1x2>().dark_color(Dense1x2::Light).light_color(Dense1x2::Dark).build();
    let lines: Vec<_> = picture.lines().map(|line| format!("{QR_STYLE}{line}{QR_STYLE:#}")).collect();
    view::print(&format!("{}\n{url}\n", lines.join("\n")))?;
    // Both times come from the cluster, so this machine's clock does not matter.
    let minutes = link.expires_at_unix_ms.saturating_sub(link.created_at_unix_ms) / 60_000;
    view::print_message(&format!(
        "scan the QR code within {minutes} minutes: it logs one browser in with your permissions. To list or remove \
         logged-in browsers, run `stratavore users devices`"
    ));
    OK
}
