//! Prints devices as a table or as JSON. A device is *invited* while nobody has opened its login link, and *admitted*
//! afterwards.

use serde::Serialize;
use stratavore_proto::v1;

use super::table::Table;
use super::time;
use crate::args::Output;
use crate::errors::Result;

#[derive(Debug, Serialize)]
struct DeviceJson {
    id: String,
    user: String,
    /// The device's name.
    label: String,
    state: &'static str,
    created_at: Option<String>,
    expires_at: Option<String>,
}

const fn state_name(device: &v1::Device) -> &'static str {
    if device.admitted { "admitted" } else { "invited" }
}

/// Prints the devices.
pub(crate) fn print(output: Output, devices: &[v1::Device]) -> Result<()> {
    let json = |device: &v1::Device| DeviceJson {
        id: device.id.clone(),
        user: device.user.clone(),
        label: device.name.clone(),
        state: state_name(device),
        created_at: time::format_rfc3339(device.created_at_unix_ms),
        expires_at: time::format_rfc3339(device.expires_at_unix_ms),
    };
    super::print_list(output, "DeviceList", devices.iter().map(json).collect(), || {
        let mut table = Table::new(&["DEVICE", "USER", "STATE", "AGE", "EXPIRES IN", "NAME"]);
        for device in devices {
            table.add_row(vec![
                device.id.as_str().into(),
                device.user.as_str().into(),
                state_name(device).into(),
                time::format_age(device.created_at_unix_ms).into(),
                match device.expires_at_unix_ms {
                    0 => "-".into(),
                    expiry => time::format_time_until(expiry).into(),
                },
                device.name.as_str().into(),
            ]);
        }
        table
    })
}
