//! Reads a repository's `devcontainer.json` (<https://containers.dev>). The file can choose an image and what runs inside, and nothing
//! of the host (rule X6 in docs/internals/protocol.md).

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};

use serde_json::Value;

use super::Error;
use super::environment::Variables;

const CONFIG_PATHS: [&str; 2] = [".devcontainer/devcontainer.json", ".devcontainer.json"];
/// The files are kept in the session's journal.
const FILE_BYTES_MAX: usize = 128 << 10;
/// They build the environment, in this order.
const COMMAND_KEYS: [&str; 3] = ["onCreateCommand", "updateContentCommand", "postCreateCommand"];
const FOLLOWED_KEYS: &str = "image build dockerFile context features overrideFeatureInstallOrder containerEnv remoteEnv postStartCommand";
/// These concern only an editor.
const IGNORED_KEYS: &str = "$schema name customizations extensions settings forwardPorts portsAttributes otherPortsAttributes \
    waitFor shutdownAction userEnvProbe postAttachCommand updateRemoteUserUID overrideCommand init";

/// Texts by their paths in the tree.
pub(crate) type Files = BTreeMap<String, String>;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct DevContainer {
    /// Empty if there is a build.
    pub(super) image: String,
    pub build: Option<Build>,
    /// The keys `features` and `overrideFeatureInstallOrder`, or nothing.
    pub features: serde_json::Map<String, Value>,
    pub(super) env: Variables,
    /// The shell commands that build the environment, and those for every start.
    pub(super) commands: Vec<String>,
    pub(super) start_commands: Vec<String>,
    /// What the file asks for and does not get.
    pub(super) left_out: Vec<String>,
}

/// Its paths are relative to the tree.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Build {
    pub dockerfile: String,
    pub context: String,
    pub(super) options: Vec<String>,
}

/// Reads the file and its Dockerfile. The result is empty if the tree has none.
pub(crate) fn read_files(tree: &Path) -> io::Result<Files> {
    read_files_with(|path| {
        let file = tree.join(path);
        if file.metadata()?.is_file() { stratavore_settings::file::read(&file) } else { Ok(None) }
    })
}

/// `text_of` returns `None` for what is no small file.
pub(crate) fn read_files_with(text_of: impl Fn(&str) -> io::Result<Option<String>>) -> io::Result<Files> {
    let read = |path: &str| {
        let text = text_of(path);
        let too_large =
            || io::Error::other(format!("it is not a file of at most {} KiB", FILE_BYTES_MAX >> 10));
        let text =
            text.and_then(|text| text.filter(|text| text.len() <= FILE_BYTES_MAX).ok_or_else(too_large));
        text.map(|text| (path.to_owned(), text))
            .map_err(|error| io::Error::new(error.kind(), format!("{path}: {error}")))
    };
    let config = CONFIG_PATHS
        .into_iter()
        .map(read)
        .find(|read| !read.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound));
    let mut files = Files::from_iter(config.transpose()?);
    // A file that cannot be parsed is reported when it is needed.
    let build = parse(&files, Path::new("/")).ok().and_then(|parsed| parsed.build);
    files.extend(build.map(|build| read(&build.dockerfile)).transpose()?);
    Ok(files)
}

/// `workspace` is the tree's path inside.
pub fn parse(files: &Files, workspace: &Path) -> Result<DevContainer, Error> {
    let found = CONFIG_PATHS.iter().find_map(|path| Some((*path, files.get(*path)?)));
    let (path, text) = found.ok_or(Error::NoImage)?;
    let invalid = |problem: String| Error::DevContainer { path: path.into(), problem };
    let json: Value = jsonc_parser::parse_to_serde_value(text, &Default::default())
        .map_err(|error| invalid(error.to_string()))?;
    let dir = Path::new(path).parent().unwrap_or_else(|| Path::new(""));
    interpret(&json, dir, workspace).map_err(invalid)
}

