//! One redb write transaction. Its tables stay open, because opening one costs more than a write to it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::RangeInclusive;

use redb::{Database, Error, ReadableTable, ReadableTableMetadata, TableDefinition, TableHandle, WriteTransaction};
use rhio_objects_proto::index::{Record, TableId};

type Table<'a> = redb::Table<'a, &'static [u8], &'static [u8]>;
type OpenTables<'a> = BTreeMap<TableId, Table<'a>>;

self_cell::self_cell!(
    struct Transaction {
        owner: WriteTransaction,
        #[not_covariant]
        dependent: OpenTables,
    }
);

pub(super) struct Tables {
    transaction: Transaction,
    is_changed: bool,
}

impl Tables {
    pub fn begin(database: &Database) -> Result<Self, Error> {
        let mut transaction = database.begin_write()?;
        // Saves the allocator's state with the commit, so that the next open need not walk the file.
        transaction.set_quick_repair(true);
        Ok(Self { transaction: Transaction::new(transaction, |_| BTreeMap::new()), is_changed: false })
    }

    pub fn is_changed(&self) -> bool {
        self.is_changed
    }

    fn with<T>(&mut self, id: TableId, action: impl FnOnce(&mut Table<'_>) -> Result<T, Error>) -> Result<T, Error> {
        self.transaction.with_dependent_mut(|transaction, open| match open.entry(id) {
            Entry::Occupied(table) => action(table.into_mut()),
            Entry::Vacant(slot) => action(slot.insert(transaction.open_table(TableDefinition::new(&id.to_string()))?)),
        })
    }

    pub fn get(&mut self, id: TableId, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.with(id, |table| Ok(table.get(key)?.map(|value| value.value().to_vec())))
    }

    /// If the key is new, returns the number of records in the table.
    pub fn put(&mut self, id: TableId, key: &[u8], value: &[u8]) -> Result<Option<u64>, Error> {
        let (is_same, records) = self.with(id, |table| {
            let is_same = table.insert(key, value)?.map(|old| old.value() == value);
            Ok((is_same, table.len()?))
        })?;
        self.is_changed |= is_same != Some(true);
        Ok(is_same.is_none().then_some(records))
    }

    pub fn remove(&mut self, id: TableId, key: &[u8]) -> Result<bool, Error> {
        let existed = self.with(id, |table| Ok(table.remove(key)?.is_some()))?;
        self.is_changed |= existed;
        Ok(existed)
    }

    pub fn scan(&mut self, id: TableId, from: &[u8], max: usize) -> Result<Vec<Record>, Error> {
        self.with(id, |table| {
            let mut records = Vec::new();
            for record in table.range(from..)?.take(max) {
                let (key, value) = record?;
                records.push((key.value().to_vec(), value.value().to_vec()));
            }
            Ok(records)
        })
    }

    pub fn clear(&mut self, ids: &RangeInclusive<TableId>) -> Result<(), Error> {
        self.transaction.with_dependent_mut(|_, open| open.retain(|id, _| !ids.contains(id)));
        let transaction = self.transaction.borrow_owner();
        let tables: Vec<_> = transaction.list_tables()?.collect();
        for table in tables.into_iter().filter(|table| table.name().parse().is_ok_and(|id| ids.contains(&id))) {
            self.is_changed |= transaction.delete_table(table)?;
        }
        Ok(())
    }

    pub fn commit(self) -> Result<(), Error> {
        Ok(self.transaction.into_owner().commit()?)
    }
}
