//! The open connections of all ports, by their source: a port and the address of the client. Decides who gets the last ones.
//!
//! | room | a connection of the source with the most | a connection of another source |
//! |---|---|---|
//! | plenty | is served | is served |
//! | only the reserve | replaces a newcomer of its own, or is refused | is served |
//! | none | the same | replaces a connection of the source with the most, or a newcomer, or is refused |
//!
//! A newcomer has not sent a request yet. An address has no fixed limit, so a load balancer can use all but the reserve.
//!
//! Invariants:
//! - A connection that has sent a request is closed only if no room is left, and only for a source with less than half
//!   as many. So two sources never displace each other in turn.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::access::meter::ClientLink;

/// The alarm lasts this long after the last refusal.
const ALARM_TIME: Duration = Duration::from_mins(1);

/// A connection drops this once its socket is closed.
pub type SocketClosed = oneshot::Sender<()>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionSource {
    pub port: SocketAddr,
    pub address: IpAddr,
}

/// The room for one more connection, among the open files or at a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Room {
    Exhausted,
    Reserve,
    Plenty,
}

pub enum Seating {
    Serve,
    /// Another connection was asked to close. This completes when it has.
    After(oneshot::Receiver<()>),
    /// With the reason.
    Refuse(String),
}

/// Cheap to clone.
#[derive(Clone, Default)]
pub struct Seats(Arc<Mutex<SeatTable>>);

/// The entry of one connection. Dropping it removes the entry.
pub struct Seat {
    seats: Seats,
    source: ConnectionSource,
    id: u64,
    has_asked: AtomicBool,
}

#[derive(Default)]
struct SeatTable {
    last_id: u64,
    sources: BTreeMap<ConnectionSource, SourceSeats>,
    by_port: BTreeMap<SocketAddr, usize>,
    /// When a connection was last refused or displaced, and who had the most then.
    shortage: Option<(Instant, String)>,
}

/// By id, so the oldest is first.
#[derive(Default)]
struct SourceSeats {
    open: BTreeMap<u64, Occupant>,
    newcomers: BTreeSet<u64>,
}

struct Occupant {
    close: oneshot::Sender<SocketClosed>,
    /// `None` until TLS is complete.
    link: Option<Arc<ClientLink>>,
}

impl Seats {
    /// Decides about a new connection. Its port takes `connections_max`, and an eighth more as its reserve.
    pub fn decide(&self, source: ConnectionSource, files: Room, connections_max: usize) -> Seating {
        let mut table = self.0.lock();
        let at_port = match table.by_port.get(&source.port).copied().unwrap_or(0) {
            open if open < connections_max => Room::Plenty,
            open if open < connections_max + connections_max / 8 => Room::Reserve,
            _ => Room::Exhausted,
        };
        match table.decide(source, at_port, |other| other.port == source.port) {
            Seating::Serve => table.decide(source, files, |_| true),
            other => other,
        }
    }

    /// Adds a newcomer. The receiver gets a value if it has to make room.
    pub fn add(&self, source: ConnectionSource) -> (Seat, oneshot::Receiver<SocketClosed>) {
        let ((close, displaced), mut table) = (oneshot::channel(), self.0.lock());
        table.last_id += 1;
        *table.by_port.entry(source.port).or_default() += 1;
        let (id, seats) = (table.last_id, table.sources.entry(source).or_default());
        seats.open.insert(id, Occupant { close, link: None });
        seats.newcomers.insert(id);
        (Seat { seats: self.clone(), source, id, has_asked: AtomicBool::new(false) }, displaced)
    }

    pub(crate) fn links(&self) -> Vec<Arc<ClientLink>> {
        self.0
            .lock()
            .sources
            .values()
            .flat_map(|seats| seats.open.values())
            .filter_map(|occupant| occupant.link.clone())
            .collect()
    }

    pub fn alarm(&self) -> Option<String> {
        let (_, most) = self.0.lock().shortage.clone().filter(|(at, _)| at.elapsed() < ALARM_TIME)?;
        Some(format!("{most}; look for a leak at that address, or raise the limit of open files"))
    }
}

impl SeatTable {
    /// `competes` says which sources use the same `room`.
    fn decide(
        &mut self,
        source: ConnectionSource,
        room: Room,
        competes: impl Fn(&ConnectionSource) -> bool,
    ) -> Seating {
        if room == Room::Plenty {
            return Seating::Serve;
        }
        let own = self.sources.get(&source).map_or(0, |seats| seats.open.len());
        let rivals = || self.sources.iter().filter(|(other, _)| competes(other));
        let largest = rivals().max_by_key(|(other, seats)| (seats.open.len(), **other == source));
        let has_most = largest.is_some_and(|(largest, _)| *largest == source);
        if room == Room::Reserve && !has_most {
            return Seating::Serve;
        }
        let Some((&largest, seats)) = largest else {
            return Seating::Refuse("this member has no open files left for connections".to_owned());
        };
        let most = seats.open.len();
        let newest = seats.open.keys().next_back().filter(|_| most > 2 * (own + 1));
        let victim = seats.newcomers.first().or(newest).map(|id| (*id, largest)).or_else(|| {
            let newcomers = rivals().filter_map(|(other, seats)| Some((*seats.newcomers.first()?, *other)));
            if has_most { None } else { newcomers.min() }
        });
        let (address, port) = (largest.address, largest.port.port());
        let reason = format!("connections are short, and {address} has the most: {most} at port {port}");
        self.shortage = Some((Instant::now(), reason.clone()));
        let Some(victim) = victim.and_then(|(id, source)| self.remove(source, id)) else {
            return Seating::Refuse(reason);
        };
        let (closed, wait) = oneshot::channel();
        // An error means that the connection has just ended.
        let _ = victim.close.send(closed);
        Seating::After(wait)
    }

    fn remove(&mut self, source: ConnectionSource, id: u64) -> Option<Occupant> {
        let seats = self.sources.get_mut(&source)?;
        let occupant = seats.open.remove(&id)?;
        seats.newcomers.remove(&id);
        if seats.open.is_empty() {
            self.sources.remove(&source);
        }
        self.by_port.entry(source.port).and_modify(|open| *open -= 1);
        Some(occupant)
    }
}

impl Seat {
    pub(crate) fn set_link(&self, link: &Arc<ClientLink>) {
        let mut table = self.seats.0.lock();
        if let Some(occupant) = table.sources.get_mut(&self.source).and_then(|seats| seats.open.get_mut(&self.id)) {
            occupant.link = Some(Arc::clone(link));
        }
    }

    /// The connection has sent a request.
    pub fn stays(&self) {
        if !self.has_asked.swap(true, Ordering::Relaxed)
            && let Some(seats) = self.seats.0.lock().sources.get_mut(&self.source)
        {
            seats.newcomers.remove(&self.id);
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.seats.0.lock().remove(self.source, self.id);
    }
}