fn interpret(json: &Value, dir: &Path, workspace: &Path) -> Result<DevContainer, String> {
    let keys = json.as_object().ok_or("it is not a JSON object")?;
    if keys.contains_key("dockerComposeFile") {
        return Err("Docker Compose is not supported".into());
    }
    let is_known = |key: &str| {
        FOLLOWED_KEYS.split(' ').chain(IGNORED_KEYS.split(' ')).chain(COMMAND_KEYS).any(|known| known == key)
    };
    let mut left_out: Vec<_> = keys.keys().filter(|key| !is_known(key)).cloned().collect();
    left_out.extend(
        ["options", "cacheFrom"]
            .into_iter()
            .filter(|key| !json["build"][key].is_null())
            .map(|key| format!("build.{key}")),
    );
    let mut expand = |text: &str| substitute(text, workspace, &mut left_out);
    let mut pairs = |value: &Value| -> Variables {
        let pairs = value.as_object().into_iter().flatten();
        pairs.filter_map(|(name, value)| Some((name.clone(), expand(value.as_str()?)))).collect()
    };
    let env = pairs(&json["containerEnv"]).into_iter().chain(pairs(&json["remoteEnv"])).collect();
    let arguments =
        pairs(&json["build"]["args"]).into_iter().map(|(name, value)| format!("--build-arg={name}={value}"));
    let options = arguments
        .chain(json["build"]["target"].as_str().map(|target| format!("--target={target}")))
        .collect();
    let commands = COMMAND_KEYS
        .iter()
        .flat_map(|key| shell_commands(&json[key]))
        .map(|command| expand(&command))
        .collect();
    let start_commands =
        shell_commands(&json["postStartCommand"]).iter().map(|command| expand(command)).collect();
    let image = expand(json["image"].as_str().unwrap_or_default());

    let text_at = |new: &str, old: &str| json["build"][new].as_str().or_else(|| json[old].as_str());
    let context = text_at("context", "context").unwrap_or(".");
    let build = match text_at("dockerfile", "dockerFile") {
        Some(file) => {
            Some(Build { dockerfile: inside_tree(dir, file)?, context: inside_tree(dir, context)?, options })
        }
        None if image.is_empty() => return Err("it names neither `image` nor `build.dockerfile`".into()),
        None => None,
    };
    let names = || json["features"].as_object().into_iter().flat_map(|features| features.keys());
    if let Some(local) = names().find(|name| name.starts_with(['.', '/'])) {
        return Err(format!("the feature {local} is a directory, and only published features are supported"));
    }
    let has_features = names().next().is_some();
    let features = keys.iter().filter(|(key, _)| {
        has_features && ["features", "overrideFeatureInstallOrder"].contains(&key.as_str())
    });
    // The command line that installs them would replace variables itself.
    let features = features
        .map(|(key, value)| {
            (
                key.clone(),
                map_texts(value, &mut |text| without_variables(&substitute(text, workspace, &mut left_out))),
            )
        })
        .collect();
    left_out.sort();
    left_out.dedup();
    Ok(DevContainer { image, build, features, env, commands, start_commands, left_out })
}

/// Removes every `${`, also one that a removal has brought together, as in `$${{`.
fn without_variables(text: &str) -> String {
    let mut kept = String::with_capacity(text.len());
    for c in text.chars() {
        if c == '{' && kept.ends_with('$') {
            kept.pop();
        } else {
            kept.push(c);
        }
    }
    kept
}

fn map_texts(value: &Value, change: &mut impl FnMut(&str) -> String) -> Value {
    match value {
        Value::String(text) => change(text).into(),
        Value::Array(items) => items.iter().map(|item| map_texts(item, change)).collect(),
        Value::Object(fields) => {
            fields.iter().map(|(key, field)| (key.clone(), map_texts(field, change))).collect()
        }
        other => other.clone(),
    }
}

/// A command is a line for the shell, a list of words, or a map of such commands.
fn shell_commands(value: &Value) -> Vec<String> {
    let quote = |word: &Value| stratavore_adapter::shell::quote(word.as_str().unwrap_or_default());
    match value {
        Value::String(line) if !line.trim().is_empty() => vec![line.clone()],
        Value::Array(words) if !words.is_empty() => vec![Vec::from_iter(words.iter().map(quote)).join(" ")],
        Value::Object(commands) => commands.values().flat_map(shell_commands).collect(),
        _ => Vec::new(),
    }
}

