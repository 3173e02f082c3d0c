//! Checks the house rules of `CONTRIBUTING.md` that a program can check.
//!
//! A rule is a function from files to violations. It has two tests: it holds in the repository, and it rejects bad examples.
//! If a rule prevents a change, change the rule and give the reason in the commit.

mod repo;
mod rules;
