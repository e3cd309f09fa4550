//! Tests the commands for access keys and shared links, and which key a command sends.

use std::os::unix::fs::PermissionsExt as _;

use gossip_cdn_cluster::{Node, ROOT, key_id};

use crate::commands::cli::{at, command, feed_command, file, run, run_with};
use crate::commands::middleman::{Hold, Middleman};
use crate::virtual_time;

/// A locked node whose admin key the command line cannot find, as if it ran on another machine.
fn remote() -> Node {
    let node = Node::locked();
    std::fs::remove_file(node.data.join("admin-key")).unwrap();
    node
}

fn aws(key: &str) -> [(&str, &str); 2] {
    let (id, secret) = key.split_once(':').unwrap();
    [("AWS_ACCESS_KEY_ID", id), ("AWS_SECRET_ACCESS_KEY", secret)]
}

#[test]
fn an_exported_key_limits_data_commands_but_not_the_management_of_keys() {
    let _world = virtual_time();
    let node = Node::locked();
    let (_folder, path) = file("a.txt", b"a");
    let created = run(at(&node), &["key", "create", "shop", "--bucket", "shop"]).expect(0);
    let exported: Vec<_> = created
        .lines()
        .iter()
        .map(|line| line.split_once('=').unwrap())
        .collect();
    let id = exported[0].1;
    let secret = exported[1].1;
    let with_key = |arguments: &[&str]| run_with(at(&node), &exported, arguments);
    with_key(&["put", &path, "--to", "shop"]).expect(0);
    with_key(&["rm", "shop/a.txt"]).expect(0);
    let refused = with_key(&["put", &path, "--to", "other"]).expect(1);
    assert!(
        refused.said.contains("AWS_ACCESS_KEY_ID") && !refused.said.contains(secret),
        "{}",
        refused.said
    );

    let limited = with_key(&[
        "key", "create", "--may", "read", "--for", "1h", "--bytes", "1KiB", "--json",
    ])
    .expect(0)
    .json();
    assert!(
        limited["may"][0] == "read" && limited["until"].is_string() && limited["bytes"] == 1024,
        "{limited}"
    );
    let listed = with_key(&["key", "ls"]).expect(0);
    let row = listed
        .lines()
        .into_iter()
        .find(|line| line.starts_with(id))
        .unwrap();
    assert_eq!(
        Vec::from_iter(row.split_whitespace().take(5)),
        [id, "shop", "read,write,delete:shop", "-", "valid"]
    );
    with_key(&["key", "create", "--bucket", "shop/*.txt"]).expect(2);
    with_key(&["key", "revoke", id]).expect(0);
    assert!(
        with_key(&["bucket", "ls"])
            .expect(1)
            .said
            .contains("revoked")
    );
}

#[test]
fn a_key_from_the_environment_goes_only_to_the_named_node_and_only_if_that_is_locked() {
    let _world = virtual_time();
    let node = remote();
    let open = Node::alone();
    let to_locked = Middleman::start(&node, Hold::Never);
    let to_open = Middleman::start(&open, Hold::Never);
    let root = [
        ("GOSSIP_CDN_ROOT_KEY", key_id(ROOT)),
        ("GOSSIP_CDN_ROOT_SECRET", aws(ROOT)[1].1),
    ];
    for variables in [
        &aws(ROOT)[..],
        &[root, aws("other:key")].concat(),
        &[("GOSSIP_CDN_KEY", ROOT)],
    ] {
        run_with(at(&node), variables, &["bucket", "ls"]).expect(0);
    }
    let wrong = [&root[..], &[("GOSSIP_CDN_KEY", "root:wrong")]].concat();
    assert!(
        run_with(at(&node), &wrong, &["ls"])
            .expect(1)
            .said
            .contains("came from GOSSIP_CDN_KEY")
    );
    run_with(at(&node), &[("GOSSIP_CDN_KEY", "no-colon")], &["ls"]).expect(2);

    let refused = run_with(&to_locked.url, &aws("AKIAEXAMPLE:of-amazon"), &["ls"]).expect(1);
    assert!(
        refused.said.contains("gossip-cdn login")
            && refused.said.contains("cannot read the admin key"),
        "{}",
        refused.said
    );
    assert_eq!(
        run_with(&to_open.url, &aws(ROOT), &["ls"]).expect(0).said,
        ""
    );
    let blob = open.upload("a.txt", b"a");
    let link = &to_open.url;
    for arguments in [
        &["get", &format!("{link}{blob}")][..],
        &["get", &node.url(&blob), "--from", link],
    ] {
        assert_eq!(
            run_with(at(&node), &[("GOSSIP_CDN_KEY", ROOT)], arguments)
                .expect(0)
                .text(),
            "a"
        );
    }
    assert!(
        !to_locked.requested().contains("authorization")
            && !to_open.requested().contains("authorization")
    );

    let doctor = run(at(&node), &["doctor"]).expect(1);
    let faults = Vec::from_iter(
        doctor
            .lines()
            .into_iter()
            .filter(|line| !line.starts_with("fine") && !line.starts_with(' ')),
    );
    assert!(
        matches!(faults[..], [line] if line.contains("needs an access key")),
        "{}",
        doctor.text()
    );
}

