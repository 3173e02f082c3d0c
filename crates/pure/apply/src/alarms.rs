//! The alarms that members have raised.

use std::collections::BTreeSet;

use ferrite_mvcc::schema::Bucket;
use ferrite_mvcc::{Backend, ReadError};
use ferrite_proto::MemberId;
use ferrite_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, alarm_request::AlarmAction,
};
use prost::Message;

/// An alarm of one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberAlarm {
    /// The number of the alarm type.
    pub kind: i32,
    /// ID of the member.
    pub member: MemberId,
}

impl MemberAlarm {
    fn to_proto(self) -> AlarmMember {
        AlarmMember {
            member_id: self.member.0,
            alarm: self.kind,
        }
    }
}

/// The raised alarms, kept in sync with the `alarm` bucket.
#[derive(Debug, Default, Clone)]
pub struct Alarms {
    raised: BTreeSet<MemberAlarm>,
}

impl Alarms {
    /// Reads the bucket. Invalid keys are ignored, as in etcd.
    ///
    /// # Errors
    /// The database file is damaged.
    pub fn load(backend: &Backend) -> Result<Self, ReadError> {
        let mut raised = BTreeSet::new();
        backend
            .view()
            .scan(Bucket::Alarm, &[], None, &mut |key, _| {
                if let Ok(alarm) = AlarmMember::decode(key) {
                    raised.insert(MemberAlarm {
                        kind: alarm.alarm,
                        member: MemberId(alarm.member_id),
                    });
                }
                std::ops::ControlFlow::Continue(())
            })?;
        Ok(Alarms { raised })
    }

    /// Whether any member has raised this alarm.
    pub fn is_raised(&self, kind: AlarmType) -> bool {
        self.raised.iter().any(|alarm| alarm.kind == kind as i32)
    }

    /// The alarms of one kind; of all kinds for `None`.
    pub fn list(&self, kind: AlarmType) -> Vec<AlarmMember> {
        self.list_by_number(kind as i32)
    }

    /// etcd also stores and lists kinds that have no name.
    fn list_by_number(&self, kind: i32) -> Vec<AlarmMember> {
        self.raised
            .iter()
            .filter(|alarm| kind == AlarmType::None as i32 || alarm.kind == kind)
            .map(|alarm| alarm.to_proto())
            .collect()
    }

    /// Applies an alarm request and returns the alarms for the response.
    pub fn apply(&mut self, request: &AlarmRequest, backend: &Backend) -> Vec<AlarmMember> {
        let alarm = MemberAlarm {
            kind: request.alarm,
            member: MemberId(request.member_id),
        };
        match request.action() {
            AlarmAction::Get => self.list_by_number(request.alarm),
            AlarmAction::Activate => {
                if request.alarm == AlarmType::None as i32 {
                    return Vec::new();
                }
                if self.raised.insert(alarm) {
                    backend.put(Bucket::Alarm, &alarm.to_proto().encode_to_vec(), &[]);
                }
                vec![alarm.to_proto()]
            }
            AlarmAction::Deactivate => {
                if !self.raised.remove(&alarm) {
                    return Vec::new();
                }
                backend.delete(Bucket::Alarm, &alarm.to_proto().encode_to_vec());
                vec![alarm.to_proto()]
            }
        }
    }
}
