//! Tests situations that a new user meets: differently encoded files, typing errors, programs that do not start, unusual
//! terminals and resource limits.

mod configuration;
mod limits;
mod local;
mod runners;
mod seeds;
mod terminals;
mod typing;

use stratavore_chaos::farm::LocalFarm;

/// One node, one host, and the project `web`.
fn farm() -> LocalFarm {
    let farm = LocalFarm::start();
    farm.project("web");
    farm
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}
