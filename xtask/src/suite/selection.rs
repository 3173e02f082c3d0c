//! Decides which tests run, which are skipped, and which fail because CI lacks what they need.

use std::str::FromStr;

use super::programs::{Batch, Build, Program};
use super::summary::Summary;
use crate::needs::{self, Needs, Reason};
use crate::{in_ci, quick_tier};

/// The variables that make tests run for longer in [`Tier::Long`], unless the user has set them.
pub const LONG_VARIABLES: [(&str, &str); 8] = [
    ("FERRITE_SEQUENCES", "1000"),
    ("FERRITE_MODEL_FAULTS", "4"),
    ("FERRITE_SIM_SEEDS", "50000"),
    ("FERRITE_SEEDS", "20000"),
    ("FERRITE_FUZZ_SECONDS", "600"),
    ("FERRITE_SHUTTLE_ORDERS", "100000"),
    ("FERRITE_FAULTS_SECONDS", "3600"),
    ("FERRITE_SOAK_SECONDS", "600"),
];

/// The tests that read these variables or take a fresh seed: the path of their program, and a word of their names.
const SCALABLE: [(&str, &str); 15] = [
    (
        "crates/pure/controller/tests/simulation",
        "stays_safe_and_settles",
    ),
    ("crates/pure/mvcc/tests/mvcc", "random_requests_equal"),
    ("crates/pure/raft/tests/raft", "random_groups_"),
    ("crates/member/server/tests/client_mixes.rs", ""),
    ("crates/member/server/tests/server", "range_stream::"),
    ("crates/io/wal/tests/wal", "crash::"),
    ("testing/difftest/tests", "random_requests_get"),
    ("testing/fuzz/tests", ""),
    ("testing/shuttle_tests/tests", ""),
    ("testing/testkit/tests/faults", "survives_"),
    ("testing/testkit/tests/processes", "a_witness_serves_"),
    ("testing/testkit/tests/processes", "kill_9"),
    (
        "testing/testkit/tests/processes",
        "pauses_around_the_election",
    ),
    ("testing/testkit/tests/processes", "random_damage_is_"),
    ("testing/testkit/tests/processes", "watch_guarantees::"),
];

/// A set of tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tier {
    /// The tests of [`quick_tier`]. Downloads nothing but crates.
    Quick,
    /// All tests except for the long runs. Downloads what they need.
    All,
    /// The long runs, and the tests that a variable makes longer. Downloads what they need.
    Long,
}

/// One of several parts of a tier, for as many machines. The tests are dealt to the parts in turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Part {
    index: usize,
    count: usize,
}

impl FromStr for Part {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Part, Self::Err> {
        let numbers = text.split_once('/');
        match numbers.map(|(number, count)| (number.parse::<usize>(), count.parse())) {
            Some((Ok(number), Ok(count))) if (1..=count).contains(&number) => Ok(Part {
                index: number - 1,
                count,
            }),
            _ => Err("a part is one of 1/N to N/N"),
        }
    }
}

/// The tests that the user asks for.
#[derive(Debug, Clone)]
pub struct Selection {
    /// The set of tests.
    pub tier: Tier,
    /// Only tests whose name has this word run. With the quick tier, all test programs are searched for them.
    pub word: Option<String>,
    /// Only this part of those tests runs.
    pub part: Part,
}

impl Selection {
    pub(super) fn build(&self) -> Build {
        match (self.tier, &self.word) {
            (Tier::Quick, None) => Build::Quick,
            _ => Build::Whole,
        }
    }

    /// Whether the optimised simulator runs. It takes hours, so it is in none of several parts, and has a word of its own.
    pub(super) fn has_simulator(&self) -> bool {
        self.tier == Tier::Long
            && self
                .word
                .as_ref()
                .map_or(self.part.count == 1, |word| word == "simulator")
    }

    fn contains(&self, program: &Program, test: &str, reason: Option<&str>) -> bool {
        let is_in_tier = match self.tier {
            Tier::Quick if self.word.is_none() => quick_tier::contains(&program.source, test),
            Tier::Quick | Tier::All => true,
            Tier::Long => {
                let is_scalable = |(path, word): &(&str, &str)| {
                    program.source.starts_with(path) && test.contains(word)
                };
                reason.is_some_and(|text| Reason::parse(text).is_ok_and(|reason| reason.is_long))
                    || SCALABLE.iter().any(is_scalable)
            }
        };
        is_in_tier && self.word.as_ref().is_none_or(|word| test.contains(word))
    }

    /// Whether the selection has a test, even if it is one that cannot run here.
    pub(super) fn has_tests(&self, programs: &[Program]) -> bool {
        programs.iter().any(|program| {
            (program.tests.iter())
                .any(|(test, reason)| self.contains(program, test, reason.as_deref()))
        })
    }

    /// Returns the selected tests that can run, and counts the other selected tests.
    pub(super) fn batches<'a>(
        &self,
        programs: &'a [Program],
        needs: &mut Needs,
        summary: &mut Summary,
    ) -> Vec<Batch<'a>> {
        let mut batches = Vec::new();
        let mut turns = (0..self.part.count).cycle();
        for program in programs {
            let mut tests = Vec::new();
            for (test, reason) in &program.tests {
                let reason = reason.as_deref();
                if !self.contains(program, test, reason) || turns.next() != Some(self.part.index) {
                    continue;
                }
                match reason.map_or(Decision::Run, |reason| self.decide(reason, needs)) {
                    Decision::Run => tests.push(test.as_str()),
                    Decision::Skip(why) => summary.skip(1, &why),
                    Decision::Fail(why) => {
                        summary.fail(1, format!("{}: {why}", program.name_of(test)))
                    }
                }
            }
            if !tests.is_empty() {
                batches.push(Batch { program, tests });
            }
        }
        batches
    }

    /// Decides about an ignored test.
    fn decide(&self, text: &str, needs: &mut Needs) -> Decision {
        let reason = match Reason::parse(text) {
            Ok(reason) => reason,
            Err(why) => return Decision::Fail(why.to_string()),
        };
        if reason.is_long && self.tier != Tier::Long {
            return Decision::Skip("long run; see --long".to_owned());
        }
        if self.tier == Tier::Quick && self.word.is_none() {
            return Decision::Skip(format!("{text}; see --all"));
        }
        let downloads = self.tier != Tier::Quick;
        let mut missing = reason.needs;
        missing.retain(|name| {
            if downloads {
                needs.provide(name);
            }
            !needs.is_met(name)
        });
        let why = format!("needs {}", missing.join(", "));
        if missing.is_empty() {
            Decision::Run
        } else if downloads && in_ci() && missing.iter().any(|name| needs::is_required_in_ci(name))
        {
            Decision::Fail(format!("{why}, which CI must have"))
        } else {
            Decision::Skip(why)
        }
    }
}

enum Decision {
    Run,
    Skip(String),
    Fail(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_simulator_runs_with_the_whole_tier_or_by_its_word() {
        let runs = |word: Option<&str>, part: &str| {
            let (word, part) = (word.map(str::to_owned), part.parse().unwrap());
            Selection {
                tier: Tier::Long,
                word,
                part,
            }
            .has_simulator()
        };
        assert!(runs(None, "1/1") && runs(Some("simulator"), "1/1"));
        assert!(!runs(None, "1/6") && !runs(Some("helm::"), "1/1"));
    }

    #[test]
    fn the_paths_of_scalable_tests_exist() {
        for (path, _) in SCALABLE {
            assert!(crate::root().join(path).exists(), "{path}");
        }
    }
}
