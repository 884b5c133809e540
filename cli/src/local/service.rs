//! The systemd user service that starts the local cluster again after a reboot.

use std::path::Path;
use std::process::Command;

use stratavore_settings::{dirs, write};

use super::Layout;
use crate::errors::{Exit, Failure, Result};
use crate::session::failed_to;
use crate::view;

const UNIT: &str = "stratavore-local.service";
/// Exists from `up` until `down`, so that a cluster that was stopped on purpose stays down.
const WANTED_FILE: &str = "wanted";
/// A service does not get the variables of a login shell. These decide what the cluster finds and reaches.
const VARIABLES: [&str; 13] = [
    "PATH",
    "XDG_CONFIG_HOME",
    "XDG_STATE_HOME",
    "HTTPS_PROXY",
    "https_proxy",
    "HTTP_PROXY",
    "http_proxy",
    "NO_PROXY",
    "no_proxy",
    "NODE_EXTRA_CA_CERTS",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "GIT_SSL_CAINFO",
];

/// On a full disk the cluster must still start, so an error is only a warning.
pub(crate) fn mark_wanted(layout: &Layout) {
    let path = layout.root().join(WANTED_FILE);
    if let Err(error) = std::fs::write(&path, "") {
        view::print_message(&format!(
            "warning: cannot write {} ({error}), so no service starts this cluster after a reboot; fix that and run `stratavore up` again",
            path.display()
        ));
    }
}

pub(crate) fn mark_unwanted(layout: &Layout) {
    std::fs::remove_file(layout.root().join(WANTED_FILE)).ok();
}

pub(crate) fn install(layout: &Layout) -> Result<()> {
    let dir = dirs::config_dir()
        .map_err(failed_to("find your configuration directory"))?
        .with_file_name("systemd")
        .join("user");
    let path = dir.join(UNIT);
    let variables =
        VARIABLES.into_iter().filter_map(|name| Some((name.to_owned(), std::env::var(name).ok()?)));
    let text =
        unit(&std::env::current_exe()?, layout.root(), variables.chain(super::changed_settings::overrides()));
    std::fs::create_dir_all(&dir)
        .and_then(|()| write::replace_private(&path, text.as_bytes()))
        .map_err(failed_to(format!("write {}", path.display())))?;
    run("systemctl", &["--user", "enable", UNIT]).map_err(|cause| {
        Failure::new(Exit::Generic, "the cluster is up, but its service cannot be enabled")
            .cause(cause)
            .advise("without systemd, run `stratavore up` at boot, for example from an @reboot line in your crontab")
    })?;
    view::print_message(&format!(
        "installed {}; `systemctl --user disable {UNIT}` turns it off",
        path.display()
    ));
    if let Err(cause) = run("loginctl", &["--no-ask-password", "enable-linger"]) {
        view::print_message(&format!(
            "warning: after a reboot the cluster starts only when you log in ({cause}); to change that, run `sudo loginctl enable-linger $USER`"
        ));
    }
    Ok(())
}

fn run(program: &str, arguments: &[&str]) -> std::result::Result<(), String> {
    let output =
        Command::new(program).args(arguments).output().map_err(|error| format!("{program}: {error}"))?;
    output
        .status
        .success()
        .then_some(())
        .ok_or_else(|| String::from_utf8_lossy(&output.stderr).trim().replace('\n', " "))
}

/// There is no `ExecStop`, because `down` would end the tasks. The `-` keeps a cluster that is slow to start from being killed.
fn unit(program: &Path, state: &Path, variables: impl Iterator<Item = (String, String)>) -> String {
    let escape =
        |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n").replace('%', "%%");
    let environment = String::from_iter(
        variables.map(|(name, value)| format!("Environment=\"{name}={}\"\n", escape(&value))),
    );
    format!(
        "[Unit]\nDescription=Stratavore local cluster\nConditionPathExists={}\n\n\
         [Service]\nType=oneshot\nRemainAfterExit=yes\nDelegate=yes\nOOMPolicy=continue\n{environment}\
         ExecStart=-\"{}\" up --keep-context\n\n[Install]\nWantedBy=default.target\n",
        state.join(WANTED_FILE).to_string_lossy().replace('%', "%%"),
        escape(&program.to_string_lossy()),
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn paths_and_values_stay_text() {
        let variables = [("PATH".to_owned(), "/a \"b\"\n%h".to_owned())];
        let unit = super::unit("/my bin/stratavore".as_ref(), "/100%".as_ref(), variables.into_iter());
        for line in [
            r#"Environment="PATH=/a \"b\"\n%%h""#,
            r#"ExecStart=-"/my bin/stratavore" up --keep-context"#,
            "ConditionPathExists=/100%%/wanted",
        ] {
            assert!(unit.lines().any(|found| found == line), "{unit}");
        }
    }
}
