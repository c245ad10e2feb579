//! Decodes queries and encodes answers.
//!
//! Invariants:
//! - Bytes that are not a query get an error, or no answer. No input from outside stops the member.
//! - An answer is never larger than the client accepts. Records that do not fit are left out, and over UDP the answer
//!   is marked as truncated.
//! - Questions about other domains are refused: this is not a resolver. So are questions about services that the role
//!   `dns` may not read, whether they exist or not.

use std::collections::HashSet;
use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::sync::OnceLock;
use std::time::Duration;

use futures::FutureExt as _;
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, Record, RecordType};
use tokio::time::timeout;

use crate::answer::{Answer, Question, has_below};
use crate::question::{DnsTarget, Instances, parse_name};
use crate::source::{LookupFailure, NameSource};

/// The largest UDP answer for a client without EDNS.
const UDP_BYTES_MIN: u16 = 512;
/// The size of queries that answers offer to accept. No network splits such a packet.
const OFFERED_BYTES: u16 = 1_232;
const TCP_BYTES_MAX: u16 = u16::MAX;
const HEADER_BYTES: usize = 12;
/// An empty name, a type and a class.
const QUESTION_BYTES_MIN: usize = 5;
/// An empty name, a type, a class, a time to live and a length.
const RECORD_BYTES_MIN: usize = 11;
/// At most this many hosts of our domain are looked up for one answer, and for each of these hosts. The limit is needed
/// because hosts can refer to each other in a circle.
const HOSTS_MAX: usize = 16;
/// Clients have given up after this time.
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// With the size of the largest answer, whatever the client offers.
    Udp(u16),
    Tcp,
}

/// The work on one query.
pub struct Lookup<'a, S> {
    source: &'a S,
    domains: &'a [Name],
    /// Why the role `dns` may not read a service that the query names.
    pub refusal: OnceLock<String>,
}

/// The id and the operation. `None`: the bytes are too short, or an answer. Two servers that answer each other's answers
/// would never stop.
pub fn query_head(bytes: &[u8]) -> Option<(u16, OpCode)> {
    let [high, low, flags, ..] = *bytes.first_chunk::<HEADER_BYTES>()?;
    (flags & 0x80 == 0).then(|| (u16::from_be_bytes([high, low]), OpCode::from_u8((flags >> 3) & 0x0f)))
}

pub fn failure(query: &[u8], code: ResponseCode) -> Option<Vec<u8>> {
    let (id, op_code) = query_head(query)?;
    Message::error_msg(id, op_code, code).to_vec().ok()
}

/// Adds `dc1.dc.consul` for `dc1.consul`, because Consul has both forms.
pub fn with_datacenter_names(mut domains: Vec<Name>) -> Vec<Name> {
    let long_form = |domain: &Name| match domain.iter().collect::<Vec<_>>()[..] {
        [datacenter, top] if top.eq_ignore_ascii_case(b"consul") => Name::from_labels([datacenter, b"dc", top]).ok(),
        _ => None,
    };
    domains.extend(domains.iter().filter_map(long_form).collect::<Vec<_>>());
    domains
}

impl<'a, S: NameSource> Lookup<'a, S> {
    pub fn new(source: &'a S, domains: &'a [Name]) -> Self {
        Self { source, domains, refusal: OnceLock::new() }
    }

    /// The code of the answer, and its bytes if one is to be sent.
    pub async fn answer(
        &self,
        bytes: &[u8],
        transport: Transport,
        server: Option<IpAddr>,
    ) -> (ResponseCode, Option<Vec<u8>>) {
        let answered = AssertUnwindSafe(self.decoded(bytes, transport, server)).catch_unwind();
        match timeout(PATIENCE, answered).await {
            Ok(Ok(Ok((code, answer)))) => (code, Some(answer)),
            Ok(Ok(Err(code))) => (code, failure(bytes, code)),
            Ok(Err(_)) | Err(_) => (ResponseCode::ServFail, failure(bytes, ResponseCode::ServFail)),
        }
    }

    async fn decoded(
        &self,
        bytes: &[u8],
        transport: Transport,
        server: Option<IpAddr>,
    ) -> Result<(ResponseCode, Vec<u8>), ResponseCode> {
        let Prepared { question, mut response, bytes_max } = begin(bytes, transport)?;
        if let Some(query) = question {
            let domain = self.domain_of(query.name()).ok_or(ResponseCode::Refused)?;
            let question = Question { name: query.name(), kind: query.query_type(), domain, server };
            match self.found(question, &target_of(&query, domain)).await {
                Ok(answer) => finish(question, answer, self.source.zone_serial(), &mut response),
                Err(error) => {
                    tracing::debug!(?error, name = %query.name(), "a name cannot be looked up");
                    response.metadata.response_code = ResponseCode::ServFail;
                }
            }
        }
        let code = response.metadata.response_code;
        Ok((code, fit(response, bytes_max.into(), transport).ok_or(ResponseCode::ServFail)?))
    }

