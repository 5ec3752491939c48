//! The runs of an object workload. They share two S3 servers and the source bucket, and each fills a new bucket.

use std::path::Path;
use std::time::Instant;

use testkit::wan::Wan;

use super::Contender;
use crate::blobs::{Bucket, Nodes, Place, Proxy, Rclone, RcloneSettings, SMALL, Servers, Source, time_for};
use crate::options::Options;
use crate::report::Report;
use crate::report::workloads::Run;
use crate::usage::{Meter, settle};

#[derive(Clone, Copy, Debug)]
pub struct Objects {
    pub count: u64,
    /// Bytes of each.
    pub size: u64,
    /// Whether the author has hashed them before the clock starts.
    pub is_hashed: bool,
}

impl Objects {
    /// Whether their rate is in objects rather than bytes.
    pub fn is_small(self) -> bool {
        self.size <= SMALL as u64
    }

    fn amount(self) -> u64 {
        if self.is_small() { self.count } else { self.count * self.size }
    }
}

pub struct Buckets<'a> {
    objects: Objects,
    servers: Servers,
    source: Source,
    wan: Option<&'a Wan>,
    counts_requests: bool,
}

impl<'a> Buckets<'a> {
    /// Starts the servers, and fills the source bucket with random objects.
    pub async fn fill(options: &Options, objects: Objects, wan: Option<&'a Wan>) -> anyhow::Result<Self> {
        let servers = Servers::start_at(options.server, wan).await?;
        let source = match objects.count {
            1 => servers.one("objects", objects.size).await?,
            count => servers.many("objects", count, usize::try_from(objects.size)?).await?,
        };
        // The proxies listen on the host, which a site cannot reach.
        Ok(Self { objects, servers, source, wan, counts_requests: options.requests && wan.is_none() })
    }

    /// Copies the source into a new bucket, and compares every object's content.
    pub async fn measure(&mut self, contender: Contender<'_>, report: &mut Report) -> anyhow::Result<Run> {
        let bucket = self.servers.bucket(Place::B).await;
        let result = async {
            let run = match contender {
                Contender::Rclone(rclone, settings) => self.copy(rclone, settings, &bucket).await?,
                daemon => self.replicate(daemon.binary(), &bucket, report).await?,
            };
            self.servers.check(&self.source, &bucket).await?;
            anyhow::Ok(run)
        };
        let result = result.await;
        self.servers.remove(Place::B, &bucket).await;
        result
    }

    async fn copy(&self, rclone: &Rclone, settings: RcloneSettings, bucket: &str) -> anyhow::Result<Run> {
        settle().await;
        let meter = Meter::start(&self.processes());
        let from = (&self.servers.a, self.source.bucket.as_str());
        let took = rclone.copy(settings, self.wan, from, (&self.servers.b, bucket)).await?;
        let mut usage = meter.read();
        usage.add_process("rclone", took.cpu, took.time);
        let mut run = Run::new(self.objects.amount(), took.time, usage);
        run.add_peaks([took.peak]);
        Ok(run)
    }

    async fn replicate(&self, binary: Option<&Path>, bucket: &str, report: &mut Report) -> anyhow::Result<Run> {
        let mut from = Bucket::new(&self.servers.a, &self.source.bucket);
        let mut to = Bucket::new(&self.servers.b, bucket);
        let mut proxies = Vec::new();
        if self.counts_requests {
            for (name, bucket) in [("requests/object, A", &mut from), ("requests/object, B", &mut to)] {
                let proxy = Proxy::to(&bucket.server.endpoint()).await?;
                bucket.endpoint = Some(proxy.endpoint());
                proxies.push((name, proxy));
            }
        }
        let mut nodes = Nodes::new(self.wan, binary, &from, &to).await?;
        nodes.connect().await?;
        if self.objects.is_hashed {
            nodes.prepare().await?;
        }
        settle().await;

        let meter = Meter::start(&[nodes.processes(), self.processes()].concat());
        let started = Instant::now();
        nodes.link().await?;
        let arrived = nodes.arrived(self.source.len(), time_for(self.source.bytes)).await?;
        let mut run = Run::new(self.objects.amount(), arrived - started, meter.read());

        run.add_peaks([nodes.of_a.rss_peak_bytes(), nodes.of_b.rss_peak_bytes()]);
        for (name, proxy) in proxies {
            run.details.push((name, proxy.requests() as f64 / self.objects.count as f64));
        }
        nodes.finish(report).await?;
        Ok(run)
    }

    fn processes(&self) -> Vec<(&'static str, u32)> {
        vec![("s3 A", self.servers.a.process_id()), ("s3 B", self.servers.b.process_id())]
    }
}
