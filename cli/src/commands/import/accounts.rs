//! Copies the roles and users of etcd. etcd does not reveal passwords or their hashes.
//!
//! Invariants:
//! - A role or user of etcd ends with exactly its rights there. Only `root` keeps what it has here, so that the import
//!   cannot lock its caller out.
//! - Passwords that were set here stay, and so do accounts that etcd does not have.

use quorate_proto::etcd::authpb::Permission;
use quorate_proto::etcd::etcdserverpb as pb;

use super::side::Side;
use crate::failure::Failure;

const ROOT: &str = "root";

pub struct Copied {
    pub users: usize,
    pub roles: usize,
    /// These were created without a password.
    pub new_users: Vec<String>,
    /// Users and roles that etcd does not have.
    pub only_here: Vec<String>,
}

/// Only a user with the role root may list the users.
pub async fn check_rights(side: &Side) -> Result<(), Failure> {
    users(side).await.map(drop)
}

pub async fn copy(etcd: &Side, ours: &Side) -> Result<Copied, Failure> {
    let (roles, our_roles) = (roles(etcd).await?, roles(ours).await?);
    for role in &roles {
        if !our_roles.contains(role) {
            ours.ask(pb::AuthRoleAddRequest { name: role.clone() }, async |it| ours.auth().role_add(it).await).await?;
        }
        if role != ROOT {
            copy_permissions(etcd, ours, role).await?;
        }
    }
    let (users, our_users) = (users(etcd).await?, users(ours).await?);
    let new_users: Vec<String> = missing(&users, &our_users).collect();
    for name in new_users.iter().cloned() {
        let options = Some(pb::UserAddOptions { no_password: true });
        ours.ask(pb::AuthUserAddRequest { name, options, ..Default::default() }, async |it| {
            ours.auth().user_add(it).await
        })
        .await?;
    }
    for user in &users {
        copy_roles(etcd, ours, user).await?;
    }
    let extra_users = missing(&our_users, &users).filter(|name| name != ROOT).map(|name| format!("the user {name}"));
    let extra_roles = missing(&our_roles, &roles).filter(|name| name != ROOT).map(|name| format!("the role {name}"));
    Ok(Copied {
        users: users.len(),
        roles: roles.len(),
        new_users,
        only_here: extra_users.chain(extra_roles).collect(),
    })
}

async fn copy_permissions(etcd: &Side, ours: &Side, role: &str) -> Result<(), Failure> {
    let of = async |side: &Side| -> Result<Vec<Permission>, Failure> {
        Ok(side
            .ask(pb::AuthRoleGetRequest { role: role.to_owned() }, async |it| side.auth().role_get(it).await)
            .await?
            .perm)
    };
    let (wanted, present) = (of(etcd).await?, of(ours).await?);
    for Permission { key, range_end, .. } in missing(&present, &wanted) {
        let revoke = pb::AuthRoleRevokePermissionRequest { role: role.to_owned(), key, range_end };
        ours.ask(revoke, async |it| ours.auth().role_revoke_permission(it).await).await?;
    }
    for permission in missing(&wanted, &present) {
        let grant = pb::AuthRoleGrantPermissionRequest { name: role.to_owned(), perm: Some(permission) };
        ours.ask(grant, async |it| ours.auth().role_grant_permission(it).await).await?;
    }
    Ok(())
}

async fn copy_roles(etcd: &Side, ours: &Side, user: &str) -> Result<(), Failure> {
    let of = async |side: &Side| -> Result<Vec<String>, Failure> {
        Ok(side
            .ask(pb::AuthUserGetRequest { name: user.to_owned() }, async |it| side.auth().user_get(it).await)
            .await?
            .roles)
    };
    let (wanted, present) = (of(etcd).await?, of(ours).await?);
    for role in missing(&present, &wanted).filter(|_| user != ROOT) {
        ours.ask(pb::AuthUserRevokeRoleRequest { name: user.to_owned(), role }, async |it| {
            ours.auth().user_revoke_role(it).await
        })
        .await?;
    }
    for role in missing(&wanted, &present) {
        ours.ask(pb::AuthUserGrantRoleRequest { user: user.to_owned(), role }, async |it| {
            ours.auth().user_grant_role(it).await
        })
        .await?;
    }
    Ok(())
}

async fn roles(side: &Side) -> Result<Vec<String>, Failure> {
    Ok(side.ask(pb::AuthRoleListRequest {}, async |it| side.auth().role_list(it).await).await?.roles)
}

async fn users(side: &Side) -> Result<Vec<String>, Failure> {
    Ok(side.ask(pb::AuthUserListRequest {}, async |it| side.auth().user_list(it).await).await?.users)
}

/// The items of `all` that `present` lacks.
fn missing<'a, T: PartialEq + Clone>(all: &'a [T], present: &'a [T]) -> impl Iterator<Item = T> + 'a {
    all.iter().filter(|item| !present.contains(item)).cloned()
}
