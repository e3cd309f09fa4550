use proptest::prelude::*;

use super::*;
use crate::bucket::BucketConfig;
use crate::bucket::access::PublicAccessBlock;
use crate::object::Acl;

fn statement(effect: &str, action: &str, path: &str) -> Value {
    json!({ "Effect": effect, "Action": action, "Resource": format!("arn:aws:s3:::{path}") })
}

fn with(mut statement: Value, name: &str, value: Value) -> Value {
    statement[name] = value;
    statement
}

fn of_key(statements: &[Value]) -> Policy {
    Policy::of_key(&json!({ "Statement": statements }).to_string()).unwrap()
}

fn for_everybody(statements: &[Value]) -> Policy {
    let statements = statements.iter().cloned();
    let statements = Vec::from_iter(statements.map(|it| with(it, "Principal", json!("*"))));
    Policy::of_bucket("box", &json!({ "Statement": statements }).to_string()).unwrap()
}

fn holder<'a>(name: &str, policy: &'a Policy) -> Requester<'a> {
    Requester {
        name: Some(name.to_owned()),
        policies: vec![("own", policy)],
        ..Requester::default()
    }
}

fn verdict(requester: &Requester<'_>, action: Action, target: Target<'_>) -> Truth {
    let query = Query {
        action,
        target,
        bucket: &BucketConfig::default(),
        acl: None,
        circumstances: None,
    };
    decide(&query, requester).allowed
}

#[test]
fn what_cannot_be_enforced_is_refused_with_its_statement() {
    let deny = || statement("Deny", "s3:GetObject", "box/*");
    let condition = |condition| with(deny(), "Condition", condition);
    let cases = [
        (statement("deny", "s3:GetObject", "box/*"), "Effect"),
        (statement("Deny", "s3:GetObjekt", "box/*"), "s3:GetObjekt"),
        (statement("Deny", "GetObject", "box/*"), "GetObject"),
        (statement("Deny", "s3:*", "box/${aws:userid}"), "aws:userid"),
        (with(deny(), "Resource", json!("box/*")), "arn:aws:s3"),
        (with(deny(), "Resource", json!([])), "list of texts"),
        (with(deny(), "NotAction", json!("s3:*")), "both"),
        (with(deny(), "NotPrincipal", json!("*")), "NotPrincipal"),
        (with(deny(), "Principal", json!("*")), "Principal"),
        (with(deny(), "Conditions", json!({})), "Conditions"),
        (
            condition(json!({"Null": {"s3:RequestObjectTag/a": true}})),
            "RequestObjectTag",
        ),
        (
            condition(json!({"DateLessThan": {"s3:prefix": "a"}})),
            "DateLessThan",
        ),
        (
            condition(json!({"StringEquals": {"aws:SourceIp": "10.0.0.0/8"}})),
            "does not fit",
        ),
        (
            condition(json!({"IpAddress": {"aws:SourceIp": "10.0.0/8"}})),
            "10.0.0/8",
        ),
        (
            condition(json!({"Bool": {"aws:SecureTransport": "no"}})),
            "true or false",
        ),
    ];
    for (wrong, word) in cases {
        let why = Policy::of_key(&json!({ "Statement": [deny(), wrong] }).to_string()).unwrap_err();
        assert!(
            why.starts_with("statement 2: ") && why.contains(word),
            "{why}"
        );
    }
    let repeated = r#"{"Statement": {"Effect": "Deny", "Effect": "Allow"}}"#;
    assert!(Policy::of_key(repeated).unwrap_err().contains("twice"));
}

#[test]
fn an_action_that_only_other_servers_have_matches_nothing() {
    let policy = of_key(&[
        statement("Allow", "s3:PutBucketWebsite", "*"),
        json!({ "Effect": "Allow", "Action": ["admin:*", "kms:Status"] }),
    ]);
    assert!(policy.statements().iter().all(|it| it.actions.is_empty()));
}

