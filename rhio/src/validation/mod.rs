//! Validation of data sets: gives the router the voters' verdicts, and turns the replies of this site's validator into votes.
//!
//! | module | job |
//! | --- | --- |
//! | `verdicts` | the router's source of verdicts |
//! | `worker` | finds the objects that need a vote, and runs the attempts |
//! | `queue` | their order, limits and backoff |
//! | `attempt` | one request to the validator |
//! | `reply` | the forms of a reply |

mod attempt;
mod queue;
mod reply;
mod verdicts;
mod worker;

use std::sync::Arc;

use rhio_api::model::ValidationStatus;
use rhio_collections::Collections;
use rhio_collections::votes::Votes;
use rhio_config::Config;
use rhio_nats::client::Client;
use rhio_router::Router;
use tokio::sync::watch;

use self::attempt::Validator;
use self::verdicts::VerdictSource;
use self::worker::Progress;

/// It lasts as long as one router.
pub struct Validation {
    verdicts: Arc<VerdictSource>,
    settings: watch::Sender<Option<rhio_config::Validation>>,
    progress: Progress,
}

impl Validation {
    /// Nothing happens before [`Self::configure`] and [`Self::run`].
    pub fn new(collections: &Arc<Collections>) -> Arc<Self> {
        let verdicts = Arc::new(VerdictSource::new(collections));
        Arc::new(Self { verdicts, settings: watch::Sender::new(None), progress: Progress::default() })
    }

    /// Applies the `validation` section. A change cancels the requests in flight and resets the backoff.
    pub fn configure(&self, config: &Config) {
        self.settings.send_if_modified(|known| std::mem::replace(known, config.validation.clone()) != *known);
    }

    /// The votes; `None` without a `validation` section.
    pub fn votes(&self) -> Option<Votes> {
        self.verdicts.votes()
    }

    /// `None` without a `validation` section. It does no IO.
    pub fn status(&self) -> Option<ValidationStatus> {
        let subject = self.settings.borrow().as_ref()?.subject.clone();
        let voters = self.votes()?.voters().len();
        let state = self.progress.lock();
        Some(ValidationStatus {
            voters,
            subject,
            pending: state.queue.pending(),
            in_flight: state.queue.in_flight(),
            recorded: state.recorded,
            failures: state.failures,
            error: state.queue.error(),
        })
    }

    /// Runs until it is dropped.
    pub async fn run(self: Arc<Self>, router: Arc<Router>, client: Client) {
        router.set_verdicts(Some(Arc::<VerdictSource>::clone(&self.verdicts)));
        tokio::join!(self.verdicts.forward_changes(), self.follow_settings(&router, &client));
    }

    async fn follow_settings(&self, router: &Router, client: &Client) {
        let mut settings = self.settings.subscribe();
        loop {
            let current = settings.borrow_and_update().clone();
            self.progress.lock().queue = Default::default();
            let work = async {
                if let Some(rhio_config::Validation { subject: Some(subject), timeout, .. }) = current {
                    let validator = Validator { client, router, verdicts: &self.verdicts, subject, timeout };
                    worker::run(&validator, &self.progress).await;
                }
                std::future::pending().await
            };
            tokio::select! {
                () = work => {}
                _ = settings.changed() => {}
            }
        }
    }
}
