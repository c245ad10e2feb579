//! `Auth`: users, their roles and permissions, and the login with a password. The native API changes the same records.
//!
//! Invariants:
//! - The order of the checks is etcd's: the rights of the caller, then the request, then the users and roles.
//! - Only administrators can make this member hash a new password, because each hash needs much time and memory.

pub(super) mod permissions;

use quorate_member::access::LoginError;
use quorate_member::{Call, Freshness, Needs, StoreView, Weight};
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_state::accounts::{AccountChange, AuthStatus, SecretHash};
use quorate_state::command::Command;
use quorate_state::outcome::{Done, Fault};
use tonic::{Request, Response, Status};

use super::errors::{self, EtcdError, Result};
use super::{etcd_header, header, unary};
use crate::answers::errors::unexpected_outcome;
use crate::requests::account_names::new_name;

pub struct EtcdAuth;

/// A call about users and roles.
struct AccountCall(Call);

impl AccountCall {
    /// Sends a change through the log. Apply checks the rights of the caller.
    async fn change(&self, change: AccountChange) -> Result<Option<pb::ResponseHeader>> {
        let written = self.0.write(None, Command::Accounts(change)).await?;
        match written.done {
            Done::Accounts => Ok(Some(etcd_header(written.header))),
            done => Err(unexpected_outcome(&done).into()),
        }
    }

    async fn status(&self) -> Result<(AuthStatus, Option<pb::ResponseHeader>)> {
        let read = self
            .0
            .read(Freshness::LINEARIZABLE, Needs::Nothing, Weight::Light, |view| Ok((view.auth(), view.revision())));
        let (status, revision) = read.await?;
        Ok((status, Some(header(self.0.member(), revision))))
    }

    /// A linearizable read of users or roles.
    async fn read<T: Send + 'static>(
        &self,
        needs: Needs,
        read: impl Fn(&StoreView<'_>) -> Result<T, Fault> + Send + 'static,
    ) -> Result<(T, Option<pb::ResponseHeader>)> {
        let weight = if matches!(needs, Needs::Root) { Weight::Heavy } else { Weight::Light };
        let reading =
            self.0.read(Freshness::LINEARIZABLE, needs, weight, move |view| Ok((read(view)?, view.revision())));
        let (found, revision) = reading.await?;
        Ok((found, Some(header(self.0.member(), revision))))
    }

    /// Refuses a caller who may not change users and roles.
    async fn require_administrator(&self) -> Result<()> {
        self.read(Needs::Root, |_| Ok(())).await.map(drop)
    }

    /// etcd fills in `hashed` itself, but accepts it from clients too. Its hashes are useless here.
    ///
    /// An empty password is accepted, because scripts create the users of certificates so. It never logs in.
    async fn hash(&self, password: String, hashed: &str) -> Result<SecretHash> {
        if password.is_empty() && !hashed.is_empty() {
            return Err(EtcdError::invalid("hashedPassword is not supported, send the password instead"));
        }
        Ok(self.0.hash_password(password).await?)
    }
}

async fn auth_enable(call: AccountCall, _: pb::AuthEnableRequest) -> Result<pb::AuthEnableResponse> {
    // Until then, everybody may enable it, whatever its credentials.
    let call = if call.status().await?.0.enabled { call } else { AccountCall(call.0.anonymous()) };
    Ok(pb::AuthEnableResponse { header: call.change(AccountChange::Enable).await? })
}

async fn auth_disable(call: AccountCall, _: pb::AuthDisableRequest) -> Result<pb::AuthDisableResponse> {
    let (status, header) = call.status().await?;
    // If access control is disabled already, the call writes nothing.
    let header = if status.enabled { call.change(AccountChange::Disable).await? } else { header };
    Ok(pb::AuthDisableResponse { header })
}

/// Needs no rights, as in etcd 3.7.
async fn auth_status(call: AccountCall, _: pb::AuthStatusRequest) -> Result<pb::AuthStatusResponse> {
    let (status, header) = call.status().await?;
    Ok(pb::AuthStatusResponse { header, enabled: status.enabled, auth_revision: status.revision })
}

