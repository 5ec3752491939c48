//! Segmentation offload: a TUN device returns a batch of TCP or UDP packets as one large packet, behind a
//! `virtio_net_hdr` that says how to split it. The router passes both on unchanged.

pub(super) const HEADER_LEN: usize = tun_rs::VIRTIO_NET_HDR_LEN;
/// `VIRTIO_NET_HDR_GSO_UDP_L4`. The other kinds of batch are TCP.
const UDP_BATCH: u8 = 5;

/// The bytes that a batch takes on a link, where each of its packets has IP and transport headers. `None` unless it is
/// a batch.
pub(super) fn wire_len(header: &[u8], batch: &[u8]) -> Option<usize> {
    let field = |at: usize| Some(usize::from(u16::from_ne_bytes(*header.get(at..)?.first_chunk()?)));
    let segment_len = field(4).filter(|len| *len > 0)?;
    let ip_len = field(6)?;
    let transport_len = if header[1] == UDP_BATCH { 8 } else { usize::from(batch.get(ip_len + 12)? >> 4) * 4 };
    let payload_len = batch.len().checked_sub(ip_len + transport_len)?;
    Some(payload_len + payload_len.div_ceil(segment_len) * (ip_len + transport_len))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(kind: u8, segment_len: u16) -> Vec<u8> {
        [[1, kind], [0, 0], segment_len.to_ne_bytes(), 20_u16.to_ne_bytes(), [0, 0]].concat()
    }

    #[test]
    fn each_packet_of_a_batch_pays_for_its_headers() {
        assert_eq!(wire_len(&header(UDP_BATCH, 1472), &[0; 28 + 2 * 1472 + 1]), Some(2 * 1500 + 29));
        // A TCP header of eight words.
        assert_eq!(wire_len(&header(1, 1448), &[0x80; 52 + 3 * 1448]), Some(3 * 1500));
        assert_eq!(wire_len(&header(0, 0), &[0; 100]), None);
        assert_eq!(wire_len(&[], &[0; 100]), None);
    }
}
