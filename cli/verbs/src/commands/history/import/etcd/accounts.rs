//! Copies the roles and users of etcd. etcd does not reveal passwords or their hashes.
//!
//! Invariants:
//! - A role or user of etcd gets its rights there. Only `--overwrite` revokes others, and never those of `root`, so that
//!   the import cannot lock its caller out.
//! - With access control, an account that exists here gains rights only with `--widen-access`. It may be another team's.
//! - Passwords that were set here stay, and so do accounts that etcd does not have.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::etcd::authpb::{Permission, permission};
use quorate_proto::etcd::etcdserverpb as pb;
use xxhash_rust::xxh3::xxh3_64;

use super::prefix::KeyPrefix;
use super::side::Side;
use crate::commands::history::import::last::{AccountDigests, LastImport};
use crate::commands::history::import::target::TargetArgs;
use crate::failure::Failure;
use crate::output::printable;

const ROOT: &str = "root";

/// The permissions of each role and the roles of each user but `root`, by names such as `the role app`.
pub struct Rights(BTreeMap<String, BTreeSet<String>>);

pub struct Copied {
    pub users: usize,
    pub roles: usize,
    /// These were created without a password.
    pub new_users: Vec<String>,
    /// Users and roles that etcd does not have.
    pub only_here: Vec<String>,
    /// Users and roles that exist on both sides, and get other rights here.
    pub changed: Vec<String>,
}

impl Rights {
    pub async fn read(side: &Side, prefix: KeyPrefix<'_>) -> Result<Self, Failure> {
        let mut all = BTreeMap::new();
        let text =
            |it: Permission| format!("{} {} {}", it.perm_type, it.key.escape_ascii(), it.range_end.escape_ascii());
        for role in roles(side).await?.iter().filter(|role| *role != ROOT) {
            let granted = permissions(side, role).await?.into_iter().filter_map(|it| prefix.permission(it));
            all.insert(format!("the role {role}"), granted.map(text).collect());
        }
        for user in users(side).await?.iter().filter(|user| *user != ROOT) {
            all.insert(format!("the user {user}"), roles_of(side, user).await?.into_iter().collect());
        }
        Ok(Self(all))
    }

    pub fn digests(&self) -> AccountDigests {
        self.0.iter().map(|(name, rights)| (name.clone(), digest(rights))).collect()
    }

    /// For the rights in etcd: one line for each account whose change in this cluster the import would undo.
    pub async fn undone(&self, ours: &Side, last: &LastImport<'_>, args: &TargetArgs) -> Result<Vec<String>, Failure> {
        if !args.may_replace() || args.accept_loss {
            return Ok(Vec::new());
        }
        let (present, mut lines) = (Self::read(ours, KeyPrefix::NONE).await?, Vec::new());
        for (name, wanted) in &self.0 {
            let (here, imported) = (present.0.get(name), last.account(name));
            let revokes = args.overwrite && here.is_some_and(|here| !here.is_subset(wanted));
            let brings_back = imported.is_some() && here.is_none_or(|here| !wanted.is_subset(here));
            if here.map(digest) != imported && (revokes || brings_back) {
                lines.push(format!("{} was changed here", printable(name.as_bytes())));
            }
        }
        Ok(lines)
    }
}

fn digest(rights: &BTreeSet<String>) -> u64 {
    xxh3_64(rights.iter().flat_map(|right| [right.as_str(), "\n"]).collect::<String>().as_bytes())
}

/// Only a user with the role root may list the users.
pub async fn check_rights(side: &Side) -> Result<(), Failure> {
    users(side).await.map(drop)
}

/// Fails if a role or a user of this cluster would get a permission or a role that it lacks.
pub async fn refuse_wider_rights(etcd: &Side, ours: &Side, args: &TargetArgs) -> Result<(), Failure> {
    let (our_roles, our_users, mut gaining) = (roles(ours).await?, users(ours).await?, Vec::new());
    for role in roles(etcd).await?.iter().filter(|role| *role != ROOT && our_roles.contains(role)) {
        let present = permissions(ours, role).await?;
        let is_new = |wanted: &Permission| {
            let both = Permission { perm_type: permission::Type::Readwrite.into(), ..wanted.clone() };
            !present.contains(wanted) && !present.contains(&both)
        };
        if wanted_permissions(etcd, role, args).await?.iter().any(is_new) {
            gaining.push(format!("the role {role}"));
        }
    }
    for user in users(etcd).await?.iter().filter(|user| *user != ROOT && our_users.contains(user)) {
        if missing(&roles_of(etcd, user).await?, &roles_of(ours, user).await?).next().is_some() {
            gaining.push(format!("the user {user}"));
        }
    }
    if gaining.is_empty() {
        return Ok(());
    }
    Err(Failure::Precondition(format!(
        "these exist in this cluster, and would gain rights from etcd: {}; nothing was changed. If they are the same \
         accounts, add --widen-access. Otherwise rename them on one side",
        printable(gaining.join(", ").as_bytes())
    )))
}

