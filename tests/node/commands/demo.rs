//! Tests the `demo` command, which runs a whole network in one process, and the controls that stop
//! and cut its nodes.

use std::process::{Command, Stdio};

use gossip_cdn_cluster::demo::Demo;
use gossip_cdn_cluster::{
    Node, bootstrap, bootstrap_command, eventually, node_binary, node_command, noise, refusal, send,
};
use serde_json::Value;
use tempfile::TempDir;

/// The blob whose versions the console shows.
const NOTE: &str = "/blobs/11111111-1111-4111-8111-111111111111";

/// One field of each node, as the console has it.
fn of_nodes(demo: &Demo, field: &str) -> Vec<Value> {
    demo.state()["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|node| node[field].clone())
        .collect()
}

/// Starts a demo, and waits until its three nodes vote.
fn formed_demo(folder: &TempDir, flags: &[&str]) -> Demo {
    let demo = Demo::start(folder.path(), flags);
    eventually("all nodes vote", || {
        (0..3).all(|node| {
            demo.get(node, "/-/status").json()["epoch"]["voters"]
                .as_array()
                .is_some_and(|voters| voters.len() == 3)
        })
    });
    demo
}

fn demo(flags: &[&str]) -> Command {
    let mut command = Command::new(node_binary());
    command
        .arg("demo")
        .args(flags)
        .stdin(Stdio::null())
        .env_remove("RUST_LOG");
    command
}

#[test]
fn an_upload_at_one_node_of_a_demo_is_read_at_the_others_and_a_demo_goes_on_where_it_was() {
    let folder = TempDir::new().unwrap();
    let data = folder.path().join("demo");
    let demo = Demo::start(&data, &[]);
    let mut blobs = Vec::new();
    for (name, bytes) in [
        ("photo.jpg", noise(30_000, 1)),
        ("film.mp4", noise(3 << 20, 2)),
        ("note.txt", b"note".to_vec()),
    ] {
        let answer = demo.put(0, &format!("/{name}"), &bytes);
        assert_eq!(answer.status, 201, "{}", answer.text());
        let path = answer
            .text()
            .trim()
            .strip_prefix(&demo.nodes[0])
            .unwrap()
            .to_owned();
        let first = demo.get(0, &path);
        assert!(first.body == bytes && first.header("content-disposition").contains(name));
        for node in 1..3 {
            eventually("the blob is readable at the others", || {
                demo.get(node, &path).status == 200
            });
            let there = demo.get(node, &path);
            assert!(there.body == bytes, "{name} at {}", demo.nodes[node]);
            for header in ["etag", "content-type", "content-disposition", "version"] {
                assert_eq!(there.header(header), first.header(header), "{header}");
            }
        }
        blobs.push((path, first));
    }
    let page = send("GET", &format!("{}/-/network", demo.bootstrap), &[], None).json();
    assert_eq!(page["nodes"].as_array().unwrap().len(), 3, "{page}");
    let ids = of_nodes(&demo, "id");
    let first = demo.nodes[0].clone();
    let hints = demo.interrupt();
    let curl = format!("curl -T - {first}/hello.txt");
    let variables = format!("AWS_ENDPOINT_URL={first} ");
    let places = [
        "console",
        &curl,
        &variables,
        "aws --endpoint-url $AWS_ENDPOINT_URL s3",
    ]
    .map(|hint| hints.find(hint).expect(hint));
    assert!(
        places.is_sorted(),
        "the console and curl come first: {hints}"
    );

    let again = Demo::start(&data, &[]);
    assert_eq!(of_nodes(&again, "id"), ids, "the same nodes");
    for (path, first) in &blobs {
        for node in 0..3 {
            let there = again.get(node, path);
            assert_eq!(
                (there.status, there.header("version")),
                (200, first.header("version"))
            );
            assert!(there.body == first.body);
        }
    }
    let answer = again.put(2, "/later.txt", b"later");
    let path = answer
        .text()
        .trim()
        .strip_prefix(&again.nodes[2])
        .unwrap()
        .to_owned();
    eventually("the nodes have found each other again", || {
        (0..2).all(|node| again.get(node, &path).body == b"later")
    });
    again.interrupt();
}

#[test]
fn a_demo_beside_another_one_in_the_same_folder_is_refused() {
    let folder = TempDir::new().unwrap();
    let data = folder.path().join("demo");
    let running = Demo::start(&data, &[]);
    let said = refusal(&mut demo(&[
        "--base-port",
        "0",
        "--data",
        data.to_str().unwrap(),
    ]));
    assert!(said.contains("--data"), "{said}");
    assert_eq!(running.get(0, "/healthz").status, 200);
    running.interrupt();
}

#[test]
fn a_busy_port_is_named_with_the_remedy() {
    let folder = TempDir::new().unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    let data = folder.path().join("data");
    let data = data.to_str().unwrap();

    // The busy port is that of the console, the bootstrap node or the first node. The last two
    // start later, so a neighbour that another test has taken may be named instead.
    let said = refusal(&mut demo(&[
        "--base-port",
        &(address.port() + 1).to_string(),
        "--data",
        data,
    ]));
    assert!(
        said.contains(&address.to_string())
            && said.contains("--base-port")
            && !said.contains("--listen"),
        "{said}"
    );
    for base_port in [address.port(), address.port() - 1] {
        let said = refusal(&mut demo(&[
            "--base-port",
            &base_port.to_string(),
            "--data",
            data,
        ]));
        assert!(
            said.contains("127.0.0.1:")
                && said.contains("--base-port")
                && !said.contains("--listen"),
            "{said}"
        );
    }
    let said = refusal(Command::new(node_binary()).args([
        "node",
        "--listen",
        &address.to_string(),
        "--data",
        data,
    ]));
    assert!(
        said.contains(&address.to_string()) && said.contains("--listen"),
        "{said}"
    );
    let said =
        refusal(bootstrap_command().args(["--listen", &address.to_string(), "--data", data]));
    assert!(
        said.contains(&address.to_string()) && said.contains("--listen"),
        "{said}"
    );
}

#[test]
fn both_sides_of_a_cut_accept_writes_and_agree_after_the_healing() {
    let folder = TempDir::new().unwrap();
    let demo = formed_demo(&folder, &[]);
    eventually("all nodes know each other's names", || {
        let record = demo.put(2, NOTE, b"before").status;
        record < 300
            && (0..3).all(|node| {
                demo.get(node, &format!("{NOTE}/versions"))
                    .text()
                    .contains("node-3")
            })
    });
    let before = demo.get(2, NOTE).header("version").to_owned();
    eventually("all nodes have the first version", || {
        (0..3).all(|node| demo.get(node, NOTE).header("version") == before)
    });

    assert!(demo.control("cut node-3").contains("node-3 is cut off"));
    let loser = demo.put(0, NOTE, b"left").header("version").to_owned();
    assert_eq!(demo.put(2, NOTE, b"right").header("durable-copies"), "1");
    let say = |node: usize, query: &str| {
        send(
            "POST",
            &format!("{}/-/messages{query}", demo.nodes[node]),
            &[],
            Some(b"hello"),
        )
        .status
    };
    assert_eq!(
        [say(2, ""), say(0, "?channel=ordered&timeout=30")],
        [202, 201]
    );
    eventually("the majority declares the node dead", || {
        demo.control("status").matches("node-3 dead").count() == 2
    });
    assert_eq!(
        [0, 1, 2].map(|node| demo.get(node, NOTE).text()),
        ["left", "left", "right"],
        "nothing has crossed the cut"
    );
    assert_eq!(of_nodes(&demo, "messages")[2][0]["status"], "pending");

    demo.control("heal node-3");
    for node in 0..3 {
        let versions = || demo.get(node, &format!("{NOTE}/versions")).json();
        eventually("the node has both versions", || {
            versions()["versions"].as_array().unwrap().len() == 2
        });
        eventually("it explains the winner with names and times", || {
            let reason = versions()["reason"].as_str().unwrap().to_owned();
            reason.contains("node-3 wrote at 20") && reason.contains("and node-1 at 20")
        });
        eventually("it serves both", || {
            demo.get(node, NOTE).text() == "right"
                && demo.get(node, &format!("{NOTE}?version={loser}")).text() == "left"
        });
        eventually("it delivers both messages", || {
            demo.get(node, "/-/messages").json()["messages"]
                .as_array()
                .unwrap()
                .len()
                == 2
        });
    }
}

#[test]
fn nodes_and_the_bootstrap_node_are_stopped_started_and_added_and_a_restart_keeps_them_all() {
    let folder = TempDir::new().unwrap();
    let mut demo = formed_demo(&folder, &[]);
    let is_closed =
        |url: &str| std::net::TcpStream::connect(url.trim_start_matches("http://")).is_err();
    for words in ["stop node-1", "stop node-1", "stop bootstrap"] {
        demo.control(words);
    }
    assert!(is_closed(&demo.nodes[0]) && is_closed(&demo.bootstrap));
    assert_eq!(of_nodes(&demo, "state"), ["stopped", "running", "running"]);
    for (words, remedy) in [
        ("cut node-1", "demo start node-1"),
        ("stop node-9", "node-1 to node-3"),
        ("cut bootstrap", "stopped and started"),
    ] {
        let refused = demo.try_control(words);
        assert!(
            refused.status.code() == Some(1)
                && String::from_utf8_lossy(&refused.stderr).contains(remedy),
            "{refused:?}"
        );
    }
    demo.put(1, NOTE, b"while it was away");
    demo.control("start node-1");
    eventually("the node catches up without a bootstrap node", || {
        demo.get(0, NOTE).text() == "while it was away"
    });

    assert!(
        demo.control("add")
            .contains("until the bootstrap node is started")
    );
    demo.nodes
        .push(of_nodes(&demo, "url")[3].as_str().unwrap().to_owned());
    assert_eq!(demo.get(3, NOTE).status, 404);
    demo.control("start bootstrap");
    eventually("the new node gets the file", || {
        demo.get(3, NOTE).text() == "while it was away"
    });

    let ids = of_nodes(&demo, "id");
    for name in ["node-1", "node-2", "node-3", "node-4"] {
        demo.control(&format!("stop {name}"));
    }
    assert_eq!(
        demo.control("status").matches("stopped").count(),
        4,
        "the console outlives all nodes"
    );
    let console = demo.console.clone();
    demo.interrupt();
    assert!(refusal_of_status(&console).contains("no demo answers"));
    assert_eq!(of_nodes(&Demo::start(folder.path(), &[]), "id"), ids);
}

fn refusal_of_status(console: &str) -> String {
    let output = node_command()
        .args(["demo", "status", "--console", console])
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1));
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn the_controls_take_only_a_bare_post_from_the_console_or_a_program() {
    let folder = TempDir::new().unwrap();
    let demo = formed_demo(&folder, &[]);
    let stop = format!("{}/-/demo/nodes/node-2/stop", demo.console);
    for method in ["GET", "HEAD", "PUT", "PATCH", "DELETE"] {
        assert_eq!(send(method, &stop, &[], None).status, 405, "{method}");
    }
    send(
        "POST",
        &format!("{}/-/demo/nodes?data=elsewhere", demo.console),
        &[],
        None,
    )
    .problem(400);
    send(
        "POST",
        &format!("{}/-/demo/nodes", demo.console),
        &[],
        Some(b"{\"listen\": \"0.0.0.0:1\"}"),
    )
    .problem(400);
    for name in ["..%2Fnode-1", "127.0.0.1:1", "--help"] {
        for action in ["start", "write"] {
            send(
                "POST",
                &format!("{}/-/demo/nodes/{name}/{action}", demo.console),
                &[],
                None,
            )
            .problem(404);
        }
    }

    let port = demo.console.rsplit(':').next().unwrap();
    let site = demo.nodes[0].replace("127.0.0.1", "www.localhost");
    for origin in ["https://foreign.example", "null", &demo.nodes[0], &site] {
        send(
            "POST",
            &stop,
            &[("origin", origin), ("sec-fetch-site", "same-site")],
            None,
        )
        .problem(403);
    }
    for name in ["rebound.example", "www.localhost"] {
        let host = format!("{name}:{port}");
        let headers = [
            ("host", host.as_str()),
            ("origin", &format!("http://{host}")),
            ("sec-fetch-site", "same-origin"),
        ];
        send("POST", &stop, &headers, None).problem(403);
        send("GET", &format!("{}/-/demo", demo.console), &headers, None).problem(403);
    }

    // A site whose origin is the console makes a visitor's request look like one of a program on
    // this machine.
    let mut create = node_command();
    create.args([
        "site",
        "create",
        "www",
        "--domain",
        "www.localhost",
        "--origin",
        &demo.console,
        "--preset",
        "mirror",
        "--node",
        &demo.nodes[0],
    ]);
    let created = create.output().unwrap();
    assert!(created.status.success(), "{created:?}");
    for (method, path) in [("GET", "/-/demo"), ("POST", "/-/demo/nodes/node-2/stop")] {
        let answer = send(
            method,
            &format!("{}{path}", demo.nodes[0]),
            &[("host", site.trim_start_matches("http://"))],
            None,
        );
        assert!(answer.status >= 400, "{method}: {}", answer.text());
    }
    assert_eq!(of_nodes(&demo, "state"), ["running"; 3]);

    assert_eq!(
        send("POST", &stop, &[("origin", &demo.console)], None).status,
        200
    );
    assert_eq!(of_nodes(&demo, "state"), ["running", "stopped", "running"]);
}

#[test]
fn no_node_has_the_controls_and_only_those_of_a_demo_link_to_them() {
    let folder = TempDir::new().unwrap();
    let demo = Demo::start(folder.path(), &["--nodes", "1"]);
    let node = Node::alone();
    let (bootstrap, _folder) = bootstrap();
    for url in [
        &node.server.url,
        &bootstrap.url,
        &demo.nodes[0],
        &demo.bootstrap,
    ] {
        for (method, path) in [
            ("GET", "/-/demo"),
            ("POST", "/-/demo/nodes"),
            ("POST", "/-/demo/nodes/node-1/stop"),
            ("GET", "/-/assets/demo/demo.js"),
        ] {
            send(method, &format!("{url}{path}"), &[], None).problem(404);
        }
    }
    assert!(demo.get(0, "/").text().contains(&demo.console));
    assert!(!node.get("/").text().contains("data-demo"));
}
