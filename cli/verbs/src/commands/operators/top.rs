//! `quorate top`: shows which callers and subtrees cause load, and which subtrees are large.
//!
//! Invariants:
//! - Sizes are counted after the window, so that their reads do not appear as load.

use std::cmp::Reverse;
use std::time::Duration;

use clap::{Args, ValueEnum};
use quorate::{Bytes, Client, Load, LoadRow, Reason, Sizes};
use serde_json::{Value as Json, json};

use crate::failure::Failure;
use crate::output::{Output, byte_count, note, printable};
use crate::{input, render};

pub const EXAMPLES: &str = "\
All members count for a short time, through all APIs. A caller is a user, an API token, or an address without a user. The \
load needs the right `cluster`. You see only the subtrees that you may read.

Examples:
  quorate top
  quorate top --by bytes --window 10s
  quorate top /orders/ --depth 1        the children of /orders
  quorate top --by size                 only the stored sizes, however long they take";

/// Beside the load, only this many pages of keys are counted, because the cluster may be overloaded.
const PAGES_MAX: usize = 25;

#[derive(Debug, Args)]
pub struct TopArgs {
    /// Show only subtrees that begin with this
    #[arg(value_parser = input::prefix_parser())]
    pub prefix: Option<Bytes>,
    /// Order of the rows
    #[arg(long, value_enum, default_value = "requests")]
    pub by: Measure,
    /// Segments in the name of a subtree, behind the prefix
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..))]
    pub depth: u32,
    /// Rows in each table
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..=100))]
    pub limit: u8,
    /// How long the members count, a minute at most
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = input::duration)]
    pub window: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Measure {
    Requests,
    Bytes,
    Watches,
    Connections,
    Size,
}

pub async fn run(args: TopArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let (prefix, limit) = (args.prefix.unwrap_or_default(), usize::from(args.limit));
    let (mut load, mut pages_max) = (None, usize::MAX);
    if args.by != Measure::Size {
        let measured = client.top(prefix.clone(), args.depth, args.window).await;
        if measured.as_ref().is_err_and(|error| error.reason() == Some(Reason::PermissionDenied)) {
            note("--by size needs only the right to read the keys");
        }
        let load = load.insert(measured?);
        for rows in [&mut load.callers, &mut load.subtrees] {
            rows.sort_by_key(|row| Reverse([args.by, Measure::Requests, Measure::Bytes].map(|by| by.of(row))));
            rows.truncate(limit);
        }
        if !output.is_json() {
            print_load(load, output)?;
        }
        pages_max = PAGES_MAX;
    }
    let sizes = match client.sizes(prefix, args.depth, pages_max).await {
        Ok(mut sizes) => {
            sizes.subtrees.truncate(limit);
            Some(sizes)
        }
        Err(error) if load.is_some() && error.reason() == Some(Reason::PermissionDenied) => {
            note(&format!("the stored sizes are left out: {error}"));
            None
        }
        Err(error) => return Err(error.into()),
    };
    if output.is_json() {
        return output.json(&json!({"load": load.as_ref().map(load_json), "sizes": sizes.as_ref().map(sizes_json)}));
    }
    sizes.map_or(Ok(()), |sizes| print_sizes(&sizes, output))
}

impl Measure {
    fn of(self, row: &LoadRow) -> u64 {
        match self {
            Self::Requests | Self::Size => row.requests,
            Self::Bytes => row.received_bytes.saturating_add(row.sent_bytes),
            Self::Watches => row.watches,
            Self::Connections => row.connections,
        }
    }
}

fn print_load(load: &Load, output: Output) -> Result<(), Failure> {
    let window_ms = u64::try_from(load.window.as_millis()).unwrap_or(u64::MAX).max(1);
    let rate = |count: u64| count.saturating_mul(1_000).div_ceil(window_ms);
    let cells = |row: &LoadRow| {
        let [received, sent] = [row.received_bytes, row.sent_bytes].map(|bytes| byte_count(rate(bytes)));
        let address = render::id_text(Some(&row.address).filter(|address| !address.is_empty()));
        // A read of all keys starts at the smallest one.
        let name = if matches!(&row.name[..], b"" | b"\0") { "*".to_owned() } else { printable(&row.name) };
        vec![name, rate(row.requests).to_string(), received, sent, row.watches.to_string(), address]
    };
    let callers: Vec<_> =
        load.callers.iter().map(|row| [cells(row), vec![row.connections.to_string()]].concat()).collect();
    output.table(&["CALLER", "REQUESTS/S", "IN/S", "OUT/S", "WATCHES", "FROM", "CONNECTIONS"], &callers)?;
    output.line("")?;
    let subtrees: Vec<_> = load.subtrees.iter().map(cells).collect();
    output.table(&["SUBTREE", "REQUESTS/S", "WRITTEN/S", "READ/S", "WATCHES", "FROM"], &subtrees)?;
    for member in &load.missing {
        note(&format!("the load of a member is missing: {member}"));
    }
    output.line("")
}

fn print_sizes(sizes: &Sizes, output: Output) -> Result<(), Failure> {
    let cells = |name, keys: u64, bytes| vec![name, keys.to_string(), byte_count(bytes)];
    let mut rows: Vec<_> =
        sizes.subtrees.iter().map(|it| cells(printable(&it.name), it.keys, it.stored_bytes)).collect();
    rows.push(cells(if sizes.more { "(so far)" } else { "(all)" }.to_owned(), sizes.keys, sizes.stored_bytes));
    output.table(&["SUBTREE", "KEYS", "STORED"], &rows)?;
    if sizes.more {
        note(&format!("only the first {} keys were counted; --by size counts all", sizes.keys));
    }
    Ok(())
}

fn load_json(load: &Load) -> Json {
    let row = |row: &LoadRow| {
        let numbers = json!({
            "requests": row.requests, "received_bytes": row.received_bytes, "sent_bytes": row.sent_bytes,
            "watches": row.watches, "connections": row.connections, "address": row.address,
        });
        render::with_bytes([("name", &row.name[..])], numbers)
    };
    let [callers, subtrees] = [&load.callers, &load.subtrees].map(|rows| rows.iter().map(row).collect::<Json>());
    json!({"window_ms": load.window.as_millis(), "callers": callers, "subtrees": subtrees, "missing": load.missing})
}

fn sizes_json(sizes: &Sizes) -> Json {
    let subtrees = sizes.subtrees.iter().map(|it| {
        render::with_bytes([("name", &it.name[..])], json!({"keys": it.keys, "stored_bytes": it.stored_bytes}))
    });
    let subtrees: Json = subtrees.collect();
    json!({"subtrees": subtrees, "keys": sizes.keys, "stored_bytes": sizes.stored_bytes, "more": sizes.more})
}
