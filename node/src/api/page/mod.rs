//! `PageService`: the API calls that exist for the web page. They return an overview of all sessions, and one session's
//! conversation, file changes (diff) and costs.

mod authors;
mod branches;
mod conversation;
mod destinations;
mod diff;
mod messages;
mod overview;
mod rows;
mod table;
mod test_list;

use std::collections::BTreeMap;

use stratavore_model::spending;
use stratavore_proto::v1::{GetSessionCostsRequest, GetSessionCostsResponse, GetSessionRequest, Session};

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::error::ApiError;
use crate::spending::bill::LineSums;

pub(crate) use overview::OverviewCache;

impl Api {
    /// Looks a session up by name or id, and checks that the caller is allowed to read it. Sessions have private content, so
    /// reading one needs the `Operate` permission.
    pub(super) async fn get_session_checked(
        &self,
        caller: &Authorized<Operate>,
        name_or_id: String,
    ) -> Result<Session, ApiError> {
        let response = Box::pin(
            self.get_session(caller.clone(), GetSessionRequest { session: name_or_id, ..Default::default() }),
        )
        .await?;
        Ok(response.session.unwrap_or_default())
    }

    pub(crate) async fn get_session_costs(
        &self,
        caller: Authorized<Operate>,
        request: GetSessionCostsRequest,
    ) -> Result<GetSessionCostsResponse, ApiError> {
        let session = self.get_session_checked(&caller, request.session).await?;
        // The key is a pair: the language model's name, and whether a subscription pays for the usage.
        let mut sums = BTreeMap::<(String, bool), LineSums>::new();
        self.raft.read(|state| {
            // A *meter* records the usage of one run of the session, as a list of *readings*. Each reading has an amount
            // (`usage`) and an `item`, which says which model was used and how the amount is billed.
            for reading in spending::meters(state, Some(&session.id)).flat_map(|meter| &meter.readings) {
                let item = &reading.item;
                sums.entry((item.model.clone(), item.subscription)).or_default().add(item, reading.usage);
            }
        });
        let lines =
            sums.into_iter().map(|((model, subscription), sum)| sum.into_line(vec![model], subscription));
        Ok(GetSessionCostsResponse { lines: lines.collect() })
    }
}
