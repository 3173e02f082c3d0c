//! Moving between etcd and Ferrite: mixed clusters and shared data directories.

mod data_directory_takeover;
mod formats;
mod held_cluster_version;
mod killed_leader;
pub mod mixed_cluster_faults;
pub mod mixed_clusters;
mod old_data_directories;
pub mod outdated_members;
mod stored_by_releases;
mod takeover_command;
