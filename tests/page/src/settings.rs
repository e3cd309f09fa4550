//! Tests the forms for the settings of a bucket.

use gossip_cdn_cluster::{Node, ROOT};
use gossip_cdn_protocol::model::bucket::BucketConfig;
use serde_json::{Value, json};

use crate::access::{rules, violations};
use crate::browser::{Browser, Glass};
use crate::keys::sign_in;

const ENTER: &str = "\u{e007}";
const TAB: &str = "\u{e004}";

/// Lists every field of [`BucketConfig`]: those with a form, and the others with the reason. It
/// does not compile if a field is missing. Returns the names of those with a form.
macro_rules! settings_with_a_form {
    ($($field:ident)*; $($other:ident: $reason:literal,)*) => {{
        let BucketConfig { $($field: _,)* $($other: _,)* } = BucketConfig::default();
        vec![$(stringify!($field)),*]
    }};
}

/// Returns a node with the bucket `app`, and a browser that shows its settings.
fn opened(glass: Glass) -> (Node, Browser) {
    let node = Node::locked();
    node.as_admin("PUT", "/-/buckets/app");
    send_json(
        &node,
        "PUT",
        "/-/webhooks/hook",
        &json!({"url": "http://127.0.0.1:9/"}),
    );
    let browser = Browser::through(glass);
    browser.go(&node.url("/#/buckets/app/"));
    sign_in(&browser, ROOT, "");
    browser.press_in_menu("Settings");
    browser.says("main", "Public access block");
    (node, browser)
}

fn send_json(node: &Node, method: &str, path: &str, body: &Value) {
    let headers = [("content-type", "application/json")];
    let answer = node.ask_with(
        ROOT,
        method,
        path,
        &headers,
        Some(body.to_string().as_bytes()),
    );
    assert!(answer.status < 300, "{}", answer.text());
}

fn settings(node: &Node) -> Value {
    node.read("/-/settings/app").json()["settings"].take()
}

fn open(browser: &Browser, form: &str) {
    browser.type_into(&format!("[aria-label='Edit {form}']"), ENTER);
    browser.says("dialog h2", form);
}

/// Types into the last field whose label begins with `label`.
fn fill(browser: &Browser, label: &str, keys: &str) {
    browser.js(
        "document.querySelector('#filled')?.removeAttribute('id'); const labels = \
         [...document.querySelectorAll('dialog label')]; labels.findLast((it) => \
         it.textContent.startsWith(arguments[0])).control.id = 'filled'",
        vec![json!(label)],
    );
    browser.type_into("#filled", keys);
}

fn wait_until_closed(browser: &Browser) {
    browser.eventually("the form closes", "!document.querySelector('dialog')");
}

fn save(browser: &Browser) {
    browser.type_into("dialog form > .row button:last-child", ENTER);
}

/// A form, the keys for its fields, and what must follow.
struct Step {
    form: &'static str,
    /// The button that adds an item to its list, if it has one.
    adds: Option<&'static str>,
    keys: &'static [(&'static str, &'static str)],
    /// A part of the form's own warning, or else empty.
    warning: &'static str,
    /// A part of the list that the node asks about, or else empty.
    consequence: &'static str,
    /// The settings that it changes, as JSON.
    result: &'static str,
}

const PLAIN: Step = Step {
    form: "",
    adds: None,
    keys: &[],
    warning: "",
    consequence: "",
    result: "",
};

