//! Implements [`Call`] for every request of the API: how to send it, and whether it may be repeated.
//!
//! Invariants:
//! - A request with a field for a write id is [`Safety::Id`]. Of the others, those that change nothing are
//!   [`Safety::Read`].
//! - A request is [`Safety::Same`] only if repeating it gives the same state.

use std::sync::Arc;

use futures::future::BoxFuture;
use prost::Message as _;
use quorate_proto::v1;
use quorate_proto::v1::batch_answer::Answer;
use quorate_proto::v1::batch_item::Request;
use tokio::time::Instant;

use crate::endpoints::Endpoint;
use crate::error::{Error, Result};

/// A larger request is sent by itself, so that it does not delay others in a batch.
const BATCHED_BYTES_MAX: usize = 256 << 10;

/// The effect of sending a request twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Safety {
    /// No effect: the request only reads.
    Read,
    /// No effect: the cluster recognises the write id.
    Id,
    /// No further effect: the write has no id but is idempotent.
    Same,
    /// The request may be executed twice.
    Once,
}

/// A request with a single response message.
pub(crate) trait Call: Clone + Send + Sync + 'static {
    /// The answer.
    type Answer: Send + 'static;

    /// The effect of sending the request twice.
    fn safety(&self) -> Safety;

    /// Whether the call counts for a move to the leader. Of the reads, only the frequent kinds do.
    fn needs_leader(&self) -> bool {
        self.safety() != Safety::Read
    }

    /// Whether this is a write that may take seconds to travel.
    fn is_large(&self) -> bool {
        false
    }

    /// Whether the deadline counts only time without progress.
    fn is_loading(&self) -> bool {
        false
    }

    /// The field for the write id, if the request has one.
    fn id_slot(&mut self) -> Option<&mut Option<v1::WriteId>> {
        None
    }

    /// Whether the request writes keys, and so takes fences in its metadata.
    fn writes_keys(&self) -> bool {
        false
    }

    /// The field for a fence, if the request has one.
    fn fence_slot(&mut self) -> Option<&mut Option<v1::Fence>> {
        None
    }

    /// The log index in the answer; 0 for none.
    fn log_index(_: &Self::Answer) -> u64 {
        0
    }

    /// The cluster that has answered; 0 if this kind of call does not say.
    fn cluster_id(_: &Self::Answer) -> u64 {
        0
    }

    /// Sends the request once.
    fn send(
        self,
        endpoint: Arc<Endpoint>,
        deadline: Instant,
        batching: bool,
    ) -> BoxFuture<'static, Result<Self::Answer>>;
}

/// A read that fills a reflector.
#[derive(Clone)]
pub(crate) struct Loading<C>(pub(crate) C);

impl<C: Call> Call for Loading<C> {
    type Answer = C::Answer;

    fn safety(&self) -> Safety {
        self.0.safety()
    }

    fn is_loading(&self) -> bool {
        true
    }

    fn cluster_id(answer: &C::Answer) -> u64 {
        C::cluster_id(answer)
    }

    fn send(self, endpoint: Arc<Endpoint>, deadline: Instant, batching: bool) -> BoxFuture<'static, Result<C::Answer>> {
        self.0.send(endpoint, deadline, batching)
    }
}

/// A request that tells the member how much time is left.
pub(crate) fn timed<T>(message: T, deadline: Instant) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(deadline.saturating_duration_since(Instant::now()));
    request
}

macro_rules! send {
    ($service:ident . $method:ident) => {
        fn send(self, endpoint: Arc<Endpoint>, deadline: Instant, _: bool) -> BoxFuture<'static, Result<Self::Answer>> {
            Box::pin(async move {
                let answer = endpoint.$service().$method(timed(self, deadline)).await;
                answer.map(tonic::Response::into_inner).map_err(|status| endpoint.error(&status))
            })
        }
    };
    ($service:ident . $method:ident, $kind:ident) => {
        fn send(
            self,
            endpoint: Arc<Endpoint>,
            deadline: Instant,
            batching: bool,
        ) -> BoxFuture<'static, Result<Self::Answer>> {
            Box::pin(async move {
                if batching && self.encoded_len() <= BATCHED_BYTES_MAX {
                    return match endpoint.batch_stream().call(Request::$kind(self), deadline).await? {
                        Answer::$kind(answer) => Ok(answer),
                        _ => Err(Error::protocol(&endpoint.address, "an answer has the wrong type")),
                    };
                }
                let answer = endpoint.$service().$method(timed(self, deadline)).await;
                answer.map(tonic::Response::into_inner).map_err(|status| endpoint.error(&status))
            })
        }
    };
}

macro_rules! header {
    () => {
        fn cluster_id(answer: &Self::Answer) -> u64 {
            answer.header.as_ref().map_or(0, |header| header.cluster_id)
        }
    };
}

