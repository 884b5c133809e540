//! What `--agent` can name.

use crate::{CODING_AGENTS, CodingAgent, Kind, files, recognise_kind};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentChoice {
    Adapter(Kind),
    /// One of several coding agents that share an adapter.
    Program(&'static CodingAgent),
}

impl From<Kind> for AgentChoice {
    fn from(kind: Kind) -> Self {
        Self::Adapter(kind)
    }
}

impl From<&'static CodingAgent> for AgentChoice {
    fn from(agent: &'static CodingAgent) -> Self {
        if agent.kind.names_one_program() { Self::Adapter(agent.kind) } else { Self::Program(agent) }
    }
}

impl AgentChoice {
    pub fn all() -> impl Iterator<Item = Self> {
        let generic = Kind::ALL.into_iter().filter(|kind| !kind.names_one_program());
        CODING_AGENTS.iter().map(Self::from).chain(generic.map(Self::Adapter))
    }

    pub fn parse(name: &str) -> Option<Self> {
        Self::all().find(|choice| choice.name() == name)
    }

    /// The most exact choice that a name and a command make together. Either can be empty.
    pub fn of(name: &str, command: &[String]) -> Option<Self> {
        let choice =
            Self::parse(name).or_else(|| (!command.is_empty()).then(|| recognise_kind(command).into()))?;
        let program = command.first().and_then(|program| CodingAgent::of_program(files::base_name(program)));
        Some(program.filter(|agent| choice == Self::Adapter(agent.kind)).map_or(choice, Self::from))
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Adapter(kind) => kind.name(),
            Self::Program(agent) => agent.program,
        }
    }

    pub const fn kind(self) -> Kind {
        match self {
            Self::Adapter(kind) => kind,
            Self::Program(agent) => agent.kind,
        }
    }

    /// `None` if the choice does not tell which program runs.
    pub fn coding_agent(self) -> Option<&'static CodingAgent> {
        match self {
            Self::Adapter(kind) => kind.coding_agent().filter(|_| kind.names_one_program()),
            Self::Program(agent) => Some(agent),
        }
    }

    /// Whether the two cannot mean the same program.
    pub fn differs_from(self, other: Self) -> bool {
        self.kind() != other.kind()
            || matches!((self, other), (Self::Program(one), Self::Program(other)) if one != other)
    }

    pub fn default_command(self) -> Vec<String> {
        let Some(agent) = self.coding_agent().or_else(|| self.kind().coding_agent()) else {
            return Vec::new();
        };
        [&agent.program].into_iter().chain(agent.arguments).map(ToString::to_string).collect()
    }
}
