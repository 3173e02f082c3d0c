//! The current users and roles, whether authentication is enabled, and the permission checks.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use ferrite_proto::authpb::{self, permission::Type};
use parking_lot::RwLock;

use crate::key_ranges::KeyRanges;
use crate::{Error, ROOT};

/// The authenticated user of a request, and the auth revision at which it was authenticated.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuthInfo {
    /// The user name; empty without authentication.
    pub username: Bytes,
    /// The auth revision; 0 without authentication.
    pub revision: u64,
}

impl AuthInfo {
    /// The user name as text. That of a client of this member is always UTF-8.
    pub fn name(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.username)
    }
}

/// A user with the combined permissions of its roles.
#[derive(Debug, Clone)]
pub(crate) struct User {
    pub(crate) record: authpb::User,
    root: bool,
    read: KeyRanges,
    write: KeyRanges,
}

impl User {
    pub(crate) fn new(record: authpb::User, roles: &BTreeMap<Bytes, authpb::Role>) -> Self {
        let granted: Vec<&authpb::Permission> = record
            .roles
            .iter()
            .filter_map(|name| roles.get(name))
            .flat_map(|role| &role.key_permission)
            .collect();
        let spans = |kind: Type| {
            KeyRanges::of(
                granted
                    .iter()
                    .filter(|permission| {
                        permission.perm_type == kind as i32
                            || permission.perm_type == Type::Readwrite as i32
                    })
                    .map(|permission| (&*permission.key, &*permission.range_end)),
            )
        };
        User {
            root: has_role(&record.roles, ROOT.as_bytes()),
            read: spans(Type::Read),
            write: spans(Type::Write),
            record,
        }
    }
}

/// Uses a binary search: the roles are sorted.
pub(crate) fn has_role(roles: &[Bytes], name: &[u8]) -> bool {
    let at = roles.partition_point(|role| role.as_ref() < name);
    roles.get(at).is_some_and(|role| role == name)
}

/// The stored hash for checking a password.
#[derive(Debug, Clone)]
pub struct Credentials {
    /// The password hash.
    pub hashed: Bytes,
    /// The auth revision at which it was read.
    pub revision: u64,
}

/// The auth state at one revision.
#[derive(Clone, Default)]
pub struct State {
    pub(crate) enabled: bool,
    pub(crate) revision: u64,
    pub(crate) users: BTreeMap<Bytes, Arc<User>>,
    pub(crate) roles: BTreeMap<Bytes, authpb::Role>,
    /// For each user, the auth revision before which its simple tokens are invalid. Like the tokens, it is not stored.
    pub(crate) tokens_from: BTreeMap<Bytes, u64>,
}

/// Shows only what is replicated.
impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("State")
            .field("enabled", &self.enabled)
            .field("revision", &self.revision)
            .field("users", &self.users)
            .field("roles", &self.roles)
            .finish_non_exhaustive()
    }
}

impl State {
    /// Whether authentication is enabled.
    pub fn enabled(&self) -> bool {
        self.enabled
    }

    /// The auth revision, which increases with every change of users and roles.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Whether a simple token that a user got at this auth revision is valid. A token ends with its user, with the user's
    /// password, and when authentication is disabled. It thus ends in the same step in which the auth revision changes.
    pub fn accepts_token(&self, user: &str, assigned_at: u64) -> bool {
        self.users.contains_key(user.as_bytes())
            && (self.tokens_from.get(user.as_bytes())).is_none_or(|from| assigned_at >= *from)
    }

    /// Returns the password hash of a user.
    ///
    /// # Errors
    /// [`Error::NotEnabled`], [`Error::AuthFailed`] for an unknown user, [`Error::NoPasswordUser`].
    pub fn credentials(&self, name: &str) -> Result<Credentials, Error> {
        if !self.enabled {
            return Err(Error::NotEnabled);
        }
        let record = &self
            .users
            .get(name.as_bytes())
            .ok_or(Error::AuthFailed)?
            .record;
        if record.options.is_some_and(|options| options.no_password) {
            return Err(Error::NoPasswordUser);
        }
        Ok(Credentials {
            hashed: record.password.clone(),
            revision: self.revision,
        })
    }

