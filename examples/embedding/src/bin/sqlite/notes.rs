//! Notes in SQLite, as a state machine. Version 2 adds a column.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use quorate::{BoxError, Context, Database, DatabaseStateMachine, Metadata, WriteSnapshot};
use rusqlite::{Connection, MAIN_DB};

/// The size of SQLite's write-ahead log above which a commit moves it into the database.
const WAL_BYTES_MAX: u64 = 4 << 20;

pub(crate) struct Notes {
    db: Connection,
    /// The write-ahead log. Linux reports a failed write only to the descriptors that were open at that time.
    wal: File,
    path: PathBuf,
}

#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) enum Command {
    Add(String),
    Upgrade,
}

impl Notes {
    /// Opens the database. From then on, a transaction is always open.
    pub(crate) fn open(folder: &Path) -> Result<Notes, BoxError> {
        let path = folder.join("notes.db");
        let db = Connection::open(&path)?;
        // SQLite ignores the errors of its automatic checkpoints, so `commit` runs them instead. The first checkpoint
        // writes again what the last run may have failed to sync.
        db.pragma_update(None, "journal_size_limit", WAL_BYTES_MAX)?;
        db.execute_batch(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA wal_autocheckpoint = 0;
             PRAGMA wal_checkpoint(TRUNCATE); BEGIN;
             CREATE TABLE IF NOT EXISTS quorate (key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID;
             CREATE TABLE IF NOT EXISTS notes (id INTEGER PRIMARY KEY, text TEXT);",
        )?;
        let wal = File::open(path.with_extension("db-wal"))?;
        // SQLite also ignores a failed sync of the folder.
        File::open(folder)?.sync_all()?;
        Ok(Notes { db, wal, path })
    }

    /// Returns the first value that a query finds, as text. A subquery cannot write.
    pub(crate) fn query(&self, sql: &str) -> rusqlite::Result<String> {
        self.db.query_row(&format!("SELECT coalesce(CAST(({sql}) AS TEXT), '')"), (), |row| row.get(0))
    }

    /// A `ROLLBACK` also undoes the earlier commands of the transaction. Any further write would be committed at once, so a
    /// restart would skip those commands, or repeat later commands.
    fn check_transaction(&self) -> Result<(), BoxError> {
        if self.db.is_autocommit() {
            Err("a command has ended the transaction; use a SAVEPOINT instead".into())
        } else {
            Ok(())
        }
    }
}

impl DatabaseStateMachine for Notes {
    type Command = Command;
    /// The id of the new note, or zero.
    type Reply = i64;

    const VERSION: u32 = 2;

    fn required_version(command: &Command) -> u32 {
        if matches!(command, Command::Upgrade) { 2 } else { 1 }
    }

    fn apply(&mut self, command: Command, _: Context) -> Result<i64, BoxError> {
        self.check_transaction()?;
        Ok(match command {
            Command::Add(text) => self.db.prepare_cached("INSERT INTO notes (text) VALUES (?)")?.insert([text])?,
            Command::Upgrade if self.db.column_exists(None, "notes", "size")? => 0,
            Command::Upgrade => self.db.execute_batch("ALTER TABLE notes ADD size AS (length(text))").map(|()| 0)?,
        })
    }

    fn fingerprint(&self) -> Result<Option<u64>, BoxError> {
        // This is FNV-1a. The hashers of the standard library may change with the compiler.
        let add = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        let mut query = self.db.prepare_cached("SELECT id || quote(text) FROM notes ORDER BY id")?;
        let mut rows = query.query_map((), |row| row.get::<_, String>(0))?;
        Ok(Some(rows.try_fold(0xcbf2_9ce4_8422_2325, |hash, row| row.map(|row| row.bytes().fold(hash, add)))?))
    }
}

impl Database for Notes {
    fn commit(&mut self, metadata: &[(&[u8], Option<&[u8]>)]) -> Result<(), BoxError> {
        self.check_transaction()?;
        for (key, value) in metadata {
            match value {
                Some(value) => self.db.prepare_cached("REPLACE INTO quorate VALUES (?, ?)")?.execute([key, value])?,
                None => self.db.prepare_cached("DELETE FROM quorate WHERE key = ?")?.execute([key])?,
            };
        }
        self.db.execute_batch("COMMIT")?;
        if self.wal.metadata()?.len() > WAL_BYTES_MAX {
            self.db.execute_batch("PRAGMA wal_checkpoint(PASSIVE)")?;
        }
        Ok(self.db.execute_batch("BEGIN")?)
    }

    fn metadata(&mut self) -> Result<Metadata, BoxError> {
        let mut query = self.db.prepare("SELECT key, value FROM quorate")?;
        Ok(query.query_map((), |row| row.try_into())?.collect::<Result<_, _>>()?)
    }

    fn sync(&mut self) -> Result<(), BoxError> {
        Ok(self.wal.sync_all()?)
    }

    fn snapshot(&mut self) -> Result<WriteSnapshot, BoxError> {
        // A transaction sees the database as of its first read.
        let (reader, copy) = (Connection::open(&self.path)?, self.path.with_extension("copy"));
        reader.execute_batch("BEGIN; SELECT 1 FROM quorate LIMIT 0")?;
        Ok(Box::new(move |to: &mut dyn Write| {
            File::create(&copy)?;
            reader.backup(MAIN_DB, &copy, None)?;
            Ok(io::copy(&mut File::open(&copy)?, to).and_then(|_| fs::remove_file(copy))?)
        }))
    }

    fn install(&mut self, snapshot: &mut dyn Read) -> Result<(), BoxError> {
        let copy = self.path.with_extension("received");
        io::copy(snapshot, &mut File::create(&copy)?)?;
        self.db.execute_batch("COMMIT")?;
        self.db.restore(MAIN_DB, &copy, None::<fn(_)>)?;
        self.db.execute_batch("PRAGMA wal_checkpoint(TRUNCATE); BEGIN")?;
        Ok(fs::remove_file(copy)?)
    }
}
