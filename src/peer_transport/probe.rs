//! Liveness probes. A probe checks that a peer process is running by sending one byte for the peer to echo.
//!
//! A successful connect proves nothing, because the kernel also accepts connections for a process that is stopped, hung
//! or dumping core.
//!
//! The timeout is counted in ticks of the probing process, and no ticks pass while that process gets no CPU. An
//! overloaded machine therefore waits longer, and only a process that stalls while others run is reported as
//! unresponsive. A refused connection also waits out the timeout, which spaces out probes and allows for a restart.

use std::collections::BTreeSet;
use std::fmt;
use std::future::Future;
use std::io::{self, ErrorKind};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::io::AsyncReadExt;
use tokio::time::{MissedTickBehavior, interval};

use super::lane;
use crate::base::executor::BoxFuture;
use crate::base::ids::NodeId;
use crate::base::network::Network;

/// Timeout for checking whether another node is alive, in timer ticks. Ticks are counted instead of elapsed time, so
/// that the other node does not appear dead just because this process was paused.
const PROBE_TICKS: u32 = 20;
const PROBE_TICK: Duration = Duration::from_millis(20);

/// The result of a liveness probe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LivenessResult {
    /// The process responded.
    Alive,
    /// The process did not respond in time, or does not exist.
    Unresponsive,
    /// The probe failed because of an error on the probing node, so the state of the probed process is unknown.
    Unknown,
}

impl fmt::Display for LivenessResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Alive => "alive",
            Self::Unresponsive => "unresponsive",
            Self::Unknown => "unknown",
        })
    }
}

/// Probes the process that listens on a peer port.
async fn probe(network: &dyn Network, address: &str) -> LivenessResult {
    await_response(ping(network, address)).await
}

/// The liveness probes in flight, at most one per node.
pub(crate) struct Prober {
    network: Arc<dyn Network>,
    nodes: BTreeSet<NodeId>,
    in_flight: FuturesUnordered<BoxFuture<'static, (NodeId, LivenessResult)>>,
}

impl Prober {
    pub fn new(network: Arc<dyn Network>) -> Self {
        Self { network, nodes: BTreeSet::new(), in_flight: FuturesUnordered::new() }
    }

    /// Starts probing the node at `address`, unless a probe of that node is already in flight.
    pub fn start(&mut self, node: NodeId, address: String) {
        if self.nodes.insert(node) {
            let network = Arc::clone(&self.network);
            self.in_flight.push(Box::pin(async move { (node, probe(&*network, &address).await) }));
        }
    }

    /// Waits for the next probe result. Never returns while no probe is in flight.
    pub async fn next(&mut self) -> (NodeId, LivenessResult) {
        let Some((node, result)) = self.in_flight.next().await else { return std::future::pending().await };
        self.nodes.remove(&node);
        (node, result)
    }
}

/// Waits up to `PROBE_TICKS` timer ticks for a response. Ticks missed while this process is paused do not count.
async fn await_response(response: impl Future<Output = io::Result<u8>>) -> LivenessResult {
    let mut response = pin!(response);
    let mut failure = None;
    let mut ticks = interval(PROBE_TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for _ in 0..=PROBE_TICKS {
        tokio::select! {
            biased;
            // A response that has already arrived takes priority over the timeout.
            response = &mut response, if failure.is_none() => match response {
                Ok(_) => return LivenessResult::Alive,
                Err(error) => failure = Some(classify_error(error.kind())),
            },
            _ = ticks.tick() => {}
        }
    }
    failure.unwrap_or(LivenessResult::Unresponsive)
}

async fn ping(network: &dyn Network, address: &str) -> io::Result<u8> {
    let mut connection = network.connect(address).await?;
    lane::send_probe(&mut connection).await?;
    connection.read_u8().await
}

/// Maps an I/O error to a probe result, depending on whether the cause is remote or local.
fn classify_error(error: ErrorKind) -> LivenessResult {
    use ErrorKind::{ConnectionRefused, ConnectionReset, HostUnreachable, TimedOut, UnexpectedEof};
    match error {
        ConnectionRefused | ConnectionReset | HostUnreachable | TimedOut | UnexpectedEof => {
            LivenessResult::Unresponsive
        }
        _ => LivenessResult::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use tokio::time::{Instant, advance};

    use super::*;

    const TIMEOUT: Duration = PROBE_TICK.saturating_mul(PROBE_TICKS);

    #[tokio::test(start_paused = true)]
    async fn probe_times_out() {
        let start = Instant::now();
        assert_eq!(await_response(pending()).await, LivenessResult::Unresponsive);
        assert_eq!(start.elapsed(), TIMEOUT);
    }

    /// Simulates a peer that answers a probe after `ticks` timer ticks.
    async fn respond_after(ticks: u32) -> io::Result<u8> {
        for _ in 0..ticks {
            advance(PROBE_TICK).await;
        }
        Ok(0)
    }

    #[tokio::test(start_paused = true)]
    async fn timely_response_means_alive() {
        assert_eq!(await_response(respond_after(PROBE_TICKS - 1)).await, LivenessResult::Alive);
    }

    #[tokio::test(start_paused = true)]
    async fn local_stall_does_not_count_towards_timeout() {
        let stalled = async {
            advance(TIMEOUT * 10).await; // simulates a stall in which not even timers run
            respond_after(PROBE_TICKS / 2).await
        };
        assert_eq!(await_response(stalled).await, LivenessResult::Alive);
    }

    #[tokio::test(start_paused = true)]
    async fn local_errors_leave_liveness_unknown() {
        let failed = |kind: ErrorKind| async move { Err(io::Error::from(kind)) };
        assert_eq!(await_response(failed(ErrorKind::ConnectionRefused)).await, LivenessResult::Unresponsive);
        assert_eq!(await_response(failed(ErrorKind::UnexpectedEof)).await, LivenessResult::Unresponsive);
        assert_eq!(await_response(failed(ErrorKind::AddrNotAvailable)).await, LivenessResult::Unknown);
        let too_many_files = async { Err(io::Error::from_raw_os_error(24)) };
        assert_eq!(await_response(too_many_files).await, LivenessResult::Unknown);
    }
}
