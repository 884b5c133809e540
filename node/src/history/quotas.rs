//! Copies budgets and quotas from the cluster's replicated state to the Postgres tables `token_budgets` and `resource_quotas`.
//!
//! No event announces that tokens were spent, so the caller rebuilds the rows every few seconds, and writes them if they differ
//! from the rows that it last wrote.
//!
//! This module does not write a project's limit on its number of runners. That quota row is written whenever the project is
//! written to the table `projects`.

use stratavore_model::State;
use stratavore_model::quota::{self, Resource};
use stratavore_model::spending::{self, GLOBAL, Unit};

use crate::history::database::{Database, statement};
use crate::history::sql;
use crate::history::store::{to_bigint, to_bigint_millis};

/// The project name in rows that apply to the whole cluster. No real project can have this name.
const ALL_PROJECTS: &str = "*";

/// The rows that the two tables should contain.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct QuotaRows {
    budgets: Vec<BudgetRow>,
    quotas: Vec<QuotaRow>,
}

#[derive(Debug, PartialEq, Eq)]
struct BudgetRow {
    /// Whose spending the budget counts, such as `project:NAME`.
    scope: String,
    /// How often `used` is reset to zero, such as `daily`.
    period: &'static str,
    /// The limit, in tokens.
    amount: i64,
    /// The tokens spent in the current period.
    used: i64,
    /// When the current period began.
    started_at_ms: i64,
}

#[derive(Debug, PartialEq, Eq)]
struct QuotaRow {
    project: String,
    resource: &'static str,
    /// The limit for that resource.
    amount: i64,
}

impl QuotaRows {
    pub(crate) fn from_state(state: &State) -> Self {
        let all_budgets = spending::budgets(state, None);
        let budgets = all_budgets.filter(|budget| budget.unit == Unit::Tokens).map(|budget| BudgetRow {
            scope: budget.scope.clone(),
            period: budget.period.as_str(),
            amount: to_bigint(budget.amount),
            used: to_bigint(budget.spent),
            started_at_ms: to_bigint_millis(budget.window.since.0),
        });
        let projects = state.projects().map(|project| {
            // A project's limit on runners is written elsewhere. Setting it to 0 omits it, because limits of 0 are filtered out below.
            let quotas = quota::Quotas { runners: 0, ..project.quotas() };
            (project.name.as_str(), quotas, format!("project:{}", project.name))
        });
        let mut rows = Vec::new();
        for (project, quotas, scope) in projects.chain([(ALL_PROJECTS, state.global_quotas(), GLOBAL.into())])
        {
            let limits = Resource::ALL
                .map(|resource| (resource.name(), quotas.limit_for(resource)))
                .into_iter()
                .filter(|(_, amount)| *amount > 0);
            // A daily token budget also gets a quota row, because users can also set such a budget as a quota (`TOKENS_PER_DAY`).
            let daily_tokens =
                quota::daily_token_budget(state, &scope).map(|budget| (quota::TOKENS_PER_DAY, budget.amount));
            let to_row = |(resource, amount)| QuotaRow {
                project: project.into(),
                resource,
                amount: to_bigint(amount),
            };
            rows.extend(limits.chain(daily_tokens).map(to_row));
        }
        Self { budgets: budgets.collect(), quotas: rows }
    }

    /// Replaces the rows in Postgres. `state_version` identifies the replicated state that the rows come from. It is the pair
    /// (incarnation, Raft index).
    pub(crate) async fn write(
        &self,
        database: &mut Database,
        state_version: (u64, u64),
    ) -> Result<(), sqlx::Error> {
        let (budgets, quotas) = (|| self.budgets.iter(), || self.quotas.iter());
        let extra_sql_settings = "";
        let mut tx = database.begin(extra_sql_settings).await?;
        statement(sql::REPLACE_BUDGETS)
            .bind(budgets().map(|row| row.scope.clone()).collect::<Vec<_>>())
            .bind(budgets().map(|row| row.period.to_owned()).collect::<Vec<_>>())
            .bind(budgets().map(|row| row.amount).collect::<Vec<_>>())
            .bind(budgets().map(|row| row.used).collect::<Vec<_>>())
            .bind(budgets().map(|row| row.started_at_ms).collect::<Vec<_>>())
            .execute(&mut *tx)
            .await?;
        statement(sql::REPLACE_QUOTAS)
            .bind(quotas().map(|row| row.project.clone()).collect::<Vec<_>>())
            .bind(quotas().map(|row| row.resource.to_owned()).collect::<Vec<_>>())
            .bind(quotas().map(|row| row.amount).collect::<Vec<_>>())
            .bind(to_bigint(state_version.0))
            .bind(to_bigint(state_version.1))
            .execute(&mut *tx)
            .await?;
        tx.commit().await
    }
}
