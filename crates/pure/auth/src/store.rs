//! The replicated auth state: all operations on users and roles, and their records in the database.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ferrite_mvcc::schema::Bucket;
use ferrite_mvcc::{Backend, ReadError};
use ferrite_proto::authpb::{self, Permission, UserAddOptions, permission::Type};
use ferrite_proto::etcdserverpb as pb;
use prost::{DecodeError, Message};
use sha1::{Digest, Sha1};

use crate::key_ranges::is_valid_grant;
use crate::password::{self, SALT_LEN};
use crate::state::{State, User, View, has_role};
use crate::{AuthInfo, Error, ROOT, check_name_length, permission_order};

const ENABLED_KEY: &[u8] = b"authEnabled";
const REVISION_KEY: &[u8] = b"authRevision";

/// The result of an auth request.
#[derive(Debug, Clone, PartialEq)]
pub enum AuthResponse {
    /// Success without any data.
    Done,
    /// The auth status.
    Status {
        /// Whether authentication is enabled.
        enabled: bool,
        /// The auth revision.
        revision: u64,
    },
    /// The user may get a token.
    Authenticated {
        /// The user name.
        user: String,
        /// The auth revision.
        revision: u64,
        /// A random prefix for the token, chosen by the member that proposed the request.
        prefix: String,
        /// The index that completes the token.
        index: u64,
    },
    /// User names.
    Users(Vec<String>),
    /// Role names.
    Roles(Vec<String>),
    /// The permissions of a role.
    Permissions(Vec<Permission>),
}

/// The users and roles of the cluster. Every change is also written to the database. Owned by the thread that applies
/// requests.
///
/// Names are arguments of their own, because a decoded request has U+FFFD in place of bytes that are not UTF-8.
#[derive(Debug, Default)]
pub struct Store {
    view: View,
}

impl Store {
    /// Loads the state from the database. Without a stored auth revision, the revision is 0.
    ///
    /// # Errors
    /// The database or a record is damaged.
    pub fn load(backend: &Backend) -> Result<Self, ReadError> {
        let revision = match backend.get(Bucket::Auth, REVISION_KEY)? {
            None => 0,
            Some(bytes) => u64::from_be_bytes(bytes[..].try_into().map_err(|_| {
                ReadError(format!(
                    "bucket auth: the revision has {} bytes",
                    bytes.len()
                ))
            })?),
        };
        let enabled = backend.get(Bucket::Auth, ENABLED_KEY)?.as_deref() == Some(&[1]);
        // Copy each record, because it would otherwise keep a page of the file in memory.
        let decode_role = |it: &[u8]| authpb::Role::decode(copied(it));
        let roles = records(backend, Bucket::AuthRoles, decode_role, |it| &it.name)?;
        let decode_user = authpb::User::decode_stored;
        let records = records(backend, Bucket::AuthUsers, decode_user, |it| &it.name)?;
        let users = records
            .into_iter()
            .map(|(name, record)| (name, Arc::new(User::new(record, &roles))))
            .collect();
        Ok(Store {
            view: View::new(State {
                enabled,
                revision,
                users,
                roles,
                tokens_from: BTreeMap::new(),
            }),
        })
    }

    /// Sets the auth revision to 1 if there is none. A member does this before it applies its first entry.
    pub fn initialize(&mut self, backend: &Backend) {
        if self.view.revision() == 0 {
            self.view.change(|state| next_revision(state, backend));
        }
    }

    /// Returns the view for readers. It reflects every later change, including [`Store::replace`].
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Takes over the users and roles of `other`. Only the tokens of users with the same password stay valid, and only if
    /// authentication is enabled.
    pub fn replace(&mut self, other: &Store) {
        let before = self.view.state();
        let mut after = (*other.view.state()).clone();
        let tokens_from = after.users.iter().map(|(name, user)| {
            let known = before.users.get(name).filter(|_| after.enabled);
            let from = match known.is_some_and(|it| it.record.password == user.record.password) {
                true => before.tokens_from.get(name).copied().unwrap_or(0),
                false => after.revision,
            };
            (name.clone(), from)
        });
        after.tokens_from = tokens_from.collect();
        self.view.set(after);
    }

