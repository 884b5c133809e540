//! Opens a link in the person's browser.

use std::process::{Command, Stdio};

use crate::view;

/// Returns false if there is no graphical display. `xdg-open` would then start a text browser in this terminal.
pub(crate) fn open(link: &str) -> bool {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let program = match cfg!(target_os = "macos") {
        true => "open",
        false if is_set("DISPLAY") || is_set("WAYLAND_DISPLAY") => "xdg-open",
        false => return false,
    };
    let mut command = Command::new(program);
    command.arg(link).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    // The browser gets its own process group, so that Ctrl-C in this terminal does not end it.
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    let run_opener = move || {
        if !command.status().is_ok_and(|status| status.success()) {
            view::print_message(&format!("{program} could not open a browser: open the link yourself"));
        }
    };
    std::thread::Builder::new().spawn(run_opener).is_ok()
}
