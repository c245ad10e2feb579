//! Each RPC of both ports gets its largest messages, with and without credentials, while the member has a memory cap.
//!
//! A message of 1 MB with empty items once took 2.3 GiB, and needed no credentials.
//!
//! Invariants:
//! - The messages come from the descriptors, so a new RPC or a new list is tested without a change here.

use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{Cardinality, Kind, MessageDescriptor, MethodDescriptor};
use quorate_tests::process::Process;
use quorate_tests::turn;
use quorate_tests::web::Web;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use tonic::Code;
use tonic::transport::Endpoint;

use super::BETWEEN_MEMBERS;
use super::secured::Secured;
use super::wire::{Wire, one};

const MIB: usize = 1 << 20;
/// The member may map this much more than at its start. Beyond that, an allocation fails and ends it.
const CAP_BYTES: u64 = 1 << 30;
/// The messages for one RPC may raise its resident memory by this much: eight times the largest request of a client.
const GROWTH_BYTES_MAX: u64 = 128 << 20;
/// The largest messages of the peer port, of `Kv`, and of the other services. A service gets the first that it takes.
const LARGEST: [usize; 3] = [63 * MIB, 16 * MIB, 4 * MIB - 1_024];
/// Just below the limits for a client without credentials, for the items of a message, and for those of a batch.
const SMALLER: [usize; 3] = [16_000, 65_000, 262_000];

/// The content of a message.
#[derive(Debug)]
enum Filling {
    /// Empty items in the list to which these fields lead.
    Items(Vec<u32>),
    /// Control characters in these fields. A refusal that quotes them grows.
    Texts(Vec<u32>),
}

fn field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut field);
    encode_varint(content.len() as u64, &mut field);
    field.extend_from_slice(content);
    field
}

impl Filling {
    fn all(message: &MessageDescriptor) -> Vec<Self> {
        let texts = message.fields().filter(|field| matches!(field.kind(), Kind::Bytes | Kind::String));
        let texts: Vec<u32> = texts.map(|field| field.number()).collect();
        let mut all: Vec<Self> = lists(message, 4).into_iter().map(Self::Items).collect();
        all.extend((!texts.is_empty()).then_some(Self::Texts(texts)));
        all
    }

    fn message(&self, bytes: usize) -> Vec<u8> {
        match self {
            Self::Items(path) => {
                let (list, outer) = path.split_last().unwrap();
                let item = field(*list, &[]);
                outer.iter().rev().fold(item.repeat(bytes / item.len()), |inner, number| field(*number, &inner))
            }
            Self::Texts(fields) => {
                fields.iter().map(|number| field(*number, &vec![1; bytes / fields.len()])).collect::<Vec<_>>().concat()
            }
        }
    }
}

/// The ways to all lists in a message, through at most `levels` fields.
fn lists(message: &MessageDescriptor, levels: usize) -> Vec<Vec<u32>> {
    let mut found = Vec::new();
    for field in message.fields().filter(|_| levels > 0) {
        if field.cardinality() == Cardinality::Repeated {
            found.push(vec![field.number()]);
        }
        if let Kind::Message(nested) = field.kind() {
            found.extend(lists(&nested, levels - 1).into_iter().map(|way| [vec![field.number()], way].concat()));
        }
    }
    found
}

fn cap(member: &Process) {
    let status = std::fs::read_to_string(format!("/proc/{}/status", member.id())).unwrap();
    let mapped = status.lines().find_map(|line| line.strip_prefix("VmData:")).unwrap();
    let most = Some(mapped.trim_end_matches("kB").trim().parse::<u64>().unwrap() * 1_024 + CAP_BYTES);
    let pid = Pid::from_raw(member.id().try_into().unwrap());
    prlimit(pid, Resource::Data, Rlimit { current: most, maximum: most }).unwrap();
}

/// Returns a complaint if the member takes too much memory for these requests.
async fn measure(member: &mut Process, what: &str, requests: impl Future<Output = ()>) -> Option<String> {
    // Resets the highest resident memory.
    std::fs::write(format!("/proc/{}/clear_refs", member.id()), "5").unwrap();
    let before = member.resident_bytes();
    requests.await;
    assert_eq!(member.ended(), None, "the member has ended after {what}");
    let growth = member.resident_bytes_max().saturating_sub(before);
    (growth > GROWTH_BYTES_MAX).then(|| format!("{what}: {} MiB", growth >> 20))
}

/// Sends a message, which must be answered or refused. False: it is larger than the service takes.
async fn send(wire: &Wire, method: &MethodDescriptor, message: Vec<u8>, token: Option<&str>) -> bool {
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let Err(status) = wire.send(&path, one(message), token).await else { return true };
    assert!(status.code() != Code::DeadlineExceeded && status.message().len() <= 1_024, "{path}: {status:.2000}");
    !status.message().contains("larger than max")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: keeps a core busy"]
async fn no_message_of_any_rpc_takes_much_memory() {
    turn::half();
    let mut secured = Secured::start(&[]).await;
    let peers = Wire::new(Endpoint::new(format!("http://{}", secured.cluster.places[0].peer)).unwrap().connect_lazy());
    cap(secured.cluster.process(0));
    let (clients, root) = (secured.wire.clone(), secured.root.clone());
    let (mut lists, mut wrong) = (0, Vec::new());
    for service in clients.services.services() {
        let (wire, largest, tokens) = match service.package_name() {
            BETWEEN_MEMBERS => (&peers, &LARGEST[..], &[None][..]),
            _ => (&clients, &LARGEST[1..], &[None, Some(root.as_str())][..]),
        };
        for method in service.methods() {
            for filling in Filling::all(&method.input()) {
                let has_items = matches!(filling, Filling::Items(_));
                lists += usize::from(has_items);
                for token in tokens {
                    let requests = async {
                        for bytes in largest {
                            if send(wire, &method, filling.message(*bytes), *token).await {
                                break;
                            }
                        }
                        for bytes in SMALLER.into_iter().filter(|_| has_items) {
                            send(wire, &method, filling.message(bytes), *token).await;
                        }
                    };
                    let what = format!("{} with {filling:?}, credentials: {}", method.full_name(), token.is_some());
                    wrong.extend(measure(secured.cluster.process(0), &what, requests).await);
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(lists > 30, "only {lists} lists were found");
    secured.put("/a", "the member still serves").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_json_request_takes_much_memory() {
    turn::half();
    let mut secured = Secured::start(&[]).await;
    cap(secured.cluster.process(0));
    let stranger = Web::new(&secured.cluster.places[0].client);
    let root = stranger.with_header("authorization", &secured.root);
    for (path, list, refusal) in
        [("/v1/kv/txn", "then", "32768 items"), ("/v3/kv/txn", "success", "too many operations")]
    {
        let (line, body) = (format!("POST {path}"), |items| format!("{{\"{list}\":[{}{{}}]}}", "{},".repeat(items)));
        let requests = async {
            assert!(root.text(&line, body(49_000)).await.1.contains(refusal));
            assert_eq!(root.text(&line, body(5 * MIB)).await.0, if path.starts_with("/v1") { 413 } else { 400 });
            // The member may close the connection before the whole body is sent.
            assert!(stranger.send(&line, body(5 * MIB)).await.ok().is_none_or(|reply| reply.status >= 400));
        };
        assert_eq!(measure(secured.cluster.process(0), path, requests).await, None);
    }
}
