//! The number and the names of the members.

/// Number of members in a new playground.
pub const MEMBERS: usize = 3;
/// Index of the member that `--witness` runs as a witness.
pub const WITNESS: usize = 2;
/// The names in the largest cluster. Changing one would orphan existing data directories.
pub const NAMES: [&str; 9] = [
    "etcd-00", "etcd-01", "etcd-02", "etcd-03", "etcd-04", "etcd-05", "etcd-06", "etcd-07",
    "etcd-08",
];
