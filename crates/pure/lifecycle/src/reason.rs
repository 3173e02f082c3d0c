//! Reasons to wait. Those of a member without a log are an [`Obstacle`](crate::start::Obstacle).

use ferrite_membership::ClusterId;
use ferrite_proto::MemberId;

use crate::wait::{State, Wait};

/// Why a member waits.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    /// A start has healed the member twice.
    #[error("the member had to heal again after it was healed")]
    HealedAgain,
    /// An operator or a rejoin has removed the ID.
    #[error(
        "the ID of this member was removed, and no member tells whether a rejoin has replaced it, or the voters have not confirmed the removal"
    )]
    UnexplainedRemoval,
    /// The member reaches this many of so many voters.
    #[error("this member reaches {0} of {1} voters, and has no leader")]
    FewVoters(usize, usize),
    /// This process is a clone of the member at its own peer URL.
    #[error(
        "another process with the ID of this member has run at its peer URL {0}, so this process runs on a copied data directory"
    )]
    Clone(String),
    /// This ID runs at the first URLs, and is listed at the second ones.
    #[error(
        "member {0:x} runs at {1} and is listed at {2}, so it takes no part in raft, and no member of its cluster with a leader answers"
    )]
    Unlisted(MemberId, String, String),
    /// `member update` has given a running member these URLs.
    #[error("the cluster lists this member at {0}, and it runs at other peer URLs")]
    Relisted(String),
    /// The member has left raft.
    #[error(
        "this member has left its cluster for etcdutl recover, and the new cluster does not run yet"
    )]
    Recovering,
    /// A founder needs the answers at these URLs.
    #[error(
        "this member has no log in a cluster that has had a leader. It may have lost one, so it does not vote until it has an answer from {0}"
    )]
    Unvouched(String),
    /// A founder has had all answers, and no leader.
    #[error(
        "this member may have lost a log, so it votes only for one that is as new as the newest of the other voters"
    )]
    BelowFloor,
    /// The member stays out of its cluster.
    #[error(
        "etcdutl recover has replaced the cluster of this data directory by that of the member at {0}"
    )]
    Replaced(String),
    /// The member goes on, because its cluster has a leader.
    #[error(
        "etcdutl recover has replaced the cluster of this data directory by that of the member at {0}, or was rehearsed there"
    )]
    Recovered(String),
    /// A sole voter was rolled back.
    #[error(
        "this data directory lacks members that the member at {0} knows: it is from before the cluster grew"
    )]
    Outgrown(String),
    /// The volumes are of different ages.
    #[error(
        "this volume was restored, and the member {0:x} may have a newer log, so this member does not lead"
    )]
    Restored(MemberId),
    /// The member serves all the same.
    #[error(
        "--join leads to another cluster or origin at {0}, so clients may see different data and newcomers wait"
    )]
    Stranger(String),
    /// With the I/O error.
    #[error("cannot write the file member/orders: {0}")]
    Unstored(String),
    /// The restore of the cluster is not complete.
    #[error("this member was restored, and reaches no quorum of restored members")]
    FewRestored,
    /// The member has refused these IDs.
    #[error(
        "these members have the same cluster ID and another origin, because one side was restored or bootstrapped again, or has started with --force-new-cluster: {0}"
    )]
    OtherHistories(String),
    /// One of the two volumes is late.
    #[error("--data-dir and --wal-dir have different origins or cluster IDs")]
    OtherVolume,
    /// Why a rejoin does not advance.
    #[error("{0}")]
    Rejoin(String),
    /// Why a learner is not promoted.
    #[error("{0}")]
    Join(String),
    /// The witness does not help to commit a change of the voters.
    #[error(
        "no write passes, because the log holds the removal of the leader, which has the only copy, or another change of the voters that needs an absent member"
    )]
    HeldChange,
    /// The member gets messages of another program under the ID of the witness.
    #[error("another program runs under the ID of the witness, and counts for no quorum")]
    FalseWitness,
    /// The witness refuses its vote to this member.
    #[error(
        "{0} cannot be elected, because it lacks entries that the witness has acknowledged: it was behind, or it runs etcd and has lost power while it led alone"
    )]
    BehindWitness(String),
    /// The member serves without its disk. So many more voters may fail.
    #[error("the disk of this member does not answer, and the member serves what the others store. {}", spare_disks(*.0))]
    DiskBypassed(usize),
    /// The member cannot serve without its disk. So many more voters may fail.
    #[error("the disk of this member has stalled, and the member sends its clients to the others until it has caught up. {}", spare_disks(*.0))]
    BehindDisk(usize),
    /// Only the margin of the disk is free.
    #[error("the disk of this member is almost full")]
    LowSpace,
    /// This write has found no space.
    #[error("the disk of this member is full: {0}")]
    FullDisk(String),
    /// Two empty members have one name.
    #[error("the member at {0} and another one have the name {1:?}")]
    SameName(String, String),
    /// Two empty members have different sizes.
    #[error("the member at {0} has --cluster-size={1}, and this one {2}")]
    OtherSize(String, usize, usize),
    /// Two empty members have different tokens.
    #[error("the member at {0} has another --initial-cluster-token")]
    OtherToken(String),
    /// What an empty member has found instead of a cluster.
    #[error("--join finds no cluster, and {0}")]
    NoCluster(String),
    /// A member waits for the coordinator of a new cluster.
    #[error("{0} is promised to the new cluster {1:x}, which {2} has not started")]
    Promised(String, ClusterId, String),
    /// The coordinator waits for a member.
    #[error("the member at {0} has not agreed to the new cluster")]
    NoPromise(String),
}

