//! Generates requests about users, roles and permissions, and other requests by clients with and without
//! permission.

use ferrite_client::pb;
use ferrite_client::pb::request_op::Request;
use ferrite_proto::authpb::{Permission, UserAddOptions};

use super::Generator;
use super::watch::STREAMS;
use crate::step::{CLIENTS, Call, ROOT, ROOT_PASSWORD, Step, Token};

const USERS: [&str; 4] = ["alice", "bob", "carol", "nobody"];
const ROLES: [&str; 4] = ["r1", "r2", "r3", "none"];

/// Root, alice and bob request their tokens.
fn logins() -> impl Iterator<Item = Step> {
    [(ROOT, "root"), (0, "alice"), (1, "bob")]
        .into_iter()
        .map(|(client, name)| {
            let password = match client {
                ROOT => ROOT_PASSWORD,
                _ => name,
            };
            Step {
                client,
                call: Call::Authenticate(pb::AuthenticateRequest {
                    name: name.to_owned(),
                    password: password.to_owned(),
                }),
            }
        })
}

/// A watcher of etcd outlasts the loss of its rights, and one of Ferrite does not.
fn close_streams() -> impl Iterator<Item = Step> {
    (0..STREAMS).map(|stream| Step {
        client: ROOT,
        call: Call::CloseStream { stream },
    })
}

impl Generator {
    /// Some requests about users and roles without authentication, then random requests with authentication.
    pub(super) fn auth(&mut self) -> Vec<Step> {
        let mut steps = Vec::from_iter(close_streams());
        for _ in 0..self.rng.between(2, 8) {
            let call = self.administration();
            steps.push(self.by_anyone(call));
        }
        let named = |name: &str| name.to_owned();
        let mut all = vec![
            Call::UserAdd(pb::AuthUserAddRequest {
                name: named("root"),
                password: named(ROOT_PASSWORD),
                ..Default::default()
            }),
            Call::UserGrantRole(pb::AuthUserGrantRoleRequest {
                user: named("root"),
                role: named("root"),
            }),
        ];
        for (user, role) in [("alice", "r1"), ("bob", "r2")] {
            all.push(Call::UserAdd(pb::AuthUserAddRequest {
                name: named(user),
                password: named(user),
                ..Default::default()
            }));
            all.push(Call::RoleAdd(pb::AuthRoleAddRequest { name: named(role) }));
            for _ in 0..self.rng.between(0, 2) {
                all.push(Call::RoleGrantPermission(
                    pb::AuthRoleGrantPermissionRequest {
                        name: named(role),
                        perm: Some(self.permission()),
                    },
                ));
            }
            all.push(Call::UserGrantRole(pb::AuthUserGrantRoleRequest {
                user: named(user),
                role: named(role),
            }));
        }
        all.push(Call::AuthEnable);
        steps.extend(all.into_iter().map(|call| Step { client: ROOT, call }));
        steps.extend(logins());
        for _ in 0..self.rng.between(8, 24) {
            let client = self.rng.below(CLIENTS);
            let call = match self
                .rng
                .weighted(&[44, 12, 18, 8, 6, 4, 6, 3, 2, 1, 1, 1, 2])
            {
                0 => self.flat_kv(),
                1 => self.lease(),
                2 => {
                    steps.extend(close_streams());
                    self.administration()
                }
                // Root keeps its token, because later steps need it.
                3 if client != ROOT => Call::Token(self.token()),
                4 if client != ROOT => self.login(),
                5 => self.about_the_member(),
                6 => self.permitted_watch(),
                7 => self.compact(),
                8 => Call::HashKv(pb::HashKvRequest { revision: 0 }),
                9 if client != ROOT => self.change_of_members(),
                10 => Call::RangeWithFutureToken(self.range()),
                11 => {
                    self.interlude(&mut steps);
                    continue;
                }
                _ => Call::AuthStatus,
            };
            let mut call = call;
            forwards(&mut call);
            // etcd 3.5.1 lets unauthenticated clients grant and revoke leases, which 3.7 refuses, so the leases
            // would differ (LE-12). It also lets them compact (KV-26).
            let client = match call {
                Call::Grant(_) | Call::GrantForAMoment(_) | Call::Revoke(_) | Call::Compact(_) => {
                    ROOT
                }
                _ => client,
            };
            steps.push(Step { client, call });
        }
        for id in std::mem::take(&mut self.leases) {
            steps.push(Step {
                client: ROOT,
                call: Call::Revoke(pb::LeaseRevokeRequest { id }),
            });
        }
        steps
    }

    /// Disables and enables authentication again. While it is disabled, etcd 3.5.1 still rejects calls with an
    /// expired token (AU-14). So the tokens are removed, and the streams that were opened with one are closed.
    fn interlude(&mut self, steps: &mut Vec<Step>) {
        steps.push(Step {
            client: ROOT,
            call: Call::AuthDisable,
        });
        steps.extend(close_streams());
        let without = |client| Step {
            client,
            call: Call::Token(Token::None),
        };
        steps.extend((0..CLIENTS).map(without));
        for _ in 0..self.rng.between(0, 4) {
            let call = match self.rng.percent(50) {
                true => self.flat_kv(),
                // Root must keep its role, or authentication could not be enabled again.
                false => loop {
                    let call = self.administration();
                    if !format!("{call:?}").contains("\"root\"") {
                        break call;
                    }
                },
            };
            steps.push(self.by_anyone(call));
        }
        steps.push(Step {
            client: ROOT,
            call: Call::AuthEnable,
        });
        steps.extend(logins());
    }

