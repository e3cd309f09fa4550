//! Tests how clients authenticate in a closed network: with tokens, key pairs and shared links.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::Command;
use std::time::SystemTime;

use gossip_cdn_cluster::voice::Voice;
use gossip_cdn_cluster::{Answer, Node, eventually, node_binary, noise, refusal, send};
use gossip_cdn_protocol::model::admission::{Credentials, Enrolment};
use gossip_cdn_protocol::model::grant::{Grant, GrantId, SignedGrant};
use gossip_cdn_protocol::model::signing::SecretKey;
use gossip_cdn_protocol::{Member, MemberState, NodeId};
use serde_json::{Value, json};

use crate::access::closed::{ELSEWHERE, join, run};

/// A closed network whose nodes have these flags and have met.
fn network<const N: usize>(flags: &[&str]) -> [Node; N] {
    let mut invitation = String::new();
    let nodes = std::array::from_fn(|number| {
        if number > 0 {
            return Node::start(&[&["--join", invitation.trim()], flags].concat());
        }
        let founder = Node::start(&[&["--closed"], flags].concat());
        invitation = run(&founder, &["invite", "--nodes", "9"]);
        founder
    });
    eventually("all have met", || nodes.iter().all(|node| node.status()["live_members"] == N));
    nodes
}

pub(crate) fn token(node: &Node, flags: &[&str]) -> String {
    run(node, &[&["token"], flags].concat()).trim().to_owned()
}

/// A new key pair, as `KEY:SECRET`.
fn pair(node: &Node) -> String {
    token(node, &["--s3"]).lines().map(|line| line.split_once('=').unwrap().1).collect::<Vec<_>>().join(":")
}

/// The path and the query of a shared link.
pub(crate) fn share(node: &Node, blob: &str, flags: &[&str]) -> String {
    run(node, &[&["share", &node.url(blob)], flags].concat()).trim().strip_prefix(&node.server.url).unwrap().to_owned()
}

/// A request of a program on another machine. One that has a body sends ten bytes.
pub(crate) fn ask(node: &Node, token: &str, method: &str, path: &str) -> Answer {
    let body = matches!(method, "PUT" | "POST").then_some(&b"0123456789"[..]);
    send(method, &node.url(path), &[ELSEWHERE, ("authorization", &format!("Bearer {token}"))], body)
}

