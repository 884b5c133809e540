//! Copies budgets and quotas to the Postgres tables `token_budgets` and `resource_quotas`. Spending changes
//! without an event, so the caller compares these rows with the replicated state every few seconds. The limit on
//! a project's number of runners is written elsewhere, together with the project.

use stratavore_model::State;
use stratavore_model::quota::{self, Resource};
use stratavore_model::spending::{self, GLOBAL, Unit};

use crate::history::database::{Database, statement};
use crate::history::sql;
use crate::history::store::{to_bigint, to_millis};

/// Used in place of a project name; no project can have this name.
const ALL_PROJECTS: &str = "*";

/// Both tables as they should be.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct QuotaRows {
    budgets: Vec<BudgetRow>,
    quotas: Vec<QuotaRow>,
}

#[derive(Debug, PartialEq, Eq)]
struct BudgetRow {
    /// Whose spending the budget counts, such as `project:NAME`.
    scope: String,
    /// How often the count starts again.
    period: &'static str,
    /// The limit, in tokens of model text.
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
    pub(crate) fn of(state: &State) -> Self {
        let all_budgets = spending::budgets(state, None);
        let budgets = all_budgets.filter(|budget| budget.unit == Unit::Tokens).map(|budget| BudgetRow {
            scope: budget.scope.clone(),
            period: budget.period.as_str(),
            amount: to_bigint(budget.amount),
            used: to_bigint(budget.spent),
            started_at_ms: to_millis(budget.window.since.0),
        });
        let projects = state.projects().map(|project| {
            // A limit of 0 gets no row below, so this leaves out the limit on runners.
            let quotas = quota::Quotas { runners: 0, ..project.quotas() };
            (project.name.as_str(), quotas, format!("project:{}", project.name))
        });
        let mut rows = Vec::new();
        for (project, quotas, scope) in projects.chain([(ALL_PROJECTS, state.global_quotas(), GLOBAL.into())])
        {
            let limits = Resource::ALL
                .map(|resource| (resource.name(), quotas.of(resource)))
                .into_iter()
                .filter(|(_, amount)| *amount > 0);
            let tokens =
                quota::tokens_per_day(state, &scope).map(|budget| (quota::TOKENS_PER_DAY, budget.amount));
            let row = |(resource, amount)| QuotaRow {
                project: project.into(),
                resource,
                amount: to_bigint(amount),
            };
            rows.extend(limits.chain(tokens).map(row));
        }
        Self { budgets: budgets.collect(), quotas: rows }
    }

    /// Replaces the rows. `seen` is the version of the state that they come from, as (incarnation, Raft index).
    /// The cluster's incarnation is a counter that each restore raises.
    pub(crate) async fn write(&self, database: &mut Database, seen: (u64, u64)) -> Result<(), sqlx::Error> {
        let (budgets, quotas) = (|| self.budgets.iter(), || self.quotas.iter());
        let extra_settings = "";
        let mut tx = database.begin(extra_settings).await?;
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
            .bind(to_bigint(seen.0))
            .bind(to_bigint(seen.1))
            .execute(&mut *tx)
            .await?;
        tx.commit().await
    }
}
