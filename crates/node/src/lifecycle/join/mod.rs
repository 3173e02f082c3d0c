//! The facts and the steps of a member with `--join`. The simulator runs [`promise`] and [`round`].

pub mod promise;
pub mod round;
pub mod search;
pub mod task;
