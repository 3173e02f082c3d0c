//! `etcdutl backup` as its users see it: a running cluster, the tool as a process, and files in a folder or a bucket.

mod bucket;
mod cost;
mod faults;
mod google;
mod health;
mod kubernetes;
mod machines;
mod moments;
mod places;
mod restored;
mod secrets;
mod settings;
mod times;
mod tool;
mod undo;
mod ways_back;
