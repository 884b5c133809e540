//! Tests of complete stores in one process, on real directories and against real S3 servers.

#![allow(clippy::unwrap_used, reason = "the lint's exemption for tests misses their builders")]

/// Waits until the condition holds.
macro_rules! until {
    ($condition:expr) => {{
        let began = std::time::Instant::now();
        loop {
            if $condition {
                break;
            }
            assert!(began.elapsed().as_secs() < 90, "never true: {}", stringify!($condition));
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    }};
}

/// Repeats an operation while it is unavailable, as callers do: test stores have short timeouts.
macro_rules! retrying {
    ($operation:expr) => {{
        let began = std::time::Instant::now();
        loop {
            match $operation.await {
                Err(stratavore_store::Error::Unavailable(_)) if began.elapsed().as_secs() < 90 => {}
                other => break other,
            }
        }
    }};
}

macro_rules! assert_unavailable {
    ($operation:expr) => {{
        let result = $operation.await;
        assert!(matches!(result, Err(stratavore_store::Error::Unavailable(_))), "{result:?}");
    }};
}

mod archive;
mod backups;
mod disk;
mod farm;
mod random;
mod rules;
mod search;
mod servers;
mod streams;
