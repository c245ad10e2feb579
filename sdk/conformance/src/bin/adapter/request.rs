//! The requests of the runner, as `sdk/conformance/README.md` describes them.

use bytes::Bytes;
use serde::Deserialize;

#[derive(Deserialize)]
pub struct Request {
    pub id: u64,
    #[serde(flatten)]
    pub op: Op,
}

#[derive(Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum Op {
    Connect { timeout_ms: Option<u64>, shutdown_wait_ms: Option<u64>, traced: Option<bool> },
    Spans,
    State,
    States,
    Disconnect,
    Usage,
    Get { key: String },
    Put(Put),
    Delete { key: String, subtree: Option<bool>, guard: Option<u64> },
    Range { prefix: String },
    List { path: String },
    Txn(Txn),
    Lease { ttl_ms: u64 },
    Lock(Lock),
    Campaign { name: String, value: Hex, ttl_ms: Option<u64>, wait_ms: Option<u64> },
    Check { handle: u64 },
    Proclaim { handle: u64, value: Hex },
    Leader { name: String },
    Observe { name: String },
    Watch(Watch),
    Cache { path: String },
    Snapshot { handle: u64, min_revision: Option<Decimal> },
    Config { path: String, reader: Option<String> },
    Value { handle: u64 },
    Register(Register),
    Report { handle: u64, health: String },
    SetHealth { handle: u64, health: String },
    Service { service: String, tags: Option<Vec<String>>, prefer_zone: Option<String> },
    Instances { handle: u64 },
    Pick { handle: u64, count: usize },
    ReportFailure { handle: u64, instance: String },
    Http { handle: u64, method: String, path: String, body: Option<String> },
    Services,
    Once(Once),
    Every(Every),
    Lead(Lead),
    Finish { handle: u64, fail: Option<bool> },
    Write { handle: u64, key: String, fenced: Option<bool>, hide: Option<bool> },
    TestServer,
    Close { handle: u64 },
    Cancel { call: u64 },
}

#[derive(Deserialize)]
pub struct Put {
    pub key: String,
    pub value: Hex,
    pub ttl_ms: Option<u64>,
    pub lease: Option<u64>,
    pub expect: Option<String>,
    pub guard: Option<u64>,
    pub repeat: Option<u64>,
    pub traceparent: Option<String>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
pub struct Txn {
    pub compares: Vec<Compare>,
    pub then: Vec<TxnOp>,
    pub otherwise: Vec<TxnOp>,
    pub guard: Option<u64>,
}

#[derive(Deserialize)]
pub struct Compare {
    pub key: String,
    pub target: String,
    pub relation: String,
    pub operand: String,
}

#[derive(Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum TxnOp {
    Get { key: String },
    Put { key: String, value: Hex },
    Delete { key: String },
}

#[derive(Deserialize)]
pub struct Lock {
    pub name: String,
    pub mode: Option<String>,
    pub permits: Option<u32>,
    pub ttl_ms: Option<u64>,
    pub wait_ms: Option<u64>,
    #[serde(rename = "lock_delay_ms")]
    pub delay_ms: Option<u64>,
    pub owner: Option<String>,
    pub reentrant: Option<bool>,
    pub traceparent: Option<String>,
}

#[derive(Deserialize)]
pub struct Watch {
    pub key: String,
    pub scope: String,
    pub start_revision: Option<Decimal>,
    pub unread: Option<bool>,
}

#[derive(Deserialize)]
pub struct Register {
    pub service: String,
    pub instance: String,
    pub address: Option<String>,
    pub port: u16,
    pub tags: Option<Vec<String>>,
    pub zone: Option<String>,
    pub weight: Option<u32>,
    pub background: Option<bool>,
    pub ttl_ms: Option<u64>,
    pub checks: Option<Vec<Check>>,
    pub drain_ms: Option<u64>,
    pub health: Option<String>,
    pub health_interval_ms: Option<u64>,
    pub health_timeout_ms: Option<u64>,
}

#[derive(Deserialize)]
pub struct Check {
    #[serde(flatten)]
    pub target: CheckTarget,
    pub interval_ms: Option<u64>,
    pub failures: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckTarget {
    Http(String),
    Tcp(String),
    Grpc(String),
    TtlMs(u64),
}

#[derive(Deserialize)]
pub struct Once {
    pub name: String,
    pub slot: Decimal,
    pub record: Option<String>,
    pub ttl_ms: Option<u64>,
}

#[derive(Deserialize)]
pub struct Every {
    pub name: String,
    pub period_ms: u64,
    pub steered: Option<bool>,
    pub ttl_ms: Option<u64>,
}

#[derive(Deserialize)]
pub struct Lead {
    pub name: String,
    pub value: Hex,
    pub ttl_ms: Option<u64>,
}

/// The type of `config`.
#[derive(Deserialize)]
pub struct Settings {
    pub name: String,
    pub size: i64,
    pub secret: Option<String>,
    pub sealed: Option<quorate::SealedText>,
}

/// A value, in hexadecimal.
#[derive(Deserialize)]
#[serde(try_from = "String")]
pub struct Hex(pub Bytes);

impl TryFrom<String> for Hex {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let byte = |at: usize| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
        (0..text.len()).step_by(2).map(byte).collect::<Option<_>>().map(Self).ok_or("a value is not hexadecimal")
    }
}

/// A number of 64 bits, as a string.
#[derive(Deserialize)]
#[serde(try_from = "String")]
pub struct Decimal(pub i64);

impl TryFrom<String> for Decimal {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}
