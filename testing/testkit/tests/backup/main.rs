//! `etcdutl backup` as its users see it: a running cluster, the tool as a process, and files in a folder or a bucket.

mod bucket;
mod cost;
mod directory_permissions;
mod failing_calls;
mod faults;
mod google;
mod health;
mod kubernetes;
mod lost_data;
mod memory_bucket;
mod point_in_time;
mod recovery_commands;
mod restore_support;
mod restored_clusters;
mod secrets;
mod settings;
mod shares;
mod stores;
mod time_formats;
mod tool;
mod two_clusters;
mod undo;
