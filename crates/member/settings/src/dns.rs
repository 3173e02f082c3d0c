//! Settings for discovering the members through SRV records.

use crate::values::Values;

/// The domain and service name of the SRV records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The domain of the records.
    pub domain: String,
    /// Suffix of the service name in the records.
    pub suffix: String,
}

impl Settings {
    /// Reads the flags. `None` if DNS discovery is not used.
    pub fn read(values: &Values) -> Option<Self> {
        let domain = values.text("discovery-srv");
        (!domain.is_empty()).then(|| Settings {
            domain: domain.to_owned(),
            suffix: values.text("discovery-srv-name").to_owned(),
        })
    }
}
