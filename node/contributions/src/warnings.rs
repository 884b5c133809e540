//! Says when a project is connected what would otherwise fail at its first pull request.

use stratavore_forge::{BranchRules, Error, Forge, JobKey, Limitation, Result, SigningKey, text};
use stratavore_model::forge::ForgeRules;

use crate::ci::is_named;
use crate::statuses::{APPROVAL_STATUS, EVIDENCE_STATUS, OWN_STATUSES};
use crate::upkeep::UpdateMethod;

/// What the forge says about a repository and the bot's login.
#[derive(Debug, Default)]
pub struct Survey {
    base: String,
    of_base: BranchRules,
    /// Of a branch that the cluster would make.
    of_branch: BranchRules,
    limitations: Vec<Limitation>,
    /// Why CI cannot start for the bot.
    ci_error: Option<String>,
    /// The bot's account does not have the project's signing key.
    lacks_key: bool,
    /// The named reviewers who may not write.
    strangers: Vec<String>,
    /// An existing branch whose name is a folder of the cluster's branches, which git cannot have both of.
    blocking_branch: Option<String>,
}

impl Survey {
    /// # Errors
    /// The forge does not answer.
    pub async fn take(forge: &dyn Forge, base: &str, rules: &ForgeRules) -> Result<Self> {
        let mut survey = Self {
            base: base.into(),
            of_base: forge.branch_rules(base).await?,
            of_branch: forge.branch_rules(&format!("{}session", rules.branch_prefix())).await?,
            limitations: forge.limitations().await?,
            ci_error: forge.ci_definition(base).await?.error,
            ..Self::default()
        };
        if let Some(key) = &rules.signing_key {
            let key = SigningKey::parse(key.reveal())?;
            survey.lacks_key = !forge.signing_keys().await?.iter().any(|public| key.matches(public));
        }
        let prefix = rules.branch_prefix();
        for (end, _) in prefix.match_indices('/') {
            match forge.branch_head(&prefix[..end]).await {
                Ok(_) => survey.blocking_branch = Some(prefix[..end].into()),
                Err(Error::Gone(_)) => {}
                Err(error) => return Err(error),
            }
        }
        for login in &rules.reviewers {
            if !login.contains('/') && !forge.may_write(login).await? {
                survey.strangers.push(login.clone());
            }
        }
        Ok(survey)
    }

    /// Each with whether it holds, like the next.
    fn of_pushes(&self, set: &str, rules: &ForgeRules) -> Vec<(bool, String)> {
        let Self { base, of_base, of_branch, .. } = self;

        let branches = format!("{}*", rules.branch_prefix());
        let is_unsigned = rules.signing_key.is_none();
        let method = UpdateMethod::choose(of_base.merging, of_branch.merging);
        vec![
            (
                of_branch.refuses_pushes,
                format!(
                    "the repository's rules refuse pushes to {branches}, unless the bot is exempt; {set} \
                     --branch-prefix PREFIX"
                ),
            ),
            (
                of_branch.needs_signatures && is_unsigned,
                format!(
                    "{branches} takes only signed commits, so every push will be refused; {set} \
                     --signing-key FILE"
                ),
            ),
            (
                of_base.needs_signatures && is_unsigned,
                format!(
                    "{base} takes only signed commits, so the merge may be refused; {set} --signing-key FILE"
                ),
            ),
            (
                self.lacks_key,
                "the bot's account does not have the signing key, so its commits will be unverified; next: \
                 add the public key there"
                    .into(),
            ),
            (
                of_branch.refuses_rewrites && !of_branch.refuses_pushes,
                format!(
                    "{branches} takes no forced push, so the agent cannot reword or rebase what is published"
                ),
            ),
            (
                method == UpdateMethod::Rebase && of_branch.refuses_rewrites,
                format!(
                    "{base} takes no branch with merge commits, so a person will have to rebase after each \
                     conflict; next: allow forced pushes to {branches}"
                ),
            ),
            (
                method == UpdateMethod::Unknown,
                format!(
                    "the forge does not show the bot whether {base} takes a branch with merge commits; \
                     conflicts will be resolved by merging, and the pull request will say so"
                ),
            ),
            (
                of_base.is_incomplete || of_branch.is_incomplete,
                "some rules for branches, such as required signatures, are not checked: the forge shows \
                 them only to an admin"
                    .into(),
            ),
        ]
    }

