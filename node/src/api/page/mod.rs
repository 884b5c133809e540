//! `PageService`: the API calls that exist for the web page. They return the overview of all sessions, and one session's conversation,
//! diff and costs.

mod conversation;
mod diff;
mod overview;
mod rows;
mod table;

use std::collections::BTreeMap;

use stratavore_model::spending::{self, Usage};
use stratavore_proto::v1::{
    BillLine, GetSessionCostsRequest, GetSessionCostsResponse, GetSessionRequest, Session,
};

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::api::error::ApiError;
use crate::convert;

pub(crate) use diff::DiffDir;
pub(crate) use overview::Overview;

impl Api {
    /// Looks a session up by name or id, and checks that the caller may read it.
    async fn readable_session(&self, who: &Authorized<Operate>, name: String) -> Result<Session, ApiError> {
        let found = Box::pin(self.get_session(who.clone(), GetSessionRequest { session: name })).await?;
        Ok(found.session.unwrap_or_default())
    }

    pub(crate) async fn get_session_costs(
        &self,
        who: Authorized<Operate>,
        request: GetSessionCostsRequest,
    ) -> Result<GetSessionCostsResponse, ApiError> {
        let session = self.readable_session(&who, request.session).await?;
        // The key is the model, and whether a subscription pays for it.
        // The three sums are all usage, the part with estimated counts, and the part without a known price.
        let mut sums = BTreeMap::<(String, bool), [Usage; 3]>::new();
        self.raft.read(|state| {
            for reading in spending::meters(state, Some(&session.id)).flat_map(|meter| &meter.readings) {
                let item = &reading.item;
                let sum = sums.entry((item.model.clone(), item.subscription)).or_default();
                let counted = sum.iter_mut().zip([true, item.estimated, item.unpriced]);
                counted.filter(|(_, applies)| *applies).for_each(|(sum, _)| *sum = sum.plus(reading.usage));
            }
        });
        let lines = sums.into_iter().map(|((model, subscription), [all, estimated, unpriced])| BillLine {
            group: vec![model],
            subscription,
            usage: Some(convert::spending::usage(all)),
            estimated_tokens: estimated.tokens(),
            unpriced_tokens: unpriced.tokens(),
        });
        Ok(GetSessionCostsResponse { lines: lines.collect() })
    }
}
