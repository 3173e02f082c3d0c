//! What the init container of a pod does with its volume. Every pod has one, because an old volume can return at any time.

use ferrite_membership::ClusterId;

use crate::{Phase, Record};

/// What a volume holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Volume {
    /// No database and no log.
    Empty,
    /// Files of the cluster with this ID, if that can be read.
    Used(Option<ClusterId>),
    /// A recovery has begun to replace the files. It is completed also if its order is withdrawn.
    Interrupted,
}

/// What the init container does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Preparation {
    /// Let the member start.
    Start,
    /// Read the record again later.
    Wait(&'static str),
    /// Receive the restored database.
    Restore,
    /// Run `etcdutl recover`.
    Recover,
    /// Rename the data directory, whose cluster with this ID was replaced.
    SetAside(u64),
}

/// Decides for the pod with this ordinal and UID.
pub fn decide(
    record: &Record,
    ordinal: usize,
    uid: &str,
    restores: bool,
    volume: Volume,
) -> Preparation {
    match (&record.recovery, volume) {
        (Some(it), _)
            if it.order.survivor != ordinal
                || !matches!(it.phase, Phase::Recovering | Phase::Withdrawn) =>
        {
            Preparation::Wait("a recovery is under way")
        }
        (Some(it), Volume::Empty | Volume::Used(_)) if it.phase == Phase::Withdrawn => {
            Preparation::Start
        }
        (Some(_), Volume::Used(Some(id))) if Some(id) != record.cluster_id => Preparation::Start,
        (Some(_), _) => Preparation::Recover,
        (None, Volume::Used(Some(id))) if record.replaced.contains(&id) => {
            Preparation::SetAside(id.0)
        }
        (None, Volume::Used(Some(id))) if record.is_confirmed && Some(id) != record.cluster_id => {
            Preparation::Wait(
                "this volume holds another cluster than the release runs, and may have the only copy of its writes. If this pod was the survivor of a recovery, it may be the newer one. Choose one of them, as \"The record\" in docs/recover/kubernetes.md describes",
            )
        }
        (None, Volume::Empty) if restores && ordinal == 0 && record.cluster_id.is_none() => {
            match record.permit.as_ref().is_some_and(|it| it.pod == uid) {
                true => Preparation::Restore,
                false => Preparation::Wait(
                    "the controller permits the restore when all other pods run and are empty",
                ),
            }
        }
        (None, _) => Preparation::Start,
    }
}
