//! Sums assessments for each subscriber and each publication, so that the status does not grow with their product. No IO.

use std::cmp::Reverse;

use rhio_api::model::{Bound, Delivery, LaggingPublication, Subscriber, SubscriberLag, SubscriberState};

use super::lag::Assessment;

/// The publications that are named for one subscriber.
const MAX_LAGGING: usize = 5;

/// Sorts the worst first.
fn rank(state: SubscriberState, lag: Option<SubscriberLag>) -> impl Ord + use<> {
    (state, Reverse(lag.map(|lag| lag.messages + lag.objects)))
}

/// Adds the assessment of one subscriber of one publication to the totals of both.
pub fn add(
    subscriber: &mut Subscriber,
    delivery: &mut Delivery,
    publication: &str,
    assessment: Assessment,
    is_subscribed: bool,
) {
    subscriber.publications += u64::from(is_subscribed);
    delivery.subscribers += u64::from(is_subscribed);
    add_to_subscriber(subscriber, publication, assessment);
    add_to_publication(delivery, assessment);
}

fn add_to_publication(delivery: &mut Delivery, assessment: Assessment) {
    if rank(assessment.state, assessment.lag) < rank(delivery.state, delivery.lag) {
        delivery.state = assessment.state;
        delivery.lag = assessment.lag;
    }
}

fn add_to_subscriber(subscriber: &mut Subscriber, publication: &str, assessment: Assessment) {
    let Assessment { state, lag } = assessment;
    subscriber.lag = match (subscriber.state, state) {
        (_, SubscriberState::NotReading) => return,
        (SubscriberState::NotReading, _) => lag,
        _ => sum(subscriber.lag, lag),
    };
    subscriber.state = subscriber.state.min(state);
    if !state.needs_attention() {
        return;
    }
    subscriber.lagging_count += 1;
    let index = subscriber.lagging.partition_point(|other| rank(other.state, other.lag) <= rank(state, lag));
    if index < MAX_LAGGING {
        subscriber.lagging.insert(index, LaggingPublication { name: publication.to_owned(), state, lag });
        subscriber.lagging.truncate(MAX_LAGGING);
    }
}

/// Lag that is certain is not mixed with lag that is only possible. It becomes a lower bound instead.
fn sum(a: Option<SubscriberLag>, b: Option<SubscriberLag>) -> Option<SubscriberLag> {
    let is_zero = |lag: &SubscriberLag| lag.messages + lag.objects == 0;
    let is_certain = |lag: &SubscriberLag| lag.bound != Bound::AtMost;
    match (a, b) {
        (Some(zero), other) | (other, Some(zero)) if is_zero(&zero) => other,
        (Some(a), Some(b)) if is_certain(&a) == is_certain(&b) => Some(SubscriberLag {
            messages: a.messages + b.messages,
            objects: a.objects + b.objects,
            bound: if a.bound == b.bound { a.bound } else { Bound::AtLeast },
            seconds: a.seconds.into_iter().chain(b.seconds).reduce(f64::max),
        }),
        _ => a.into_iter().chain(b).find(is_certain).map(|lag| SubscriberLag { bound: Bound::AtLeast, ..lag }),
    }
}
