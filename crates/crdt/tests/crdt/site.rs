//! A site with one entity, which handles deltas as the engine does.

use p2panda_core::SigningKey;
use rhio_core::id::PublicKey;
use rhio_crdt::*;
use serde_json::Value;

pub const NOW: u64 = 1_800_000_000_000_000;
pub const HOUR: u64 = 3_600_000_000;

pub fn signing_key(number: u8) -> SigningKey {
    SigningKey::from_bytes(&[number; 32])
}

pub fn public_key(number: u8) -> PublicKey {
    signing_key(number).verifying_key().into()
}

/// Has members 1 to 4, and a property named after each resolver.
pub fn definition() -> Definition {
    let resolvers = Resolver::ALL.into_iter().map(|resolver| (resolver.to_string(), resolver)).collect();
    Definition { name: "c".into(), members: (1..=4).map(public_key).collect(), schema: None, resolvers }
}

pub fn object(value: Value) -> Properties {
    let Value::Object(properties) = value else { panic!("not an object: {value}") };
    properties
}

pub fn put(properties: Value) -> Write {
    Write { properties: object(properties), ..Write::new(Op::Put, "e") }
}

pub fn patch(properties: Value) -> Write {
    Write { op: Op::Patch, ..put(properties) }
}

pub fn add(add: Value) -> Write {
    Write { add: object(add), ..Write::new(Op::Patch, "e") }
}

pub fn delete() -> Write {
    Write::new(Op::Delete, "e")
}

pub fn remove(remove: Value) -> Write {
    Write { remove: object(remove), ..Write::new(Op::Patch, "e") }
}

pub fn erase() -> Write {
    Write::new(Op::Erase, "e")
}

pub fn keyed(key: &str, write: Write) -> Write {
    Write { idempotency_key: Some(key.into()), ..write }
}

#[derive(Clone)]
pub struct Site {
    pub key: SigningKey,
    pub definition: Definition,
    pub state: EntityState,
    pub clock: u64,
    pub next: DeltaId,
    pub log: Vec<Delta>,
    pub seen: Seen,
}

/// Sites whose clocks are an hour apart, the first one furthest ahead.
pub fn sites<const N: usize>() -> [Site; N] {
    std::array::from_fn(|index| Site::new(index as u8 + 1))
}

impl Site {
    pub fn new(number: u8) -> Self {
        Self {
            key: signing_key(number),
            definition: definition(),
            state: EntityState::default(),
            clock: NOW - HOUR * u64::from(number),
            next: DeltaId { author: public_key(number), session: u64::from(number) << 60, n: 1 },
            log: Vec::new(),
            seen: Seen::default(),
        }
    }

    pub fn try_write(&mut self, write: &Write) -> Result<Option<Delta>, WriteError> {
        if !self.state.is_confirmed_by(&self.next.author) {
            self.reissue();
        }
        let delta = plan(&self.definition, &self.state, write, self.next, self.clock)?;
        if let Some(delta) = &delta {
            self.append(delta.clone());
        }
        Ok(delta)
    }

    #[track_caller]
    pub fn write(&mut self, write: Write) -> Delta {
        self.try_write(&write).unwrap().expect("the write changes something")
    }

    /// The status and path of a write that must fail.
    #[track_caller]
    pub fn refusal(&mut self, write: Write) -> (u16, String) {
        let error = self.try_write(&write).unwrap_err();
        (error.status(), error.path().unwrap_or_default().into())
    }

    /// Returns whether the delta was new.
    pub fn receive(&mut self, delta: &Delta) -> bool {
        if !self.seen.insert(delta.id) {
            // A late copy is stored too, until it is purged.
            self.log.extend(delta.is_erased_in(self.state.epoch()).then(|| delta.clone()));
            return false;
        }
        let (original, mut delta) = (delta, delta.clone());
        match self.definition.restrict(&mut delta) {
            Err(Rejection::Schema(_)) => {
                self.state.apply_invalid(&delta);
                return true;
            }
            result => result.unwrap(),
        }
        let is_twin = match delta.key.map(|key| self.state.find_key(&key)) {
            Some(KeyLookup::Same(_)) => true,
            Some(KeyLookup::Unknown) => self.log.iter().any(|other| delta.is_twin_of(other)),
            _ => false,
        };
        self.state.apply(&delta, is_twin);
        self.seen.merge(&delta.erased);
        self.log.push(original.clone());
        true
    }

    fn reissue(&mut self) {
        let epoch = self.state.epoch();
        let author = self.next.author;
        let late = self.log.iter().filter(|delta| delta.id.author == author && delta.is_late_for(epoch));
        let mut reissues = Reissues::new(epoch, late.cloned().collect());
        if reissues.needs_history() {
            self.log.iter().for_each(|delta| reissues.read(delta));
        }
        for delta in reissues.deltas() {
            if self.log.iter().all(|other| other.key != delta.key) {
                self.append(complete_reissue(&self.state, delta, self.next));
            }
        }
        if let Some(mut adds) = SupersededAdds::new(&self.state, author) {
            self.log.iter().for_each(|delta| adds.read(delta));
            adds.delta(&self.definition, &self.state, || self.next).into_iter().for_each(|delta| self.append(delta));
        }
    }

    /// Reissues its late writes, lists and drops the erased deltas, and confirms. Returns whether there was anything to do.
    pub fn purge(&mut self) -> bool {
        let epoch = self.state.epoch();
        let len = self.next.n;
        self.reissue();
        let purged: Vec<_> = self.log.extract_if(.., |delta| delta.is_erased_in(epoch)).collect();
        let erased: Seen = purged.iter().map(|delta| delta.id).collect();
        if !erased.is_empty() {
            self.append(list_erased(&self.definition, &self.state, erased, self.next, self.clock));
        }
        if epoch > 0 && !self.state.is_confirmed_by(&self.next.author) {
            self.append(confirm_erasure(&self.definition, &self.state, self.next, self.clock));
        }
        self.next.n > len
    }

    fn append(&mut self, delta: Delta) {
        self.next.n += 1;
        self.receive(&delta);
    }

    /// Folds the stored deltas again, as after the loss of the index.
    pub fn rebuild(&mut self) {
        (self.state, self.seen) = Default::default();
        std::mem::take(&mut self.log).iter().for_each(|delta| _ = self.receive(delta));
    }

    /// Receives all of the other site's deltas, through their signed form.
    pub fn pull(&mut self, other: &Self) {
        for delta in &other.log {
            if !self.seen.contains(&delta.id) {
                let key = (1..=4).map(signing_key).find(|key| PublicKey::from(key.verifying_key()) == delta.id.author);
                let bytes = SignedDelta::sign(&key.unwrap(), delta.clone()).bytes().clone();
                self.receive(SignedDelta::decode(bytes).unwrap().delta());
            }
        }
    }

    /// The resolved properties, or null.
    pub fn read(&self) -> Value {
        self.state.resolved(&self.definition).map_or(Value::Null, Value::Object)
    }
}

/// Exchanges all deltas and returns the view, which must be the same at both sites.
#[track_caller]
pub fn sync(a: &mut Site, b: &mut Site) -> Value {
    a.pull(b);
    b.pull(a);
    assert_same_views(a, b);
    a.read()
}

#[track_caller]
pub fn assert_same_views(a: &Site, b: &Site) {
    assert_eq!(a.read(), b.read());
    assert_eq!(a.state.lossless(), b.state.lossless());
    assert_eq!(a.state.version(), b.state.version());
}
