use proptest::prelude::*;

use super::*;

fn parsed(text: &str) -> Result<DevContainer, String> {
    parse(&[(".devcontainer/devcontainer.json".into(), text.into())].into(), Path::new("/workspace/web"))
        .map_err(|error| error.to_string())
}

#[test]
fn comments_and_trailing_commas_are_read_and_the_host_gives_nothing() {
    let file = parsed(
        r#"{ // ours
            "build": {"dockerfile": "Dockerfile", "context": "..", "args": {"A": "${localEnv:HOME:none}"}, "options": ["--network=host"],},
            /* never */ "initializeCommand": "id", "mounts": ["source=/,target=/host,type=bind"], "privileged": true, "runArgs": ["--pid=host"],
            "remoteEnv": {"PATH": "${containerEnv:PATH}:${containerWorkspaceFolder}/bin"},
            "features": {"ghcr.io/a/b:1": {"token": "${localEnv:TOKEN}"}},
            "postCreateCommand": ["echo", "it's // no comment"], "onCreateCommand": {"a": "make ${X}"},
            }"#,
    );
    let mut file = file.unwrap();
    file.merge_image(&ImageConfig::default());
    let build = Build {
        dockerfile: ".devcontainer/Dockerfile".into(),
        context: String::new(),
        inline: None,
        options: vec!["--build-arg=A=none".into()],
    };
    assert_eq!(file.build, Some(build));
    assert_eq!(file.commands, ["make ${X}", r#"echo "it's // no comment""#]);
    assert_eq!(file.features["features"], serde_json::json!({"ghcr.io/a/b:1": {"token": ""}}));
    let left_out = "build.options, initializeCommand, privileged, runArgs --pid, the host's variable HOME, the host's variable TOKEN, the mount at /host";
    assert_eq!(Vec::from_iter(file.left_out).join(", "), left_out);
    let image = [("PATH".into(), "/bin".into())].into();
    assert_eq!(with_image_variables(&file.remote_env["PATH"], &image), "/bin:/workspace/web/bin");
}

#[test]
fn x6_no_spelling_gives_a_feature_a_variable_of_the_host() {
    let file = parsed(r#"{"image": "a", "features": {"b": {"token": "$${{localEnv:TOKEN}"}}}"#).unwrap();
    assert_eq!(file.features["features"]["b"]["token"], "localEnv:TOKEN}");
}

#[test]
fn a_file_that_cannot_be_followed_names_the_cause() {
    for (text, cause) in [
        ("{\n\"image\": }", "line 2"),
        ("", "not a JSON object"),
        ("{}", "neither"),
        (r#"{"dockerComposeFile": "c.yml"}"#, "Compose"),
        (r#"{"build": {"dockerfile": "D", "context": "../.."}}"#, "outside"),
        (r#"{"build": {"dockerfile": "/etc/passwd"}}"#, "outside"),
        (r#"{"image": "a", "features": {"../x": {}}}"#, "directory"),
    ] {
        assert!(parsed(text).is_err_and(|error| error.contains(cause)), "{text}: {:?}", parsed(text));
    }
}

#[test]
fn a_file_in_utf_16_is_read_with_its_dockerfile() {
    let tree = tempfile::tempdir().unwrap();
    let text = "\u{feff}{\r\n\"dockerFile\": \"D\"}";
    std::fs::write(
        tree.path().join(".devcontainer.json"),
        Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes)),
    )
    .unwrap();
    assert!(
        read_files(&tree.path().to_owned(), None).is_err_and(|error| error.to_string().starts_with("D: "))
    );
    std::fs::write(tree.path().join("D"), "FROM a").unwrap();
    assert_eq!(read_files(&tree.path().to_owned(), None).unwrap()["D"], "FROM a");
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(36), ..ProptestConfig::default() })]
    #[test]
    fn no_path_leaves_the_tree(path in r"(\.\.|\.|a|/|\$\{|\}|é){0,12}") {
        let inside = inside_tree(Path::new(".devcontainer"), &path).unwrap_or_default();
        prop_assert!(Path::new(&inside).components().all(|part| matches!(part, Component::Normal(_))));
        prop_assert_eq!(variables::replace_variables(&path, |_| None), path);
    }
}

fn merged(text: &str, image: Value) -> DevContainer {
    let mut file = parsed(&format!(r#"{{"image": "a", {text}}}"#)).unwrap();
    file.merge_image(&serde_json::from_value(image).unwrap());
    file
}

#[test]
fn the_user_is_the_last_remote_user_or_the_last_container_user_or_the_images() {
    for (of_image, label, text, user) in [
        ("", "[]", "", None),
        ("0:0", "[]", "", None),
        ("dev", "[]", "", Some("dev")),
        ("dev", r#"{"remoteUser": "a"}"#, r#""containerUser": "b""#, Some("a")),
        ("dev", r#"[{"containerUser": "a"}, {"containerUser": "b"}]"#, "", Some("b")),
        ("dev", r#"[{"remoteUser": "a"}]"#, r#""remoteUser": "root""#, None),
        ("dev", "[]", r#""remoteUser": "${localEnv:USER}""#, Some("dev")),
    ] {
        let file =
            merged(text, serde_json::json!({"User": of_image, "Labels": {"devcontainer.metadata": label}}));
        assert_eq!(file.layout.user.as_deref(), user, "{of_image} {label} {text}");
    }
}

#[test]
fn the_workspace_folder_leads_into_the_tree_or_is_named() {
    let mount = r#""workspaceMount": "source=${localWorkspaceFolder},target=/src,type=bind""#;
    for (text, link, subdirectory) in [
        (String::new(), Some("/workspaces/web"), None),
        (r#""workspaceFolder": "/app""#.into(), Some("/app"), None),
        (r#""workspaceFolder": "/workspaces/other/docs""#.into(), Some("/workspaces/other"), Some("docs")),
        (mount.into(), Some("/src"), None),
        (format!(r#"{mount}, "workspaceFolder": "/src/a/b""#), Some("/src"), Some("a/b")),
        (r#""workspaceFolder": "/""#.into(), None, None),
        (r#""workspaceFolder": "/app/../workspace""#.into(), None, None),
    ] {
        let file = merged(&text, serde_json::json!({}));
        assert_eq!(file.layout.tree_link.map(|link| link.path), link.map(PathBuf::from), "{text}");
        assert_eq!(file.folder.and_then(|folder| folder.subdirectory).as_deref(), subdirectory, "{text}");
        assert_eq!(file.left_out.is_empty(), link.is_some(), "{text}");
    }
}

#[test]
fn the_commands_of_an_object_run_at_the_same_time_and_each_failure_counts() {
    let text = r#""onCreateCommand": {"a": "timeout 60 sh -c 'until test -e b; do sleep 0.01; done' && exit 3 # late", "b": ["touch", "b"]}"#;
    let dir = tempfile::tempdir().unwrap();
    let command = &merged(text, serde_json::json!({})).commands[0];
    assert_eq!(
        std::process::Command::new("sh").args(["-c", command]).current_dir(&dir).status().unwrap().code(),
        Some(3)
    );
}