fn spare_disks(count: usize) -> String {
    match count {
        0 => "The cluster has no disk to spare".into(),
        _ => format!("The cluster can spare at most {count} more"),
    }
}

impl Reason {
    /// The wait that a member publishes.
    pub fn wait(&self) -> Wait {
        Wait {
            state: self.state(),
            reason: self.to_string(),
            way_out: self.way_out(),
        }
    }

    fn state(&self) -> State {
        match self {
            Reason::HealedAgain
            | Reason::Unvouched(_)
            | Reason::BelowFloor
            | Reason::OtherVolume => State::Start,
            Reason::UnexplainedRemoval => State::Removed,
            Reason::FewVoters(..)
            | Reason::Recovering
            | Reason::HeldChange
            | Reason::BehindWitness(..) => State::Quorum,
            Reason::Clone(_) | Reason::Unlisted(..) | Reason::Relisted(_) => State::Move,
            Reason::Replaced(_)
            | Reason::Recovered(_)
            | Reason::Outgrown(_)
            | Reason::Restored(_)
            | Reason::Stranger(_)
            | Reason::FewRestored
            | Reason::OtherHistories(..) => State::History,
            Reason::Unstored(_) | Reason::Join(..) => State::Join,
            Reason::Rejoin(..) => State::Rejoin,
            Reason::FalseWitness => State::Witness,
            Reason::DiskBypassed(_) | Reason::BehindDisk(_) => State::Disk,
            Reason::LowSpace | Reason::FullDisk(_) => State::Space,
            Reason::SameName(..)
            | Reason::OtherSize(..)
            | Reason::OtherToken(..)
            | Reason::NoCluster(..)
            | Reason::Promised(..)
            | Reason::NoPromise(..) => State::Init,
        }
    }

