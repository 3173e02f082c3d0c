//! The call by which a member finds out that it is a clone, and the file `clone`, which records that. See `docs/reference/claims.md`.

use ferrite_datadir::fault_marker::Marker;
use ferrite_datadir::files::CLONE_FILE;
use ferrite_datadir::history_file::HistoryFile;
use ferrite_membership::Cluster;
use ferrite_node::StartError;
use ferrite_node::recovery::error::io;

use super::Start;

impl Start<'_> {
    /// Ends the start of a recovered member if its data directory is a clone. `cluster` is its membership.
    pub(super) fn refuse_clone(
        &self,
        history: &HistoryFile,
        cluster: &Cluster,
    ) -> Result<(), StartError> {
        let marker = Marker::at(self.disk, self.config.member_dir().join(CLONE_FILE));
        let before = marker.read().map_err(io("read", marker.path()))?;
        let own = history.identity();
        let urls = self.supervisor.tell(|it| it.recovered(own, cluster));
        let answers = self.members.ask(&urls);
        let found =
            (self.supervisor).read(|it| it.real_member_at(own, &answers, before.as_deref()));
        match found {
            Some(url) => {
                if before.as_ref() != Some(&url) {
                    marker.write(&url).map_err(io("write", marker.path()))?;
                }
                let marker = marker.path().to_owned();
                Err(StartError::Cloned { url, marker })
            }
            None if before.is_some() => {
                (marker.remove()).map_err(io("remove the file", marker.path()))
            }
            None => Ok(()),
        }
    }
}
