//! The node's commands read `stratavored.env` as systemd does. `deploy/package/check-manual.sh` compares with the real one.

use super::*;

#[test]
fn commands_read_the_services_variables() {
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("stratavore.yaml");
    fs::write(&config, "database: {postgresql: {user: \"${WHO:-unset}\"}}").unwrap();
    let show =
        |own: &str| succeeds(stratavored().env("WHO", own).args(["config", "show", "--config"]).arg(&config));
    for (text, value, warning) in [
        ("WHO=ann", "ann", None),
        ("# it's\r\n; WHO=no\r\n\r\n  WHO = ann b \r\n", "ann b", None),
        ("WHO=no\nWHO='a $b'", "a $b", None),
        ("WHO=\"a\\$b\"\r\n", "a$b", None),
        ("WHO=pa$word#'1", "pa$word#'1", None),
        ("WHO=an\\\nn", "ann", None),
        ("WHO=", "unset", None),
        ("\u{feff}WHO=hidden", "unset", Some("line 1 is ignored, because it begins with a byte order mark")),
        ("OTHER=1\nexport WHO=hidden", "unset", Some("line 2 is ignored")),
        ("hidden\nWHO=ann", "ann", Some("line 1 is ignored")),
        ("W\0H\0O\0=\0a\0", "unset", Some("UTF-8")),
    ] {
        fs::write(dir.path().join("stratavored.env"), text).unwrap();
        let shown = show("");
        assert!(shown.contains(&format!("postgresql.user = \"{value}\"\n")), "{text:?}: {shown}");
        assert_eq!(shown.matches("warning: ").count(), usize::from(warning.is_some()), "{text:?}: {shown}");
        assert!(
            warning.is_none_or(|words| shown.contains(words)) && !shown.contains("hidden"),
            "{text:?}: {shown}"
        );
        assert!(show("own").contains("postgresql.user = \"own\""), "{text:?}");
    }
}