#[test]
fn only_a_name_with_gossip_allows_its_actions_but_any_wildcard_denies_them() {
    let everywhere =
        |name: &str, action: &str| json!({ "Effect": "Allow", name: action, "Resource": "*" });
    let administers = |statements: &[Value]| {
        verdict(
            &holder("ann", &of_key(statements)),
            Action::Admin,
            Target::Node,
        ) == Truth::Yes
    };
    for wide in ["*", "*:*", "g*", "s3:*"] {
        assert!(!administers(&[everywhere("Action", wide)]), "{wide}");
    }
    assert!(!administers(&[everywhere("NotAction", "s3:GetObject")]));
    assert!(!administers(&[statement("Allow", "gossip:Admin", "*")]));
    assert!(administers(&[everywhere("Action", "gossip:*")]));
    let denial = with(everywhere("Action", "*"), "Effect", json!("Deny"));
    assert!(!administers(&[everywhere("Action", "gossip:*"), denial]));

    let in_bucket = with(
        statement("Allow", "gossip:Admin", "box"),
        "Principal",
        json!("*"),
    );
    assert!(Policy::of_bucket("box", &json!({ "Statement": in_bucket }).to_string()).is_err());
}

#[test]
fn the_value_of_a_variable_is_literal_and_an_unusable_one_only_denies() {
    let homes = of_key(&[statement("Allow", "s3:*", "box/${aws:username}/*")]);
    let holes = of_key(&[
        statement("Allow", "s3:*", "box/*"),
        statement("Deny", "s3:*", "box/${aws:username}/*"),
    ]);
    let reads = |name, policy, key| {
        verdict(
            &holder(name, policy),
            Action::GetObject,
            Target::Object("box", key),
        ) == Truth::Yes
    };
    assert!(reads("ann", &homes, "ann/a") && !reads("ann", &homes, "bob/a"));
    assert!(reads("*", &homes, "*/a") && !reads("*", &homes, "bob/a"));
    assert!(!reads("bob/x", &homes, "bob/x/a") && !reads("", &homes, "/a"));
    assert!(reads("ann", &holes, "bob/a") && !reads("bob/x", &holes, "ann/a"));
}

#[test]
fn a_deny_leaves_a_folder_partly_allowed() {
    let policy = of_key(&[
        statement("Allow", "s3:*", "box/*"),
        statement("Deny", "s3:GetObject", "box/a/secret/*"),
    ]);
    let ann = holder("ann", &policy);
    let of = |prefix| verdict(&ann, Action::GetObject, Target::Folder("box", prefix));
    assert_eq!(
        ["b/", "a/", "a/secret/"].map(of),
        [Truth::Yes, Truth::Maybe, Truth::No]
    );
}

#[test]
fn concurrent_policies_and_a_bucket_made_private_keep_every_deny() {
    let allow = statement("Allow", "s3:GetObject", "box/*");
    let deny = |path| statement("Deny", "s3:*", path);
    let ours = for_everybody(&[allow.clone(), deny("box/a")]);
    let theirs = for_everybody(&[deny("box/b"), allow.clone()]);

    let merged = Policy::stricter(Some(&ours), Some(&theirs)).unwrap();
    assert_eq!(
        Some(&merged),
        Policy::stricter(Some(&theirs), Some(&ours)).as_ref()
    );
    assert!(merged.statements().len() == 2 && !merged.is_public());
    let only_denial = ours.without_public_statements().unwrap();
    assert!(only_denial.has_deny() && !only_denial.is_public());
    assert_eq!(Policy::stricter(None, Some(&ours)), Some(only_denial));
    assert_eq!(for_everybody(&[allow]).without_public_statements(), None);
}

