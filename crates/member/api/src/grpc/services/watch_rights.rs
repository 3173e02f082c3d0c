//! Checks that the caller of a watch stream may read its keys: when a watcher is created, and after each change of users or roles.

use ferrite_auth::AuthInfo;
use ferrite_node::handle::decision::ANY_AUTH_REVISION;
use ferrite_node::state::watch_hub::WatchStream;
use ferrite_proto::etcdserverpb::WatchCreateRequest;
use tonic::Status;

use super::LocalMember;
use crate::grpc::credentials::Caller;

/// What a stream knows about the rights of its caller.
#[derive(Default)]
pub(super) struct WatchRights {
    /// The user of the last permitted watcher. A watcher outlasts that user's token.
    user: Option<AuthInfo>,
    /// The auth revision at which all watchers were last permitted.
    checked: Option<u64>,
}

impl WatchRights {
    /// Checks a new watcher.
    pub(super) async fn permit(
        &mut self,
        member: &LocalMember,
        caller: &Caller,
        request: &WatchCreateRequest,
    ) -> Result<(), Status> {
        // The watch hub rejects negative start revisions, and that error takes precedence.
        if request.start_revision < 0 {
            return Ok(());
        }
        member.refresh_rights().await?;
        // An empty key means the smallest one. The range end is checked as it was sent.
        let key: &[u8] = match &request.key[..] {
            [] => &[0],
            key => key,
        };
        let judged = member.authorize_read(caller, |state, who| {
            state.is_range_permitted(who, key, &request.range_end)?;
            self.user = Some(AuthInfo {
                revision: ANY_AUTH_REVISION,
                ..who.clone()
            });
            Ok(())
        });
        // Nothing was read yet, and `confirm` comes before each event.
        judged.await.map(|_right| ())
    }

    /// Checks the existing watchers before their events are sent. Rights are published before the events of later entries.
    ///
    /// # Errors
    /// The stream must end. With this status a client resumes its watchers, and only those without a right are refused.
    pub(super) async fn confirm(
        &mut self,
        member: &LocalMember,
        caller: &Caller,
        stream: &WatchStream,
    ) -> Result<(), Status> {
        let auth = member.node.auth();
        if !auth.enabled() || caller.is_authorized() {
            self.checked = None;
            return Ok(());
        } else if self.checked == Some(auth.revision()) {
            return Ok(());
        }
        if self.user.is_none() {
            // The watchers are from before `auth enable`.
            self.user = Box::pin(member.lasting_user(caller)).await.ok();
        }
        let (state, user) = (auth.state(), self.user.clone().unwrap_or_default());
        for range in stream.key_ranges() {
            (state.is_range_permitted(&user, range.start(), range.end())).map_err(|_| {
                Status::unavailable("etcdserver: the user has lost the permission for a watcher")
            })?;
        }
        self.checked = Some(state.revision());
        Ok(())
    }
}