async fn authenticate(call: AccountCall, request: pb::AuthenticateRequest) -> Result<pb::AuthenticateResponse> {
    let call = call.0;
    let logged_in = call.log_in_prolonged(&request.name, &request.password).await;
    if matches!(logged_in, Err(LoginError::Disabled)) {
        // etcd's API has no place for the session. But the client is then known to have a password.
        call.log_in_while_disabled(&request.name, &request.password).await;
    }
    if matches!(logged_in, Err(LoginError::Refused)) {
        // `log_in` has waited until this member has all users.
        let user = call
            .read(Freshness::LOCAL, Needs::Nothing, Weight::Light, move |view| Ok(view.user(&request.name)?))
            .await?;
        let is_without = user.is_some_and(|user| user.password.is_none());
        return Err(if is_without { errors::NO_PASSWORD_USER } else { errors::AUTH_FAILED });
    }
    Ok(pb::AuthenticateResponse { header: Some(header(call.member(), call.member().revision())), token: logged_in? })
}

async fn user_add(call: AccountCall, request: pb::AuthUserAddRequest) -> Result<pb::AuthUserAddResponse> {
    call.require_administrator().await?;
    if request.name.is_empty() {
        return Err(errors::USER_EMPTY);
    }
    let name = new_name(request.name)?;
    let password = if request.options.is_some_and(|options| options.no_password) {
        None
    } else {
        Some(call.hash(request.password, &request.hashed_password).await?)
    };
    let header = call.change(AccountChange::UserAdd { name, password }).await?;
    Ok(pb::AuthUserAddResponse { header })
}

async fn user_get(call: AccountCall, request: pb::AuthUserGetRequest) -> Result<pb::AuthUserGetResponse> {
    let needs = Needs::User(request.name.clone());
    let (user, header) = call.read(needs, move |view| view.user(&request.name)).await?;
    let roles = user.ok_or(errors::USER_NOT_FOUND)?.roles;
    Ok(pb::AuthUserGetResponse { header, roles: roles.into_iter().collect() })
}

async fn user_list(call: AccountCall, _: pb::AuthUserListRequest) -> Result<pb::AuthUserListResponse> {
    let (users, header) = call.read(Needs::Root, |view| Ok(names(view.users()?))).await?;
    Ok(pb::AuthUserListResponse { header, users })
}

async fn user_delete(call: AccountCall, request: pb::AuthUserDeleteRequest) -> Result<pb::AuthUserDeleteResponse> {
    let header = call.change(AccountChange::UserDelete { name: request.name }).await?;
    Ok(pb::AuthUserDeleteResponse { header })
}

/// A user that was created without a password never gets one here, as in etcd. The native API can set one.
async fn user_change_password(
    call: AccountCall,
    request: pb::AuthUserChangePasswordRequest,
) -> Result<pb::AuthUserChangePasswordResponse> {
    let name = request.name.clone();
    let (user, _) = call.read(Needs::Root, move |view| view.user(&name)).await?;
    let password = if user.ok_or(errors::USER_NOT_FOUND)?.password.is_some() {
        Some(call.hash(request.password, &request.hashed_password).await?)
    } else {
        None
    };
    let header = call.change(AccountChange::UserPassword { name: request.name, password }).await?;
    Ok(pb::AuthUserChangePasswordResponse { header })
}

async fn user_grant_role(
    call: AccountCall,
    request: pb::AuthUserGrantRoleRequest,
) -> Result<pb::AuthUserGrantRoleResponse> {
    let header = call.change(AccountChange::UserGrantRole { name: request.user, role: request.role }).await?;
    Ok(pb::AuthUserGrantRoleResponse { header })
}

async fn user_revoke_role(
    call: AccountCall,
    request: pb::AuthUserRevokeRoleRequest,
) -> Result<pb::AuthUserRevokeRoleResponse> {
    let header = call.change(AccountChange::UserRevokeRole { name: request.name, role: request.role }).await?;
    Ok(pb::AuthUserRevokeRoleResponse { header })
}

async fn role_add(call: AccountCall, request: pb::AuthRoleAddRequest) -> Result<pb::AuthRoleAddResponse> {
    if request.name.is_empty() {
        call.require_administrator().await?;
        return Err(errors::ROLE_EMPTY);
    }
    Ok(pb::AuthRoleAddResponse { header: call.change(AccountChange::RoleAdd { name: new_name(request.name)? }).await? })
}

