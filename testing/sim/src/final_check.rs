//! The checks at the end of a simulation: every member has exactly the state that follows from the committed log,
//! the clients' history is linearizable, and watchers have received all events.

use ferrite_proto::{LogIndex, MemberId};

use crate::member;
use crate::world::World;

impl World {
    pub(crate) fn check_final_state(&mut self) {
        for member_index in 0..self.members.len() {
            let id = self.members[member_index].id;
            if !self.model.members().contains_key(&id) {
                continue;
            }
            if let Err(reason) = self.check_member(member_index) {
                self.fail(format!(
                    "at the end {}: {reason}",
                    member::name(member_index)
                ));
            }
        }
        self.check_watchers();
        if let Err(reason) = self.book.history.check() {
            self.fail(reason);
        }
        for (id, op) in std::mem::take(&mut self.book.unanswered) {
            if let Some(outcome) = self.model.outcome(id) {
                // A rejected request has no position in the order, so try it last.
                let at = match outcome.refused {
                    Some(_) => i64::MAX,
                    None => outcome.revision,
                };
                self.history.hints(op, (at, !outcome.changed));
            }
        }
        match self.history.check_linearizable() {
            Ok(judged) => {
                for (what, n) in judged {
                    self.stats.add_to(what, n);
                }
            }
            Err(reason) => self.fail(reason),
        }
    }

    fn check_member(&mut self, member_index: usize) -> Result<(), String> {
        let Some(running) = &self.members[member_index].running else {
            return Err("is down".into());
        };
        let applier = running.stages.apply.applier();
        let store = applier.store();
        let model = &self.model;
        if (store.current_revision(), store.compact_revision())
            != (model.revision(), model.compacted())
        {
            return Err(format!(
                "is at revision {} compacted at {}, must be at {} and {}",
                store.current_revision(),
                store.compact_revision(),
                model.revision(),
                model.compacted()
            ));
        }
        let oldest = model.compacted().max(1);
        for key in model.keys() {
            for revision in [model.revision(), oldest] {
                let found = store
                    .get(key, revision)
                    .map_err(|error| error.to_string())?;
                crate::clients::same(key, found.as_ref(), model.at(key, revision))?;
            }
        }
        let members: Vec<(MemberId, bool)> = applier
            .cluster()
            .members
            .values()
            .map(|member| (member.id, member.is_learner))
            .collect();
        let wanted: Vec<(MemberId, bool)> = model
            .members()
            .iter()
            .map(|(id, learner)| (*id, *learner))
            .collect();
        if members != wanted {
            return Err(format!("has members {members:x?}, must be {wanted:x?}"));
        }
        let leases = applier.lessor().ids();
        if !leases.is_empty() {
            return Err(format!("has leases {leases:x?} that are over everywhere"));
        }
        let alarms = applier
            .alarms()
            .list(ferrite_proto::etcdserverpb::AlarmType::None);
        if alarms.len() != model.alarms().len() {
            return Err(format!(
                "has alarms {alarms:?}, must be {:?}",
                model.alarms()
            ));
        }
        let auth = applier.auth().view().state();
        let (users, roles) = crate::digest::counts(applier.auth());
        if !model
            .auth()
            .is(auth.enabled(), auth.revision(), users, roles)
        {
            return Err(format!(
                "has users and roles {auth:?}, must be {:?}",
                model.auth()
            ));
        }
        let hash = store.hash_kv(0).map_err(|error| error.to_string())?;
        let (index, seen) = (model.last_index(), (hash.hash, hash.compact_revision));
        let digest = crate::digest::of(applier);
        let first = *self.hashes.entry(LogIndex(index)).or_insert(seen);
        if first != seen {
            return Err(format!("has hash {seen:?}, another member {first:?}"));
        }
        let first = self
            .digests
            .entry(LogIndex(index))
            .or_insert_with(|| digest.clone());
        if *first != digest {
            return Err(format!("has state {digest}, another member {first}"));
        }
        Ok(())
    }
}
