//! `--feature-gates`: the table of all features that can be switched, and the enabled ones.

use std::collections::BTreeMap;

/// Maturity of a feature in etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Disabled by default.
    Alpha,
    /// Enabled by default.
    Beta,
}

impl Stage {
    /// Returns the name as etcd writes it.
    pub fn name(self) -> &'static str {
        match self {
            Stage::Alpha => "ALPHA",
            Stage::Beta => "BETA",
        }
    }
}

/// A feature that can be switched on or off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    /// All alpha features that are not set individually.
    AllAlpha,
    /// All beta features that are not set individually.
    AllBeta,
    /// The leader compares the members' hashes of each compaction.
    CompactHashCheck,
    /// The leader renews a lease without waiting until all committed entries are applied.
    FastLeaseKeepAlive,
    /// A restarted member compares its data with the other members before it serves.
    InitialCorruptCheck,
    /// The leader records the remaining TTL of long leases (checkpoints).
    LeaseCheckpoint,
    /// Store these checkpoints in the database, whatever the cluster version.
    LeaseCheckpointPersist,
    /// Under overload, still accept requests that free resources.
    PriorityRequest,
    /// Connect to other members from the advertised address.
    SetMemberLocalAddr,
    /// The health service reports "not serving" while the database is defragmented.
    StopGRPCServiceOnDefrag,
    /// Has no effect: etcd uses it for a transaction buffer that does not exist here.
    TxnModeWriteWithSharedBuffer,
}

/// A row of the table of features.
#[derive(Debug)]
pub struct Spec {
    /// The feature.
    pub gate: Feature,
    /// Its name in the flag.
    pub name: &'static str,
    /// Whether it is enabled by default.
    pub default: bool,
    /// Its maturity in etcd.
    pub stage: Stage,
}

const fn spec(gate: Feature, name: &'static str, default: bool, stage: Stage) -> Spec {
    Spec {
        gate,
        name,
        default,
        stage,
    }
}

/// All features, sorted by name.
pub const GATES: &[Spec] = &[
    spec(Feature::AllAlpha, "AllAlpha", false, Stage::Alpha),
    spec(Feature::AllBeta, "AllBeta", false, Stage::Beta),
    spec(
        Feature::CompactHashCheck,
        "CompactHashCheck",
        false,
        Stage::Alpha,
    ),
    spec(
        Feature::FastLeaseKeepAlive,
        "FastLeaseKeepAlive",
        true,
        Stage::Beta,
    ),
    spec(
        Feature::InitialCorruptCheck,
        "InitialCorruptCheck",
        false,
        Stage::Alpha,
    ),
    spec(
        Feature::LeaseCheckpoint,
        "LeaseCheckpoint",
        false,
        Stage::Alpha,
    ),
    spec(
        Feature::LeaseCheckpointPersist,
        "LeaseCheckpointPersist",
        false,
        Stage::Alpha,
    ),
    spec(
        Feature::PriorityRequest,
        "PriorityRequest",
        false,
        Stage::Alpha,
    ),
    spec(
        Feature::SetMemberLocalAddr,
        "SetMemberLocalAddr",
        false,
        Stage::Alpha,
    ),
    spec(
        Feature::StopGRPCServiceOnDefrag,
        "StopGRPCServiceOnDefrag",
        false,
        Stage::Alpha,
    ),
    spec(
        Feature::TxnModeWriteWithSharedBuffer,
        "TxnModeWriteWithSharedBuffer",
        true,
        Stage::Beta,
    ),
];

/// The features that were set explicitly.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Features {
    given: BTreeMap<Feature, bool>,
}

impl Features {
    /// Parses `A=true,B=false`. The last value of a feature applies.
    ///
    /// # Errors
    /// Returns etcd's message if the text is invalid.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut given = BTreeMap::new();
        for part in text.split(',').filter(|part| !part.is_empty()) {
            let (name, value) = match part.split_once('=') {
                Some((name, value)) => (name.trim(), value.trim()),
                None => return Err(format!("missing bool value for {}", part.trim())),
            };
            let on = ferrite_cli::go_text::parse_bool(value).map_err(|_| {
                format!(
                    "invalid value of {name}={value}, err: strconv.ParseBool: parsing {value:?}: invalid syntax"
                )
            })?;
            let spec = GATES
                .iter()
                .find(|spec| spec.name == name)
                .ok_or_else(|| format!("unrecognized feature gate: {name}"))?;
            given.insert(spec.gate, on);
        }
        Ok(Features { given })
    }

    /// Whether a feature was set explicitly.
    pub fn is_given(&self, gate: Feature) -> bool {
        self.given.contains_key(&gate)
    }

    /// Whether a feature is enabled: by its own setting, that of its stage, or its default.
    pub fn enabled(&self, gate: Feature) -> bool {
        let Some(spec) = GATES.iter().find(|spec| spec.gate == gate) else {
            return false;
        };
        let all = match spec.stage {
            Stage::Alpha => Feature::AllAlpha,
            Stage::Beta => Feature::AllBeta,
        };
        [gate, all]
            .iter()
            .find_map(|gate| self.given.get(gate).copied())
            .unwrap_or(spec.default)
    }
}

/// Returns a line of help for each feature.
pub fn known() -> Vec<String> {
    GATES
        .iter()
        .map(|spec| {
            let Spec {
                name,
                default,
                stage,
                ..
            } = spec;
            format!("{name}=true|false ({} - default={default})", stage.name())
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on(text: &str) -> Vec<&'static str> {
        let features = Features::parse(text).expect("valid");
        GATES
            .iter()
            .filter(|spec| features.enabled(spec.gate))
            .map(|spec| spec.name)
            .collect()
    }

    #[test]
    fn feature_gates_are_enabled_by_name_stage_and_default() {
        let beta = ["FastLeaseKeepAlive", "TxnModeWriteWithSharedBuffer"];
        assert_eq!(on(""), beta);
        assert_eq!(on("AllBeta=false"), [""; 0]);
        assert_eq!(on("AllBeta=0,FastLeaseKeepAlive=1"), ["FastLeaseKeepAlive"]);
        assert_eq!(
            on("LeaseCheckpoint=true, TxnModeWriteWithSharedBuffer = f"),
            ["FastLeaseKeepAlive", "LeaseCheckpoint"]
        );
        let all = on("AllAlpha=true,PriorityRequest=false");
        assert_eq!(all.len(), GATES.len() - 2, "{all:?}");
        assert!(!all.contains(&"PriorityRequest"));
    }

    #[test]
    fn errors_have_etcds_texts() {
        let refused = |text| Features::parse(text).expect_err("refused");
        assert_eq!(refused("X=true"), "unrecognized feature gate: X");
        assert_eq!(
            refused("LeaseCheckpoint"),
            "missing bool value for LeaseCheckpoint"
        );
        assert_eq!(
            refused("LeaseCheckpoint=maybe"),
            "invalid value of LeaseCheckpoint=maybe, err: strconv.ParseBool: parsing \"maybe\": invalid syntax"
        );
    }

    #[test]
    fn feature_gates_are_sorted_and_their_help_matches_etcds() {
        assert!(GATES.is_sorted_by_key(|spec| spec.name));
        assert!(
            known().contains(&"InitialCorruptCheck=true|false (ALPHA - default=false)".to_owned())
        );
    }
}