#[test]
fn a_command_with_the_settings_of_a_node_finds_that_node() {
    let _world = virtual_time();
    let node = Node::start(&[]);
    let config = tempfile::tempdir().unwrap();
    let listen = at(&node).replace("http://127.0.0.1", "0.0.0.0");
    let mut status = command("", &["status", "--json"]);
    status
        .env_remove("GOSSIP_CDN_NODE")
        .env("XDG_CONFIG_HOME", config.path())
        .env("GOSSIP_CDN_LISTEN", listen);
    assert_eq!(feed_command(status, &[]).expect(0).json()["id"], node.id());
}

#[test]
fn login_saves_a_verified_key_for_one_node_until_logout() {
    let _world = virtual_time();
    let node = remote();
    let config = tempfile::tempdir().unwrap();
    let as_user = |arguments: &[&str]| {
        let mut command = command("", arguments);
        command
            .env_remove("GOSSIP_CDN_NODE")
            .env("XDG_CONFIG_HOME", config.path());
        command
    };
    let user = |arguments: &[&str]| feed_command(as_user(arguments), &[]);
    let saved = config.path().join("gossip-cdn/credentials.json");
    feed_command(as_user(&["login", at(&node)]), b"root:wrong\n").expect(1);
    assert!(!saved.exists());
    let done = feed_command(as_user(&["login", at(&node)]), ROOT.as_bytes()).expect(0);
    assert!(!done.said.contains(aws(ROOT)[1].1), "{}", done.said);
    assert_eq!(
        saved.metadata().unwrap().permissions().mode() & 0o777,
        0o600
    );
    assert_eq!(
        user(&["status", "--json"]).expect(0).json()["id"],
        node.id()
    );
    user(&[
        "status",
        "--node",
        &Middleman::start(&node, Hold::Never).url,
    ])
    .expect(1);
    let private = feed_command(as_user(&["put", "-", "--json"]), b"private")
        .expect(0)
        .json();
    let from_node = [
        "get",
        private["id"].as_str().unwrap(),
        "--node",
        "http://127.0.0.1:1",
        "--from",
        at(&node),
    ];
    assert_eq!(user(&from_node).expect(0).text(), "private");

    user(&["logout"]).expect(0);
    assert!(!std::fs::read_to_string(saved).unwrap().contains(ROOT));
    user(&["status", "--node", at(&node)]).expect(1);
    user(&["logout"]).expect(3);
}