    fn permits(
        &self,
        auth_info: &AuthInfo,
        range: (&[u8], &[u8]),
        spans: impl Fn(&User) -> &KeyRanges,
    ) -> Result<(), Error> {
        if !self.enabled {
            return Ok(());
        }
        if auth_info.revision == 0 {
            return Err(Error::UserEmpty);
        }
        if auth_info.revision < self.revision {
            return Err(Error::OldRevision);
        }
        match self.users.get(&auth_info.username) {
            Some(user) if user.root || spans(user).cover(range.0, range.1) => Ok(()),
            _ => Err(Error::PermissionDenied),
        }
    }

    /// Whether a role has another permission for exactly this range, which allows more than `granted` does.
    pub fn outlasts_grant(&self, role: &str, granted: &authpb::Permission) -> bool {
        let held = self.roles.get(role.as_bytes());
        granted.perm_type() != Type::Readwrite
            && held
                .into_iter()
                .flat_map(|it| &it.key_permission)
                .any(|it| {
                    (&it.key, &it.range_end) == (&granted.key, &granted.range_end)
                        && it.perm_type != granted.perm_type
                })
    }

    /// Checks whether the user may write this key.
    ///
    /// # Errors
    /// [`Error::UserEmpty`], [`Error::OldRevision`], [`Error::PermissionDenied`].
    pub fn is_put_permitted(&self, auth_info: &AuthInfo, key: &[u8]) -> Result<(), Error> {
        self.permits(auth_info, (key, &[]), |user| &user.write)
    }

    /// Checks whether the user may read this key or range.
    ///
    /// # Errors
    /// The same as for [`State::is_put_permitted`].
    pub fn is_range_permitted(
        &self,
        auth_info: &AuthInfo,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), Error> {
        self.permits(auth_info, (key, range_end), |user| &user.read)
    }

    /// Checks whether the user may delete this key or range.
    ///
    /// # Errors
    /// The same as for [`State::is_put_permitted`].
    pub fn is_delete_range_permitted(
        &self,
        auth_info: &AuthInfo,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), Error> {
        self.permits(auth_info, (key, range_end), |user| &user.write)
    }

    /// Checks whether the user is an administrator. The auth revision is not checked.
    ///
    /// # Errors
    /// [`Error::UserEmpty`], [`Error::UserNotFound`], [`Error::PermissionDenied`].
    pub fn is_admin_permitted(&self, auth_info: &AuthInfo) -> Result<(), Error> {
        if !self.enabled {
            return Ok(());
        }
        if auth_info.username.is_empty() {
            return Err(Error::UserEmpty);
        }
        match self.users.get(&auth_info.username) {
            None => Err(Error::UserNotFound),
            Some(user) if user.root => Ok(()),
            Some(_) => Err(Error::PermissionDenied),
        }
    }

    /// Whether a user exists and has a role.
    pub fn has_role(&self, user: &[u8], role: &[u8]) -> bool {
        self.users
            .get(user)
            .is_some_and(|user| user.record.roles.iter().any(|held| held == role))
    }
}

/// A shared view of the current state for serving threads. It reflects every change, including installed snapshots.
/// Cloning is cheap.
#[derive(Debug, Clone, Default)]
pub struct View(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// Stored outside the lock, because most clusters do not use authentication and their calls should not take a
    /// lock.
    enabled: AtomicBool,
    state: RwLock<Arc<State>>,
}

impl View {
    pub(crate) fn new(state: State) -> Self {
        let view = View::default();
        view.set(state);
        view
    }

    /// Whether authentication is enabled.
    pub fn enabled(&self) -> bool {
        self.0.enabled.load(Ordering::Acquire)
    }

    /// The auth revision.
    pub fn revision(&self) -> u64 {
        self.0.state.read().revision
    }

    /// Returns the current state.
    pub fn state(&self) -> Arc<State> {
        Arc::clone(&self.0.state.read())
    }

    pub(crate) fn set(&self, state: State) {
        let mut current = self.0.state.write();
        self.0.enabled.store(state.enabled, Ordering::Release);
        *current = Arc::new(state);
    }

    /// Changes the state. It is copied only if a reader still holds the previous one.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut current = self.0.state.write();
        let state = Arc::make_mut(&mut current);
        let done = change(state);
        self.0.enabled.store(state.enabled, Ordering::Release);
        done
    }
}
