//! The names of alarms.

use crate::etcdserverpb::{AlarmMember, AlarmType};

impl AlarmMember {
    /// Returns the name of the alarm's kind, or its number if it has no name.
    pub fn kind_name(&self) -> String {
        AlarmType::try_from(self.alarm)
            .map_or_else(|_| self.alarm.to_string(), |it| it.as_str_name().to_owned())
    }
}
