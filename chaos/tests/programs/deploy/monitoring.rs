//! Tests the examples for Alertmanager and Loki.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{LocalFarm, text};
use stratavore_chaos::ports::Ports;
use stratavore_chaos::ran::run;
use stratavore_chaos::spawned::Spawned;
use stratavore_needs as needs;

use super::deploy;

fn example(name: &str) -> String {
    fs::read_to_string(deploy().join(name)).unwrap()
}

#[test]
fn the_real_alertmanager_sends_readable_alerts_to_the_real_ntfy() {
    needs::require_programs(&["prometheus-alertmanager"]);
    let (settings, rules) = (example("prometheus/alertmanager.yaml"), example("prometheus/rules.yaml"));
    for name in
        settings.split(|letter: char| !letter.is_alphabetic()).filter(|word| word.starts_with("Stratavore"))
    {
        assert!(rules.contains(&format!("alert: {name}\n")), "there is no alert {name}");
    }
    let (farm, ports) = (LocalFarm::empty(), Ports::free());
    let [ntfy, manager] = [ports.grpc, ports.metrics].map(|port| format!("127.0.0.1:{port}"));
    let settings = settings
        .replace("https://ntfy.example.org", &format!("http://{ntfy}"))
        .replace("/etc/prometheus/ntfy-token", farm.path("token").to_str().unwrap())
        .replace("group_wait: 30s", "group_wait: 2s");
    assert!(!settings.contains("https://"), "the test would reach outside");
    fs::write(farm.path("alertmanager.yaml"), settings).unwrap();
    fs::write(farm.path("token"), "tk_made0up").unwrap();
    let cache = needs::cache();
    let mut command = farm.command(&needs::require(needs::program("ntfy")));
    let _ntfy =
        Spawned::start("ntfy", command.args(["serve", "--listen-http", &ntfy]), &farm.path("logs/ntfy"));
    // Debian's build reads its templates from a fixed path, which exists only if the whole package is installed.
    let (mut command, templates) = (farm.command(Path::new("bwrap")), "/usr/share/prometheus/alertmanager");
    command.args(["--die-with-parent", "--dev-bind", "/", "/"]);
    if !Path::new(templates).exists() {
        command.args(["--tmpfs", "/usr/share", "--ro-bind"]).arg(cache.join("alertmanager")).arg(templates);
    }
    command.arg("prometheus-alertmanager");
    command
        .arg("--config.file")
        .arg(farm.path("alertmanager.yaml"))
        .arg("--storage.path")
        .arg(farm.path("alerts"));
    command.args(["--web.listen-address", &manager, "--cluster.listen-address="]);
    let _manager = Spawned::start("alertmanager", &mut command, &farm.path("logs/alertmanager"));

    let curl = |arguments: &[&str]| {
        eventually("an answer", SOON * 2, || {
            let ran = run(farm.command(Path::new("curl")).arg("-fsS").args(arguments));
            if ran.code == Some(0) { Ok(ran) } else { Err(ran) }
        })
    };
    curl(&[&format!("{ntfy}/v1/health")]);
    let alerts = ["StratavoreNoLeader", "StratavoreHostDown", "StratavoreSlowDisk"].map(
        |name| json!({"labels": {"alertname": name}, "annotations": {"summary": format!("about {name}")}}),
    );
    curl(&["--json", &json!(alerts).to_string(), &format!("{manager}/api/v2/alerts")]);
    for (topic, name) in [("farm-urgent", "StratavoreNoLeader"), ("farm-alerts", "StratavoreSlowDisk")] {
        let message = eventually(name, SOON * 2, || {
            let messages = curl(&[&format!("{ntfy}/{topic}/json?poll=1")]).json_lines();
            let found = messages.iter().find(|message| text(message, "title").contains(name));
            found.cloned().ok_or_else(|| format!("{messages:?}"))
        });
        assert!(text(&message, "message").contains(&format!("about {name}")), "{message}");
    }
    let inhibited = curl(&[&format!("{manager}/api/v2/alerts?active=false")]).json();
    assert_eq!(inhibited[0]["labels"]["alertname"], "StratavoreHostDown", "{inhibited}");
}

/// Neither Debian nor conda-forge has Loki or Alloy, so this checks only what the example assumes about our side.
#[test]
fn the_example_for_loki_names_our_units_and_the_fields_of_our_logs() {
    let settings = example("loki/config.alloy");
    let units: Vec<_> =
        settings.split("_SYSTEMD_UNIT=").skip(1).filter_map(|rest| rest.split('"').next()).collect();
    assert!(
        units.len() == 2 && units.iter().all(|unit| deploy().join("systemd").join(unit).exists()),
        "{units:?}"
    );
    let expressions = settings.lines().find(|line| line.contains("expressions")).unwrap();
    let fields: Vec<_> = expressions.split('"').skip(1).step_by(2).chain(["message"]).collect();
    let farm = LocalFarm::start();
    for process in [&farm.nodes[0].process, &farm.agents[0].process] {
        let line: Value = eventually("a line of the log", SOON, || {
            serde_json::from_str(process.as_ref().unwrap().log().lines().next().unwrap_or_default())
        });
        assert!(fields.iter().all(|field| line[field].is_string()), "{fields:?} in {line}");
        assert!(["INFO", "WARN"].contains(&&*text(&line, "level")), "{line}");
    }
}