    /// Enables authentication. The auth revision does not change.
    ///
    /// # Errors
    /// [`Error::RootUserNotExist`], [`Error::RootRoleNotExist`].
    pub fn enable(&mut self, backend: &Backend) -> Result<(), Error> {
        self.view.change(|state| {
            if state.enabled {
                return Ok(());
            }
            let root = state
                .users
                .get(ROOT.as_bytes())
                .ok_or(Error::RootUserNotExist)?;
            if !has_role(&root.record.roles, ROOT.as_bytes()) {
                return Err(Error::RootRoleNotExist);
            }
            state.enabled = true;
            backend.put(Bucket::Auth, ENABLED_KEY, &[1]);
            Ok(())
        })
    }

    /// Disables authentication. Returns `false` if it was already disabled.
    pub fn disable(&mut self, backend: &Backend) -> bool {
        self.view.change(|state| {
            let was = state.enabled;
            if was {
                state.enabled = false;
                backend.put(Bucket::Auth, ENABLED_KEY, &[0]);
                next_revision(state, backend);
                let names = state.users.keys().cloned();
                state.tokens_from = names.map(|name| (name, state.revision)).collect();
            }
            was
        })
    }

    /// Returns the auth status.
    pub fn status(&self) -> AuthResponse {
        let state = self.view.state();
        AuthResponse::Status {
            enabled: state.enabled,
            revision: state.revision,
        }
    }

    /// Allows a user to get a token. Its password was checked before the request was proposed.
    ///
    /// # Errors
    /// [`Error::NotEnabled`]; [`Error::AuthFailed`] if the user was deleted or has no password.
    pub fn authenticate(
        &self,
        request: &pb::InternalAuthenticateRequest,
        index: u64,
    ) -> Result<AuthResponse, Error> {
        let state = self.view.state();
        match state.credentials(&request.name) {
            Ok(_) => Ok(AuthResponse::Authenticated {
                user: request.name.clone(),
                revision: state.revision,
                prefix: request.simple_token.clone(),
                index,
            }),
            Err(Error::NotEnabled) => Err(Error::NotEnabled),
            Err(_) => Err(Error::AuthFailed),
        }
    }

    /// Adds a user. `index` is the index of the request's log entry.
    ///
    /// # Errors
    /// [`Error::UserEmpty`], [`Error::NameTooLong`], [`Error::UserAlreadyExist`], [`Error::NoPasswordUser`].
    pub fn user_add(
        &mut self,
        name: &[u8],
        request: &pb::AuthUserAddRequest,
        index: u64,
        backend: &Backend,
    ) -> Result<(), Error> {
        if name.is_empty() {
            return Err(Error::UserEmpty);
        }
        check_name_length(name)?;
        self.view.change(|state| {
            if state.users.contains_key(name) {
                return Err(Error::UserAlreadyExist);
            }
            let options = request
                .options
                .unwrap_or(UserAddOptions { no_password: false });
            let password = if options.no_password {
                Bytes::new()
            } else {
                select_password(name, &request.password, &request.hashed_password, index)?
            };
            let record = authpb::User {
                name: copied(name),
                password,
                roles: Vec::new(),
                options: Some(options),
            };
            put_user(state, record, backend);
            next_revision(state, backend);
            (state.tokens_from).insert(copied(name), state.revision);
            Ok(())
        })
    }

    /// Deletes a user. Its tokens become invalid.
    ///
    /// # Errors
    /// [`Error::InvalidManagement`] for root while authentication is enabled, [`Error::UserNotFound`].
    pub fn user_delete(&mut self, name: &[u8], backend: &Backend) -> Result<(), Error> {
        self.view.change(|state| {
            if state.enabled && name == ROOT.as_bytes() {
                return Err(Error::InvalidManagement);
            }
            state.users.remove(name).ok_or(Error::UserNotFound)?;
            state.tokens_from.remove(name);
            backend.delete(Bucket::AuthUsers, name);
            next_revision(state, backend);
            Ok(())
        })
    }

