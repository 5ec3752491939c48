use rhio_core::id::OpSeq;
use rhio_core::wire::LogState;

use super::site::{Log, descriptor};
use crate::subscriber::dedup::listing::{Next, announced};

fn log(epoch: u64, created: u64) -> LogState {
    LogState { descriptor: descriptor(1, epoch, created), ..Log::new(1, []).state }
}

fn after_first(logs: &[LogState]) -> Option<Next> {
    announced(logs, &logs[0].descriptor, OpSeq(0))
}

#[test]
fn an_open_log_ends_only_when_nothing_is_left_to_sign() {
    let found = [None, Some(1), Some(0)].map(|pending| after_first(&[LogState { pending, ..log(1, 7) }]));
    assert_eq!(found, [None, None, Some(Next::End)]);
}

#[test]
fn a_closed_log_continues_in_the_next_of_its_stream() {
    let closed = || LogState { closed: true, ..log(1, 7) };
    assert_eq!(after_first(&[closed(), log(3, 7), log(2, 7)]), Some(Next::Log(log(2, 7).descriptor)));
    assert_eq!(after_first(&[closed(), log(2, 8)]), Some(Next::End));
    assert_eq!(after_first(&[closed()]), None);
}