pub async fn copy(etcd: &Side, ours: &Side, args: &TargetArgs) -> Result<Copied, Failure> {
    let (roles, our_roles, mut changed) = (roles(etcd).await?, roles(ours).await?, Vec::new());
    for role in &roles {
        let is_new = !our_roles.contains(role);
        if is_new && args.dry_run {
            continue;
        }
        if is_new {
            ours.ask(pb::AuthRoleAddRequest { name: role.clone() }, async |it| ours.auth().role_add(it).await).await?;
        }
        if role != ROOT && copy_permissions(etcd, ours, role, args).await? && !is_new {
            changed.push(format!("the role {role}"));
        }
    }
    let (users, our_users) = (users(etcd).await?, users(ours).await?);
    for user in &users {
        let is_new = !our_users.contains(user);
        if is_new && args.dry_run {
            continue;
        }
        if is_new {
            let options = Some(pb::UserAddOptions { no_password: true });
            let add = pb::AuthUserAddRequest { name: user.clone(), options, ..Default::default() };
            ours.ask(add, async |it| ours.auth().user_add(it).await).await?;
        }
        if copy_roles(etcd, ours, user, args).await? && !is_new {
            changed.push(format!("the user {user}"));
        }
    }
    let new_users = missing(&users, &our_users).collect();
    let extra_users = missing(&our_users, &users).filter(|name| name != ROOT).map(|name| format!("the user {name}"));
    let extra_roles = missing(&our_roles, &roles).filter(|name| name != ROOT).map(|name| format!("the role {name}"));
    Ok(Copied {
        users: users.len(),
        roles: roles.len(),
        new_users,
        only_here: extra_users.chain(extra_roles).collect(),
        changed,
    })
}

/// Returns whether the role changes.
async fn copy_permissions(etcd: &Side, ours: &Side, role: &str, args: &TargetArgs) -> Result<bool, Failure> {
    let (wanted, present) = (wanted_permissions(etcd, role, args).await?, permissions(ours, role).await?);
    let extra: Vec<_> = missing(&present, &wanted).filter(|_| args.overwrite).collect();
    let differs = !extra.is_empty() || missing(&wanted, &present).next().is_some();
    if args.dry_run {
        return Ok(differs);
    }
    for Permission { key, range_end, .. } in extra {
        let revoke = pb::AuthRoleRevokePermissionRequest { role: role.to_owned(), key, range_end };
        ours.ask(revoke, async |it| ours.auth().role_revoke_permission(it).await).await?;
    }
    for permission in missing(&wanted, &present) {
        let grant = pb::AuthRoleGrantPermissionRequest { name: role.to_owned(), perm: Some(permission) };
        ours.ask(grant, async |it| ours.auth().role_grant_permission(it).await).await?;
    }
    Ok(differs)
}

/// Returns whether the user changes.
async fn copy_roles(etcd: &Side, ours: &Side, user: &str, args: &TargetArgs) -> Result<bool, Failure> {
    let (wanted, present) = (roles_of(etcd, user).await?, roles_of(ours, user).await?);
    let extra: Vec<_> = missing(&present, &wanted).filter(|_| args.overwrite && user != ROOT).collect();
    let differs = !extra.is_empty() || missing(&wanted, &present).next().is_some();
    if args.dry_run {
        return Ok(differs);
    }
    for role in extra {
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
    Ok(differs)
}

/// The permissions of a role of etcd, for the names that its keys get here.
async fn wanted_permissions(etcd: &Side, role: &str, args: &TargetArgs) -> Result<Vec<Permission>, Failure> {
    let prefix = KeyPrefix::new(args.to.as_deref());
    Ok(permissions(etcd, role).await?.into_iter().filter_map(|it| prefix.permission(it)).collect())
}

async fn permissions(side: &Side, role: &str) -> Result<Vec<Permission>, Failure> {
    let get = pb::AuthRoleGetRequest { role: role.to_owned() };
    Ok(side.ask(get, async |it| side.auth().role_get(it).await).await?.perm)
}

async fn roles_of(side: &Side, user: &str) -> Result<Vec<String>, Failure> {
    let get = pb::AuthUserGetRequest { name: user.to_owned() };
    Ok(side.ask(get, async |it| side.auth().user_get(it).await).await?.roles)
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
