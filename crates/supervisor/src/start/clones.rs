//! The call by which a member finds out that it is a clone, and the file `clone`, which records that. See `docs/reference/claims.md`.

use ferrite_datadir::fault_marker::Marker;
use ferrite_datadir::files::CLONE_FILE;
use ferrite_lifecycle::directory::Identity;
use ferrite_node::StartError;
use ferrite_node::recovery::error::io;

use super::Start;

impl Start<'_> {
    /// Ends the start of a member with `--join` if its data directory is a clone.
    pub(super) fn refuse_clone(&self, own: Identity) -> Result<(), StartError> {
        let marker = Marker::at(self.disk, self.config.member_dir().join(CLONE_FILE));
        let before = marker.read().map_err(io("read", marker.path()))?;
        let answers = self.members.ask(&self.config.peer_urls);
        let found = (self.supervisor).read(|it| it.real_member_at(own, &answers, before.clone()));
        match found {
            Some(url) => {
                if before.is_none() {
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
