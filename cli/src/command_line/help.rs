//! Lays out the help: commands and options stand under headings, with the daily ones first, and `-h` fits one screen.

use std::fmt::Write;

use clap::Command;
use clap::builder::StyledStr;

/// The headings of the options that are not needed every day. `-h` leaves out every option that has a heading.
pub(crate) mod heading {
    pub(crate) const SESSION: &str = "Session options";
    pub(crate) const SANDBOX: &str = "Sandbox options";
    pub(crate) const PROCESS: &str = "Process options";
    pub(crate) const PLACEMENT: &str = "Placement options";
    pub(crate) const DELIVERY: &str = "Delivery options";
    pub(crate) const QUEUE: &str = "Queue and schedule options";
    pub(crate) const STEERING: &str = "Steering options";
    pub(crate) const CI: &str = "CI options";
    pub(crate) const PULL_REQUEST: &str = "Pull request options";
}

/// Every visible command, under its heading. clap itself has only one heading for commands.
const GROUPS: [(&str, &[&str]); 8] = [
    (
        "Daily",
        &[
            "init", "run", "pull", "push", "sessions", "inbox", "launch", "attach", "resume", "kill", "top",
            "ui",
        ],
    ),
    ("Session", &["pr", "preview", "send", "fork", "move", "rewind", "salvage", "exec", "forward", "cp"]),
    (
        "Runner",
        &["runners", "describe", "explain", "screen", "logs", "pause", "unpause", "restart", "wait", "watch"],
    ),
    (
        "Project",
        &[
            "new",
            "projects",
            "forge",
            "outcomes",
            "secrets",
            "providers",
            "profiles",
            "schedules",
            "environments",
            "quotas",
            "resources",
        ],
    ),
    ("Spending", &["budget", "tokens", "prices", "limits"]),
    ("Monitoring", &["status", "doctor", "notify", "events", "history", "audit", "health", "test"]),
    ("Cluster", &["up", "down", "hosts", "pools", "cluster", "token", "users", "login", "context"]),
    ("Other", &["mcp", "acp", "completion", "version", "help"]),
];

/// `-h` or `--help`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Length {
    Short,
    Long,
}

/// The help of a command that has been built.
pub(crate) fn render(mut command: Command, length: Length) -> StyledStr {
    let is_root = command.get_name() == "stratavore" && command.has_subcommands();
    if length == Length::Short {
        let name = command.get_bin_name().unwrap_or_else(|| command.get_name()).to_owned();
        let mut notes = command.get_after_help().map(|notes| format!("{notes}\n\n")).unwrap_or_default();
        notes += &format!(
            "`{name} --help` shows all {}.",
            if is_root { "commands and options" } else { "options" }
        );
        command = command
            .after_help(notes)
            .mut_args(|arg| if arg.get_help_heading().is_some() { arg.hide(true) } else { arg });
    }
    if is_root {
        let list = command_list(&command, length);
        let list = list.trim_end();
        let options = if length == Length::Long { "\n\n{all-args}" } else { "" };
        let template =
            format!("{{about-with-newline}}\n{{usage-heading}} {{usage}}\n{list}{options}{{after-help}}");
        // Hiding the commands takes them out of the usage line too.
        command = command
            .override_usage("stratavore [OPTIONS] <COMMAND|PROJECT>")
            .mut_subcommands(|command| command.hide(true))
            .help_template(template);
    }
    // The long layout takes three lines for each option, so it is used only where it has more to say.
    let has_more = command.get_long_about().is_some()
        || command.get_after_long_help().is_some()
        || command.get_arguments().any(|arg| arg.get_long_help().is_some());
    if length == Length::Long && has_more { command.render_long_help() } else { command.render_help() }
}

/// The commands by group. The short form describes the daily ones, and only names the others.
fn command_list(root: &Command, length: Length) -> String {
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let mut list = String::new();
    for (at, (group, names)) in GROUPS.iter().enumerate() {
        if length == Length::Short && at > 0 {
            let title = if at == 1 { format!("\n{header}More commands:{header:#}\n") } else { String::new() };
            writeln!(list, "{title}  {group:<12}{literal}{}{literal:#}", names.join(", ")).ok();
            continue;
        }
        writeln!(list, "\n{header}{group} commands:{header:#}").ok();
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let aliases: String =
                command.get_visible_aliases().map(|alias| format!(" [alias: {alias}]")).collect();
            writeln!(list, "  {literal}{:<14}{literal:#}{about}{aliases}", command.get_name()).ok();
        }
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;

    fn root() -> Command {
        let mut root = crate::command_line::clap_command();
        root.build();
        root
    }

    #[test]
    fn every_command_is_in_one_group() {
        let root = root();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut commands: Vec<_> = visible.map(Command::get_name).collect();
        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }

    #[test]
    fn the_short_help_of_every_command_fits_one_screen() {
        let mut pending = vec![root()];
        while let Some(command) = pending.pop() {
            pending.extend(command.get_subcommands().filter(|command| !command.is_hide_set()).cloned());
            let help = render(command.term_width(100), Length::Short).to_string();
            assert!(help.lines().count() <= 40, "{help}");
        }
    }

    #[test]
    fn every_argument_has_a_description() {
        let mut undescribed = Vec::new();
        let mut pending = vec![root()];
        while let Some(command) = pending.pop() {
            pending.extend(command.get_subcommands().filter(|command| !command.is_hide_set()).cloned());
            let lacking =
                command.get_arguments().filter(|arg| !arg.is_hide_set() && arg.get_help().is_none());
            let name = command.get_bin_name().unwrap_or_default();
            undescribed.extend(lacking.map(|arg| format!("{name} {arg}")));
        }
        assert!(undescribed.is_empty(), "{undescribed:#?}");
    }

    #[test]
    fn the_short_help_shows_what_is_needed_every_day() {
        let launch = root().find_subcommand("launch").unwrap().clone();
        insta::assert_snapshot!("root", render(root().term_width(100), Length::Short));
        insta::assert_snapshot!("launch", render(launch.term_width(100), Length::Short));
    }
}
