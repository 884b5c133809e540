//! `stratavore ui --phone`: creates a one-time link that logs a phone's browser in to the cluster's web page, and prints it as a QR code.

use std::process::ExitCode;

use qrcode::render::unicode::Dense1x2;
use qrcode::{EcLevel, QrCode};
use stratavore_proto::v1::CreateDeviceLinkRequest;

use crate::app::App;
use crate::args::Output;
use crate::cmd::OK;
use crate::errors::{Exit, Failure, Result};
use crate::token::{new_secret, sha256};
use crate::view::json::{self, Object};
use crate::{client, filter, view};

/// The code is drawn white on black regardless of the terminal's theme, because some cameras cannot read an inverted code.
const COLOURS: anstyle::Style = anstyle::AnsiColor::BrightWhite
    .on_default()
    .bg_color(Some(anstyle::Color::Ansi(anstyle::AnsiColor::Black)));

/// `name` is what the phone will be called in the list of the user's devices.
pub(super) async fn run(app: &App, name: &str) -> Result<ExitCode> {
    let (client, secret) = (app.client()?, new_secret());
    let call = async |channel, request_id| {
        let secret_sha256 = sha256(&secret).to_vec().into();
        let request = CreateDeviceLinkRequest { request_id, name: name.to_owned(), secret_sha256 };
        client::users(channel).create_device_link(request).await
    };
    // Often only one node has the `web` section in its configuration. If this node has none, disconnect and try the next.
    let mut others = app.target()?.endpoints.iter().skip(1);
    let answer = loop {
        match client.mutate("admit a telephone", None, &call).await {
            Err(failure) if failure.reason() == "web_off" && others.next().is_some() => client.disconnect(),
            answer => break answer?,
        }
    };
    let (url, link) =
        (format!("{}/#login={secret}", filter::one_line(&answer.url)), answer.link.unwrap_or_default());
    if app.output() == Output::Json {
        let expires_at = view::time::rfc3339(link.expires_at_unix_ms);
        json::print(&Object::new(
            "DeviceLink",
            serde_json::json!({"id": link.id, "url": url, "expires_at": expires_at}),
        ))?;
        return OK;
    }
    let code = QrCode::with_error_correction_level(&url, EcLevel::L).map_err(|error| {
        Failure::new(Exit::Generic, "cannot draw the link").cause(error.to_string()).next("use -o json")
    })?;
    // The terminal draws blocks in white here, so the code's light modules must be the blocks.
    let picture = code.render::<Dense1x2>().dark_color(Dense1x2::Light).light_color(Dense1x2::Dark).build();
    let lines: Vec<_> = picture.lines().map(|line| format!("{COLOURS}{line}{COLOURS:#}")).collect();
    view::print(&format!("{}\n{url}\n", lines.join("\n")))?;
    view::print_message(
        "scan it within 5 minutes: it admits one browser with your roles. `stratavore users devices` lists and removes them",
    );
    OK
}
