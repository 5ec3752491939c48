//! Seeded runs of `move`, `mirror` and `restore` under faults. Every version that an application wrote, and did not itself
//! replace or delete, must still exist somewhere. `RHIO_CRASH_SEED` repeats a run's choices.

mod mirrors;
mod moves;
mod storage;

use storage::Storage;

fn rng() -> fastrand::Rng {
    let seed = std::env::var("RHIO_CRASH_SEED").map_or_else(|_| fastrand::u64(..), |seed| seed.parse().unwrap());
    println!("RHIO_CRASH_SEED={seed}");
    fastrand::Rng::with_seed(seed)
}

/// Each of these steps once, and as many random ones, in a random order.
fn script<T: Copy>(rng: &mut fastrand::Rng, steps: &[T]) -> Vec<T> {
    let mut script = steps.to_vec();
    script.extend(steps.iter().map(|_| steps[rng.usize(..steps.len())]));
    rng.shuffle(&mut script);
    script
}

#[tokio::test]
async fn moved_versions_survive_in_folders() {
    moves::run(Storage::Folder, Storage::Folder).await;
}

#[tokio::test]
async fn moved_versions_survive_in_s3() {
    moves::run(Storage::Folder, Storage::Weed).await;
}

#[tokio::test]
#[ignore = "needs MinIO and Garage: make test-all"]
async fn moved_versions_survive_from_garage_to_minio() {
    moves::run(Storage::Garage, Storage::Minio).await;
}

#[tokio::test]
#[ignore = "needs MinIO and Garage: make test-all"]
async fn moved_versions_survive_from_minio_to_garage() {
    moves::run(Storage::Minio, Storage::Garage).await;
}

#[tokio::test]
async fn mirrored_versions_survive_in_folders() {
    mirrors::run(Storage::Folder, Storage::Folder).await;
}

#[tokio::test]
#[ignore = "needs MinIO and Garage: make test-all"]
async fn mirrored_versions_survive_on_minio_and_garage() {
    mirrors::run(Storage::Minio, Storage::Garage).await;
}
