//! Damaged requests of the etcd API, except transactions. Each is refused, or can be encoded for the log and applied.
//! The first byte of an input selects the request.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate_base::config::Limits;
use quorate_fuzzing::{SmallStore, fuzz_requests};
use quorate_member::locks::Name;
use quorate_member::watch::Scope;
use quorate_proto::etcd::{etcdserverpb as pb, v3electionpb, v3lockpb};
use quorate_proto::{LeaseId, Revision};
use quorate_state::accounts::AccountChange;
use quorate_state::command::{Command, LeaseEnd};

use super::errors::{self, EtcdError};
use super::{auth, election, lease, lock, requests, watch};

#[test]
fn requests_of_the_etcd_api() {
    let corpus = include_str!("../../../../../tests/corpus/requests-etcd.txt");
    let (store, limits) = (SmallStore::new(), Limits::default());
    let target = |input: &[u8]| {
        let Some((which, message)) = input.split_first() else { return false };
        let passed = match which {
            0 => passed(message, requests::range).map(|query| store.read(&query)),
            1 => watched(message),
            _ => command(*which, message, &limits).map(|command| store.apply(None, &command)),
        };
        passed.is_some()
    };
    fuzz_requests("requests of the etcd API", corpus, target);
}

/// Checks a watch. If it is accepted, its range is not empty.
fn watched(message: &[u8]) -> Option<()> {
    match watch::spec(pb::WatchCreateRequest::decode(message).ok()?, Duration::from_mins(10)) {
        Ok(spec) => {
            if let Scope::Range { start, end } = spec.interest.scope {
                assert!(end.is_none_or(|end| start < end));
            }
            Some(())
        }
        Err(reason) => {
            assert!(!reason.is_empty());
            None
        }
    }
}

fn passed<M: Message + Default, T>(message: &[u8], check: impl FnOnce(M) -> Result<T, EtcdError>) -> Option<T> {
    match check(M::decode(message).ok()?) {
        Ok(passed) => Some(passed),
        Err(refused) => {
            assert!(!refused.text.is_empty());
            None
        }
    }
}

fn command(which: u8, message: &[u8], limits: &Limits) -> Option<Command> {
    match which {
        2 => passed(message, |request: pb::PutRequest| Ok(Command::Put(requests::put(request, limits)?))),
        3 => passed(message, |request: pb::DeleteRangeRequest| Ok(Command::Delete(requests::delete(request)?))),
        4 => passed(message, |request: pb::CompactionRequest| {
            Ok(Command::Compact { revision: Revision(request.revision), only_forward: true })
        }),
        5 => passed(message, |request: pb::LeaseGrantRequest| lease::granting(&request)),
        6 => passed(message, |request: pb::LeaseRevokeRequest| {
            let leases = vec![LeaseId::new(request.id).ok_or(errors::LEASE_NOT_FOUND)?];
            Ok(Command::LeaseRevoke { leases, cause: LeaseEnd::Asked })
        }),
        7 => passed(message, |request: v3lockpb::LockRequest| {
            let (_, wanted) = lock::wanted(&Name::new(&request.name), request.lease, Bytes::new(), false)?;
            Ok(Command::Put(wanted.put))
        }),
        8 => passed(message, |request: v3electionpb::CampaignRequest| {
            let (_, wanted) = lock::wanted(&Name::new(&request.name), request.lease, request.value, true)?;
            Ok(Command::Put(wanted.put))
        }),
        9 => passed(message, |request: v3electionpb::ResignRequest| Ok(Command::Txn(election::resignation(request)?))),
        10 => passed(message, |request: pb::AuthRoleGrantPermissionRequest| {
            let right = auth::permissions::granted(request.perm.ok_or(errors::PERMISSION_NOT_GIVEN)?);
            Ok(Command::Accounts(AccountChange::RoleGrant { name: request.name, right }))
        }),
        11 => passed(message, |request: pb::AuthRoleRevokePermissionRequest| {
            let right = auth::permissions::revoked(request.key, request.range_end);
            Ok(Command::Accounts(AccountChange::RoleRevoke { name: request.role, right }))
        }),
        _ => None,
    }
}