    /// The longest domain that has this name. For a foreign name it is any domain, because each one refuses it.
    fn domain_of(&self, name: &Name) -> Option<&Name> {
        self.domains.iter().max_by_key(|domain| (domain.zone_of(name), domain.num_labels()))
    }

    /// The answer, including addresses of hosts in our own domain. `None`: the query is refused.
    async fn found(&self, question: Question<'_>, target: &DnsTarget) -> Result<Option<Answer>, LookupFailure> {
        let Some(mut answer) = self.of_name(question, target).await? else { return Ok(None) };
        let hosts: HashSet<Name> = std::mem::take(&mut answer.hosts).into_iter().collect();
        for host in hosts.into_iter().take(HOSTS_MAX) {
            // In answers about services, the additional records name the host. Answers about addresses contain only
            // addresses.
            let is_named = question.kind == RecordType::SRV;
            let of_host = |kind| Question { name: &host, kind, ..question };
            let questions =
                if is_named { vec![of_host(RecordType::A), of_host(RecordType::AAAA)] } else { vec![question] };
            for question in questions {
                for mut record in self.addresses(&host, question).await? {
                    record.ttl = answer.negative_ttl_s;
                    let records = if is_named { &mut answer.additionals } else { &mut answer.answers };
                    if !records.contains(&record) {
                        records.push(record);
                    }
                }
            }
        }
        Ok(Some(answer))
    }

    /// The addresses of a host in our own domain, as records of the name in the question. A host can be a service whose
    /// instances have further host names.
    async fn addresses(&self, host: &Name, question: Question<'_>) -> Result<Vec<Record>, LookupFailure> {
        let (mut waiting, mut seen, mut records) = (vec![host.clone()], HashSet::new(), Vec::new());
        while let Some(host) = waiting.pop().filter(|_| seen.len() < HOSTS_MAX) {
            if !seen.insert(host.clone()) {
                continue;
            }
            let target = parse_name(&host, self.domain_of(&host).unwrap_or(question.domain));
            let Some(found) = self.of_name(Question { name: &host, ..question }, &target).await? else { continue };
            waiting.extend(found.hosts);
            records.extend(found.answers.into_iter().filter(|record| record.data.ip_addr().is_some()));
        }
        for record in &mut records {
            record.name.clone_from(question.name);
        }
        Ok(records)
    }

    /// The answer for one name. `None`: the name is not in our domain, or asks only for services that DNS may not show.
    async fn of_name(&self, question: Question<'_>, target: &DnsTarget) -> Result<Option<Answer>, LookupFailure> {
        match target {
            DnsTarget::Instances(instances) => self.of_instances(question, instances).await,
            DnsTarget::Host(name) => match self.source.host_address(name).await {
                Err(LookupFailure::Refused(reason)) => {
                    self.refusal.get_or_init(|| reason);
                    Ok(None)
                }
                address => Ok(Some(address?.map_or_else(Answer::nothing, |address| question.host(&address)))),
            },
            _ => Ok(question.without_instances(target, self.source.zone_serial())),
        }
    }

    async fn of_instances(&self, question: Question<'_>, wanted: &Instances) -> Result<Option<Answer>, LookupFailure> {
        let Instances { ways, above, narrowing } = wanted;
        let (mut is_above, mut refused, mut lacks_copy) = (above.is_empty(), 0, false);
        for wanted in ways {
            let looked = match self.source.service(&wanted.service).await {
                Err(LookupFailure::Refused(reason)) => {
                    self.refusal.get_or_init(|| reason);
                    refused += 1;
                    continue;
                }
                // The first reading of `tag.web` is a service of that name. A copy of `web` must be enough.
                Err(LookupFailure::NoCopy) => {
                    lacks_copy = true;
                    continue;
                }
                looked => looked?,
            };
            let Some(looked) = looked else { continue };
            if let Some(answer) = question.instances(&looked, &wanted.only, narrowing) {
                return Ok(Some(answer));
            }
            is_above |= has_below(&looked, &wanted.only);
        }
        if lacks_copy {
            return Err(LookupFailure::NoCopy);
        }
        if is_above || self.source.is_parent(above).await? {
            return Ok(Some(Answer::of(Vec::new())));
        }
        let is_refused = refused > 0 && refused == ways.len();
        Ok((!is_refused).then(Answer::nothing))
    }
}

/// A decoded query.
struct Prepared {
    /// `None` if the response is complete without an answer.
    question: Option<Query>,
    /// The beginning of the response.
    response: Message,
    bytes_max: u16,
}

