//! Why a sandbox, its image or its environment cannot be provided.

use std::io;

use super::setup::command::SetupFailure;

/// Its text is the cause, and [`Error::next_step`] the remedy. An `output` is what another program has said.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the sandbox cannot be set up: {0}")]
    Io(#[from] io::Error),
    #[error("bubblewrap {output}")]
    Bubblewrap { output: String },
    #[error("{name} {output}")]
    Runtime { name: &'static str, output: String },
    #[error("the sandbox's Docker engine cannot be set up: {0}")]
    Docker(io::Error),
    #[error("the image has no shell (/bin/sh)")]
    NoShell,
    #[error(
        "the image lacks the C library that this host's programs need, as Alpine and very old images do ({output})"
    )]
    NoLibc { output: String },

    #[error("no image is named, and the session began without a .devcontainer/devcontainer.json")]
    NoImage,
    #[error("{path}: {problem}")]
    DevContainer { path: String, problem: String },
    #[error("{0:?} is not the name of an image")]
    ImageName(String),
    #[error("the image {image} needs a login, or does not exist")]
    ImageLogin { image: String, runtime: &'static str },
    #[error(
        "the image {image} needs a login, or does not exist, and a repository's files do not get this host's logins"
    )]
    UntrustedRegistry { image: String },
    #[error("the repository's files name {server:.200}, whose address {address} is not public")]
    PrivateRegistry { server: String, address: std::net::IpAddr },
    #[error("the image {0} was made or fetched for another session, and cannot be named")]
    ImageOfOthers(String),
    #[error(
        "the host's copy of {image} serves only projects that can pull it, and this one cannot: {output}"
    )]
    ImageNotFetched { image: String, output: String },
    #[error("the image {0} does not exist")]
    ImageMissing(String),
    #[error("the image {image} cannot be pulled: {output}")]
    ImagePull { image: String, output: String },
    #[error("the container cannot run as the user {user:.60}: {output:.300}")]
    User { user: String, output: String },
    #[error("the build's context {0:?} is not a directory of the repository")]
    BuildContext(String),
    #[error("the image cannot be built: {0}")]
    ImageBuild(io::Error),
    #[error("the features cannot be installed: {0}")]
    Features(io::Error),

    /// In the words of the program that builds an environment.
    #[error("{0}")]
    Setup(SetupFailure),
    #[error("in the session that this one has waited for, {0}")]
    AwaitedSetup(SetupFailure),
    #[error("what the setup has installed in the container cannot be kept ({0})")]
    Commit(io::Error),
    #[error("the environment cannot be kept on this host ({0})")]
    Cache(io::Error),
    #[error("the environment cannot be copied: {0}")]
    Delivery(String),
    #[error("the environment is not kept, because {0}")]
    NotKept(String),

    #[error("the fresh sandbox has ended without a result")]
    NoResult,
    #[error("the fresh sandbox has not ended within {0}")]
    Overdue(humantime::Duration),
}

impl Error {
    pub(crate) const fn setup_failure(&self) -> Option<&SetupFailure> {
        match self {
            Self::Setup(failure) | Self::AwaitedSetup(failure) => Some(failure),
            _ => None,
        }
    }

    #[must_use]
    pub fn next_step(&self) -> String {
        const REFUSED_HOSTS: &str = "`stratavore sessions network` lists the refused destinations";
        const PRIVATE_SOURCES: &str = "a private registry must be in `agent.trusted_registries` on the host";
        let registry_of = |image: &str| image.split('/').next().unwrap_or_default().to_owned();
        match self {
            Self::Io(_) | Self::Docker(_) | Self::Bubblewrap { .. } | Self::Commit(_) | Self::Cache(_) => "stratavore doctor".into(),
            Self::NoResult | Self::Overdue(_) => "stratavore logs".into(),
            Self::Runtime { .. } => "check the image, and run `stratavore doctor`".into(),
            Self::Delivery(_) => "make room on the host, and resume the session".into(),
            Self::User { .. } => "name a user of the image as `remoteUser` in devcontainer.json".into(),
            Self::NoShell => "use an image that has one, such as debian:stable".into(),
            Self::NoLibc { .. } => "use an image with a recent glibc, such as debian:stable".into(),
            Self::NoImage | Self::BuildContext(_) => "add --image REF".into(),
            Self::DevContainer { .. } => "correct the file and launch again, or add --image REF".into(),
            Self::ImageName(_) => "write it like node:22".into(),
            Self::ImageLogin { image, runtime } => {
                format!("check its name, or run `{runtime} login {}` on the host as the host agent's user", registry_of(image))
            }
            Self::UntrustedRegistry { image } => {
                format!("check its name, or let an operator add {} to `agent.trusted_registries` on the host", registry_of(image))
            }
            Self::PrivateRegistry { server, .. } => format!("let an operator add {server:.200} to `agent.trusted_registries` on the host"),
            Self::ImageOfOthers(_) => "name the image that it was made from, or one in a registry".into(),
            Self::ImageNotFetched { image, .. } => format!(
                "to share it with all projects, let an operator add {} to `agent.trusted_registries` on the host, or tag it there as localhost/NAME",
                registry_of(image)
            ),
            Self::ImageMissing(_) => "check its name and tag".into(),
            Self::ImagePull { image, .. } => format!("check its name, and that the host reaches {}", registry_of(image)),
            Self::ImageBuild(_) => format!("correct the Dockerfile and launch again; {PRIVATE_SOURCES}; {REFUSED_HOSTS}"),
            Self::Features(_) => format!("check the feature's name, and that the host reaches its registry; {PRIVATE_SOURCES}; {REFUSED_HOSTS}"),
            Self::Setup(_) | Self::AwaitedSetup(_) | Self::NotKept(_) => {
                "correct the setup, then stop and resume the session; a secret that it needs goes under `workspace.secrets`".into()
            }
        }
    }
}
