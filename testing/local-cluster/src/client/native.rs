//! The client trait over the native protocol.

use async_trait::async_trait;
use kv_client::{Client, ClientBuilder, Watch};

use super::{ApiClient, ApiWatch, Event, Write, text};
use crate::failure::{Failure, FailureKind};

pub(super) struct Native {
    client: Client,
    settings: ClientBuilder,
}

impl Native {
    pub(super) async fn connect(settings: ClientBuilder) -> Result<Native, Failure> {
        Ok(Native { client: settings.clone().connect().await?, settings })
    }
}

#[async_trait]
impl ApiClient for Native {
    async fn get(&self, key: &str) -> Result<Option<String>, Failure> {
        Ok(self.client.get(key.to_owned()).await?.map(|item| text(&item.value)))
    }

    async fn write(&self, key: &str, write: &Write) -> Result<(), Failure> {
        let (client, key) = (&self.client, key.to_owned());
        let result = match write.clone() {
            Write::Put(value) => client.put(key, value).await.map(drop),
            Write::Append(suffix) => client.append(key, suffix).await.map(drop),
            Write::Delete => client.delete(key).await.map(drop),
            Write::Cas { from: None, to } => client.put_if_version(key, to, 0).await.map(drop),
            Write::Cas { from: Some(from), to } => return Failure::unless_swapped(client.cas(key, from, to).await?),
        };
        Ok(result?)
    }

    /// A client opens its session with its first write, so a new client sends a write that changes nothing.
    async fn open_session(&self) -> Result<(), Failure> {
        self.settings.clone().connect().await?.delete("a key that is never written").await?;
        Ok(())
    }

    async fn watch(&self, prefix: &str, from_revision: u64) -> Result<Box<dyn ApiWatch>, Failure> {
        Ok(Box::new(self.client.watch(prefix.to_owned(), Some(from_revision)).await?))
    }
}

#[async_trait]
impl ApiWatch for Watch {
    async fn next(&mut self) -> Result<Event, Failure> {
        let change = Watch::next(self).await;
        Ok(change.ok_or_else(|| Failure::new(FailureKind::NotApplied, "the watch has ended"))??.into())
    }
}