    /// Changes a user's password. Its tokens become invalid.
    ///
    /// # Errors
    /// [`Error::UserNotFound`], [`Error::NoPasswordUser`].
    pub fn user_change_password(
        &mut self,
        name: &[u8],
        request: &pb::AuthUserChangePasswordRequest,
        index: u64,
        backend: &Backend,
    ) -> Result<(), Error> {
        self.view.change(|state| {
            let user = state.users.get(name).ok_or(Error::UserNotFound)?;
            let mut record = user.record.clone();
            record.password = if record.options.is_some_and(|options| options.no_password) {
                Bytes::new()
            } else {
                select_password(name, &request.password, &request.hashed_password, index)?
            };
            put_user(state, record, backend);
            next_revision(state, backend);
            (state.tokens_from).insert(copied(name), state.revision);
            Ok(())
        })
    }

    /// Grants a role to a user. The role root need not exist. Granting a role again changes nothing.
    ///
    /// # Errors
    /// [`Error::UserNotFound`], [`Error::RoleNotFound`].
    pub fn user_grant_role(
        &mut self,
        name: &[u8],
        role: &[u8],
        backend: &Backend,
    ) -> Result<(), Error> {
        self.view.change(|state| {
            let user = state.users.get(name).ok_or(Error::UserNotFound)?;
            if role != ROOT.as_bytes() && !state.roles.contains_key(role) {
                return Err(Error::RoleNotFound);
            }
            if has_role(&user.record.roles, role) {
                return Ok(());
            }
            let mut record = user.record.clone();
            record.roles.push(copied(role));
            record.roles.sort();
            put_user(state, record, backend);
            next_revision(state, backend);
            Ok(())
        })
    }

    /// Revokes a role from a user.
    ///
    /// # Errors
    /// [`Error::InvalidManagement`] for the role root of the user root while authentication is enabled,
    /// [`Error::UserNotFound`], [`Error::RoleNotGranted`].
    pub fn user_revoke_role(
        &mut self,
        name: &[u8],
        role: &[u8],
        backend: &Backend,
    ) -> Result<(), Error> {
        self.view.change(|state| {
            if state.enabled && name == ROOT.as_bytes() && role == ROOT.as_bytes() {
                return Err(Error::InvalidManagement);
            }
            let user = state.users.get(name).ok_or(Error::UserNotFound)?;
            let record = without_role(&user.record, role).ok_or(Error::RoleNotGranted)?;
            put_user(state, record, backend);
            next_revision(state, backend);
            Ok(())
        })
    }

    /// Returns the roles of a user. Users may read their own roles.
    ///
    /// # Errors
    /// The same as for [`State::is_admin_permitted`] if it is another user; [`Error::UserNotFound`].
    pub fn user_get(&self, name: &[u8], auth_info: &AuthInfo) -> Result<AuthResponse, Error> {
        let state = self.view.state();
        if name != auth_info.username {
            state.is_admin_permitted(auth_info)?;
        }
        let user = state.users.get(name).ok_or(Error::UserNotFound)?;
        Ok(AuthResponse::Roles(listed(&user.record.roles)))
    }

    /// Returns all user names.
    pub fn user_list(&self) -> AuthResponse {
        AuthResponse::Users(listed(self.view.state().users.keys()))
    }

    /// Adds a role.
    ///
    /// # Errors
    /// [`Error::RoleEmpty`], [`Error::NameTooLong`], [`Error::RoleAlreadyExist`].
    pub fn role_add(&mut self, name: &[u8], backend: &Backend) -> Result<(), Error> {
        if name.is_empty() {
            return Err(Error::RoleEmpty);
        }
        check_name_length(name)?;
        self.view.change(|state| {
            if state.roles.contains_key(name) {
                return Err(Error::RoleAlreadyExist);
            }
            let record = authpb::Role {
                name: copied(name),
                key_permission: Vec::new(),
            };
            put_role(state, name, record, backend);
            next_revision(state, backend);
            Ok(())
        })
    }

