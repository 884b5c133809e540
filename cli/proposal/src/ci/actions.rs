//! Replaces well-known actions with versions, services and plain commands.

use serde_json::{Value, json};
use stratavore_settings::project::Tool;

use super::{Job, Step};
use crate::pattern::{file_name, is_in, mentions};
use crate::services::{self, Service};
use crate::shell::quote;
use crate::tree::{Tree, resolve_path, text_of};
use crate::{Reason, installers, stacks, versions};

/// Words in the names of actions that only serve CI itself.
const BOOKKEEPING: &str = "*cache artifact artifacts codecov coveralls* coverage report reporter result \
    results summary comment matcher* harden filter changed cancel skip disk validation annotations buildx \
    qemu metadata mold alls";
const PUBLISHING: &str = "deploy* publish* release goreleaser pages commit push netlify vercel wrangler \
    chromaui autofix credentials";

pub(super) fn name(uses: &str) -> String {
    let path =
        uses.split_once("://").and_then(|(_, rest)| rest.split_once('/')).map_or(uses, |(_, path)| path);
    path.split('@').next().unwrap_or(path).to_lowercase()
}

struct Action<'a> {
    name: String,
    revision: &'a str,
    with: &'a Value,
}

pub(super) fn translate(
    tree: &Tree<'_>,
    job: &mut Job,
    mut step: Step,
    uses: &str,
    with: &Value,
) -> Result<(), Reason> {
    let action = Action { name: name(uses), revision: uses.rsplit('@').next().unwrap_or_default(), with };
    step.dir =
        action.input("working-directory working_directory workdir build-root-directory").unwrap_or_default();
    let is_setup = action.set_up_language(tree, job) | action.set_up_helper(job);
    if let Some(script) = action.script(tree, job, &step.dir) {
        job.steps.push(Ok(Step { script, ..step }));
    } else if let Some(service) = action.service() {
        job.services.push(service);
    } else if action.name.ends_with("/checkout") {
        if action.input("repository").is_none_or(|name| name.contains("${{")) {
            job.checkout = action.input("path");
        }
    } else if !is_setup && !mentions(&action.name, BOOKKEEPING) {
        return Err(match action.name {
            name if name.starts_with("docker/") || uses.starts_with("docker:") => Reason::Docker,
            name if mentions(&name, PUBLISHING) => Reason::Publishes,
            name => Reason::Unavailable(name),
        });
    }
    Ok(())
}

