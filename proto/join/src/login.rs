//! What `stratavore login URL` and a node's port for browsers say to each other, as JSON.

use serde::{Deserialize, Serialize};

/// Below `/api/v1/`.
pub const PATH: &str = "sign-on/poll";

#[derive(Debug, Serialize, Deserialize)]
pub struct Poll {
    pub csr_der: Vec<u8>,
    /// What the page calls this machine.
    pub name: String,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Progress {
    /// The person is to enter `code` at the address `page`.
    Waiting {
        code: String,
        page: String,
    },
    Refused,
    Confirmed(Certificate),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Certificate {
    pub cluster_id: String,
    pub user: String,
    pub endpoints: Vec<String>,
    pub ca_der: Vec<u8>,
    pub certificate_der: Vec<u8>,
    /// For the person who logs in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}