/// Whether the message can contain the number of records in its header. The DNS library reserves memory for that
/// number.
fn has_what_it_counts(bytes: &[u8]) -> bool {
    let Some((header, rest)) = bytes.split_first_chunk::<HEADER_BYTES>() else { return false };
    let [.., q1, q0, a1, a0, n1, n0, o1, o0] = *header;
    let count = |high, low| usize::from(u16::from_be_bytes([high, low]));
    let records = count(a1, a0) + count(n1, n0) + count(o1, o0);
    count(q1, q0) * QUESTION_BYTES_MIN + records * RECORD_BYTES_MIN <= rest.len()
}

fn begin(bytes: &[u8], transport: Transport) -> Result<Prepared, ResponseCode> {
    if !has_what_it_counts(bytes) {
        return Err(ResponseCode::FormErr);
    }
    let query = Message::from_vec(bytes).map_err(|_| ResponseCode::FormErr)?;
    if query.metadata.message_type != MessageType::Query {
        return Err(ResponseCode::FormErr);
    }
    let mut response = Message::response(query.metadata.id, query.metadata.op_code);
    response.metadata.recursion_desired = query.metadata.recursion_desired;
    response.metadata.checking_disabled = query.metadata.checking_disabled;
    response.add_queries(query.queries.iter().cloned());
    let bytes_max = match (transport, &query.edns) {
        (Transport::Tcp, _) => TCP_BYTES_MAX,
        (Transport::Udp(_), None) => UDP_BYTES_MIN,
        (Transport::Udp(bytes_max), Some(edns)) => edns.max_payload().min(bytes_max).max(UDP_BYTES_MIN),
    };
    let mut newer_edns = false;
    if let Some(asked) = &query.edns {
        newer_edns = asked.version() > 0;
        let mut edns = Edns::new();
        edns.set_max_payload(OFFERED_BYTES).set_version(0);
        response.set_edns(edns);
    }
    let mut question = None;
    match query.queries.as_slice() {
        _ if newer_edns => response.metadata.response_code = ResponseCode::BADVERS,
        _ if query.metadata.op_code != OpCode::Query => response.metadata.response_code = ResponseCode::NotImp,
        // A transfer would give away all names at once.
        [only] if matches!(only.query_type(), RecordType::AXFR | RecordType::IXFR) => {
            response.metadata.response_code = ResponseCode::Refused;
        }
        [only] => question = Some(only.clone()),
        _ => response.metadata.response_code = ResponseCode::FormErr,
    }
    Ok(Prepared { question, response, bytes_max })
}

/// What the query asks for.
fn target_of(query: &Query, domain: &Name) -> DnsTarget {
    let is_ours = matches!(query.query_class(), DNSClass::IN | DNSClass::ANY);
    if is_ours { parse_name(query.name(), domain) } else { DnsTarget::Elsewhere }
}

/// Puts the answer into the response. `None`: the query is refused.
fn finish(question: Question<'_>, answer: Option<Answer>, serial: u32, response: &mut Message) {
    let Some(answer) = answer else {
        response.metadata.response_code = ResponseCode::Refused;
        return;
    };
    response.metadata.authoritative = true;
    response.metadata.response_code = answer.code;
    if answer.answers.is_empty() {
        response.add_authorities(question.soa(serial, answer.negative_ttl_s));
    }
    response.add_answers(answer.answers);
    response.add_additionals(answer.additionals);
}

/// Encodes a response within the size limit. Additional records are removed first, then answers.
fn fit(mut response: Message, bytes_max: usize, transport: Transport) -> Option<Vec<u8>> {
    let (answers, additionals) = (response.answers.clone(), response.additionals.clone());
    if let Some(bytes) = encoded(&response, bytes_max) {
        return Some(bytes);
    }
    // The answers fit, so only additional records are removed.
    response.additionals.clear();
    if encoded(&response, bytes_max).is_some() {
        return most(additionals.len(), |count| {
            response.additionals = additionals[..count].to_vec();
            encoded(&response, bytes_max)
        });
    }
    response.metadata.truncation = transport != Transport::Tcp;
    most(answers.len(), |count| {
        response.answers = answers[..count].to_vec();
        encoded(&response, bytes_max)
    })
}

/// The encoding with the largest of `0..=count` records that fits.
fn most(count: usize, mut of: impl FnMut(usize) -> Option<Vec<u8>>) -> Option<Vec<u8>> {
    let (mut fits, mut too_many) = (0, count + 1);
    let mut best = of(0)?;
    while too_many - fits > 1 {
        let middle = fits + (too_many - fits) / 2;
        match of(middle) {
            Some(bytes) => (fits, best) = (middle, bytes),
            None => too_many = middle,
        }
    }
    Some(best)
}

fn encoded(response: &Message, bytes_max: usize) -> Option<Vec<u8>> {
    // Each record has at least twelve bytes. So this many records cannot fit, and encoding them would be wasted.
    if response.answers.len() + response.additionals.len() > bytes_max / HEADER_BYTES {
        return None;
    }
    response.to_vec().ok().filter(|bytes| bytes.len() <= bytes_max)
}

#[cfg(test)]
mod fuzz;
