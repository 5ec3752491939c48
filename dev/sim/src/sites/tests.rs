use rhio_core::peers::advertisement::MAX_FORWARDED;
use rhio_core::sources::redirect::DEFAULT_MAX_DIRECT;

use super::limits::{MAX_LINKS, STEP};
use super::*;

const MAX_DIRECT: usize = DEFAULT_MAX_DIRECT as usize;

#[test]
fn every_topology_converges_to_two_levels_without_a_stall() {
    for (topology, sites, connections) in [
        (Topology::Broadcast, 60, 59),
        (Topology::Hub, 40, 39),
        (Topology::Mesh, 14, 26),
        (Topology::Discovery, 40, 39),
    ] {
        let outcome = run(topology, sites, Detail::Full, 1);
        assert_eq!((outcome.max_connections, outcome.unconnected), (connections, 0), "{topology:?}");
        let of = outcome.replication.unwrap();
        assert!(of.converged_ms.is_some() && of.longest_gap_ms <= STEP, "{topology:?}: {of:?}");
        assert_eq!((of.depth, of.author_copies), (2, MAX_DIRECT), "{topology:?}");
    }
}

#[test]
fn the_gossip_that_an_author_sends_each_reader_is_bounded() {
    let outcome = run(Topology::Broadcast, 101, Detail::Full, 2);
    assert_eq!(outcome, run(Topology::Broadcast, 101, Detail::Full, 2), "the seed decides everything");
    // In ten seconds: two advertisements of its own, and those of its replicas.
    let per_reader = outcome.replication.unwrap().steady.frames as usize * 10 / 100;
    assert!((2..=2 + 2 * MAX_FORWARDED).contains(&per_reader), "{per_reader}");
}

#[test]
fn a_mesh_reaches_the_connection_limit_at_half_as_many_sites() {
    let fits = run(Topology::Mesh, MAX_LINKS / 2 + 1, Detail::Connections, 1);
    assert_eq!((fits.median_connections, fits.unconnected), (MAX_LINKS, 0));
    let too_many = run(Topology::Mesh, 560, Detail::Connections, 1);
    assert!(too_many.max_connections == MAX_LINKS && too_many.unconnected > 0, "{too_many:?}");
}

#[test]
fn replicas_relieve_an_author_that_sends_the_first_copies_in_time() {
    assert_eq!(spread_object(30, 1000, 1).author_copies, MAX_DIRECT as f64);
    // Eight copies take 43 s at this rate, and redirects time out after 37 s.
    assert_eq!(spread_object(30, 100, 1).author_copies, 29.0);
}
