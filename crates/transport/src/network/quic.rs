//! Creates QUIC endpoints, and holds their protocol parameters.

use crate::network::congestion::CongestionConfig;
use crate::network::liveness::{IDLE_TIMEOUT_FACTOR, Liveness};
use crate::network::offload::Offload;
use crate::network::restart;
use crate::network::socket::PeerSocket;
use crate::{Config, ConfigError, Network, StartError, Timing, Tls, TrafficClass};
use parking_lot::Mutex;
use quinn::{
    ClientConfig, ConnectionIdGenerator as _, Endpoint, EndpointConfig, MtuDiscoveryConfig,
    ServerConfig, TimeSource, TransportConfig, VarInt,
};
use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

/// The kind of link that an endpoint dials and accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EndpointRole {
    /// Main links.
    Main,
    /// The thread links of the shard thread with this index.
    Thread(usize),
    /// Stall notices, which the standby thread dials.
    Standby,
    /// A temporary endpoint that asks other nodes for their state.
    Probe,
    /// The main link of one redial from a new port. The number is unique within the process.
    Redial(u64),
}

/// A QUIC endpoint and its socket.
#[derive(Clone)]
pub(crate) struct PeerEndpoint {
    pub quic: Endpoint,
    pub socket: Arc<PeerSocket>,
    pub role: EndpointRole,
    pub local: SocketAddr,
}

/// Binds an endpoint. Its tasks run on the caller's runtime.
pub(crate) async fn bind(
    config: &Config,
    network: &dyn Network,
    offload: &Arc<Offload>,
    address: SocketAddr,
    role: EndpointRole,
) -> Result<PeerEndpoint, StartError> {
    let failed = |source| StartError::Bind { address, source };
    let socket = network.bind_udp(address).await.map_err(failed)?;
    let liveness = Liveness::new(config.heartbeat, config.idle_timeout);
    let socket = Arc::new(PeerSocket::new(socket, offload.clone(), liveness));
    let accepts = matches!(role, EndpointRole::Main | EndpointRole::Thread(_));
    let (server, client) = connection_configs(config, &config.tls, role)?;
    let mut endpoint = Endpoint::new_with_abstract_socket(
        endpoint_config(config, role)?,
        accepts.then_some(server),
        socket.clone(),
        network.runtime(),
    )
    .map_err(failed)?;
    endpoint.set_default_client_config(client);
    let local = endpoint.local_addr().map_err(failed)?;
    Ok(PeerEndpoint {
        quic: endpoint,
        socket,
        role,
        local,
    })
}

/// Returns the settings for accepting and for dialling with `tls`, which may be newer than that of
/// `config`.
pub(crate) fn connection_configs(
    config: &Config,
    tls: &Tls,
    role: EndpointRole,
) -> Result<(ServerConfig, ClientConfig), StartError> {
    let quic = quic_config(config, role)?;
    // The key does not change with the certificate, so that tokens in flight stay valid.
    let mut server = ServerConfig::new(tls.server.clone(), restart::address_key(&config.tls));
    server.transport_config(quic.clone()).migration(false);
    let mut client = ClientConfig::new(tls.client.clone());
    client.transport_config(quic);
    if config.rng_seed.is_some() {
        // An abandoned dial parses a retry token as frames, so its bytes affect the later packets. The
        // token contains the date and the first connection id, which quinn does not draw from its seed.
        let ids = restart::ConnectionIds::new(&config.tls, &config.hello, config.rng_seed, role);
        let ids = Mutex::new(ids);
        client.initial_dst_cid_provider(Arc::new(move || ids.lock().generate_cid()));
        server.time_source(Arc::new(FixedDate));
    }
    Ok((server, client))
}

struct FixedDate;

impl TimeSource for FixedDate {
    fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }
}