    /// Deletes a role and revokes it from all users.
    ///
    /// # Errors
    /// [`Error::InvalidManagement`] for root while authentication is enabled, [`Error::RoleNotFound`].
    pub fn role_delete(&mut self, name: &[u8], backend: &Backend) -> Result<(), Error> {
        self.view.change(|state| {
            if state.enabled && name == ROOT.as_bytes() {
                return Err(Error::InvalidManagement);
            }
            state.roles.remove(name).ok_or(Error::RoleNotFound)?;
            backend.delete(Bucket::AuthRoles, name);
            let changed: Vec<authpb::User> = state
                .users
                .values()
                .filter_map(|user| without_role(&user.record, name))
                .collect();
            for record in changed {
                put_user(state, record, backend);
            }
            next_revision(state, backend);
            Ok(())
        })
    }

    /// Returns the permissions of a role. Users may read the roles that they have.
    ///
    /// # Errors
    /// The same as for [`State::is_admin_permitted`] if the user does not have the role; [`Error::RoleNotFound`].
    pub fn role_get(&self, name: &[u8], auth_info: &AuthInfo) -> Result<AuthResponse, Error> {
        let state = self.view.state();
        if !state.has_role(&auth_info.username, name) {
            state.is_admin_permitted(auth_info)?;
        }
        let role = state.roles.get(name).ok_or(Error::RoleNotFound)?;
        if name == ROOT.as_bytes() {
            return Ok(AuthResponse::Permissions(vec![Permission {
                perm_type: Type::Readwrite as i32,
                key: Bytes::new(),
                range_end: Bytes::from_static(&[0]),
            }]));
        }
        Ok(AuthResponse::Permissions(role.key_permission.clone()))
    }

    /// Returns all role names.
    pub fn role_list(&self) -> AuthResponse {
        AuthResponse::Roles(listed(self.view.state().roles.keys()))
    }

    /// Grants a permission to a role, or changes the type of an existing permission for the same range.
    ///
    /// # Errors
    /// [`Error::PermissionNotGiven`], [`Error::InvalidManagement`] for an invalid range, [`Error::RoleNotFound`].
    pub fn role_grant_permission(
        &mut self,
        name: &[u8],
        request: &pb::AuthRoleGrantPermissionRequest,
        backend: &Backend,
    ) -> Result<(), Error> {
        let given = request.perm.as_ref().ok_or(Error::PermissionNotGiven)?;
        if !is_valid_grant(&given.key, &given.range_end) {
            return Err(Error::InvalidManagement);
        }
        self.view.change(|state| {
            let mut role = state.roles.get(name).ok_or(Error::RoleNotFound)?.clone();
            let held = &mut role.key_permission;
            // Compare only the first permission with the same key, as etcd does: in a mixed cluster, all members must
            // store the same records.
            let at = held.partition_point(|permission| permission.key < given.key);
            match held.get_mut(at) {
                Some(same) if same.key == given.key && same.range_end == given.range_end => {
                    same.perm_type = given.perm_type;
                }
                _ => {
                    let added = Permission {
                        perm_type: given.perm_type,
                        key: copied(&given.key),
                        range_end: copied(&given.range_end),
                    };
                    permission_order::insert(held, added, |a, b| a.key < b.key);
                }
            }
            put_role(state, name, role, backend);
            next_revision(state, backend);
            Ok(())
        })
    }