const STEPS: &[Step] = &[
    Step {
        form: "Consistency",
        keys: &[("Consistency", "Eventual")],
        warning: "may conflict",
        result: r#"{"is_eventual": true}"#,
        ..PLAIN
    },
    Step {
        form: "Consistency",
        keys: &[("Consistency", "Strong")],
        warning: "is empty",
        result: r#"{"is_eventual": null}"#,
        ..PLAIN
    },
    Step {
        form: "Public access",
        keys: &[
            ("Public folders", "img/"),
            ("Everybody may also", " "),
            ("Whoever may", " "),
        ],
        consequence: "public read access to app/img/",
        result: r#"{"public": ["img/"], "is_listable": true, "allows_public_uploads": true}"#,
        ..PLAIN
    },
    Step {
        form: "Public access",
        keys: &[("Whoever may", " "), ("Accept the ACLs", " ")],
        consequence: "with a private ACL",
        result: r#"{"allows_public_uploads": null, "ignores_acls": true}"#,
        ..PLAIN
    },
    Step {
        form: "Public access block",
        keys: &[("Refuse to make", " ")],
        consequence: "the block on new public files",
        result: r#"{"public_access_block": {"block_acls": true, "ignore_acls": false,
            "block_policy": false, "ignore_policy": false}}"#,
        ..PLAIN
    },
    Step {
        form: "CORS",
        adds: Some("Add a rule"),
        keys: &[("Origins", "https://a.example"), ("PUT", " ")],
        consequence: "scripts at https://a.example",
        result: r#"{"cors": [{"origins": ["https://a.example"], "methods": ["GET", "HEAD", "PUT"],
            "id": null, "headers": null, "exposed": null, "max_age": null}]}"#,
        ..PLAIN
    },
    Step {
        form: "Lifecycle",
        adds: Some("Add a rule"),
        keys: &[
            ("Name", "logs"),
            ("Only names", "log/"),
            ("Delete files after", "9"),
        ],
        consequence: "deletes files after 9 days",
        result: r#"{"lifecycle": [{"id": "logs", "prefix": "log/", "days": 9}]}"#,
        ..PLAIN
    },
    Step {
        form: "Versions",
        keys: &[("Keep versions", "Yes"), ("Days for", "30")],
        warning: "suspend",
        consequence: "earlier versions after 30 days",
        result: r#"{"versioning": "enabled", "lifecycle": [
            {"id": "logs", "prefix": "log/", "days": 9},
            {"id": "keep-versions", "noncurrent_days": 30, "removes_markers": true}]}"#,
        ..PLAIN
    },
    Step {
        form: "Object lock",
        keys: &[
            ("Allow versions", " "),
            ("Default", "Compliance"),
            ("Length", "2"),
            ("Longest", "90"),
        ],
        warning: "not even you",
        result: r#"{"max_retention_days": 90,
            "lock": {"default_retention": {"mode": "COMPLIANCE", "period": {"days": 2}}}}"#,
        ..PLAIN
    },
    Step {
        form: "Trash",
        keys: &[("Period", "off")],
        consequence: "ends the trash of app",
        result: r#"{"trash": "off"}"#,
        ..PLAIN
    },
    Step {
        form: "Quota",
        keys: &[("Most space", "1.5 GiB"), ("Most files", "0")],
        warning: "it is full",
        result: r#"{"max_bytes": 1610612736, "max_objects": 0}"#,
        ..PLAIN
    },
    Step {
        form: "Encryption",
        keys: &[("Encrypt", "Yes")],
        warning: "gossip-cdn secret",
        result: r#"{"encryption": true}"#,
        ..PLAIN
    },
    Step {
        form: "Compression",
        keys: &[("Compress", "No")],
        warning: "more space",
        result: r#"{"is_uncompressed": true}"#,
        ..PLAIN
    },
    Step {
        form: "Events",
        adds: Some("Add a rule"),
        keys: &[("Only names that end", ".jpg")],
        consequence: "to the webhook hook",
        result: r#"{"events": [{"webhook": "hook", "on": ["s3:ObjectCreated:*"],
            "suffix": ".jpg"}]}"#,
        ..PLAIN
    },
    Step {
        form: "Tags",
        adds: Some("Add a tag"),
        keys: &[("Key", "team"), ("Value", "<b>")],
        result: r#"{"tags": {"team": "<b>"}}"#,
        ..PLAIN
    },
];

