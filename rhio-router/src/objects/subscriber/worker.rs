//! One subscription to a bucket: follows the author's catalog, whoever serves it, and has each object brought here.
//!
//! The invariant: an object is settled only when the local bucket has it whole, and which entries are settled is noted in
//! the state stream only then. After any crash what was settled and not noted is looked at again, and found there.
//! The catalog's operations are stored here too, so that a restart knows what there is without asking the author.

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use rhio_blobs::bucket::{Bucket, BucketError};
use rhio_core::catalog::depth::Depth;
use rhio_core::id::PublicKey;
use rhio_core::object::ObjectKey;
use rhio_core::wire::{CloseCode, Interest};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::checkpoint::{FollowedBucket, forget, load, show};
use super::error::{STALL, SubscribeError};
use super::replicas;
use super::session::{Noting, Session, Storing};
use crate::objects::context::Context;
use crate::objects::subscription::BucketSubscription;
use crate::objects::writer::error::WriteError;
use crate::objects::writer::multipart_checkpoint;
use crate::replication::client::{Fault, LogConsumer, Subscriber};
use crate::replication::control::Control;
use crate::replication::log_watch::LogWatch;
use crate::replication::replica::LogReplicas;
use crate::replication::source_selection::Provider;
use crate::runtime::supervisor::{self, Job, Supervised};
use crate::runtime::timeouts::{FRAME_TIMEOUT, IdleTimeout};
use crate::status::diagnostic::Diagnostic;

/// The shortest time between two looks at whether the local bucket is there.
const LOOK: Duration = Duration::from_secs(1);
/// How long the state stream may take to answer when a session ends.
const ANSWER: Duration = Duration::from_secs(10);

/// Follows one subscription until stopped.
pub fn run(cx: Arc<Context>, subscription: Arc<BucketSubscription>) -> Job {
    Box::pin(async move {
        supervisor::run(Subscriber::new(Arc::clone(&cx.replication), Objects { cx, subscription })).await;
    })
}

/// Waits until the local bucket is gone, or another one has its name.
async fn gone(bucket: &dyn Bucket, every: Duration) -> BucketError {
    loop {
        tokio::time::sleep(every.max(LOOK)).await;
        if bucket.is_anew().await {
            return BucketError::Missing(bucket.name().to_owned());
        }
        if let Err(error @ BucketError::Missing(_)) = bucket.check().await {
            return error;
        }
    }
}

/// What is done with a bucket's log: each object that it tells of is brought here.
struct Objects {
    cx: Arc<Context>,
    subscription: Arc<BucketSubscription>,
}

impl LogConsumer for Objects {
    type Failure = SubscribeError;
    type Recovered = FollowedBucket;

    fn entry(&self) -> &dyn Supervised {
        &*self.subscription
    }

    fn author(&self) -> PublicKey {
        self.subscription.author
    }

    fn interest(&self) -> Interest {
        Interest::Bucket(self.subscription.remote.clone())
    }

    fn control(&self) -> &Control {
        &self.subscription.control
    }

    fn held(&self) -> &LogReplicas {
        &self.subscription.held
    }

    async fn prepare(&self) -> Result<FollowedBucket, SubscribeError> {
        let cx = &self.cx;
        let subscription = &self.subscription;
        let mut held = load(cx, subscription).await?;
        if let Err(error) = subscription.bucket.check().await {
            if matches!(error, BucketError::Missing(_)) {
                forget(cx, subscription).await?;
            }
            return Err(error.into());
        }
        if subscription.bucket.is_anew().await {
            forget(cx, subscription).await?;
            subscription.bucket.is_taken().await;
            return Err(BucketError::Missing(subscription.bucket.name().to_owned()).into());
        }
        subscription.bucket.is_taken().await;
        let known = |record: &multipart_checkpoint::MultipartCheckpoint| {
            record.bucket != subscription.bucket.name()
                || record.is_import()
                || ObjectKey::new(record.key.clone())
                    .is_ok_and(|key| held.plan.wanted(&key).is_some_and(|put| record.is_of(&put)))
        };
        multipart_checkpoint::sweep(cx, known).await.map_err(SubscribeError::Land)?;
        subscription.recall(&held.plan);
        show(subscription, &mut held);
        Ok(held)
    }

    async fn idle(&self, held: &mut FollowedBucket) -> Infallible {
        let mut questions = self.subscription.queries.questions.lock().await;
        while let Some(question) = questions.recv().await {
            question.answer(&held.plan);
        }
        pending().await
    }

    async fn follow(
        &self,
        held: FollowedBucket,
        provider: &Provider,
        watch: &mut LogWatch,
    ) -> Result<Infallible, SubscribeError> {
        let cx = &self.cx;
        let subscription = &self.subscription;
        let mut questions = subscription.queries.questions.lock().await;
        subscription.sources.begin(provider.peer, provider.connection.clone(), !provider.is_replica());
        let mut run = Session {
            cx,
            subscription,
            provider,
            held,
            writer: None,
            in_flight: HashMap::new(),
            running: JoinSet::new(),
            depth: Depth::default(),
            begun: Instant::now(),
            moved: Instant::now(),
            patience: IdleTimeout::new(STALL, FRAME_TIMEOUT),
            lagged: Instant::now(),
            awaited: Default::default(),
            compared: Default::default(),
        };
        let (mut storing, mut noting): (Storing, Noting) = (None, None);
        let outcome = tokio::select! {
            outcome = run.run(watch, &mut questions, &mut storing, &mut noting) => outcome,
            never = replicas::keep(cx, subscription, provider) => match never {},
            error = gone(&*subscription.bucket, cx.poll_interval) => Err(error.into()),
        };
        run.running.shutdown().await;
        subscription.sources.end();
        // What becomes of these must be known before anybody reads what is stored.
        let both = async { (OptionFuture::from(storing).await, OptionFuture::from(noting).await) };
        let _ = tokio::time::timeout(ANSWER, both).await;
        if let Some(mut pulling) = run.writer.take() {
            pulling.reset(CloseCode::Done);
        }
        outcome
    }

    fn fault(failure: &SubscribeError) -> Fault<'_> {
        match failure {
            SubscribeError::Stream(error) => Fault::Stream(error),
            SubscribeError::State(error) => Fault::State(error),
            SubscribeError::Violation(why, _) => Fault::Violation(*why, CloseCode::Unverified),
            SubscribeError::Stalled => Fault::Stalled,
            SubscribeError::Nothing => Fault::Nothing,
            SubscribeError::Land(WriteError::Fetch(_) | WriteError::Stream(_)) => Fault::Transient,
            SubscribeError::PeerTimeout(_) => Fault::PeerTimeout,
            SubscribeError::Bucket(_) | SubscribeError::Land(_) => Fault::Other,
        }
    }

    fn diagnostic(failure: &SubscribeError) -> Diagnostic {
        failure.into()
    }
}
