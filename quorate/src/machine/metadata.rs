//! Keeps the [header](super::tables) and the sessions in a program's database. Each key begins with its table.

use consensus_api::{Table, TableBatch, Tables};
use memory::MemoryTables;

use super::error::MachineError;
use super::executor::Executor;

/// Commits the batch together with the executed commands.
pub(super) fn commit(executor: &dyn Executor, batch: &TableBatch) -> Result<(), MachineError> {
    let keys = Vec::from_iter(batch.changes.iter().map(|(table, key, _)| [&[table.0], &key[..]].concat()));
    let changes =
        Vec::from_iter(keys.iter().zip(&batch.changes).map(|(key, (.., value))| (&key[..], value.as_deref())));
    executor.with_database(&mut |database| database.commit(&changes)).map_err(MachineError::Database)
}

/// Returns all metadata as tables.
pub(super) fn load(executor: &dyn Executor) -> Result<MemoryTables, MachineError> {
    let (tables, mut batch) = (MemoryTables::default(), TableBatch::default());
    let loaded = executor.with_database(&mut |database| {
        for (key, value) in database.metadata()? {
            let (table, key) = key.split_first().ok_or("its metadata has an empty key")?;
            batch.put(Table(*table), key.to_vec(), value);
        }
        Ok(())
    });
    loaded.map_err(MachineError::Database)?;
    Ok(tables.write(batch).map(|()| tables)?)
}