/// Replaces the variables that concern the workspace. One of the host counts as unset.
fn substitute(text: &str, workspace: &Path, left_out: &mut Vec<String>) -> String {
    replace_variables(text, |variable| match variable.split(':').collect::<Vec<_>>()[..] {
        ["containerWorkspaceFolder" | "localWorkspaceFolder"] => Some(workspace.display().to_string()),
        ["containerWorkspaceFolderBasename" | "localWorkspaceFolderBasename"] => {
            Some(workspace.file_name()?.display().to_string())
        }
        ["localEnv" | "env", name, ref default @ ..] => {
            left_out.push(format!("the host's variable {name}"));
            Some(default.join(":"))
        }
        _ => None,
    })
}

/// Replaces `${containerEnv:NAME}`, which can be done only once the container runs.
pub(super) fn with_image_variables(text: &str, image: &Variables) -> String {
    replace_variables(text, |variable| {
        let reference = variable.strip_prefix("containerEnv:")?;
        let (name, default) = reference.split_once(':').unwrap_or((reference, ""));
        Some(image.get(name).map_or(default, String::as_str).into())
    })
}

fn replace_variables(text: &str, mut value_of: impl FnMut(&str) -> Option<String>) -> String {
    let mut parts = text.split("${");
    let mut replaced = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once('}').and_then(|(variable, rest)| Some((value_of(variable)?, rest))) {
            Some((value, rest)) => replaced.extend([&value, rest]),
            None => replaced.extend(["${", part]),
        }
    }
    replaced
}

fn inside_tree(dir: &Path, relative: &str) -> Result<String, String> {
    let mut path = PathBuf::from(dir);
    for part in Path::new(relative).components() {
        match part {
            Component::Normal(name) => path.push(name),
            Component::CurDir => {}
            Component::ParentDir if path.pop() => {}
            _ => return Err(format!("{relative} lies outside the repository")),
        }
    }
    Ok(path.display().to_string())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parsed(text: &str) -> Result<DevContainer, String> {
        parse(&[(CONFIG_PATHS[0].into(), text.into())].into(), Path::new("/workspace/web"))
            .map_err(|error| error.to_string())
    }

    #[test]
    fn comments_and_trailing_commas_are_read_and_the_host_gives_nothing() {
        let file = parsed(
            r#"{ // ours
            "build": {"dockerfile": "Dockerfile", "context": "..", "args": {"A": "${localEnv:HOME:none}"}, "options": ["--network=host"],},
            /* never */ "initializeCommand": "id", "mounts": ["source=/,target=/host"], "privileged": true, "runArgs": ["--pid=host"],
            "remoteEnv": {"PATH": "${containerEnv:PATH}:${containerWorkspaceFolder}/bin"},
            "features": {"ghcr.io/a/b:1": {"token": "${localEnv:TOKEN}"}},
            "postCreateCommand": ["echo", "it's // no comment"], "onCreateCommand": {"a": "make ${X}"},
            }"#,
        );
        let file = file.unwrap();
        let build = Build {
            dockerfile: ".devcontainer/Dockerfile".into(),
            context: String::new(),
            options: vec!["--build-arg=A=none".into()],
        };
        assert_eq!(file.build, Some(build));
        assert_eq!(file.commands, ["make ${X}", r#"echo "it's // no comment""#]);
        assert_eq!(file.features["features"], serde_json::json!({"ghcr.io/a/b:1": {"token": ""}}));
        let left_out = "build.options, initializeCommand, mounts, privileged, runArgs, the host's variable HOME, the host's variable TOKEN";
        assert_eq!(file.left_out.join(", "), left_out);
        let image = [("PATH".into(), "/bin".into())].into();
        assert_eq!(with_image_variables(&file.env["PATH"], &image), "/bin:/workspace/web/bin");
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
            tree.path().join(CONFIG_PATHS[1]),
            Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes)),
        )
        .unwrap();
        assert!(read_files(tree.path()).is_err_and(|error| error.to_string().starts_with("D: ")));
        std::fs::write(tree.path().join("D"), "FROM a").unwrap();
        assert_eq!(read_files(tree.path()).unwrap()["D"], "FROM a");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(36), ..ProptestConfig::default() })]
        #[test]
        fn no_path_leaves_the_tree(path in r"(\.\.|\.|a|/|\$\{|\}|é){0,12}") {
            let inside = inside_tree(Path::new(".devcontainer"), &path).unwrap_or_default();
            prop_assert!(Path::new(&inside).components().all(|part| matches!(part, Component::Normal(_))));
            prop_assert_eq!(replace_variables(&path, |_| None), path);
        }
    }
}
