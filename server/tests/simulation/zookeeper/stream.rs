//! A client's byte stream to the real ZooKeeper door of one member, over the simulated network.
//!
//! Invariants:
//! - As with TCP, bytes arrive in order or not at all. A lost packet is sent again, also over a link that was cut.
//! - Bytes that a client has sent still arrive after it has closed the stream.
//! - The stream ends with the process of its member, and carries nothing from a dead one.

use std::io;
use std::time::Duration;

use futures::future::{join, try_join};
use quorate_tests::chaos::Rng;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::time::sleep;

use crate::clients::{Client, ClientContext};
use crate::net::ProcessId;

/// The buffer of each end of the stream.
const BUFFER_BYTES: usize = 16 << 10;
/// The sizes of packets. The small one splits frames.
const PACKET_BYTES: [usize; 4] = [50, 1_400, 1_400, 1_400];
/// TCP sends a lost packet again after this time.
const RETRANSMISSION: Duration = Duration::from_millis(200);
/// The stream notices the end of its member's process within this time.
const LOOK: Duration = Duration::from_millis(100);

/// Connects to a member. `None`: no process serves there. With `has_mishaps`, the stream breaks and stalls at random.
pub fn connect(client: &Client, member: u64, has_mishaps: bool) -> Option<DuplexStream> {
    let endpoint = client.context.net.endpoint(member)?;
    let ((_, owner), door) = (endpoint.routes?, endpoint.zookeeper?);
    let host = endpoint.host;
    let process = ProcessId { member, number: endpoint.process };
    let route = Route { context: client.context.clone(), rng: client.rng.clone(), process, has_mishaps };
    let ((for_client, near), (far, for_door)) = (duplex(BUFFER_BYTES), duplex(BUFFER_BYTES));
    let client = client.id;
    tokio::spawn(async move {
        let ((from_client, to_client), (from_door, to_door)) = (split(near), split(far));
        let up = route.carry(from_client, to_door, (client, member));
        let down = route.carry(from_door, to_client, (member, client));
        let died = async {
            while route.context.net.runs(process) {
                sleep(LOOK).await;
            }
        };
        // An error in one direction resets the stream, and the door then finishes by itself.
        let carried = async move { drop(try_join(up, down).await) };
        let served = async { door.serve_stream(owner.member().connect(None, None), for_door, None).await };
        tokio::select! {
            biased;
            () = died => {}
            _ = join(host.run(served), carried) => {}
        }
    });
    Some(for_client)
}

struct Route {
    context: ClientContext,
    rng: Rng,
    process: ProcessId,
    has_mishaps: bool,
}

impl Route {
    /// Carries one direction until its sender closes it, or its receiver is gone.
    async fn carry(
        &self,
        mut from: ReadHalf<DuplexStream>,
        mut to: WriteHalf<DuplexStream>,
        (sender, receiver): (u64, u64),
    ) -> io::Result<()> {
        let net = &self.context.net;
        loop {
            let mut packet = vec![0; *self.rng.choose(&PACKET_BYTES)];
            let length = from.read(&mut packet).await?;
            if !net.runs(self.process) || self.has_mishap(8) {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            if self.has_mishap(8) {
                sleep(self.rng.between_ms(100, 3_000)).await;
            }
            while !net.carry(sender, receiver).await {
                sleep(RETRANSMISSION).await;
            }
            if length == 0 {
                return to.shutdown().await;
            }
            if to.write_all(&packet[..length]).await.is_err() {
                return Ok(());
            }
        }
    }

    fn has_mishap(&self, per_mille: u32) -> bool {
        self.has_mishaps && !self.context.is_over() && self.rng.happens(per_mille)
    }
}
