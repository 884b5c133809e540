//! Tests of user mistakes before the agent starts: each error message gives the next step.

use std::process::Output;

use crate::support::{Farm, program, within};

async fn run(arguments: &[&str]) -> (Option<i32>, String) {
    let output: Output = within("the agent exits", program(arguments).output()).await.unwrap();
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[tokio::test]
async fn an_unknown_configuration_key_is_reported_with_its_line_and_column() {
    let farm = Farm::joined().await;
    let config = farm.dir.path().join("stratavore.yaml");
    std::fs::write(&config, "agent:\n  kill_grace: 3\n").unwrap();
    let data = farm.data_dir();
    let arguments = ["run", "--data-dir", data.to_str().unwrap(), "--config", config.to_str().unwrap()];
    let (code, stderr_text) = run(&arguments).await;
    assert_eq!(code, Some(2), "{stderr_text}");
    assert!(
        stderr_text.contains("kill_grace")
            && stderr_text.contains("yaml:2:3")
            && stderr_text.contains("next: "),
        "{stderr_text}"
    );
}

#[tokio::test]
async fn a_directory_that_belongs_to_no_cluster_says_how_to_join() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().to_str().unwrap();
    for command in ["run", "stop"] {
        let (code, stderr_text) = run(&[command, "--data-dir", data]).await;
        assert_eq!(code, Some(2), "{stderr_text}");
        assert!(stderr_text.contains("stratavore-agent join"), "{stderr_text}");
    }
}

#[tokio::test]
async fn a_directory_that_mixes_two_clusters_is_refused() {
    let (one, other) = (Farm::joined().await, Farm::joined().await);
    for file in ["ca.crt", "host.crt", "host.key"] {
        let path_in = |farm: &Farm| farm.data_dir().join("pki").join(file);
        std::fs::copy(path_in(&other), path_in(&one)).unwrap();
    }
    let (code, stderr_text) = run(&["run", "--data-dir", one.data_dir().to_str().unwrap()]).await;
    assert_eq!(code, Some(5), "{stderr_text}");
    assert!(stderr_text.contains("mixes two identities") && stderr_text.contains("next: "), "{stderr_text}");
}

#[tokio::test]
async fn a_truncated_state_file_is_named_in_the_error() {
    let farm = Farm::joined().await;
    let data = farm.data_dir();
    std::fs::write(data.join("seen.json"), "{").unwrap();
    let (code, stderr_text) = run(&["run", "--data-dir", data.to_str().unwrap()]).await;
    assert_eq!(code, Some(1), "{stderr_text}");
    assert!(stderr_text.contains("seen.json"), "{stderr_text}");
    std::fs::remove_file(data.join("seen.json")).unwrap();
    let membership = std::fs::read(data.join("agent.json")).unwrap();
    std::fs::write(data.join("agent.json"), &membership[..membership.len() / 2]).unwrap();
    let (code, stderr_text) = run(&["run", "--data-dir", data.to_str().unwrap()]).await;
    assert_ne!(code, Some(0), "{stderr_text}");
    assert!(stderr_text.contains("agent.json"), "{stderr_text}");
    std::fs::write(data.join("agent.json"), &membership).unwrap();
}
