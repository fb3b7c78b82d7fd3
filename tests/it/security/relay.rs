//! Tests of the Kafka connections that admin ports relay to a broker's peer port.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use dohle::base::ids::Uuid;
use dohle::grpc::peer::{RelayAccess, RelayHeader};
use prost::Message;

use super::commands::shell;
use crate::cluster::Cluster;
use crate::process::{TIMEOUT, eventually};

/// Opens a relayed connection for a caller of an open admin port, or returns the broker's reason for a rejection.
fn connect(cluster: &Cluster, cluster_id: &[u8], address: &str) -> Result<TcpStream, String> {
    connect_as(cluster, cluster_id, address, "ANONYMOUS", RelayAccess::Open)
}

/// Returns the encoded identity of an open cluster, which anyone can learn from its peer port.
pub(super) fn learn_identity(cluster: &Cluster) -> Vec<u8> {
    // The rejection names the cluster id and the bootstrap id. The recovery id, which follows them, is zero.
    let rejection = connect(cluster, &[], "10.0.0.1:1").unwrap_err();
    let ids = rejection.split([' ', ',', ')']).filter_map(|word| word.parse::<Uuid>().ok());
    ids.flat_map(|id| id.0).chain([0; 8]).collect()
}

pub(super) fn connect_as(
    cluster: &Cluster,
    cluster_id: &[u8],
    address: &str,
    user: &str,
    access: RelayAccess,
) -> Result<TcpStream, String> {
    let mut stream = TcpStream::connect(cluster.peer(1)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(&[0xd7]).unwrap();
    stream.read_exact(&mut [0]).unwrap();
    let (cluster_id, access) = (cluster_id.to_vec().into(), access.into());
    let header = RelayHeader { cluster_id, user: user.into(), address: address.into(), access, ..Default::default() };
    let header = header.encode_to_vec();
    stream.write_all(&[&(header.len() as u16).to_be_bytes()[..], &header[..]].concat()).unwrap();
    let mut length = [0; 2];
    stream.read_exact(&mut length).unwrap();
    let mut rejection = vec![0; usize::from(u16::from_be_bytes(length))];
    stream.read_exact(&mut rejection).unwrap();
    if rejection.is_empty() { Ok(stream) } else { Err(String::from_utf8(rejection).unwrap()) }
}

#[test]
fn relayed_connections_are_limited_for_each_address_and_end_when_the_cluster_is_locked() {
    let cluster = Cluster::start(1, &[]);
    let id = learn_identity(&cluster);

    let mut open: Vec<_> = (0..256).map(|_| connect(&cluster, &id, "10.0.0.1:1").unwrap()).collect();
    assert!(connect(&cluster, &id, "10.0.0.1:2").unwrap_err().contains("too many connections"));
    connect(&cluster, &id, "10.0.0.2:1").unwrap();
    open.clear();
    let mut stream = eventually("a connection to be accepted again", || connect(&cluster, &id, "10.0.0.1:1"));

    shell(&cluster, 1, "dohle cluster secure").ok();
    let result = stream.read(&mut [0]).map_err(|error| error.kind());
    assert!(matches!(result, Ok(0) | Err(ErrorKind::ConnectionReset)), "{result:?}");
}