    /// Returns a watch without an open end. For an open end, 3.5.1 accepts any permission that begins at the same
    /// key (KB-17).
    fn permitted_watch(&mut self) -> Call {
        let mut call = self.watch();
        if let Call::Watch { create, .. } = &mut call
            && create.range_end[..] == [0]
        {
            create.range_end.clear();
        }
        call
    }

    fn token(&mut self) -> Token {
        match self.rng.below(5) {
            0 => Token::None,
            1 | 2 => Token::Own,
            3 => Token::Of(self.rng.below(CLIENTS)),
            // Use indexes that the servers have already reached. With a later one, they would wait.
            _ => Token::Text(
                self.rng
                    .pick(&["nonsense", "a.b.c", "", "abcdefghijklmnop.1", ".", "x.-1"])
                    .to_owned(),
            ),
        }
    }

    fn login(&mut self) -> Call {
        let name = self.user();
        let password = match self.rng.percent(75) {
            true => name.clone(),
            false => self.rng.pick(&["wrong", ""]).to_owned(),
        };
        Call::Authenticate(pb::AuthenticateRequest { name, password })
    }

    fn user(&mut self) -> String {
        match self.rng.percent(3) {
            true => String::new(),
            false => self.rng.pick(&USERS).to_owned(),
        }
    }

    fn user_or_root(&mut self) -> String {
        match self.rng.percent(10) {
            true => "root".to_owned(),
            false => self.user(),
        }
    }

    fn role(&mut self) -> String {
        match self.rng.weighted(&[3, 7, 90]) {
            0 => String::new(),
            1 => "root".to_owned(),
            _ => self.rng.pick(&ROLES).to_owned(),
        }
    }

    fn permission(&mut self) -> Permission {
        // etcd 3.5.1 accepts ranges that 3.7 refuses, and would keep them (AU-08).
        let (key, range_end) = loop {
            let (key, end) = self.range_of_keys();
            if !key.is_empty() && (end.is_empty() || end[..] == [0] || end > key) {
                break (key, end);
            }
        };
        // A range keeps its type. After a grant of another type, etcd may keep the old permission too, and Ferrite does not.
        let sum: usize = key
            .iter()
            .chain(&range_end)
            .map(|it| usize::from(*it))
            .sum();
        Permission {
            perm_type: [0, 1, 2, 2][sum % 4],
            key,
            range_end,
        }
    }

    fn administration(&mut self) -> Call {
        match self
            .rng
            .weighted(&[8, 10, 8, 10, 6, 5, 5, 8, 6, 7, 5, 12, 6, 2, 2])
        {
            0 => {
                let name = self.user();
                Call::UserAdd(pb::AuthUserAddRequest {
                    password: match self.rng.percent(90) {
                        true => name.clone(),
                        false => String::new(),
                    },
                    name,
                    options: self.rng.percent(15).then(|| UserAddOptions {
                        no_password: self.rng.percent(70),
                    }),
                    ..Default::default()
                })
            }
            1 => Call::UserGet(pb::AuthUserGetRequest {
                name: self.user_or_root(),
            }),
            2 => {
                // Root keeps its password, because later steps need it.
                let name = self.user();
                Call::UserChangePassword(pb::AuthUserChangePasswordRequest {
                    password: name.clone(),
                    name,
                    ..Default::default()
                })
            }
            3 => Call::UserGrantRole(pb::AuthUserGrantRoleRequest {
                user: self.user_or_root(),
                role: self.role(),
            }),
            4 => Call::UserRevokeRole(pb::AuthUserRevokeRoleRequest {
                name: self.user_or_root(),
                role: self.role(),
            }),
            5 => Call::UserList,
            6 => Call::RoleList,
            7 => Call::RoleAdd(pb::AuthRoleAddRequest { name: self.role() }),
            8 => Call::RoleGet(pb::AuthRoleGetRequest { role: self.role() }),
            9 => Call::UserDelete(pb::AuthUserDeleteRequest {
                name: self.user_or_root(),
            }),
            10 => Call::RoleDelete(pb::AuthRoleDeleteRequest { role: self.role() }),
            11 => Call::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
                name: self.role(),
                perm: match self.rng.percent(95) {
                    true => Some(self.permission()),
                    false => None,
                },
            }),
            12 => {
                let (key, range_end) = self.range_of_keys();
                Call::RoleRevokePermission(pb::AuthRoleRevokePermissionRequest {
                    role: self.role(),
                    key,
                    range_end,
                })
            }
            13 => Call::AuthStatus,
            _ => Call::AuthEnable,
        }
    }
}

/// Replaces ranges that end before their start by single keys. Whether etcd permits such a range depends on the
/// internal structure of its permission tree (AU-20).
fn forwards(call: &mut Call) {
    match call {
        Call::Range(range) | Call::Streamed(range) | Call::RangeWithFutureToken(range) => {
            forward(&range.key, &mut range.range_end);
        }
        Call::DeleteRange(delete) => forward(&delete.key, &mut delete.range_end),
        Call::Watch { create, .. } => forward(&create.key, &mut create.range_end),
        Call::Txn(txn) => {
            for compare in &mut txn.compare {
                forward(&compare.key, &mut compare.range_end);
            }
            for op in txn.success.iter_mut().chain(&mut txn.failure) {
                match &mut op.request {
                    Some(Request::RequestRange(range)) => {
                        forward(&range.key, &mut range.range_end);
                    }
                    Some(Request::RequestDeleteRange(delete)) => {
                        forward(&delete.key, &mut delete.range_end);
                    }
                    _ => {}
                }
            }
        }
        _ => {}
    }
}

fn forward(key: &[u8], range_end: &mut bytes::Bytes) {
    if range_end[..] != [0] && range_end[..] <= *key {
        range_end.clear();
    }
}
