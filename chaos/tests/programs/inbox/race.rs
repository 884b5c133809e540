//! Ten answers at once, while the leader dies.