fn statements(effects: &'static [&'static str]) -> impl Strategy<Value = Vec<Value>> {
    let conditions = vec![
        json!({}),
        json!({"NotIpAddress": {"aws:SourceIp": "10.0.0.0/8"}}),
        json!({"StringLike": {"s3:prefix": "a*"}}),
        json!({"StringNotEqualsIfExists": {"aws:username": "ann"}}),
        json!({"Null": {"s3:x-amz-acl": true}}),
    ];
    let one = (
        prop::sample::select(effects),
        prop::sample::select(&["Action", "NotAction"][..]),
        prop::sample::select(&["*", "s3:Get*", "s3:PutObject", "s3:ListBucket"][..]),
        prop::sample::select(&["Resource", "NotResource"][..]),
        prop::sample::select(&["box", "box*", "box/a*", "box/${aws:username}*"][..]),
        prop::sample::select(conditions),
    );
    let one = one.prop_map(|(effect, verb, action, noun, path, condition)| {
        let arn = format!("arn:aws:s3:::{path}");
        json!({ "Effect": effect, verb: action, noun: arn, "Condition": condition })
    });
    prop::collection::vec(one, 0..4)
}

proptest! {
    #[test]
    fn a_deny_a_limit_or_a_public_access_block_never_turns_a_refusal_into_an_answer(
        own in statements(&["Allow", "Allow", "Deny"]),
        shared in statements(&["Allow", "Allow", "Deny"]),
        denials in statements(&["Deny"]),
        limit in statements(&["Allow", "Deny"]),
        acl in prop::sample::select(&[None, Some(Acl::Private), Some(Acl::PublicRead)][..]),
        key in "(a|ann|b|)",
        [has_key, is_known, is_public, ignore_acls, ignore_policy] in any::<[bool; 5]>(),
    ) {
        let own_policy = of_key(&own);
        let denying = of_key(&[own, denials.clone()].concat());
        let limit = of_key(&limit);
        let requester = |policy| if has_key { holder("ann", policy) } else { Requester::default() };
        let limited = Requester { limits: vec![("limit", &limit)], ..requester(&own_policy) };

        let mut bucket = BucketConfig { policy: Some(for_everybody(&shared)), ..Default::default() };
        bucket.set_public("a", is_public);
        let block = PublicAccessBlock { ignore_acls, ignore_policy, ..Default::default() };
        let blocked = BucketConfig { public_access_block: Some(block), ..bucket.clone() };
        let policy = Some(for_everybody(&[shared, denials].concat()));
        let denied = BucketConfig { policy, ..bucket.clone() };

        let known = Circumstances::new([10, 0, 0, 1].into(), false);
        for &action in Action::ALL {
            for target in [Target::Object("box", &key), Target::within(action, "box", Some(&key))] {
                let allowed = |bucket: &BucketConfig, requester: &Requester<'_>| {
                    let circumstances = is_known.then_some(&known);
                    decide(&Query { action, target, bucket, acl, circumstances }, requester).allowed
                };
                let before = allowed(&bucket, &requester(&own_policy));
                prop_assert!(allowed(&bucket, &requester(&denying)) <= before);
                prop_assert!(allowed(&bucket, &limited) <= before);
                prop_assert!(allowed(&blocked, &requester(&own_policy)) <= before);
                prop_assert!(allowed(&denied, &requester(&own_policy)) <= before);
            }
        }
    }
}

#[test]
fn a_request_is_refused_if_its_patterns_take_too_long_to_match() {
    let slow = format!("box/*{}b", "?".repeat(500));
    let policy = of_key(&[
        statement("Allow", "s3:GetObject", "box/*"),
        statement("Deny", "s3:GetObject", &slow),
    ]);
    let read = |length| {
        let key = "a".repeat(length);
        verdict(
            &holder("ada", &policy),
            Action::GetObject,
            Target::Object("box", &key),
        )
    };
    assert_eq!([read(100), read(1000)], [Truth::Yes, Truth::No]);
}

#[test]
fn no_element_of_a_statement_can_be_nested() {
    // A merge puts each statement into a list, which must not make it too deep to parse.
    let foreign = json!({ "Effect": "Deny", "Action": "sts:AssumeRole" });
    assert!(
        !of_key(std::slice::from_ref(&foreign))
            .statements()
            .is_empty()
    );
    for name in [
        "Sid",
        "Effect",
        "Principal",
        "Action",
        "Resource",
        "NotResource",
        "Condition",
    ] {
        let document = json!({ "Statement": with(foreign.clone(), name, json!([["x"]])) });
        assert!(Policy::parse(&document.to_string()).is_err(), "{name}");
    }
}
