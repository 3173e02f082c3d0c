//! Describes proposals and their results for the audit log. It names the fields to copy, so that no password gets there.

use ferrite_apply::Response as Applied;
use ferrite_node::Node;
use ferrite_proto::etcdserverpb::InternalRaftRequest;

use ferrite_telemetry::audit::Entry;

/// Describes a change of users, roles or permissions.
pub fn auth_change(entry: &mut Entry, request: &InternalRaftRequest) {
    let grant = request.auth_role_grant_permission.as_ref();
    let revoke = request.auth_role_revoke_permission.as_ref();
    let users = [
        request.auth_user_add.as_ref().map(|it| &it.name),
        request.auth_user_get.as_ref().map(|it| &it.name),
        request.auth_user_delete.as_ref().map(|it| &it.name),
        request
            .auth_user_change_password
            .as_ref()
            .map(|it| &it.name),
        request.auth_user_grant_role.as_ref().map(|it| &it.user),
        request.auth_user_revoke_role.as_ref().map(|it| &it.name),
    ];
    let roles = [
        request.auth_user_grant_role.as_ref().map(|it| &it.role),
        request.auth_user_revoke_role.as_ref().map(|it| &it.role),
        request.auth_role_add.as_ref().map(|it| &it.name),
        request.auth_role_get.as_ref().map(|it| &it.role),
        request.auth_role_delete.as_ref().map(|it| &it.role),
        grant.map(|it| &it.name),
        revoke.map(|it| &it.role),
    ];
    for user in users.into_iter().flatten() {
        entry.text("name", user);
    }
    for role in roles.into_iter().flatten() {
        entry.text("role", role);
    }
    if let Some(permission) = grant.and_then(|grant| grant.perm.as_ref()) {
        entry.text("permission", permission.perm_type().as_str_name());
        entry.permission_range(&permission.key, &permission.range_end);
    }
    if let Some(revoke) = revoke {
        entry.permission_range(&revoke.key, &revoke.range_end);
    }
}

/// Describes the result of a proposal.
pub fn applied(entry: &mut Entry, applied: &Applied, node: &Node) {
    let header = match applied {
        Applied::Partial(applied, _) => return self::applied(entry, applied, node),
        Applied::Put(response) => response.header,
        Applied::DeleteRange(response) => {
            entry.literal("deleted", response.deleted);
            response.header
        }
        Applied::Txn(response) => response.header,
        Applied::LeaseRevoke(response, keys) => {
            entry.set_deleted_keys(keys.clone());
            response.header
        }
        _ => None,
    };
    let revision = header.map(|header| header.revision).filter(|it| *it != 0);
    entry.set_revision(revision.unwrap_or_else(|| node.store().current_revision()));
}
