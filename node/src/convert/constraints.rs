//! Converts placement constraints and amounts of countable resources, such as GPUs, between API messages and the types of
//! `stratavore_model`.

use std::collections::BTreeMap;
use std::sync::Arc;

use stratavore_model::constraints::{Amounts, Condition, Constraints, Group};
use stratavore_model::{Rejected, State};
use stratavore_proto::v1;

pub(crate) fn to_proto(constraints: &Constraints) -> v1::Constraints {
    let to_strings = |conditions: &[Condition]| conditions.iter().map(Condition::to_string).collect();
    v1::Constraints {
        group: constraints.group.as_ref().map(|group| group.as_str().to_owned()).unwrap_or_default(),
        spread: constraints.spread.clone(),
        resources: constraints.amounts().map(|(name, amount)| (name.clone(), *amount)).collect(),
        tolerations: constraints.tolerations.clone(),
        require: to_strings(&constraints.require),
        forbid: to_strings(&constraints.forbid),
        prefer: to_strings(&constraints.prefer),
        avoid: to_strings(&constraints.avoid),
    }
}

/// Parses the constraints of an API request.
pub(crate) fn from_proto(message: v1::Constraints) -> Result<Arc<Constraints>, Rejected> {
    let parse_conditions =
        |texts: &[String]| texts.iter().map(|text| parse_condition(text)).collect::<Result<_, _>>();
    Ok(Arc::new(Constraints {
        require: parse_conditions(&message.require)?,
        forbid: parse_conditions(&message.forbid)?,
        prefer: parse_conditions(&message.prefer)?,
        avoid: parse_conditions(&message.avoid)?,
        group: Some(message.group).filter(|name| !name.is_empty()).map(Group::named),
        spread: message.spread,
        resources: message.resources,
        // A request lists all its resources in `resources`. Validation later moves the cluster-wide ones to `shared`.
        shared: Amounts::new(),
        tolerations: message.tolerations,
    }))
}

fn parse_condition(text: &str) -> Result<Condition, Rejected> {
    text.parse().map_err(|_| {
        Rejected::bad_argument(
            "spec.constraints",
            format!("{:?} is not a condition", &text[..text.floor_char_boundary(200)]),
            "write LABEL, LABEL=VALUE, host:NAME, group:NAME, feature:WORD, program:NAME or 'program:NAME>=1.2'",
        )
    })
}

/// Returns the total and the used amount of each resource. A resource that was removed is still listed while runners use some of
/// it.
pub(crate) fn resource_usage_to_proto(totals: &Amounts, used: &Amounts) -> BTreeMap<String, v1::ResourceUse> {
    let usage_of = |name: &String| {
        let [total, used] = [totals, used].map(|amounts| amounts.get(name).copied().unwrap_or(0));
        (name.clone(), v1::ResourceUse { total, used })
    };
    totals.keys().chain(used.keys()).map(usage_of).collect()
}

/// Returns the total and the used amount of each resource that belongs to the whole cluster and not to one host.
pub(crate) fn shared_resource_usage_to_proto(state: &State) -> BTreeMap<String, v1::ResourceUse> {
    resource_usage_to_proto(state.shared_resources(), state.shared_in_use())
}
