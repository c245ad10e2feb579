//! The calls of `Auth` for issuers of JWTs.
//!
//! Invariants:
//! - Each call needs the role `root`, and a member asks no issuer before it has checked that.

use quorate_member::access::NewKeys;
use quorate_member::{Call, Needs};
use quorate_proto::v1::issuer::Source;
use quorate_proto::v1::{self, BoundClaim};
use quorate_state::accounts::{AccountChange, Binding, Issuer, IssuerChange, KeySource};

use super::auth::{change, read};
use crate::answers::errors::{Refusal, Result};
use crate::requests::account_names::new_name;

const TEXT_BYTES_MAX: usize = 1 << 10;
const PEM_BYTES_MAX: usize = 256 << 10;

async fn change_issuers(
    call: &Call,
    id: Option<v1::WriteId>,
    asked: IssuerChange,
) -> Result<(Option<v1::Header>, u64)> {
    change(call, id, AccountChange::Issuers(Box::new(asked))).await
}

pub(super) async fn issuer_add(call: Call, request: v1::IssuerAddRequest) -> Result<v1::IssuerAddResponse> {
    let source = request.source();
    let v1::IssuerAddRequest { id, name, url, audience, keys, ca, replace, source: _ } = request;
    read(&call, Needs::Root, |_| Ok(())).await?;
    let (name, audience) = (new_name(name)?, one_line("audience", audience)?);
    if keys.len().max(ca.len()) > PEM_BYTES_MAX {
        return Err(Refusal::invalid("the keys or the CA have more than 256 KiB; give only those of this issuer"));
    }
    let (url, keys) = match (source, url.is_empty(), keys.is_empty(), ca.is_empty()) {
        (Source::File, _, _, true) => (one_line("URL", url)?, NewKeys::File(keys)),
        (Source::Discovery, _, true, _) => (one_line("URL", url)?, NewKeys::Discovery { ca }),
        (Source::Kubernetes, true, true, true) => (url, NewKeys::Kubernetes),
        _ => {
            let forms = "an issuer has the source FILE with url and keys, DISCOVERY with url and perhaps ca, or KUBERNETES alone";
            return Err(Refusal::invalid(forms));
        }
    };
    let issuer = call.new_issuer(url, audience, keys).await;
    let issuer = issuer.map_err(if source == Source::File { Refusal::invalid } else { Refusal::precondition })?;
    let issuer = Issuer { url: one_line("URL", issuer.url)?, ..issuer };
    let (header, log_index) = change_issuers(&call, id, IssuerChange::Add { name, issuer, replace }).await?;
    Ok(v1::IssuerAddResponse { header, log_index })
}

fn one_line(what: &str, text: String) -> Result<String> {
    if text.is_empty() || text.len() > TEXT_BYTES_MAX || text.contains(char::is_control) {
        return Err(Refusal::invalid(format!(
            "the {what} needs 1 to {TEXT_BYTES_MAX} bytes, without control characters"
        )));
    }
    Ok(text)
}

pub(super) async fn issuer_delete(call: Call, request: v1::IssuerDeleteRequest) -> Result<v1::IssuerDeleteResponse> {
    let (header, log_index) = change_issuers(&call, request.id, IssuerChange::Delete { name: request.name }).await?;
    Ok(v1::IssuerDeleteResponse { header, log_index })
}

pub(super) async fn issuer_bind(call: Call, request: v1::IssuerBindRequest) -> Result<v1::IssuerBindResponse> {
    let v1::IssuerBindRequest { id, issuer, claims, user } = request;
    let claims = claims.into_iter().map(|BoundClaim { name, value }| (name, value)).collect();
    let (header, log_index) = change_issuers(&call, id, IssuerChange::Bind(Binding { issuer, claims, user })).await?;
    Ok(v1::IssuerBindResponse { header, log_index })
}

pub(super) async fn issuer_unbind(call: Call, request: v1::IssuerUnbindRequest) -> Result<v1::IssuerUnbindResponse> {
    let v1::IssuerUnbindRequest { id, issuer, binding_id } = request;
    let (header, log_index) = change_issuers(&call, id, IssuerChange::Unbind { issuer, id: binding_id }).await?;
    Ok(v1::IssuerUnbindResponse { header, log_index })
}

pub(super) async fn issuer_list(call: Call, _: v1::IssuerListRequest) -> Result<v1::IssuerListResponse> {
    let ((issuers, bindings), header) =
        read(&call, Needs::Root, |view| Ok((view.issuers()?, view.bindings()?))).await?;
    let has_servers = issuers.iter().any(|(_, issuer)| issuer.source != KeySource::File);
    let fetches = if has_servers { call.issuer_fetches().await } else { Vec::new() };
    let wire = |(name, issuer): (String, Issuer)| {
        let fetch = fetches.iter().find(|fetch| fetch.issuer == name).cloned().unwrap_or_default();
        let source = match issuer.source {
            KeySource::File => Source::File,
            KeySource::Discovery { .. } => Source::Discovery,
            KeySource::Kubernetes { .. } => Source::Kubernetes,
        };
        let keys = issuer.keys.into_iter();
        v1::Issuer {
            url: issuer.url,
            audience: issuer.audience,
            source: source.into(),
            keys: keys.map(|key| v1::IssuerKey { algorithm: key.public.algorithm().to_owned(), id: key.id }).collect(),
            keys_changed_ms: issuer.keys_changed_ms,
            fetched_ms: fetch.fetched_ms,
            fetch_error: fetch.failure,
            bindings: bindings.iter().filter(|(_, binding)| binding.issuer == name).map(wire_binding).collect(),
            name,
        }
    };
    Ok(v1::IssuerListResponse { header, issuers: issuers.into_iter().map(wire).collect() })
}

fn wire_binding((id, binding): &(u64, Binding)) -> v1::Binding {
    let claims = binding.claims.iter().cloned().map(|(name, value)| BoundClaim { name, value }).collect();
    v1::Binding { id: *id, claims, user: binding.user.clone() }
}

pub(super) async fn issuer_check(call: Call, request: v1::IssuerCheckRequest) -> Result<v1::IssuerCheckResponse> {
    let ((), header) = read(&call, Needs::Root, |_| Ok(())).await?;
    Ok(match call.check_jwt(request.token.trim()).await? {
        Ok(accepted) => v1::IssuerCheckResponse {
            header,
            refusal: String::new(),
            user: accepted.user,
            issuer: accepted.login.issuer,
            binding_id: accepted.login.binding,
            subject: accepted.login.subject,
            expires_ms: accepted.login.ends_ms,
        },
        Err(refusal) => v1::IssuerCheckResponse { header, refusal: refusal.to_string(), ..Default::default() },
    })
}
