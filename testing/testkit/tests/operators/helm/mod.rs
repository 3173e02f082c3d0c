//! Tests the chart. All tests except those in `templates` install it on a real kubelet, through `namespace`.

mod backups;
mod cluster_secret;
mod copies;
mod lost_volumes;
mod mistakes;
mod namespace;
mod options;
mod platforms;
mod previous_version;
mod release;
mod rollouts;
mod sizes;
mod templates;
mod writer;

/// The directory of the chart under test: `FERRITE_CHART`, or the one in this tree.
fn chart() -> String {
    let default = || xtask::root().join(xtask::manifests::CHART);
    xtask::variable("FERRITE_CHART")
        .unwrap_or_else(default)
        .display()
        .to_string()
}
