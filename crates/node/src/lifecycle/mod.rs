//! Gathers the facts for [`ferrite_lifecycle`], and executes its steps. Nothing here decides.

pub mod callers;
