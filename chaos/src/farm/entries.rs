//! Writes cheap Raft log entries, for tests that need a long log.

use stratavore_proto::v1::SetQuotaRequest;
use stratavore_proto::v1::project_service_client::ProjectServiceClient;

use crate::api;

use super::LocalFarm;

/// The number of concurrent calls.
const CONCURRENT_CALLS: usize = 64;

impl LocalFarm {
    /// Writes entries until `enough` returns true. Each entry switches the runner quota of project `demo` between 10,000
    /// and 10,001, and creates an event.
    ///
    /// # Panics
    /// When a request fails.
    #[track_caller]
    pub fn write_entries(&self, mut enough: impl FnMut() -> bool) {
        let runtime = api::runtime();
        let channel = runtime.block_on(api::connect(&self.admin_context())).expect("connect to the API");
        let client = ProjectServiceClient::new(channel);
        let mut number = 0;
        while !enough() {
            let calls = (0..CONCURRENT_CALLS).map(|_| {
                number += 1;
                let request_id = uuid::Uuid::now_v7().to_string();
                let max_runners = 10_000 + number % 2;
                let request = SetQuotaRequest {
                    request_id,
                    project: "demo".to_owned(),
                    max_runners,
                    ..Default::default()
                };
                let mut client = client.clone();
                runtime.spawn(async move { client.set_quota(request).await })
            });
            for call in calls.collect::<Vec<_>>() {
                runtime.block_on(call).expect("join the task").expect("set the quota");
            }
        }
    }
}
