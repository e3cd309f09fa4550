//! Connects the node's local store to the external object store (the remote tier) that
//! `--remote-tier` specifies.

#[cfg(feature = "object-store")]
mod client;

#[cfg(feature = "object-store")]
use gossip_cdn_store::RemoteTierError;
use gossip_cdn_store::Store;

use super::StartError;
use crate::config::RemoteTierConfig;
use crate::jobs::Jobs;

/// Attaches the remote tier to the store, if one is configured. Fails if none is, but the store has
/// used one before.
#[cfg_attr(
    not(feature = "object-store"),
    expect(unused_variables, reason = "this build refuses --remote-tier")
)]
pub(super) async fn attach(
    config: Option<&RemoteTierConfig>,
    store: &Store,
    jobs: &Jobs,
) -> Result<(), StartError> {
    #[cfg(feature = "object-store")]
    if let Some(config) = config {
        return connect(config, store, jobs).await;
    }

    if store.usage().remote.is_some() {
        return Err(StartError::Config(
            "this node's blobs are kept in an external object store: specify its URL with \
             --remote-tier"
                .into(),
        ));
    }
    Ok(())
}

/// Connects the store to the object store, and starts the jobs that send the requests and that
/// offload files.
#[cfg(feature = "object-store")]
async fn connect(config: &RemoteTierConfig, store: &Store, jobs: &Jobs) -> Result<(), StartError> {
    let (remote_tier, calls) = client::BucketTier::new(config)
        .map_err(|error| start_error(config, &RemoteTierError::Failed(error.to_string())))?;
    jobs.spawn("object-store", move || calls.run());

    let offloader = store
        .attach(std::sync::Arc::new(remote_tier))
        .await
        .map_err(|error| start_error(config, &error))?;
    jobs.spawn("offload", move || offloader.run());
    Ok(())
}

/// Turns an error of the remote tier into one for the operator, with a hint if a request has
/// failed.
#[cfg(feature = "object-store")]
fn start_error(config: &RemoteTierConfig, error: &RemoteTierError) -> StartError {
    if matches!(error, RemoteTierError::Failed(_)) {
        let prefix = config.provider.variable_prefix();
        return StartError::Config(format!(
            "--remote-tier: {error}; check the bucket and the {prefix} variables"
        ));
    }
    StartError::Config(format!("--remote-tier: {error}"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io;
    use std::ops::Range;
    use std::sync::{Arc, Mutex};

    use awc::body::{BodyStream, MessageBody};
    use bytes::Bytes;
    use futures_util::future::BoxFuture;
    use gossip_cdn_store::{ObjectSource, RemoteTier};

    use crate::config::NodeConfig;

    #[derive(Default)]
    struct MemoryTier(Mutex<BTreeMap<String, Bytes>>);

    impl RemoteTier for MemoryTier {
        fn size<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Option<u64>>> {
            Box::pin(async move {
                Ok(self
                    .0
                    .lock()
                    .unwrap()
                    .get(name)
                    .map(|bytes| bytes.len() as u64))
            })
        }

        fn read<'a>(
            &'a self,
            name: &'a str,
            range: Range<u64>,
        ) -> BoxFuture<'a, io::Result<Bytes>> {
            let range = usize::try_from(range.start).unwrap()..usize::try_from(range.end).unwrap();
            Box::pin(async move { Ok(self.0.lock().unwrap()[name].slice(range)) })
        }

        fn write<'a>(
            &'a self,
            name: &'a str,
            size: u64,
            source: ObjectSource<'a>,
        ) -> BoxFuture<'a, io::Result<()>> {
            Box::pin(async move {
                let bytes = source(0..size).await?;
                self.0.lock().unwrap().insert(name.to_owned(), bytes);
                Ok(())
            })
        }

        fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<()>> {
            Box::pin(async move {
                self.0.lock().unwrap().remove(name);
                Ok(())
            })
        }
    }

    async fn put(node: &crate::RunningNode, body: impl MessageBody + 'static) -> u16 {
        let request = awc::Client::builder()
            .disable_timeout()
            .finish()
            .put(format!("http://{}/a.bin", node.address));
        request.send_body(body).await.unwrap().status().as_u16()
    }

    #[actix_web::test]
    async fn an_upload_waits_for_the_remote_tier_and_gets_507_only_if_no_room_will_come() {
        let dir = tempfile::tempdir().unwrap();
        let listen = Some(([127, 0, 0, 1], 0).into());
        let config = NodeConfig {
            listen,
            data: Some(dir.path().into()),
            bootstrap: vec![],
            space: Some(250_000),
            ..NodeConfig::default()
        };
        let node = crate::start(config).await.unwrap();
        let offloader = node
            .store
            .attach(Arc::new(MemoryTier::default()))
            .await
            .unwrap();
        let file = |byte: u8| Bytes::from(vec![byte; 150_000]);
        assert_eq!(put(&node, file(1)).await, 201);
        let of_unknown_length =
            BodyStream::new(futures_util::stream::iter([io::Result::Ok(file(2))]));
        assert_eq!(put(&node, of_unknown_length).await, 503);
        assert_eq!(put(&node, vec![0; 260_000]).await, 507);
        actix_rt::spawn(offloader.run());
        for byte in 3..7 {
            assert_eq!(put(&node, file(byte)).await, 201);
        }
        node.stop().await;
    }
}