#[test]
fn every_setting_of_a_bucket_has_a_form_that_shows_its_consequences_first() {
    let mut names = settings_with_a_form!(
        public is_listable allows_public_uploads ignores_acls policy public_access_block cors
        max_bytes max_objects is_eventual versioning lock max_retention_days lifecycle encryption
        is_uncompressed trash events tags;
        site: "It has its own forms, under Sites.",
        transition_minimum: "It has no effect, and is only returned to S3 clients.",
        import: "It is the progress of `gossip-cdn import`, which nobody edits.",
    );
    let (node, browser) = opened(Glass::default());
    let shown = browser.js(
        "return [...new Set([...document.querySelectorAll('[data-settings]')].flatMap((it) => \
         it.dataset.settings.split(' ')))].sort()",
        vec![],
    );
    names.sort_unstable();
    assert_eq!(shown, json!(names));

    for step in STEPS {
        let mut expected = settings(&node);
        open(&browser, step.form);
        if let Some(button) = step.adds {
            browser.press(button);
        }
        for (label, keys) in step.keys {
            fill(&browser, label, keys);
        }
        if !step.warning.is_empty() {
            browser.says("dialog [role=status]", step.warning);
        }
        save(&browser);
        if !step.consequence.is_empty() {
            browser.says("dialog li", step.consequence);
            assert_eq!(settings(&node), expected, "{}", step.form);
            browser.confirm();
        }
        wait_until_closed(&browser);
        let result: Value = serde_json::from_str(step.result).unwrap();
        for (name, value) in result.as_object().unwrap() {
            expected[name] = value.clone();
        }
        assert_eq!(settings(&node), expected, "{}", step.form);
    }
    browser.says("main", "team: <b>");
    assert_eq!(violations(&browser, &rules()), [""; 0]);
}

#[test]
fn a_policy_is_not_saved_if_its_consequences_are_declined() {
    let (node, browser) = opened(Glass::default());
    let policy = json!({"Statement": [{
        "Effect": "Allow", "Principal": "*", "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::app/*",
    }]})
    .to_string();
    open(&browser, "Policy");
    fill(
        &browser,
        "The policy",
        &format!("{policy}{TAB}{TAB}{ENTER}"),
    );
    browser.says("dialog li", "grants");
    browser.type_into("dialog button[value=no]", ENTER);
    browser.says("dialog [role=alert]", "Nothing was changed");
    assert_eq!(settings(&node)["policy"], Value::Null);

    save(&browser);
    browser.confirm();
    browser.says("main", "A policy with 1 statement");
    assert_eq!(settings(&node)["policy"], policy);
    browser.eventually(
        "the focus is back at the form's button",
        "document.activeElement.ariaLabel === 'Edit Policy'",
    );
}

#[test]
fn a_form_keeps_what_it_does_not_show_and_overwrites_no_other_change() {
    let (node, browser) = opened(Glass {
        phone: true,
        dark: true,
        plain: false,
    });
    let mut lifecycle = json!([{
        "id": "odd", "form": "and", "prefix": "", "tags": [["a", " b "]], "larger_than": 1025,
        "date": 4_102_444_800_000_u64, "removes_markers": false,
    }]);
    let mut events =
        json!([{"webhook": "arn:minio:sqs::hook:webhook", "on": ["s3:ObjectCreated:Copy"]}]);
    let changes = json!({
        "lifecycle": {"from": null, "to": lifecycle},
        "events": {"from": null, "to": events},
    });
    send_json(&node, "PATCH", "/-/settings/app", &changes);
    for (form, label, keys) in [
        ("Lifecycle", "Erase earlier", "5"),
        ("Events", "Deletes", " "),
    ] {
        open(&browser, form);
        assert_eq!(violations(&browser, &rules()), [""; 0], "{form}");
        fill(&browser, label, keys);
        save(&browser);
        browser.confirm();
        wait_until_closed(&browser);
    }
    lifecycle[0]["noncurrent_days"] = json!(5);
    events[0]["on"] = json!(["s3:ObjectCreated:Copy", "s3:ObjectRemoved:*"]);
    assert_eq!(settings(&node)["lifecycle"], lifecycle);
    assert_eq!(settings(&node)["events"], events);

    open(&browser, "Quota");
    node.as_admin("PATCH", "/-/buckets/app?max_objects=5");
    fill(&browser, "Most files", &format!("7{ENTER}"));
    browser.says("dialog [role=alert]", "Somebody has changed these settings");
    browser.says("main", "At most 5 files");
    assert_eq!(settings(&node)["max_objects"], 5);
}