/// The upper bound for MTU discovery.
///
/// quinn passes up to ten packets to the kernel in one segmented send. Such a send fails above
/// 65,507 bytes, and quinn treats the failure as a lost probe. With a payload above 6,550 bytes,
/// every full batch would be lost.
const MTU_MAX: u16 = 6_500;

/// A packet is declared lost once a packet sent this many packets later is acknowledged.
///
/// RFC 9002 recommends 3, but reordering far exceeds that on bonded links, multi-core receive
/// queues and virtual networks. Late packets would then repeatedly shrink the congestion window to
/// its minimum. Real losses are detected by the time threshold instead, up to one round trip later
/// than with the usual 9/8.
const REORDERED_PACKETS_MAX: u32 = 64;
/// A packet is also declared lost this many round trips after it was sent, if a later packet was
/// acknowledged. This tolerates jitter of up to one round trip.
const REORDERED_ROUND_TRIPS_MAX: f32 = 2.0;
/// The delay before MTU discovery restarts after a suspected black hole.
///
/// quinn assumes a black hole after four loss bursts with no large packet delivered in between,
/// which jitter can also cause. Small packets cost several times as much and may leave the link
/// with too little throughput, so the delay is short. If the black hole is real, probing again only
/// wastes a few packets.
const BLACK_HOLE_COOLDOWN: Duration = Duration::from_secs(1);

const CLASSES: u32 = TrafficClass::ALL.len() as u32;

fn quic_config(config: &Config, role: EndpointRole) -> Result<Arc<TransportConfig>, StartError> {
    let (keep_alive, idle) = match role {
        EndpointRole::Main | EndpointRole::Redial(_) => {
            (config.heartbeat, config.idle_timeout * IDLE_TIMEOUT_FACTOR)
        }
        EndpointRole::Standby | EndpointRole::Probe => (config.heartbeat, config.idle_timeout),
        EndpointRole::Thread(_) => (Timing::THREAD_KEEP_ALIVE, Timing::THREAD_KEEP_ALIVE * 3),
    };
    let window = config.limits.stream_window_bytes;
    // Allow a full window for every stream plus the handshake, so that no stream blocks another.
    let all = window * CLASSES + (64 << 10);
    let mut quic = TransportConfig::default();
    let max_idle = idle
        .try_into()
        .map_err(|_| StartError::Config(ConfigError::IdleTimeout(idle)))?;
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(MTU_MAX)
        .black_hole_cooldown(BLACK_HOLE_COOLDOWN);
    quic.max_idle_timeout(Some(max_idle))
        .keep_alive_interval(Some(keep_alive))
        // One stream for the handshake and one per traffic class.
        .max_concurrent_bidi_streams(VarInt::from_u32(CLASSES + 1))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .stream_receive_window(VarInt::from_u32(window))
        .receive_window(VarInt::from_u32(all))
        .send_window(u64::from(all))
        // The default of 333 ms suits the Internet, and would make the first lost packet of a dial
        // cost one second.
        .initial_rtt(config.round_trip_max.duration())
        .packet_threshold(REORDERED_PACKETS_MAX)
        .time_threshold(REORDERED_ROUND_TRIPS_MAX)
        .congestion_controller_factory(Arc::new(CongestionConfig {
            saturation_delay: config.round_trip_max.duration(),
            keep_alive,
            idle_timeout: idle,
        }))
        .mtu_discovery_config(Some(mtu));
    Ok(Arc::new(quic))
}

fn endpoint_config(config: &Config, role: EndpointRole) -> Result<EndpointConfig, StartError> {
    let mut quic = EndpointConfig::new(restart::reset_key(&config.tls));
    let ids = restart::ConnectionIds::new(&config.tls, &config.hello, config.rng_seed, role);
    quic.cid_generator(move || Box::new(ids.clone()));
    quic.rng_seed(config.rng_seed);
    quic.max_udp_payload_size(MTU_MAX)
        .map_err(|e| StartError::Config(ConfigError::Quic(e)))?;
    Ok(quic)
}