macro_rules! key_read {
    () => {
        header!();

        fn needs_leader(&self) -> bool {
            !self.read.is_some_and(|read| read.serializable)
        }
    };
}

impl Call for v1::StatusRequest {
    type Answer = v1::StatusResponse;

    header!();

    fn safety(&self) -> Safety {
        Safety::Read
    }

    fn send(self, endpoint: Arc<Endpoint>, deadline: Instant, _: bool) -> BoxFuture<'static, Result<Self::Answer>> {
        Box::pin(async move { endpoint.status(timed(self, deadline)).await })
    }
}

macro_rules! write {
    () => {
        header!();

        fn is_large(&self) -> bool {
            self.encoded_len() > BATCHED_BYTES_MAX
        }

        fn id_slot(&mut self) -> Option<&mut Option<v1::WriteId>> {
            Some(&mut self.id)
        }

        fn log_index(answer: &Self::Answer) -> u64 {
            answer.log_index
        }
    };
}

macro_rules! key_write {
    () => {
        write!();

        fn writes_keys(&self) -> bool {
            self.safety() == Safety::Id
        }
    };
}

macro_rules! key_write_or_dry_run {
    () => {
        write!();

        fn writes_keys(&self) -> bool {
            !self.dry_run
        }
    };
}

macro_rules! point_write {
    () => {
        key_write!();

        fn fence_slot(&mut self) -> Option<&mut Option<v1::Fence>> {
            Some(&mut self.fence)
        }
    };
}

macro_rules! calls {
    ($($service:ident . $method:ident $($kind:ident)?, $request:ident => $answer:ident, $safety:ident $(, $more:ident)?;)*) => {$(
        impl Call for v1::$request {
            type Answer = v1::$answer;

            fn safety(&self) -> Safety {
                Safety::$safety
            }

            $($more!();)?
            send!($service.$method $(, $kind)?);
        }
    )*};
}

