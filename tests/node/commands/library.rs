//! Tests the client library against real nodes.

use std::assert_matches;

use futures_util::TryStreamExt as _;
use gossip_cdn_client::{Client, Content, Error, Order};
use gossip_cdn_cluster::{Network, Node, ROOT, noise};

use super::cli::{at, file};
use super::middleman::{Hold, Middleman};

#[actix_web::test]
async fn a_download_resumes_at_another_node_when_the_first_is_down() {
    let network = Network::of(1);
    let bytes = noise(100_000, 1);
    let (folder, path) = file("a.bin", &bytes);
    let blob = Client::new(at(&network.nodes[0]).parse().unwrap())
        .put(Content::file(&path))
        .await
        .unwrap();
    std::fs::write(folder.path().join("b.part"), &bytes[..1000]).unwrap();
    let other = Middleman::start(&network.nodes[0], Hold::Never);
    let down = Client::new("http://127.0.0.1:1".parse().unwrap());
    down.get(
        blob.id,
        folder.path().join("b"),
        &[Client::new(other.url.parse().unwrap())],
    )
    .await
    .unwrap();
    assert!(std::fs::read(folder.path().join("b")).unwrap() == bytes);
    assert!(other.requested().contains("range: bytes=1000-"));
}

#[actix_web::test]
async fn blobs_objects_and_messages_are_written_listed_and_followed() {
    let network = Network::founded(1);
    let (_folder, path) = file("a.txt", b"abc");
    let client = Client::new(at(&network.nodes[0]).parse().unwrap());
    let mut events = client.events().await.unwrap();
    let blob = client.put(Content::file(&path)).await.unwrap();
    assert_eq!(events.try_next().await.unwrap().unwrap().id, blob.id);
    assert_eq!(
        client.list(None).await.unwrap().items[0]
            .file_name
            .as_deref(),
        Some("a.txt")
    );
    network.nodes[0].put("/-/buckets/files", b"");
    let object = client
        .put_object("files", "a/b c", Content::file(&path))
        .await
        .unwrap();
    assert_eq!(
        client
            .list_objects("files", "a/", None)
            .await
            .unwrap()
            .items[0]
            .key,
        "a/b c"
    );
    for id in [blob.id, object.id] {
        client.delete(id).await.unwrap();
        assert_matches!(client.get(id, &path, &[]).await, Err(Error::NotFound(_)));
    }
    let id = client.send_message("hello", Order::Total).await.unwrap();
    assert_eq!(
        client
            .follow(None)
            .await
            .unwrap()
            .try_next()
            .await
            .unwrap()
            .unwrap()
            .id,
        id
    );
    assert_eq!(client.history(None).await.unwrap().items[0].body, "hello");
}

#[actix_web::test]
async fn an_object_in_memory_is_stored_found_and_read_at_a_locked_node_when_the_first_is_down() {
    let node = Node::locked();
    let bytes = noise(3 << 20, 2);
    node.write("/files/first", b"");
    let stranger = Client::new(at(&node).parse().unwrap());
    let member = stranger.clone().with_access_key(ROOT).unwrap();
    member
        .put_object("files", "a?b", Content::bytes(bytes.clone()))
        .await
        .unwrap();
    let id = member.find_object("files", "a?b").await.unwrap();
    assert_matches!(
        member.find_object("files", "a").await,
        Err(Error::NotFound(_))
    );
    assert_matches!(stranger.get_bytes(id, &[]).await, Err(Error::Denied(_)));
    let down = Client::new("http://127.0.0.1:1".parse().unwrap());
    assert!(down.get_bytes(id, &[member]).await.unwrap() == bytes);
}