#[test]
fn shared_links_are_printed_downloaded_and_revoked() {
    let _world = virtual_time();
    let node = Node::locked();
    let (_folder, path) = file("a b.txt", b"a");
    // With another default node, `get` has no key.
    let get = |link: &str| run("http://127.0.0.1:1", &["get", link.trim()]);
    let private = run(at(&node), &["put", &path]).expect(0);
    let (bare, _) = private.text().split_once("?share=").unwrap();
    assert!(private.said.contains("expires at"), "{}", private.said);
    assert_eq!(get(private.text()).expect(0).text(), "a");
    get(bare).expect(1);
    let public = run(at(&node), &["put", &path, "--public"]).expect(0);
    assert_eq!(
        (get(public.text()).expect(0).text(), public.said.as_str()),
        ("a", "")
    );
    assert!(
        run(at(&node), &["share", public.lines()[0]])
            .expect(0)
            .said
            .contains("public anyway")
    );

    let object = run(at(&node), &["put", &path, "--to", "app/my trip"]).expect(0);
    assert!(object.said.contains("needs a key"), "{}", object.said);
    for target in [
        bare,
        bare.split('/').nth(4).unwrap(),
        object.lines()[0],
        "app/my trip/a b.txt",
    ] {
        let shared = run(at(&node), &["share", target, "--for", "1h"]).expect(0);
        assert!(
            shared.text().contains("/a%20b.txt?share="),
            "{}",
            shared.text()
        );
        assert!(
            shared.said.contains("loopback") && !shared.said.contains("public anyway"),
            "{}",
            shared.said
        );
        assert_eq!(get(shared.text()).expect(0).text(), "a");
        run(at(&node), &["unshare", shared.lines()[0]]).expect(0);
        assert!(get(shared.text()).expect(1).said.contains("revoked"));
    }

    let folder = run(at(&node), &["share", &node.url("/app/my%20trip/")]).expect(0);
    assert!(!folder.said.contains("has no files"), "{}", folder.said);
    assert!(
        run(at(&node), &["share", "app/my tripp/"])
            .expect(0)
            .said
            .contains("has no files")
    );
    assert_eq!(
        get(&folder.text().replace("/?", "/a%20b.txt?"))
            .expect(0)
            .text(),
        "a"
    );
    // `get` asks by GUID. That opens nothing beside the folder, and does not reveal what exists
    // there.
    let (_, query) = folder.lines()[0].split_once('?').unwrap();
    node.write("/app/my%20tent/b.txt", b"b");
    let beside = node.read("/app/my%20tent/b.txt").header("blob").to_owned();
    let unknown = format!(
        "{}{}",
        if beside.starts_with('0') { '1' } else { '0' },
        beside.split_at(1).1
    );
    let [beside, unknown] =
        [beside, unknown].map(|id| node.get(&format!("/blobs/{id}?{query}")).problem(403));
    assert_eq!(beside, unknown);
}

#[test]
fn share_prefers_https_to_the_advertised_address_and_that_to_loopback() {
    let _world = virtual_time();
    let https = [
        "--tls-name",
        "cdn.example.org",
        "--acme-directory",
        "https://127.0.0.1:1/dir",
    ];
    for (flags, origin) in [
        (&[][..], "http://192.0.2.1:7701"),
        (&https, "https://cdn.example.org"),
    ] {
        let node = Node::locked_with(&[&["--advertise", "http://192.0.2.1:7701"], flags].concat());
        node.write("/app/a.txt", b"a");
        let shared = run(at(&node), &["share", "app/a.txt"]).expect(0);
        assert!(
            shared
                .text()
                .starts_with(&format!("{origin}/app/a.txt?share="))
                && !shared.said.contains("loopback"),
            "{shared:?}"
        );
    }
}

#[test]
fn a_saved_login_does_not_hide_the_admin_key_from_a_command_that_needs_it() {
    let _world = virtual_time();
    let node = Node::locked();
    let home = tempfile::tempdir().unwrap();
    let variables = [("XDG_CONFIG_HOME", home.path().to_str().unwrap())];
    let mut login = command(at(&node), &["login", at(&node)]);
    login.envs(variables);
    feed_command(login, node.issue(&["read"]).as_bytes()).expect(0);
    run_with(at(&node), &variables, &["key", "ls"]).expect(1);
    run_with(at(&node), &variables, &["invite"]).expect(0);
}
