use rhio_core::id::LocalSeq;
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::operation::Head;
use rhio_core::wire::Slot;

use super::site::{Log, Reader, Site, now};
use crate::subscriber::applier::Write;
use crate::subscriber::dedup::DedupError;
use crate::subscriber::original::Counts;
use crate::subscriber::original::deliveries::{Deliveries, Io, Retention, Target};
use crate::subscriber::readers::{ReadOperation, StoredMessage};

impl Io for Site {
    type Error = DedupError;
    type Messages = Reader<StoredMessage>;
    type Operations = Reader<ReadOperation>;

    fn first_epoch(&self) -> Option<u64> {
        None
    }

    async fn is_marked(&self) -> Result<bool, DedupError> {
        Ok(self.is_marked.get())
    }

    fn retention(&self) -> Retention {
        let oldest = self.messages.first().map(|message| (message.local, message.time));
        Retention { oldest, first_ever: LocalSeq(1), max_messages_per_subject: None }
    }

    fn window(&self) -> usize {
        64
    }

    fn read_all_headers(&self) -> Self::Messages {
        self.range(LocalSeq(1), self.last)
    }

    fn read(&self, first: LocalSeq, last: LocalSeq) -> Self::Messages {
        self.range(first, last)
    }

    fn read_log(&self, after: Option<Head>) -> Self::Operations {
        self.log.after(after)
    }

    fn map_subjects(&self, _: &mut [Outgoing]) {}

    fn report_found(&self, _: u64) {}
}

/// The original has delivered messages 3 and 1 of 4.
fn migrated() -> Site {
    let mut site = Site::new(Log::new(1, 1..=4));
    site.copy(site.log.state.descriptor.author, [3, 1]);
    site
}

/// Those of the messages that are written.
fn written(site: &Site, deliveries: &mut Deliveries, seqs: &[usize]) -> Vec<u64> {
    let log = &site.log.state.descriptor;
    let target = Target { io: site, log, author: log.author, created: 1, is_from_queue: false, is_resync: false };
    let mut written = Vec::new();
    for seq in seqs {
        let ReadOperation { operation, mut slots } = site.log.operations[seq - 1].clone();
        let Some(Slot::Present(_, parts)) = slots.pop() else { panic!("a payload") };
        let records = vec![Outgoing { index: 0, position: operation.through(), parts }];
        let mut write = Write { delete: Vec::new(), operation, records, late: 0 };
        now(deliveries.remove_from(&mut write, &target)).unwrap();
        written.extend(write.records.iter().map(|record| record.position.seq.0));
    }
    written
}

#[test]
fn a_comparison_marks_the_destination_and_takes_no_watermark_from_copies() {
    let site = migrated();
    assert_eq!(written(&site, &mut Deliveries::default(), &[1, 2, 3, 4]), [1, 2, 3, 4]);
    assert_eq!(site.scans.get(), 0);
    assert_eq!(site.watermarks(), Ok(vec![]));
    assert_eq!(written(&site, &mut Deliveries::default(), &[1, 2, 3, 4]), [2, 4]);
}

#[test]
fn a_repeated_operation_has_the_same_outcome() {
    let site = migrated();
    site.is_marked.set(true);
    assert_eq!(written(&site, &mut Deliveries::default(), &[1, 2, 3, 2, 3]), [2, 2]);
}

#[test]
fn a_restart_matches_the_log_again_from_its_start() {
    let site = migrated();
    site.is_marked.set(true);
    let mut deliveries = Deliveries::default();
    assert_eq!(written(&site, &mut deliveries, &[3, 4]), [4]);
    assert_eq!(deliveries.finish_if_passed(0), None);
    assert_eq!(deliveries.finish(), Some(Counts { recognized: 2, missing: 2, ..Counts::default() }));
}