/// What curl prints on another machine.
fn curl(arguments: &[&str]) -> String {
    let output = Command::new("curl").args(["-sS", "-H", "X-Forwarded-For: 203.0.113.7"]).args(arguments).output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// What a command that fails says.
pub(crate) fn failure(node: &Node, command: &[&str]) -> String {
    let output = Command::new(node_binary()).args(command).args(["--node", &node.server.url]).output().unwrap();
    assert!(!output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn curl_a_program_and_the_command_line_use_fresh_tokens_at_a_node_that_never_heard_of_them() {
    let [mut issuer, mut node] = network(&["--private"]);
    node.server.terminate();
    let [of_curl, of_program, of_command] = [(); 3].map(|()| token(&issuer, &["--bytes", "10G"]));
    issuer.server.kill();
    // With a public address, clients on the node's machine need tokens too.
    node.restart_with(&["--private", "--public-url", &node.url("")]);
    let link = curl(&["--oauth2-bearer", &of_curl, "-d", "hello", &node.url("/blobs")]);
    let blob = link.strip_prefix(&node.server.url).unwrap();
    (0..20).for_each(|_| assert_eq!(ask(&node, &of_program, "GET", blob).text(), "hello"));
    assert_eq!(run(&node, &["get", &link, "--token", &of_command]), "hello");
    assert!(failure(&node, &["get", &link]).contains("--token"));
    assert!(failure(&issuer, &["get", &link, "--token", &of_command]).contains("private"), "the host of a link gets no token");
    assert_eq!(ask(&node, &of_program, "GET", "/status").json()["signatures_verified"], 3, "once for each token");
    assert_eq!(run(&node, &["get", &node.url(&share(&node, blob, &["--token", &of_command]))]), "hello");
}

#[test]
fn an_expired_a_revoked_a_foreign_and_a_forged_token_each_get_their_own_sentence() {
    let ([node], [other]) = (network(&[]), network(&[]));
    let (short, revoked) = (token(&node, &["--for", "1s"]), token(&node, &["--name", "laptop"]));
    let said = |token: &str| ask(&node, token, "PUT", "/a.txt").problem(401);
    assert_eq!(ask(&node, &revoked, "PUT", "/a.txt").status, 201);
    let mut forged = revoked.clone().into_bytes();
    forged[6] = if forged[6] == b'A' { b'B' } else { b'A' };
    assert!(said(str::from_utf8(&forged).unwrap()).contains("token is not valid"));
    run(&node, &["revoke", &revoked]);
    assert!(said(&revoked).contains("was revoked"));
    assert!(said(&token(&other, &[])).contains("another network"));
    eventually("it expires", || ask(&node, &short, "GET", "/blobs").status == 401);
    assert!(said(&short).contains("expired at 2"));
    let list = run(&node, &["tokens"]);
    assert!(list.contains("expired") && list.lines().any(|line| line.contains("laptop") && line.contains("revoked")), "{list}");
    assert!(failure(&node, &["revoke", "0123456789abcdef"]).contains("No token with that id"));
}

#[test]
fn every_route_needs_its_right() {
    let [node] = network(&["--private"]);
    let tokens = ["read", "write", "delete", "admin"].map(|right| (right, token(&node, &["--may", right])));
    for (path, item) in node.get("/openapi.json").json()["paths"].as_object().unwrap() {
        for method in ["GET", "PUT", "POST", "DELETE"].into_iter().filter(|method| item.get(method.to_lowercase()).is_some()) {
            let needed = match (method, path.as_str()) {
                ("GET", "/" | "/-/admin-token" | "/-/assets/{name}" | "/healthz" | "/readyz" | "/openapi.json") => continue,
                ("GET", "/tokens") | ("PUT", "/messages/history/{id}") => "admin",
                ("GET", _) | ("POST", "/shares") => "read",
                ("PUT", _) | ("POST", "/blobs" | "/messages") => "write",
                ("DELETE", "/blobs/{id}" | "/blobs/{id}/{name}" | "/{bucket}/{key}" | "/-/buckets/{bucket}") => "delete",
                _ => "admin",
            };
            let path = path.replace("{id}", crate::api::expected::GUID).replace(['{', '}'], "");
            send(method, &node.url(&path), &[ELSEWHERE], matches!(method, "PUT" | "POST").then_some(b"")).problem(401);
            for (right, token) in &tokens {
                if ![needed, "admin"].contains(right) {
                    assert!(ask(&node, token, method, &path).problem(403).contains("lacks the"), "{right}: {method} {path}");
                } else if !["/events", "/messages/stream"].contains(&path.as_str()) {
                    assert!(![401, 403].contains(&ask(&node, token, method, &path).status), "{right}: {method} {path}");
                }
            }
        }
    }
}

#[test]
fn a_revocation_reaches_a_node_that_was_away_and_stays_there() {
    let [mut first, mut away] = network(&[]);
    let token = token(&first, &[]);
    assert_eq!(ask(&away, &token, "GET", "/blobs").status, 200);
    away.server.terminate();
    run(&first, &["revoke", &token]);
    first.server.kill();
    first.restart();
    away.restart();
    eventually("it hears of it", || ask(&away, &token, "GET", "/blobs").status == 401);
    away.server.terminate();
    first.server.kill();
    away.restart();
    assert!(ask(&away, &token, "GET", "/blobs").problem(401).contains("revoked"));
}

#[test]
fn a_stream_ends_with_its_token() {
    let [node] = network(&[]);
    let token = token(&node, &[]);
    let streams = ["/events", "/messages/stream"].map(|path| {
        let request = ureq::get(node.url(path)).header("authorization", format!("Bearer {token}"));
        let answer = request.config().timeout_global(Some(gossip_cdn_cluster::PATIENCE)).build().call().unwrap();
        BufReader::new(answer.into_body().into_reader())
    });
    let happen = || (node.upload("a.txt", b"a"), run(&node, &["say", "news", "--wait"]));
    happen();
    let streams = streams.map(|mut stream| {
        assert!(stream.by_ref().lines().any(|line| line.unwrap().starts_with("data: {")));
        stream
    });
    run(&node, &["revoke", &token]);
    let (blob, _) = happen();
    for stream in streams {
        let rest = std::io::read_to_string(stream).unwrap();
        assert!(
            rest.contains("expired or was revoked") && !rest.contains("news") && !rest.contains(blob.trim_start_matches("/blobs/")),
            "{rest}"
        );
    }
}

#[test]
fn a_token_uploads_as_many_bytes_as_it_says_in_any_form_and_at_all_nodes_together() {
    let [mut first, second] = network(&[]);
    let token = token(&first, &["--bytes", "55"]);
    let form = |node: &Node| curl(&["--oauth2-bearer", &token, "-F", "file=0123456789;filename=a.txt", &node.url("/blobs")]);
    assert!(form(&first).starts_with("http"));
    assert_eq!(ask(&first, &token, "POST", "/messages").status, 202);
    let statuses = std::thread::scope(|scope| {
        [(); 8].map(|()| scope.spawn(|| ask(&first, &token, "PUT", "/a.txt").status)).map(|upload| upload.join().unwrap())
    });
    assert_eq!(statuses.iter().filter(|status| **status == 201).count(), 3, "{statuses:?}");
    first.server.kill();
    first.restart();
    eventually("the other node knows", || second.as_admin("GET", "/tokens").json()["tokens"][0]["used"] == 50);
    let chunked = curl(&["--oauth2-bearer", &token, "-H", "Transfer-Encoding: chunked", "-d", "123456", &second.url("/blobs")]);
    for said in
        [ask(&first, &token, "PUT", "/a.txt").problem(403), ask(&second, &token, "POST", "/messages").problem(403), form(&second), chunked]
    {
        assert!(said.contains("remaining quota of 5 bytes"), "{said}");
    }
    assert_eq!(first.status()["blobs"], 4);
}

#[test]
fn an_expulsion_ends_all_key_pairs_and_what_that_node_has_signed() {
    let [founder, kept, out] = network(&["--private"]);
    let upload = |pair: &str| curl(&["-u", pair, "-d", "hello", &kept.url("/blobs")]);
    let old = pair(&founder);
    eventually("another node takes the pair", || upload(&old).starts_with("http"));
    assert!(upload(&format!("{old}x")).contains("access key or its secret is wrong"));
    assert!(!kept.as_admin("GET", "/tokens").text().contains(old.split_once(':').unwrap().1));
    let (of_founder, of_out, link) = (token(&founder, &[]), token(&out, &[]), share(&out, &out.upload("a.txt", b"a"), &[]));
    assert_eq!(ask(&kept, &of_out, "GET", "/blobs").status, 200);
    run(&founder, &["expel", out.id()]);
    eventually("the pair has ended", || upload(&old).contains("stored its secret was expelled"));
    assert!(ask(&kept, &of_out, "GET", "/blobs").problem(401).contains("expelled"));
    assert!(kept.get_with(&link, &[ELSEWHERE]).problem(403).contains("expelled"));
    assert_eq!(ask(&kept, &of_founder, "GET", "/blobs").status, 200);
    let new = pair(&founder);
    eventually("a new pair works", || upload(&new).starts_with("http"));
    run(&kept, &["revoke", new.split_once(':').unwrap().0]);
    assert!(upload(&new).contains("revoked"));
}

#[test]
fn a_shared_link_opens_one_blob_without_an_account_at_any_node_and_ends_when_it_says() {
    let [first, second] = network(&["--private"]);
    let bytes = noise(100_000, 1);
    let (blob, other) = (first.upload("a.bin", &bytes), first.upload("a.bin", b"other"));
    eventually("the blob has spread", || second.get(&blob).body == bytes);
    let open = |path: &str| second.get_with(path, &[ELSEWHERE]);
    let token = token(&first, &["--may", "read"]);
    let link = share(&first, &blob, &["--for", "7d", "--token", &token]);
    run(&first, &["revoke", &token]);
    eventually("the token has ended", || ask(&second, &token, "GET", &blob).status == 401);
    let pinned = open(&format!("{link}&version={}", open(&link).header("version")));
    assert_eq!((pinned.body == bytes, pinned.header("cache-control")), (true, "private, no-cache"));
    for changed in [link.replace(&blob, &other), link.replace("until=", "until=1"), link.replace("&sig", "&")] {
        assert!(open(&changed).problem(403).contains("not valid"));
    }
    for closed in [blob.clone(), blob.replace("blobs", "%62lobs"), link.replace("a.bin", "holders")] {
        open(&closed).problem(401);
    }
    second.put_with(&link, &[ELSEWHERE], b"x").problem(401);

    let short = first.post_with(&format!("/shares?blob={}&seconds=2", blob.trim_start_matches("/blobs/")), &[], b"").json();
    let (link, until) = (short["url"].as_str().unwrap().strip_prefix(&first.server.url).unwrap(), short["until"].as_str().unwrap());
    let end = humantime::parse_rfc3339(until).unwrap();
    eventually("it ends", || {
        let (before, opens, after) = (SystemTime::now(), open(link).status == 200, SystemTime::now());
        assert!(if opens { before < end } else { after >= end });
        !opens
    });
    assert!(open(link).problem(403).contains(&format!("expired at {until}")));
}

#[test]
fn neither_the_page_nor_a_link_tells_a_stranger_of_other_blobs_or_where_members_are() {
    let [node, member] = network(&[]);
    let (blob, other) = (node.upload("a.txt", b"a"), node.upload("b.txt", b"b"));
    eventually("the member holds it", || node.get(&format!("{blob}/holders")).text().contains(&member.server.url));
    node.get_with(&format!("{blob}/holders"), &[ELSEWHERE]).problem(401);
    for path in ["/", "/versions", "/qr", "/%68olders"].map(|end| format!("{blob}{end}")).into_iter().chain(["/".to_owned()]) {
        let text = node.get_with(&path, &[ELSEWHERE]).text();
        assert!(!text.contains(&other) && !text.contains(&member.server.url), "{path}: {text}");
    }
    assert!(node.get("/").text().contains(&other));
}

#[test]
fn open_clients_do_everything_but_administer() {
    let [node] = network(&["--open-clients"]);
    let link = node.put_with("/a.txt", &[ELSEWHERE], b"a").text();
    assert!(node.get_with("/blobs", &[ELSEWHERE]).text().contains("a.txt"));
    assert_eq!(send("DELETE", link.trim(), &[ELSEWHERE], None).status, 204);
    node.get_with("/tokens", &[ELSEWHERE]).problem(401);
    for path in ["/tokens", "/invitations"] {
        node.post_with(path, &[ELSEWHERE], b"").problem(401);
    }
}

#[test]
fn the_write_token_has_all_rights_and_guards_open_clients() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "secret").unwrap();
    let node = Node::start(&["--closed", "--open-clients", "--write-token", file.path().to_str().unwrap()]);
    assert!(node.post_with("/tokens", &[], b"").problem(401).contains("admin right"));
    assert_eq!((node.get("/blobs").status, node.put("/a.txt", b"a").status), (200, 401));
    assert_eq!(ask(&node, &token(&node, &["--token", "secret"]), "PUT", "/a.txt").status, 201);
}

#[test]
fn a_token_by_plain_http_from_a_public_address_needs_a_flag() {
    let [mut node] = network(&[]);
    let bearer = format!("Bearer {}", token(&node, &[]));
    let list = |node: &Node, way| node.get_with("/blobs", &[("authorization", &bearer), ("forwarded", way)]);
    assert_eq!(list(&node, "for=203.0.113.7;proto=https").status, 200);
    assert!(!run(&node, &["doctor"]).contains("plain HTTP"));
    assert_eq!(list(&node, "for=10.0.0.7;proto=http").status, 200);
    assert!(run(&node, &["doctor"]).contains("plain HTTP"));
    assert!(list(&node, "for=203.0.113.7;proto=http").problem(403).contains("--plain-tokens"));
    node.server.kill();
    node.restart_with(&["--plain-tokens"]);
    assert_eq!(list(&node, "for=203.0.113.7;proto=http").status, 200);
}

#[test]
fn an_open_network_says_that_it_has_no_tokens_and_nothing_private() {
    let node = Node::alone();
    let link = node.url(&node.upload("a.txt", b"a"));
    for command in [&["token"][..], &["tokens"], &["revoke", "0123456789abcdef"], &["share", &link]] {
        assert!(failure(&node, command).contains("This network is open"), "{command:?}");
    }
    let folder = tempfile::tempdir().unwrap();
    let start = |flag| {
        refusal(Command::new(node_binary()).args(["node", "--listen", "127.0.0.1:0", "--private", flag, "--data"]).arg(folder.path()))
    };
    assert!(start("--no-bootstrap").contains("--closed") && start("--open-clients").contains("contradict"));
}

#[test]
fn nothing_of_one_owner_holds_at_the_node_of_another() {
    let [founder] = network(&[]);
    let guest = join(&run(&founder, &["invite", "--owner", "ada"]));
    eventually("they have met", || [&founder, &guest].iter().all(|node| node.status()["live_members"] == 2));
    let pair = pair(&founder);
    for (issuer, other) in [(&founder, &guest), (&guest, &founder)] {
        let token = token(issuer, &["--may", "admin"]);
        assert_eq!(ask(issuer, &token, "GET", "/blobs").status, 200);
        assert!(ask(other, &token, "GET", "/blobs").problem(401).contains("another owner"));
        assert!(other.get(&share(issuer, &issuer.upload("a.txt", b"a"), &[])).problem(403).contains("another owner"));
    }
    assert!(curl(&["-u", &pair, &guest.url("/blobs")]).contains("access key or its secret is wrong"));
    run(&founder, &["expel", "ada"]);
    assert!(curl(&["-u", &pair, &founder.url("/blobs")]).contains("a.txt"), "the guest never knew the secret");
}

/// The credentials of a node that the test plays, with an invitation of these flags.
fn invited(node: &Node, flags: &[&str], seed: u8) -> Credentials {
    let invitation = run(node, &[&["invite"], flags].concat()).trim().rsplit(' ').next().unwrap().parse().unwrap();
    let key = [seed; 32].into();
    Credentials { node: Enrolment::Invited(invitation).node_credentials(&key), key }
}

/// Shows the claim of a played node. Returns the base URL by which it calls.
fn enter(node: &Node, credentials: &Credentials) -> String {
    let (key, address) = (credentials.node.first, "http://127.0.0.1:9".to_owned());
    let claim = Member { id: NodeId::from_public_key(&key.0), address, incarnation: 1, state: MemberState::Alive, key, proof: None };
    let base = Voice::new(credentials.key.to_bytes()).to(node);
    call(&base, "members", &json!({"members": [credentials.sign_claim(claim)], "full": true}));
    base
}

fn call(base: &str, kind: &str, body: &Value) -> Value {
    let message = json!({"v": 2, "c": "gossip-cdn", "i": 1, "b": body}).to_string();
    let answer = send("POST", &format!("{base}/gossip/{kind}"), &[("content-type", "application/json")], Some(message.as_bytes()));
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.json()["b"].take()
}

#[test]
fn the_node_of_another_owner_reads_the_status_and_neither_reads_nor_changes_the_ledger() {
    let [node] = network(&[]);
    let (own, guest) = (enter(&node, &invited(&node, &[], 1)), enter(&node, &invited(&node, &["--owner", "ada"], 2)));
    let has_fingerprint = |base| call(base, "exchange", &json!({"r": node.root(), "m": 0})).get("g").is_some();
    assert!(!has_fingerprint(&own), "an empty ledger costs nothing");
    pair(&node);
    assert!(has_fingerprint(&own) && !has_fingerprint(&guest));
    let nothing = json!({"entries": []});
    let mut ledger = call(&own, "grants", &nothing);
    ledger["entries"][0]["revoked"] = json!(true);
    assert!(call(&guest, "grants", &nothing) == nothing && call(&guest, "grants", &ledger) == nothing);
    assert_eq!(node.as_admin("GET", "/tokens").json()["tokens"][0]["state"], "valid");
    let status = |path| send("GET", &format!("{guest}{path}"), &[ELSEWHERE], None).status;
    assert_eq!(["/status", "/blobs", "/members", "/tokens"].map(status), [200, 401, 401, 401]);
}

#[test]
fn a_replaced_key_keeps_its_tokens_and_links_and_signs_no_new_token() {
    let [mut node] = network(&["--private"]);
    let (before, link) = (token(&node, &[]), share(&node, &node.upload("a.txt", b"a"), &[]));
    node.server.kill();
    node.restart_with(&["--private", "--new-key"]);
    let status = |token: &str| ask(&node, token, "GET", "/blobs").status;
    assert_eq!([status(&before), status(&token(&node, &[])), node.get_with(&link, &[ELSEWHERE]).status], [200; 3]);

    let (old, key) = (invited(&node, &[], 1), SecretKey::from([2; 32]));
    let grant = Grant { id: GrantId(1), issuer: NodeId::from_public_key(&old.node.first.0), ..SignedGrant::read(&before).unwrap().grant };
    let unlisted = grant.sign(&old.key).to_string();
    enter(&node, &old);
    assert_eq!(status(&unlisted), 200);
    enter(&node, &Credentials { node: old.node.rotated(&old.key, key.public()).unwrap(), key });
    assert_eq!(status(&unlisted), 401);
}

#[test]
fn no_other_node_issues_a_way_to_the_key_of_the_owner() {
    let [founder, other] = network(&[]);
    let [of_founder, of_other] = [&founder, &other].map(|node| token(node, &["--may", "admin"]));
    for path in ["/key/backup", "/invitations", "/tokens"] {
        assert!(ask(&founder, &of_other, "POST", path).problem(403).contains("token issued by this node"));
        assert!(ask(&founder, &of_founder, "POST", path).status < 300);
    }
    assert_eq!((ask(&founder, &of_other, "PUT", "/a.txt").status, ask(&other, &of_founder, "POST", "/tokens").status), (201, 201));
    let pair = founder.as_admin("POST", "/tokens?may=admin&s3=true").json();
    let pair = ["id", "secret"].map(|field| pair[field].as_str().unwrap()).join(":");
    assert!(curl(&["-u", &pair, "-d", "", &founder.url("/key/backup")]).contains("token issued by this node"));
}
