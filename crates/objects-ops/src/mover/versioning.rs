//! Names a bucket in which a delete frees no space.

use std::time::Duration;

use tokio::time::sleep;
use tracing::debug;

use rhio_objects::context::Context;
use rhio_objects::publication::BucketPublication;
use rhio_objects::publication::moves::Condition;

const INTERVAL: Duration = Duration::from_secs(300);
const MESSAGE: &str =
    "the bucket has versioning, so a moved object can keep its space until a lifecycle rule expires it";

pub async fn watch(cx: &Context, publication: &BucketPublication) {
    let _ = publication.view().wait_for(Option::is_some).await;
    loop {
        match cx.store.buckets().has_versioning(publication.bucket.name()).await {
            Ok(is_enabled) => {
                let message = is_enabled.then(|| MESSAGE.to_owned());
                publication.moves.set_condition(&publication.status, Condition::Versioning, message);
            }
            Err(error) => debug!(parent: publication.status.span(), %error, "failed to read the bucket's versioning"),
        }
        sleep(INTERVAL).await;
    }
}