    fn of_merges(&self, set: &str, rules: &ForgeRules) -> Vec<(bool, String)> {
        let Self { base, of_base, .. } = self;
        let needs_status = of_base.requires_all_jobs
            || of_base.required_jobs.iter().any(|pattern| is_named(&JobKey::named(APPROVAL_STATUS), pattern));
        let jobs = Vec::from_iter(
            of_base.required_jobs.iter().map(String::as_str).filter(|name| !OWN_STATUSES.contains(name)),
        )
        .join(", ");
        vec![
            (!jobs.is_empty(), format!("{base} requires these jobs, so a draft waits for them: {jobs}")),
            (
                of_base.approvals == 1 && !rules.wants_second_approval,
                format!(
                    "{base} needs one approval, and the requester's own is enough, since the bot is the \
                     author; {set} --second-approval"
                ),
            ),
            (
                rules.wants_second_approval && !needs_status,
                format!(
                    "the status {APPROVAL_STATUS} blocks no merge yet; next: require it in the rules for \
                     {base}"
                ),
            ),
            (
                !rules.wants_second_approval
                    && of_base.required_jobs.iter().any(|name| name == APPROVAL_STATUS),
                format!(
                    "{base} requires the status {APPROVAL_STATUS}, which is not set; {set} --second-approval"
                ),
            ),
            (
                of_base.required_jobs.iter().any(|name| name == EVIDENCE_STATUS),
                format!("{base} requires {EVIDENCE_STATUS}, which people's pull requests do not get"),
            ),
            (
                !self.strangers.is_empty(),
                format!(
                    "these reviewers have no write access, so the agent will not read their reviews: {}",
                    self.strangers.join(", ")
                ),
            ),
        ]
    }

    #[must_use]
    pub fn warnings(&self, project: &str, rules: &ForgeRules) -> Vec<String> {
        let Self { base, of_base, of_branch, .. } = self;
        let set = format!("next: stratavore forge set {project}");
        let branches = format!("{}*", rules.branch_prefix());
        let all = [self.of_pushes(&set, rules), self.of_merges(&set, rules)].concat();
        let mut warnings = Vec::from_iter(all.into_iter().filter_map(|(holds, text)| holds.then_some(text)));
        warnings.extend(self.blocking_branch.iter().map(|name| {
            format!("the repository has a branch {name}, so git refuses every branch {branches}; {set} --branch-prefix PREFIX")
        }));
        warnings.extend(self.ci_error.iter().map(|error| {
            format!(
                "the CI definition of {base} is invalid for the bot, so its pipelines will fail: {:.300}; next: \
                 fix it, or use an account that can read every project that it includes",
                text::plain(error).replace('\n', " ")
            )
        }));
        for (name, rules) in [(base, of_base), (&branches, of_branch)] {
            warnings.extend(
                rules.patterns.iter().map(|pattern| format!("on {name}, {pattern}, or the forge refuses")),
            );
        }
        warnings.extend(
            self.limitations.iter().filter_map(|limitation| describe(*limitation, rules)).map(String::from),
        );
        warnings
    }
}

const fn describe(limitation: Limitation, rules: &ForgeRules) -> Option<&'static str> {
    Some(match limitation {
        Limitation::PushWorkflows => {
            "a change to a workflow will be refused even after its approval; next: give the token the scope \
             workflow, or the App workflows: write"
        }
        Limitation::ReadActions => {
            "the token cannot read Actions, so no pull request will become ready; next: give it Actions: read"
        }
        Limitation::ReadCheckRuns => {
            "the token cannot read check runs, so only statuses and Actions count as CI; next: use a classic \
             token or an App"
        }
        Limitation::ReadLogs => {
            "the agent will get no logs of Actions, which the forge names only to a private repository's \
             owners"
        }
        Limitation::RerunJobs => "the App cannot run a failed job again; next: give it actions: write",
        Limitation::SetStatuses if rules.wants_second_approval => {
            "the App cannot set the status for a second approval; next: give it statuses: write"
        }
        Limitation::KeepStatuses if rules.wants_second_approval => {
            "a new pipeline for the same commit lacks the status for a second approval; next: require two approvals on the forge"
        }
        Limitation::SetStatuses | Limitation::KeepStatuses => return None,
        Limitation::HideImages => {
            "whoever has the address of a screenshot can see it; next: require authentication to view media files in the project's \
             settings"
        }
        Limitation::Unknown => {
            "the forge does not tell what a fine-grained token may write; it needs Contents, Issues and Pull \
             requests, and for some features Actions, Commit statuses and Workflows"
        }
    })
}
