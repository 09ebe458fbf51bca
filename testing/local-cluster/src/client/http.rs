//! The client trait over HTTP, with or without a session.

use std::time::Duration;

use async_trait::async_trait;
use kv_client::http::{Watch, WatchRequest};
use kv_client::{Compare, HttpClient, HttpSession, Operation, ReadOptions, Txn, WatchPosition, WriteOptions};

use super::access::SESSION_TTL;
use super::{ApiClient, ApiWatch, Event, Write, text};
use crate::failure::Failure;

pub(super) struct Http {
    client: HttpClient,
    session: Option<HttpSession>,
    timeout: Duration,
}

impl Http {
    pub(super) fn new(client: HttpClient, timeout: Duration) -> Http {
        Http { client, session: None, timeout }
    }

    pub(super) async fn in_session(self) -> Result<Http, Failure> {
        let session = self.client.open_session(SESSION_TTL, self.timeout).await?;
        Ok(Http { session: Some(session), ..self })
    }

    async fn compare_and_swap(&self, key: &str, from: Option<String>, to: String) -> Result<(), Failure> {
        let compare = match from {
            Some(from) => Compare::value(key.to_owned(), from),
            None => Compare::absent(key.to_owned()),
        };
        let txn = Txn::new().when(compare).then(Operation::put(key.to_owned(), to));
        let reply = match &self.session {
            Some(session) => session.txn(&txn, self.timeout).await?,
            None => self.client.txn(&txn, self.timeout).await?,
        };
        Failure::unless_swapped(reply.succeeded)
    }
}

#[async_trait]
impl ApiClient for Http {
    async fn get(&self, key: &str) -> Result<Option<String>, Failure> {
        let options = ReadOptions { timeout: self.timeout, ..ReadOptions::default() };
        Ok(self.client.get(key.as_bytes(), options).await?.map(|found| text(&found.value)))
    }

    async fn write(&self, key: &str, write: &Write) -> Result<(), Failure> {
        let (bytes, options) = (key.as_bytes(), WriteOptions { timeout: self.timeout, ..WriteOptions::default() });
        let result = match (write.clone(), &self.session) {
            (Write::Put(value), None) => self.client.put(bytes, value.into(), options).await.map(drop),
            (Write::Put(value), Some(session)) => session.put(bytes, value.into(), options).await.map(drop),
            (Write::Append(suffix), None) => self.client.append(bytes, suffix.into(), options).await.map(drop),
            (Write::Append(suffix), Some(session)) => session.append(bytes, suffix.into(), options).await.map(drop),
            (Write::Delete, None) => self.client.delete(bytes, options).await.map(drop),
            (Write::Delete, Some(session)) => session.delete(bytes, options).await.map(drop),
            (Write::Cas { from, to }, _) => return self.compare_and_swap(key, from, to).await,
        };
        Ok(result?)
    }

    async fn open_session(&self) -> Result<(), Failure> {
        self.client.open_session(SESSION_TTL, self.timeout).await?;
        Ok(())
    }

    async fn watch(&self, prefix: &str, from_revision: u64) -> Result<Box<dyn ApiWatch>, Failure> {
        let (prefix, from) = (prefix.to_owned().into(), Some(WatchPosition::before(from_revision)));
        Ok(Box::new(self.client.watch(WatchRequest { prefix, from, timeout: self.timeout }).await?))
    }
}

#[async_trait]
impl ApiWatch for Watch {
    async fn next(&mut self) -> Result<Event, Failure> {
        Ok(Watch::next(self).await?.into())
    }
}