    fn way_out(&self) -> &'static str {
        match self {
            Reason::HealedAgain => "If this repeats, check the disk",
            Reason::UnexplainedRemoval => {
                "Start the other members, and let them reach this one: they may need it to learn of the removal. If this member was removed on purpose, stop it when the others accept writes"
            }
            Reason::FewVoters(..) => {
                "Start the other members with their data at their listed addresses. If they cannot return, run etcdutl recover on one machine; see docs/recover/README.md"
            }
            Reason::Clone(_) => {
                "Stop this process. Do not remove its ID from the cluster, because that is the ID of the real member. If this is the real member, stop the other process, and restart this one; see docs/recover/disks-and-copies.md"
            }
            Reason::Unlisted(..) => {
                "Start the other members at their listed addresses, or this one at its own. If that cannot give a quorum, or this is a drill, run etcdutl recover on one machine; see docs/recover/README.md"
            }
            Reason::Relisted(_) => {
                "Restart this member at the listed URLs, or run etcdctl member update again. At other URLs, it starts as a newcomer"
            }
            Reason::Recovering => {
                "Let etcdutl recover finish, or run it again; see docs/recover/README.md"
            }
            Reason::Unvouched(_) | Reason::BelowFloor => {
                "Start the other members. If this member has never run before, run etcdutl trust with its data directory; see docs/recover/disks-and-copies.md"
            }
            Reason::Replaced(_) => {
                "Stop this member, move its data directory away, and start it again. To keep this cluster instead, run etcdutl trust with the data directory of this member; see docs/recover/disks-and-copies.md"
            }
            Reason::Recovered(_) => {
                "This member goes on. After a rehearsal, stop the recovered cluster. After a real recovery, stop the members of this one, and start them empty"
            }
            Reason::Outgrown(_) => {
                "Mount the current volume of this member. If that is lost, run etcdutl trust with the data directory of this member and that URL, which gives this data up. To keep this data instead, stop this member and run etcdutl recover; see docs/recover/disks-and-copies.md"
            }
            Reason::Restored(_) => {
                "Start that member. If its volume is lost, start it with an empty one, or run etcdutl trust with the data directory of this member; see docs/recover/kubernetes.md"
            }
            Reason::Stranger(_) => {
                "If the address is outdated, take it out of --join. Otherwise stop the members whose data is to be given up, and start them empty"
            }
            Reason::Unstored(_) => "Check the disk of this member",
            Reason::FewRestored => {
                "Restore the other members from the same snapshot, and start them. If this member was salvaged instead, stop it and run etcdutl recover; see docs/recover/README.md"
            }
            Reason::OtherHistories(..) => {
                "During a restore, restore the remaining members. Otherwise choose the data to keep, and replace the other members; see docs/recover/README.md"
            }
            Reason::OtherVolume => {
                "Mount both volumes of this member. If you have put matching log files back, delete the file history in --wal-dir. If a volume is lost, replace the member; see docs/recover/README.md"
            }
            Reason::Rejoin(..) => {
                "The rejoin continues by itself when all members run. To give the member up, stop it, and then remove its entries with etcdctl member remove"
            }
            Reason::Join(..) => {
                "The join continues by itself when that is so. To give the learner up, stop it"
            }
            Reason::HeldChange => {
                "Start the other member with data, or repair the link to it. If there is none, stop the leader and run etcdutl recover on it; see docs/start/two-sites.md"
            }
            Reason::FalseWitness => {
                "Stop it, and give that machine a new ID; see docs/start/two-sites.md"
            }
            Reason::BehindWitness(..) => {
                "Start the other member with data. If that is lost for good, etcdutl recover gives those entries up; see docs/start/two-sites.md"
            }
            Reason::DiskBypassed(_) | Reason::BehindDisk(_) => {
                "Stop no other member. Repair the disk, or replace this member; see docs/run/overload.md"
            }
            Reason::LowSpace | Reason::FullDisk(_) => {
                "Free space on the disks of --data-dir and --wal-dir, or enlarge them. The member then goes on by itself; see docs/recover/README.md"
            }
            Reason::SameName(..) => "Give each member a --name of its own",
            Reason::OtherSize(..) => "Give all members the same --cluster-size",
            Reason::OtherToken(..) => {
                "Give all members the same token, or take that address out of --join"
            }
            Reason::NoCluster(..) => {
                "For a new cluster, start all members, each with a peer URL of its own, and run etcdctl cluster init at one of them. Otherwise mount the volumes, and check --join and the network"
            }
            Reason::Promised(..) => {
                "Start the member that has received the command. If it is lost for good, delete the file member/promise in the data directories of the others"
            }
            Reason::NoPromise(..) => {
                "That member must reach the peer URL of this one, and see no member with data"
            }
        }
    }
}