calls! {
    kv.get Get, GetRequest => GetResponse, Read, key_read;
    kv.put Put, PutRequest => PutResponse, Id, point_write;
    kv.delete Delete, DeleteRequest => DeleteResponse, Id, point_write;
    kv.range Range, RangeRequest => RangeResponse, Read, key_read;
    kv.list, ListRequest => ListResponse, Read, key_read;
    kv.history, HistoryRequest => HistoryResponse, Read;
    kv.log, LogRequest => LogResponse, Read;
    kv.stat, StatRequest => StatResponse, Read;
    kv.copy, CopyRequest => CopyResponse, Id, key_write;
    kv.r#move, MoveRequest => MoveResponse, Id, key_write;
    kv.compact, CompactRequest => CompactResponse, Id, write;
    kv.import_nodes, ImportNodesRequest => ImportNodesResponse, Id, key_write;
    kv.list_nodes, ListNodesRequest => ListNodesResponse, Read;
    kv.inspect, InspectRequest => InspectResponse, Read;
    kv.apply, ApplyRequest => ApplyResponse, Id, key_write_or_dry_run;
    lease.grant, GrantRequest => GrantResponse, Id, write;
    lease.revoke, RevokeRequest => RevokeResponse, Id, write;
    lease.time_to_live, TimeToLiveRequest => TimeToLiveResponse, Read;
    lease.list_leases, ListLeasesRequest => ListLeasesResponse, Read;
    cluster.member_list, MemberListRequest => MemberListResponse, Read, header;
    cluster.member_add, MemberAddRequest => MemberAddResponse, Once;
    cluster.member_promote, MemberPromoteRequest => MemberPromoteResponse, Once;
    cluster.member_remove, MemberRemoveRequest => MemberRemoveResponse, Once;
    cluster.transfer_leader, TransferLeaderRequest => TransferLeaderResponse, Once;
    cluster.finish_upgrade, FinishUpgradeRequest => FinishUpgradeResponse, Same;
    lock.downgrade, DowngradeRequest => DowngradeResponse, Same;
    lock.list, ListLocksRequest => ListLocksResponse, Read;
    lock.describe, DescribeLockRequest => DescribeLockResponse, Read;
    lock.force_release, ForceReleaseRequest => ForceReleaseResponse, Same;
    election.leader, LeaderRequest => LeaderResponse, Read;
    discovery.resolve, ResolveRequest => ResolveResponse, Read, header;
    discovery.services, ServicesRequest => ServicesResponse, Read;
    discovery.deregister, DeregisterRequest => DeregisterResponse, Same;
    discovery.report_health, ReportHealthRequest => ReportHealthResponse, Same;
    discovery.set_maintenance, SetMaintenanceRequest => SetMaintenanceResponse, Same;
    discovery.hosts, HostsRequest => HostsResponse, Read;
    discovery.describe_host, DescribeHostRequest => DescribeHostResponse, Read;
    discovery.set_host_maintenance, SetHostMaintenanceRequest => SetHostMaintenanceResponse, Same;
    discovery.remove_host, RemoveHostRequest => RemoveHostResponse, Same;
    discovery.set_host_alias, SetHostAliasRequest => SetHostAliasResponse, Same;
    discovery.configure_hosts, ConfigureHostsRequest => ConfigureHostsResponse, Same;
    config.set_rule, SetRuleRequest => SetRuleResponse, Id, write;
    config.try_rule, TryRuleRequest => TryRuleResponse, Read;
    config.delete_rule, DeleteRuleRequest => DeleteRuleResponse, Id, write;
    config.list_rules, ListRulesRequest => ListRulesResponse, Read;
    config.forget, ForgetRequest => ForgetResponse, Id, write;
    config.readers, ReadersRequest => ReadersResponse, Read;
    config.offer, OfferRequest => OfferResponse, Id, key_write;
    config.finish, FinishRequest => FinishResponse, Id, key_write;
    config.list_rollouts, ListRolloutsRequest => ListRolloutsResponse, Read;
    config.abort, AbortRequest => AbortResponse, Id, write;
    config.close_subtree, CloseSubtreeRequest => CloseSubtreeResponse, Id, write;
    config.open_subtree, OpenSubtreeRequest => OpenSubtreeResponse, Id, write;
    config.read_subtree, ReadSubtreeRequest => ReadSubtreeResponse, Read;
    config.move_subtree, MoveSubtreeRequest => MoveSubtreeResponse, Id, write;
    admin.overview, OverviewRequest => OverviewResponse, Read;
    admin.digest, DigestRequest => DigestResponse, Read;
    admin.checklist, ChecklistRequest => ChecklistResponse, Read;
    admin.measure_disk, MeasureDiskRequest => MeasureDiskResponse, Read;
    admin.top, TopRequest => TopResponse, Read;
    admin.sizes, SizesRequest => SizesResponse, Read;
    admin.reload, ReloadRequest => ReloadResponse, Same;
    auth.login, LoginRequest => LoginResponse, Read;
    auth.status, AuthStatusRequest => AuthStatusResponse, Read;
    auth.enable, AuthEnableRequest => AuthEnableResponse, Id, write;
    auth.disable, AuthDisableRequest => AuthDisableResponse, Id, write;
    auth.would_refuse, WouldRefuseRequest => WouldRefuseResponse, Read;
    auth.user_add, UserAddRequest => UserAddResponse, Id, write;
    auth.user_delete, UserDeleteRequest => UserDeleteResponse, Id, write;
    auth.user_list, UserListRequest => UserListResponse, Read;
    auth.set_password, SetPasswordRequest => SetPasswordResponse, Id, write;
    auth.grant_role, GrantRoleRequest => GrantRoleResponse, Id, write;
    auth.revoke_role, RevokeRoleRequest => RevokeRoleResponse, Id, write;
    auth.role_add, RoleAddRequest => RoleAddResponse, Id, write;
    auth.role_delete, RoleDeleteRequest => RoleDeleteResponse, Id, write;
    auth.role_list, RoleListRequest => RoleListResponse, Read;
    auth.grant, RoleGrantRequest => RoleGrantResponse, Id, write;
    auth.revoke, RoleRevokeRequest => RoleRevokeResponse, Id, write;
    auth.token_create, TokenCreateRequest => TokenCreateResponse, Once;
    auth.token_list, TokenListRequest => TokenListResponse, Read;
    auth.token_revoke, TokenRevokeRequest => TokenRevokeResponse, Id, write;
    auth.issuer_add, IssuerAddRequest => IssuerAddResponse, Id, write;
    auth.issuer_delete, IssuerDeleteRequest => IssuerDeleteResponse, Id, write;
    auth.issuer_list, IssuerListRequest => IssuerListResponse, Read;
    auth.issuer_bind, IssuerBindRequest => IssuerBindResponse, Id, write;
    auth.issuer_unbind, IssuerUnbindRequest => IssuerUnbindResponse, Id, write;
    auth.issuer_check, IssuerCheckRequest => IssuerCheckResponse, Read;
    auth.can, CanRequest => CanResponse, Read;
}

impl Call for v1::TxnRequest {
    type Answer = v1::TxnResponse;

    /// A transaction that only reads needs no id.
    fn safety(&self) -> Safety {
        if self.then.iter().chain(&self.otherwise).any(writes) { Safety::Id } else { Safety::Read }
    }

    point_write!();
    send!(kv.txn, Txn);
}

fn writes(op: &v1::TxnOp) -> bool {
    use v1::txn_op::Op;
    match &op.op {
        Some(Op::Put(_) | Op::Delete(_)) => true,
        Some(Op::Txn(txn)) => txn.then.iter().chain(&txn.otherwise).any(writes),
        Some(Op::Get(_) | Op::Range(_)) | None => false,
    }
}
