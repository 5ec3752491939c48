//! State streams that a version of rhio with other formats has left.

use async_nats::jetstream;
use futures_util::StreamExt;
use testkit::Cluster;

/// What a node says that finds one.
pub const SAYS_SO: &str = "written by another version of rhio";

/// Makes every descriptor in a node's state stream one of the format before this one: only its version is read.
pub async fn age(cluster: &Cluster) {
    let context = jetstream::new(cluster.client().await);
    let stream = context.get_stream("RHIO").await.expect("a state stream");
    let filter_subject = format!("$RHIO.{}.log.>", cluster.rhio.public_key());
    let mut subjects = stream.info_with_subjects(filter_subject.clone()).await.expect("its subjects");
    let mut aged = 0;
    while let Some(found) = subjects.next().await {
        let (subject, _) = found.expect("a subject");
        let message = stream.get_last_raw_message_by_subject(&subject).await.expect("a descriptor");
        let mut payload = message.payload.to_vec();
        assert_eq!(payload[0], rhio_core::log::descriptor::VERSION);
        payload[0] -= 1;
        stream.purge().filter(subject.clone()).await.expect("it can be purged");
        let sent = context.publish(subject, payload.into()).await.expect("it is sent");
        sent.await.expect("it is stored");
        aged += 1;
    }
    assert!(aged > 0, "no descriptor under {filter_subject}");
}
