//! What an application and an operator can do at two sites, and what they get to see.

/// 0 or 1. The applications start at site 0.
pub type Site = usize;
/// An index into [`CONSUMERS`].
pub type Consumer = usize;
/// A message. They are numbered in the order of publishing.
pub type Id = u64;

/// The name and filter of each application's durable consumer.
pub const CONSUMERS: [(&str, &str); 2] = [("billing", "s.>"), ("billing-eu", "s.eu")];

/// The subject of a message.
pub fn subject(id: Id) -> &'static str {
    if id.is_multiple_of(3) { "s.us" } else { "s.eu" }
}

/// Whether a message matches a consumer's filter.
pub fn selects(consumer: Consumer, id: Id) -> bool {
    ["s.>", subject(id)].contains(&CONSUMERS[consumer].1)
}

/// Which messages of a batch the application leaves unacknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// None.
    Nothing,
    /// The first, so that the others are acknowledged above the ack floor.
    First,
    /// All of them, as after a prefetch.
    All,
}

impl Hold {
    /// Whether the message at this index of a batch stays unacknowledged.
    pub fn includes(self, index: usize) -> bool {
        self == Self::All || (self == Self::First && index == 0)
    }
}

/// A command that moves consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// `rhio demote`.
    Demote,
    /// `rhio promote`.
    Promote,
    /// `rhio promote --force`.
    Force,
}

/// A command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Command {
    /// Where it runs.
    pub site: Site,
    /// What it does.
    pub verb: Verb,
    /// The value of `--consumer`.
    pub only: Option<Consumer>,
}

impl Command {
    /// The consumers that it applies to.
    pub fn consumers(self) -> impl Iterator<Item = Consumer> {
        (0..CONSUMERS.len()).filter(move |consumer| self.only.is_none_or(|only| only == *consumer))
    }
}

/// What a successful command has printed about one consumer.
#[derive(Clone, Copy, Debug, Default)]
pub struct Moved {
    /// Which one.
    pub consumer: Consumer,
    /// At most this many messages are delivered again.
    pub replayed: Option<u64>,
    /// At most this many are never delivered; `None` if unknown.
    pub skipped: Option<u64>,
    /// A note says that the source is still active.
    pub is_source_active: bool,
    /// A note says that nothing is known about the source since its last snapshot.
    pub is_source_unknown: bool,
    /// A note says that messages which are not replicated yet are delivered when they arrive.
    pub is_lagging: bool,
    /// A note says that it keeps a position of its own, so the site was no standby.
    pub keeps_position: bool,
    /// A note says that it gives up its position.
    pub gives_up_position: bool,
}

/// Where status says that a consumer delivers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Active {
    /// At the site that was asked.
    Here,
    /// At the other one.
    Source,
    /// At both.
    Both,
    /// Nowhere.
    Neither,
    /// Status does not know.
    Unknown,
}

/// A problem that health reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Problem {
    /// `consumers-both-active`.
    BothActive,
    /// `consumers-diverged`.
    Diverged,
}

/// What status and health show for one consumer.
#[derive(Clone, Copy, Debug)]
pub struct Status {
    /// Where it delivers.
    pub active: Active,
    /// Whether the standby could take over.
    pub ready: Option<bool>,
    /// The problem that health reports for it.
    pub problem: Option<Problem>,
}

/// Two sites that replicate one stream both ways. Nothing but [`start`](Self::start) is asked of a stopped site.
#[allow(async_fn_in_trait, reason = "a run stays on one task")]
pub trait Sites {
    /// Stores a message.
    async fn publish(&mut self, site: Site, id: Id);
    /// Returns up to `count` messages; fewer only if the consumer is paused or has no more.
    async fn receive(&mut self, site: Site, consumer: Consumer, count: usize, hold: Hold) -> Vec<Id>;
    /// Acknowledges what the application holds.
    async fn acknowledge(&mut self, site: Site, consumer: Consumer);
    /// The messages in the stream, oldest first.
    async fn stored(&mut self, site: Site) -> Vec<Id>;
    /// Removes the oldest messages, as retention does.
    async fn evict(&mut self, site: Site, count: usize);
    /// Cuts or restores the link.
    async fn set_link(&mut self, is_up: bool);
    /// Kills rhio and NATS.
    async fn stop(&mut self, site: Site);
    /// Starts them again.
    async fn start(&mut self, site: Site);
    /// Kills and starts rhio.
    async fn restart(&mut self, site: Site);
    /// Lets enough time pass for each running rhio to poll its consumers once.
    async fn tick(&mut self);
    /// Runs a command. The error is the output of one that failed.
    async fn command(&mut self, command: Command) -> Result<Vec<Moved>, String>;
    /// Reads status and health.
    async fn status(&mut self, site: Site, consumer: Consumer) -> Status;
}