impl Action<'_> {
    /// The first of these inputs that is given.
    fn input(&self, names: &str) -> Option<String> {
        names.split(' ').map(|name| text_of(&self.with[name]).trim().to_owned()).find(|text| !text.is_empty())
    }

    fn input_or(&self, names: &str, default: &str) -> String {
        self.input(names).unwrap_or_else(|| default.into())
    }

    fn set_up_language(&self, tree: &Tree<'_>, job: &mut Job) -> bool {
        for tool in Tool::ALL {
            let file = self.input(&format!("{}-version-file", tool.key()));
            let version = self.input(&format!("{}-version", tool.key()));
            if let Some(version) = version.as_ref().filter(|version| !version.starts_with('.')) {
                job.pin(tree, tool, version.lines().last().unwrap_or_default());
            } else if let Some(file) = file.or(version).and_then(|file| resolve_path("", &file)) {
                job.tools.extend(versions::read(tree.top(), tool, &file).map(|pin| (tool, pin)));
            }
        }
        if self.name.ends_with("toolchain") {
            let revision = Some(self.revision).filter(|name| is_in(name, "1.* nightly"));
            match self.input("toolchain").as_deref().or(revision) {
                Some(channel) if is_in(channel, "nightly* beta*") => {
                    job.steps.push(Err(Reason::OtherToolchain))
                }
                Some(channel) => job.pin(tree, Tool::Rust, channel),
                None => {}
            }
        }
        for language in ["php", "dotnet", "elixir", "otp", "flutter", "ghc", "swift"] {
            if let Some(version) = self.input(&format!("{language}-version")) {
                versions::note_unprovided(tree, language, &version);
            }
        }
        mentions(&self.name, "setup")
            && mentions(&self.name, "node python go java graalvm ruby rust php dotnet beam gradle maven")
            || is_in(&self.name, "*toolchain */mise-action */gradle-build-action volta-cli/* *corepack*")
    }

    /// Only records the version. A helper is installed if a translated command uses it.
    fn set_up_helper(&self, job: &mut Job) -> bool {
        if self.name == "taiki-e/install-action" {
            let tools = self.input_or("tool", self.revision);
            let pinned = tools.split([',', '\n']).filter_map(|tool| tool.trim().split_once('@'));
            job.helpers.extend(pinned.map(|(name, version)| (name.into(), version.into())));
            return true;
        }
        let Some(helper) = installers::names().find(|helper| {
            mentions(&self.name, helper) || file_name(&self.name).starts_with(&format!("{helper}-"))
        }) else {
            return false;
        };
        job.helpers
            .extend(self.input(&format!("version {helper}-version")).map(|version| (helper.into(), version)));
        true
    }

    fn script(&self, tree: &Tree<'_>, job: &mut Job, dir: &str) -> Option<String> {
        let is_on = |name: &str| self.input(name).is_some_and(|value| value != "false");
        let node_install = || Some(stacks::node::Manager::of(tree.dir(&resolve_path("", dir)?)).install);
        let source = self.input_or("src", ".");
        let arguments = self.input_or("args", "").replace('\n', " ");
        Some(match self.name.as_str() {
            "ruby/setup-ruby" if is_on("bundler-cache") => "bundle install".into(),
            "pnpm/action-setup" if is_on("run_install") => "pnpm install".into(),
            "bahmutov/npm-install" => self.input("install-command").or_else(node_install)?,
            "borales/actions-yarn" => {
                format!("cd {} && yarn {}", quote(&self.input_or("dir", ".")), self.input("cmd")?)
            }
            "ramsey/composer-install" | "php-actions/composer" => "composer install --no-interaction".into(),
            "actions-rs/cargo" => format!("cargo {} {arguments}", self.input("command")?),
            "actions-rust-lang/rustfmt" => "cargo fmt --all --check".into(),
            "psf/black" => format!("black {} {source}", self.input_or("options", "--check")),
            "isort/isort-action" => "isort --check-only .".into(),
            "pre-commit/action" | "j178/prek-action" => "pre-commit run".into(),
            "golangci/golangci-lint-action" => "golangci-lint run".into(),
            "arduino/setup-protoc" => "apt-get install protobuf-compiler".into(),
            "astral-sh/setup-uv" if is_on("activate-environment") => {
                "uv venv\necho \"$PWD/.venv/bin\" >> $GITHUB_PATH".into()
            }
            "cypress-io/github-action" if self.input("start").is_some() => {
                job.steps.push(Err(Reason::Server));
                "npx cypress run".into()
            }
            "cypress-io/github-action" => format!(
                "{}\n{}\n{}",
                node_install()?,
                self.input_or("build", ""),
                self.input_or("command", "npx cypress run")
            ),
            name if name.ends_with("/setup-ffmpeg") => "apt-get install ffmpeg".into(),
            name if name.ends_with("/ruff-action") => {
                format!("ruff {} {source}", self.input_or("args", "check"))
            }
            name if mentions(name, "clippy") => format!("cargo clippy {arguments}"),
            name if mentions(name, "apt") => {
                format!("apt-get install {}", self.input("packages")?.replace('\n', " "))
            }
            name if mentions(name, "gradle") => {
                format!("./gradlew {}", self.input("arguments")?.replace('\n', " "))
            }
            name if mentions(name, "retry wretry xvfb headless codeclimate") => {
                self.input("command run coverageCommand")?
            }
            _ => return None,
        })
    }

    fn service(&self) -> Option<Service> {
        let engine = services::engine(&self.name)?;
        let version = self.input_or(&format!("{engine}-version mongodb-version version"), "latest");
        let env = match engine {
            "redis" | "mongo" | "memcached" => Value::Null,
            "postgres" => json!({
                "POSTGRES_USER": self.input_or("username user", "postgres"),
                "POSTGRES_DB": self.input_or("database", "postgres"),
                "POSTGRES_HOST_AUTH_METHOD": "trust",
            }),
            _ => return None,
        };
        Service::of_workflow(
            engine,
            &json!({"image": format!("{engine}:{}", version.trim_end_matches(".x")), "env": env}),
        )
        // Without a password, the server accepts any.
        .map(|service| service.with_other_inputs(self.with, "*version username user database password"))
    }
}