    /// Revokes a permission from a role. The range must be the same as in the grant.
    ///
    /// # Errors
    /// [`Error::RoleNotFound`], [`Error::PermissionNotGranted`].
    pub fn role_revoke_permission(
        &mut self,
        name: &[u8],
        request: &pb::AuthRoleRevokePermissionRequest,
        backend: &Backend,
    ) -> Result<(), Error> {
        self.view.change(|state| {
            let role = state.roles.get(name).ok_or(Error::RoleNotFound)?;
            let mut left = role.clone();
            left.key_permission.retain(|permission| {
                permission.key != request.key || permission.range_end != request.range_end
            });
            if left.key_permission.len() == role.key_permission.len() {
                return Err(Error::PermissionNotGranted);
            }
            put_role(state, name, left, backend);
            next_revision(state, backend);
            Ok(())
        })
    }
}

/// Reads all records of a bucket by name.
fn records<T>(
    backend: &Backend,
    bucket: Bucket,
    decode: impl Fn(&[u8]) -> Result<T, DecodeError>,
    name_of: impl Fn(&T) -> &Bytes,
) -> Result<BTreeMap<Bytes, T>, ReadError> {
    let mut found = BTreeMap::new();
    backend.view().decode_all(bucket, |key, value| {
        let record = decode(value)?;
        // A key that is not UTF-8 is damage, unless its record has the same name.
        if name_of(&record) != key {
            std::str::from_utf8(key)?;
        }
        found.insert(copied(key), record);
        Ok(())
    })?;
    Ok(found)
}

/// Returns names for a response, in which U+FFFD replaces what is not UTF-8.
fn listed<'a>(names: impl IntoIterator<Item = &'a Bytes>) -> Vec<String> {
    let shown = |name: &Bytes| String::from_utf8_lossy(name).into_owned();
    names.into_iter().map(shown).collect()
}

/// Copies bytes into a buffer of their own.
fn copied(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

fn next_revision(state: &mut State, backend: &Backend) {
    state.revision += 1;
    backend.put(Bucket::Auth, REVISION_KEY, &state.revision.to_be_bytes());
}

fn put_user(state: &mut State, record: authpb::User, backend: &Backend) {
    backend.put(Bucket::AuthUsers, &record.name, &record.encode_to_vec());
    let name = record.name.clone();
    let user = User::new(record, &state.roles);
    state.users.insert(name, Arc::new(user));
}

/// Stores a role, and updates the permissions of the users that have it.
fn put_role(state: &mut State, name: &[u8], record: authpb::Role, backend: &Backend) {
    backend.put(Bucket::AuthRoles, name, &record.encode_to_vec());
    state.roles.insert(copied(name), record);
    for user in state.users.values_mut() {
        if user.record.roles.iter().any(|role| role == name) {
            *user = Arc::new(User::new(user.record.clone(), &state.roles));
        }
    }
}

/// Returns the user's record without a role; `None` if the user does not have the role.
fn without_role(record: &authpb::User, role: &[u8]) -> Option<authpb::User> {
    let mut left = record.clone();
    left.roles.retain(|held| held != role);
    (left.roles.len() < record.roles.len()).then_some(left)
}

/// Returns the password hash to store. Requests contain it in base64. Requests in logs of etcd before 3.5 contain the
/// password itself. Its salt is then derived from values that are unique to the entry, because it must be the same on
/// every member and need not be secret.
fn select_password(name: &[u8], password: &str, hashed: &str, index: u64) -> Result<Bytes, Error> {
    if password.is_empty() || !hashed.is_empty() {
        return match password::from_request(hashed) {
            Some(hash) => Ok(hash.into()),
            None => Err(Error::NoPasswordUser),
        };
    }
    let mut digest = Sha1::new();
    digest.update(index.to_be_bytes());
    digest.update(name);
    let digest: [u8; 20] = digest.finalize().into();
    let mut salt = [0; SALT_LEN];
    salt.copy_from_slice(&digest[..SALT_LEN]);
    match password::hash(password.as_bytes(), password::COST_DEFAULT, salt) {
        Ok(hash) => Ok(hash.into()),
        Err(_) => Err(Error::NoPasswordUser),
    }
}