async fn role_get(call: AccountCall, request: pb::AuthRoleGetRequest) -> Result<pb::AuthRoleGetResponse> {
    let (needs, name) = (Needs::Role(request.role.clone()), request.role.clone());
    let (role, header) = call.read(needs, move |view| view.role(&name)).await?;
    let role = role.ok_or(errors::ROLE_NOT_FOUND)?;
    Ok(pb::AuthRoleGetResponse { header, perm: permissions::of_role(&request.role, &role) })
}

async fn role_list(call: AccountCall, _: pb::AuthRoleListRequest) -> Result<pb::AuthRoleListResponse> {
    let (roles, header) = call.read(Needs::Root, |view| Ok(names(view.roles()?))).await?;
    Ok(pb::AuthRoleListResponse { header, roles })
}

async fn role_delete(call: AccountCall, request: pb::AuthRoleDeleteRequest) -> Result<pb::AuthRoleDeleteResponse> {
    let header = call.change(AccountChange::RoleDelete { name: request.role }).await?;
    Ok(pb::AuthRoleDeleteResponse { header })
}

async fn role_grant_permission(
    call: AccountCall,
    request: pb::AuthRoleGrantPermissionRequest,
) -> Result<pb::AuthRoleGrantPermissionResponse> {
    let Some(permission) = request.perm else {
        call.require_administrator().await?;
        return Err(errors::PERMISSION_NOT_GIVEN);
    };
    let right = permissions::granted(permission);
    let header = call.change(AccountChange::RoleGrant { name: request.name, right }).await?;
    Ok(pb::AuthRoleGrantPermissionResponse { header })
}

async fn role_revoke_permission(
    call: AccountCall,
    request: pb::AuthRoleRevokePermissionRequest,
) -> Result<pb::AuthRoleRevokePermissionResponse> {
    let right = permissions::revoked(request.key, request.range_end);
    let header = call.change(AccountChange::RoleRevoke { name: request.role, right }).await?;
    Ok(pb::AuthRoleRevokePermissionResponse { header })
}

fn names<T>(records: Vec<(String, T)>) -> Vec<String> {
    records.into_iter().map(|(name, _)| name).collect()
}

macro_rules! serve {
    ($($call:ident($asked:ty) -> $told:ty;)*) => {
        #[tonic::async_trait]
        impl pb::auth_server::Auth for EtcdAuth {
            $(async fn $call(&self, request: Request<$asked>) -> Result<Response<$told>, Status> {
                unary(request, |call, asked| $call(AccountCall(call), asked)).await
            })*
        }
    };
}

serve! {
    auth_enable(pb::AuthEnableRequest) -> pb::AuthEnableResponse;
    auth_disable(pb::AuthDisableRequest) -> pb::AuthDisableResponse;
    auth_status(pb::AuthStatusRequest) -> pb::AuthStatusResponse;
    authenticate(pb::AuthenticateRequest) -> pb::AuthenticateResponse;
    user_add(pb::AuthUserAddRequest) -> pb::AuthUserAddResponse;
    user_get(pb::AuthUserGetRequest) -> pb::AuthUserGetResponse;
    user_list(pb::AuthUserListRequest) -> pb::AuthUserListResponse;
    user_delete(pb::AuthUserDeleteRequest) -> pb::AuthUserDeleteResponse;
    user_change_password(pb::AuthUserChangePasswordRequest) -> pb::AuthUserChangePasswordResponse;
    user_grant_role(pb::AuthUserGrantRoleRequest) -> pb::AuthUserGrantRoleResponse;
    user_revoke_role(pb::AuthUserRevokeRoleRequest) -> pb::AuthUserRevokeRoleResponse;
    role_add(pb::AuthRoleAddRequest) -> pb::AuthRoleAddResponse;
    role_get(pb::AuthRoleGetRequest) -> pb::AuthRoleGetResponse;
    role_list(pb::AuthRoleListRequest) -> pb::AuthRoleListResponse;
    role_delete(pb::AuthRoleDeleteRequest) -> pb::AuthRoleDeleteResponse;
    role_grant_permission(pb::AuthRoleGrantPermissionRequest) -> pb::AuthRoleGrantPermissionResponse;
    role_revoke_permission(pb::AuthRoleRevokePermissionRequest) -> pb::AuthRoleRevokePermissionResponse;
}
