//! What a person can do next.

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Follow,
    Inbox,
    ReadPlan,
    /// With the plan's id.
    Approve(String),
    Correct,
    Answer,
    Message,
    Continue,
    /// Continue with a fresh conversation.
    Fresh,
    OtherModel,
    /// Continue, in case the cause was outside the conversation and has been removed.
    AfterRemedy,
    /// Continue with a command that allows what was denied.
    Allow,
    /// Run a plain command again.
    Rerun,
    Logs,
    Accept,
    Dismiss,
    Check,
    Update,
    Diff,
    Pull,
    Publish,
    PullRequest,
    Budgets,
    Hosts,
    Unpause,
    /// Compare the attempts.
    Attempts,
    Choose,
    /// Start another setup task.
    SetUp,
}

impl Action {
    /// The word in the API.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Follow => "follow",
            Self::Inbox => "inbox",
            Self::ReadPlan => "read_plan",
            Self::Approve(_) => "approve",
            Self::Correct => "correct",
            Self::Answer => "answer",
            Self::Message => "message",
            Self::Continue | Self::AfterRemedy => "continue",
            Self::Fresh => "fresh",
            Self::OtherModel => "other_model",
            Self::Allow => "allow",
            Self::Rerun => "rerun",
            Self::Logs => "logs",
            Self::Accept => "accept",
            Self::Dismiss => "dismiss",
            Self::Check => "check",
            Self::Update => "update",
            Self::Diff => "diff",
            Self::Pull => "pull",
            Self::Publish => "publish",
            Self::PullRequest => "pull_request",
            Self::Budgets => "budgets",
            Self::Hosts => "hosts",
            Self::Unpause => "unpause",
            Self::Attempts => "attempts",
            Self::Choose => "choose",
            Self::SetUp => "set_up",
        }
    }

    /// The command line for the session `name`.
    #[must_use]
    pub fn command(&self, name: &str) -> String {
        let arguments = match self {
            Self::Follow | Self::ReadPlan => format!("run --continue {name}"),
            Self::Inbox => "inbox".into(),
            Self::Approve(plan) => format!("run --continue {name} --approve {plan}"),
            Self::Correct => format!("run --continue {name} CORRECTION"),
            Self::Answer => format!("run --continue {name} ANSWER"),
            Self::Message => format!("run --continue {name} TASK"),
            Self::Continue => format!("run --continue {name} 'go on'"),
            Self::AfterRemedy => {
                format!("run --continue {name} 'go on'  # if the message names your account, fix that first")
            }
            Self::Fresh => format!("run --continue {name} --fresh"),
            Self::OtherModel => format!("run --continue {name} --model MODEL"),
            Self::Allow => format!("resume {name} --task -- COMMAND  # one that allows more"),
            Self::Rerun => format!("resume {name}"),
            Self::Logs => format!("logs {name} --tail 40"),
            Self::Accept => format!("sessions accept {name}"),
            Self::Dismiss => format!("sessions accept {name} --warnings"),
            Self::Check => format!("sessions check {name}"),
            Self::Update => format!("sessions update {name}"),
            Self::Diff => format!("sessions diff {name}"),
            Self::Pull => format!("pull {name}"),
            Self::Publish => format!("pr {name}"),
            Self::PullRequest => "pr".into(),
            Self::Budgets => format!("budget explain {name}"),
            Self::Hosts => "hosts".into(),
            Self::Unpause => format!("unpause {name}"),
            Self::Attempts => format!("sessions attempts {name}"),
            Self::Choose => format!("sessions choose {name}"),
            Self::SetUp => "init".into(),
        };
        format!("stratavore {arguments}")
    }
}
