//! Tests how a node reads `stratavore.yaml` and its environment variables.

use std::fs;

use stratavore_chaos::farm::LocalFarm;
use stratavore_chaos::ran::{Ran, run};

use super::{utf16, words};

const CLEAN: &str = "# größer\nagent:\n  retain_days: 3\ndaemon:\n  grpc_port: 7001\nlog:\n  format: json\n\
    metrics:\n  prometheus:\n    enabled: false\ndatabase:\n  postgresql:\n    user: pa$é\n    tls: off\n";

/// Runs `stratavored LINE` with `file` as the content of the user's configuration file.
fn node(farm: &LocalFarm, file: impl AsRef<[u8]>, line: &str) -> Ran {
    let dir = farm.path("home/.config/stratavore");
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("stratavore.yml"), file).unwrap();
    run(farm.command(&farm.binaries().node()).args(words(line)))
}

#[test]
fn encoding_whitespace_and_case_do_not_change_the_configuration() {
    let farm = LocalFarm::empty();
    let clean = node(&farm, CLEAN, "config show").ok().stdout;
    assert!(clean.contains("grpc_port = 7001") && clean.contains("user = \"pa$é\""), "{clean}");
    let windows = format!("\u{feff}{}", CLEAN.replace('\n', "\r\n"));
    let texts = [
        windows.clone(),
        CLEAN.replace('\n', "\n\n    "),
        CLEAN.replace(": ", ":\t"),
        CLEAN
            .replace("json", "JSON")
            .replace("false", "No")
            .replace("off", "Off")
            .replace("7001", "\"7001\""),
        format!(
            "---\n{CLEAN}    password:\n    host: ${{PGHOST:-}}\nmessaging:\n  rabbitmq:\n    # host: mq\nlease: {{}}\n"
        ),
    ];
    let utf16_files = [
        utf16(&windows, u16::to_le_bytes),
        utf16(&windows, u16::to_be_bytes),
        utf16(CLEAN, u16::to_le_bytes),
    ];
    for saved in texts.map(String::into_bytes).into_iter().chain(utf16_files) {
        let ran = node(&farm, &saved, "config show").ok();
        assert!(ran.stdout == clean && ran.stderr.is_empty(), "{}\n{ran}", String::from_utf8_lossy(&saved));
    }
}

#[test]
fn config_check_reports_the_cause_of_each_error() {
    let farm = LocalFarm::empty();
    let cases: [(&[u8], &str); 9] = [
        (b"daemon:\n  grpc_port:\xc2\xa07001\n  join_port: 7002\n", ":2:1: this line has a no-break"),
        (b"log:\n# gr\xf6\xdfer\n", "line 2 is not utf-8"),
        (b"daemon:\n\tgrpc_port: 7001\n", ":2:1: this line is indented with a tab"),
        (b"daemon:\n  grpc_port:7001\n", "a space after the colon"),
        (b"daemon: {listen: banana peel}", "daemon.listen"),
        (b"daemon: {listen: '0.0.0.0:50051'}", "without a port"),
        (b"agent: {retain_dais: 3}", "retain_days"),
        (b"agent: {retain_days: many}", "a whole number"),
        (b"log: {level: verbose}", "warn, info"),
    ];
    for (file, cause) in cases {
        node(&farm, file, "--config-check").refused(2, &[cause]);
    }
    node(&farm, "log: {level: WARNING}", "--config-check").ok();
}

#[test]
fn old_key_names_short_variable_names_and_tilde_paths_are_accepted() {
    let mut farm = LocalFarm::empty();
    farm.environment.push(("STRATAVORE_DB_PASSWORD".into(), "hunter2".into()));
    let file = "messaging: {rabbitmq: {exchange: new}}\ndocker:\n  rabbitmq: {host: mq, exchange: old}\n  prometheus: {port: 9}\n\
        security: {mtls: {enabled: false}}\ndatabase: {postgresql: {ca_file: ~/ca.pem}}\n";
    let ran = node(&farm, file, "config show").ok().says(&[
        "is called messaging.rabbitmq",
        "metrics.prometheus",
        "always on",
    ]);
    let ca_file = format!("ca_file = {:?}", farm.path("home/ca.pem"));
    for line in [
        "host = \"mq\"",
        "exchange = \"new\"",
        "prometheus.port = 9\n",
        "postgresql.password = \"...\"",
        "rabbitmq.password = \"\"",
        &ca_file,
    ] {
        assert!(ran.stdout.contains(line), "{line}: {ran}");
    }
    let ran = farm
        .bare(&["--config=~/.config/stratavore/stratavore.yml", "status"])
        .refused(2, &["reads contexts only"]);
    assert!(!ran.stderr.contains("chmod"), "{ran}");
}
