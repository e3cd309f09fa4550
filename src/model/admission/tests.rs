//! Tests of invitations, admission, key rotation and expulsion.

use super::*;
use crate::fixture::{NETWORK, node, payload, write};
use crate::ids::{BlobId, Sha256Digest};
use crate::member::MemberState;
use crate::record::Record;
use crate::version::{Content, Payload, Version};

fn founder() -> OwnerKey {
    OwnerKey::of_founder([1; 32], NETWORK)
}

fn network() -> Network {
    invitation(1).network
}

fn another_network() -> Network {
    Network {
        id: NetworkId::new(1, [1; 32]),
        ..network()
    }
}

fn entrances() -> Vec<Entrance> {
    vec![
        Entrance::new(node(1), "http://10.0.0.1:7701".into()),
        Entrance::new(node(2), "http://[::1]:1".into()),
    ]
}

fn invitation(nodes: u32) -> Invitation {
    founder().invite([2; 32], WallTime(1000), nodes, entrances())
}

fn ada() -> Guest {
    Guest {
        id: OwnerId(7),
        name: "ada".into(),
    }
}

fn for_ada() -> Invitation {
    founder()
        .invite_guest([3; 32], WallTime(1000), ada(), entrances())
        .unwrap()
}

fn key_of_ada() -> OwnerKey {
    joined(20, &for_ada()).node.owner_key().unwrap()
}

fn joined(n: u8, invitation: &Invitation) -> Credentials {
    let key = SecretKey::from([n; 32]);
    Credentials {
        node: Enrolment::Invited(invitation.clone())
            .node_credentials(&key)
            .unwrap(),
        key,
        name: None,
    }
}

fn configured(secret: &OwnerKey, old_secret: Option<&OwnerKey>) -> Enrolment {
    let plan = Some(founding::Plan {
        network: NETWORK,
        voters: vec![],
    });
    Enrolment::Configured(Box::new(Configured {
        secret: secret.secret(),
        old_secret: old_secret.map(OwnerKey::secret),
        plan,
        entrances: vec![],
    }))
}

/// A node that has the secret of that owner.
fn with_secret(n: u8, owner: &OwnerKey) -> Credentials {
    let key = SecretKey::from([n; 32]);
    Credentials {
        node: configured(owner, None).node_credentials(&key).unwrap(),
        key,
        name: None,
    }
}

/// The node `old`, after it has replaced its key with the key `n`.
fn rotated(old: &Credentials, n: u8) -> Credentials {
    let key = SecretKey::from([n; 32]);
    Credentials {
        node: old.node.rotated(&old.key, key.public()).unwrap(),
        key,
        name: None,
    }
}

fn claim(of: &Credentials) -> Member {
    let key = of.node.first;
    let address = "http://a:1".into();
    of.sign_claim(Member {
        id: NodeId::from_public_key(&key.0),
        address,
        incarnation: 1,
        state: MemberState::Alive,
        key,
        proof: None,
    })
}

fn member(n: u8, invitation: &Invitation) -> Member {
    claim(&joined(n, invitation))
}

fn joins(invitation: &Invitation, now: u64, known: &[Member]) -> Result<(), NotAdmitted> {
    let known: Vec<&Proof> = known
        .iter()
        .filter_map(|member| member.proof.as_deref())
        .collect();
    joined(99, invitation)
        .node
        .admission
        .joins(WallTime(now), &known)
}

#[test]
fn every_kind_of_invitation_is_read_back_from_its_text_and_admits_the_node_that_accepts_it() {
    assert!(invitation(1).to_string().len() < 275);
    let of_ada = key_of_ada().invite([4; 32], WallTime(5), 1, entrances());
    let kinds = [invitation(1), for_ada(), of_ada];
    for (made, (owner, has_key)) in kinds.into_iter().zip([(0, false), (7, true), (7, false)]) {
        assert_eq!(format!(" {made}\n").parse(), Ok(made.clone()));
        let NodeCredentials {
            admission, first, ..
        } = joined(9, &made).node;
        assert!(admission.admits(network(), [first].into_iter()));
        assert!(
            !admission.admits(network(), [PublicKey([8; 32])].into_iter()),
            "another node"
        );
        for other in [
            Network {
                key: SecretKey::from([9; 32]).public(),
                ..network()
            },
            another_network(),
        ] {
            assert!(!admission.admits(other, [first].into_iter()), "{other:?}");
        }
        assert_eq!(
            (
                admission.owner(),
                joined(9, &made).node.owner_key().is_some()
            ),
            (OwnerId(owner), has_key)
        );
    }
}

#[test]
fn a_node_with_its_owners_key_takes_the_entrances_of_an_invitation() {
    let key = SecretKey::from([9; 32]);
    let alone = Enrolment::Found(founder()).node_credentials(&key).unwrap();
    let renewed = alone.renewed(&key, Some(&Enrolment::Invited(invitation(1))));
    assert_eq!(
        (renewed.owner_key(), renewed.admission, renewed.entrances),
        (alone.owner_key(), alone.admission, entrances())
    );
}

#[test]
fn nobody_else_can_change_the_relays_of_a_member() {
    let credentials = joined(9, &invitation(1));
    let [one, other] = [1, 2].map(|key| NodeId::from_public_key(&[key; 32]));
    let signed = credentials.sign_claim_with(claim(&credentials), vec![one]);
    assert!(signed.is_proven(network(), None));
    for relays in [vec![], vec![other], vec![one, other]] {
        let mut forged = signed.clone();
        forged.proof.as_mut().unwrap().relays = relays;
        assert!(!forged.is_proven(network(), None) && !forged.is_proven(network(), Some(&signed)));
    }
}

#[test]
fn a_text_that_was_cut_or_changed_anywhere_is_no_invitation() {
    let text = invitation(1).to_string();
    for at in 0..text.len() {
        let other = |(n, letter)| {
            if n != at {
                letter
            } else if letter == 'A' {
                'Q'
            } else {
                'A'
            }
        };
        for broken in [
            text.chars().take(at).collect::<String>(),
            text.char_indices().map(other).collect(),
        ] {
            assert_eq!(
                broken.parse::<Invitation>(),
                Err(InvitationError),
                "{broken}"
            );
        }
    }
}

#[test]
fn an_invitation_is_for_so_many_nodes_and_ends() {
    let two = invitation(2);
    let others = [member(11, &two), claim(&with_secret(12, &founder()))];
    assert_eq!(joins(&two, 1000, &others), Ok(()));
    assert_eq!(joins(&two, 1001, &others), Err(NotAdmitted::Ended));
    assert_eq!(
        joins(&two, 0, &[member(11, &two), member(12, &two)]),
        Err(NotAdmitted::Used)
    );
    assert_eq!(
        with_secret(99, &founder())
            .node
            .admission
            .joins(WallTime(u64::MAX), &[others[1].proof.as_deref().unwrap()]),
        Ok(())
    );
}

#[test]
fn a_guest_comes_once_and_in_time_and_then_brings_its_own_nodes_but_no_guests() {
    let first = [member(20, &for_ada())];
    assert_eq!(joins(&for_ada(), 1000, &[]), Ok(()));
    assert_eq!(joins(&for_ada(), 1001, &[]), Err(NotAdmitted::Ended));
    assert_eq!(joins(&for_ada(), 0, &first), Err(NotAdmitted::Used));
    assert_eq!(
        joins(
            &key_of_ada().invite([4; 32], WallTime(9000), 1, entrances()),
            5000,
            &first
        ),
        Ok(())
    );
    assert_eq!(
        key_of_ada().invite_guest([5; 32], WallTime(9000), ada(), entrances()),
        None
    );
}

#[test]
fn an_owner_expels_its_own_nodes_and_the_founder_everybody() {
    let ours = member(11, &invitation(9));
    let hers = member(20, &for_ada());
    let out = |by: OwnerKey, member: &Member, scope| member.expelled(by.expel(member, scope));
    let holds = |by, member, scope| out(by, member, scope).is_proven(network(), Some(member));
    assert!(
        holds(founder(), &ours, Scope::Node)
            && holds(founder(), &hers, Scope::Node)
            && holds(founder(), &hers, Scope::Owner)
    );
    assert!(holds(key_of_ada(), &hers, Scope::Node));
    assert!(
        !holds(key_of_ada(), &ours, Scope::Node)
            && !holds(key_of_ada(), &hers, Scope::Owner)
            && !holds(founder(), &ours, Scope::Owner)
    );
    assert!(
        !ours
            .expelled(founder().expel(&hers, Scope::Node))
            .is_proven(network(), None),
        "it was for another node"
    );
    let gone = out(founder(), &ours, Scope::Node);
    assert_eq!(
        serde_json::from_str::<Member>(&serde_json::to_string(&gone).unwrap()).unwrap(),
        gone
    );
    assert_eq!(joins(&invitation(9), 0, &[gone]), Err(NotAdmitted::Ended));
    assert_eq!(
        with_secret(99, &key_of_ada()).node.admission.joins(
            WallTime(0),
            &[&out(founder(), &hers, Scope::Owner).proof.unwrap()]
        ),
        Err(NotAdmitted::Expelled)
    );
}

#[test]
fn only_a_node_itself_says_where_it_is_in_which_incarnation_and_whose() {
    let real = member(20, &for_ada());
    let changes: [fn(&mut Member); 6] = [
        |claim| claim.proof.as_mut().unwrap().name = Some("other".into()),
        |claim| claim.incarnation += 1,
        |claim| claim.address.push('0'),
        |claim| claim.proof = None,
        |claim| claim.proof.as_mut().unwrap().admission = joined(20, &invitation(1)).node.admission,
        |claim| {
            claim
                .proof
                .as_mut()
                .unwrap()
                .admission
                .charter
                .as_mut()
                .unwrap()
                .guest
                .id = OwnerId::FOUNDER
        },
    ];
    assert!(real.is_proven(network(), None));
    for change in changes {
        let mut forged = real.clone();
        change(&mut forged);
        assert!(
            !forged.is_proven(network(), None) && !forged.is_proven(network(), Some(&real)),
            "{forged:?}"
        );
    }
    assert!(
        !member(20, &invitation(1)).is_proven(network(), Some(&real)),
        "a node keeps its owner"
    );
}

#[test]
fn a_new_key_keeps_the_id_and_the_old_one_signs_no_more_claims() {
    let old = joined(11, &invitation(1));
    let key = SecretKey::from([12; 32]);
    let new = Credentials {
        node: old.node.rotated(&old.key, key.public()).unwrap(),
        key,
        name: None,
    };
    assert_eq!(
        new.node
            .renewed(&new.key, Some(&Enrolment::Invited(invitation(1)))),
        new.node
    );
    assert!(claim(&new).id == claim(&old).id && claim(&new).overrides(&claim(&old)));
    assert!(
        claim(&new).is_proven(network(), Some(&claim(&old)))
            && !claim(&old).is_proven(network(), Some(&claim(&new)))
    );
    let usurper = Credentials {
        node: old.node.rotated(&new.key, new.key.public()).unwrap(),
        key: new.key,
        name: None,
    };
    assert!(!claim(&usurper).is_proven(network(), None));
}

#[test]
fn the_signature_of_a_version_covers_all_of_it_and_its_guid() {
    let writer = joined(11, &invitation(1));
    let blob = BlobId::random(OwnerId::FOUNDER, [1; 16]);
    let member = claim(&writer);
    let mut real = write(&Record::default(), member.id, 5, payload(1));
    assert!(!member.has_written(network(), blob, &real));
    writer.sign_version(blob, &mut real);
    assert!(member.has_written(network(), blob, &real));
    assert!(!member.has_written(network(), BlobId::random(OwnerId::FOUNDER, [2; 16]), &real));
    let other_digest = Payload {
        sha256: Some(Sha256Digest([0; 32])),
        ..real.content.payload().unwrap().clone()
    };
    for content in [
        Content::Tombstone,
        payload(2),
        Content::Payload(other_digest),
    ] {
        assert!(!member.has_written(
            network(),
            blob,
            &Version {
                content,
                ..real.clone()
            }
        ));
    }
}

#[test]
fn an_invitation_that_was_used_too_often_is_noticed() {
    for (invitation, found) in [(invitation(1), 2), (invitation(2), 0), (for_ada(), 2)] {
        assert_eq!(
            overbooked([member(11, &invitation), member(12, &invitation)].iter()).len(),
            found
        );
    }
    assert!(overbooked([11, 12].map(|n| claim(&with_secret(n, &founder()))).iter()).is_empty());
}

#[test]
fn a_node_that_came_second_with_the_invitation_of_a_guest_takes_one_of_that_guest() {
    let entry = Enrolment::Invited(key_of_ada().invite([4; 32], WallTime(5), 1, entrances()));
    let [first, second] = [20, 21].map(|n| joined(n, &for_ada()));
    let mut expected = entry.node_credentials(&second.key).unwrap();
    // It may have encrypted files with the key that it had made.
    expected.secrets.data_keys = second.node.secrets.data_keys.clone();
    assert_eq!(second.node.renewed(&second.key, Some(&entry)), expected);
    assert_eq!(
        first.node.renewed(&first.key, Some(&entry)),
        first.node,
        "it keeps its owner's key"
    );
}

#[test]
fn a_secret_is_read_back_from_its_text_unless_that_was_cut_or_changed() {
    for owner in [founder(), key_of_ada()] {
        let text = owner.secret().reveal();
        assert_eq!(format!(" {text}\n").parse(), Ok(owner.secret()));
        assert!(claim(&with_secret(9, &owner)).is_proven(network(), None));
        assert!(!format!("{:?}", owner.secret()).contains(text.get(12..40).unwrap()));
        for at in 0..text.len() {
            let (before, rest) = text.split_at(at);
            let other = if rest.starts_with('0') { "1" } else { "0" };
            for broken in [
                before.to_owned(),
                [before, other, rest.split_at(1).1].concat(),
            ] {
                assert_eq!(
                    broken.parse::<NetworkSecret>(),
                    Err(SecretError),
                    "{broken}"
                );
            }
        }
    }
    assert_eq!(
        "correct horse battery staple".parse::<NetworkSecret>(),
        Err(SecretError)
    );
}

#[test]
fn under_a_new_secret_a_node_keeps_its_id_and_its_stolen_key_counts_no_more() {
    let new_owner = OwnerKey::of_founder([5; 32], NETWORK);
    let stolen = with_secret(11, &founder());
    let entry = configured(&new_owner, Some(&founder()));
    let mut node = rotated(&stolen, 12);
    assert!(node.node.are_exposed_by(&entry));
    node.node = node.node.renewed(&node.key, Some(&entry));
    assert_eq!(
        node.node.renewed(&node.key, Some(&entry)),
        node.node,
        "a restart changes nothing"
    );
    let renewed = claim(&node);
    let new_network = node.node.network;
    assert!(renewed.id == claim(&stolen).id && renewed.is_proven(new_network, None));
    assert!(
        renewed
            .clone()
            .facing(network())
            .is_proven(network(), Some(&claim(&stolen))),
        "nodes with the old secret follow"
    );
    assert_eq!(
        renewed.clone().facing(network()).facing(new_network),
        renewed
    );
    assert_eq!(Vec::from_iter(renewed.admitted_keys()), [node.key.public()]);

    // The thief has the old key, and can read the new admission in any list of members.
    for mut thief in [stolen.clone(), rotated(&stolen, 13)] {
        thief.node.network = new_network;
        thief.node.admission = node.node.admission.clone();
        assert!(!claim(&thief).is_proven(new_network, None));
    }
    assert_eq!(
        node.node
            .renewed(&node.key, Some(&configured(&new_owner, None)))
            .former,
        None
    );
}

#[test]
fn a_node_that_is_not_hidden_has_the_place_of_any_earlier_one_at_its_address() {
    let at_one_address = |seed, relays| {
        let credentials = with_secret(seed, &founder());
        credentials.sign_claim_with(
            Member {
                address: "http://a:1".into(),
                ..claim(&credentials)
            },
            relays,
        )
    };
    let relays = vec![claim(&with_secret(3, &founder())).id];
    let direct = at_one_address(1, Vec::new());
    let hidden = at_one_address(2, relays);
    assert!(
        direct.has_place_of(&hidden)
            && !hidden.has_place_of(&direct)
            && !direct.has_place_of(&direct)
    );
}

#[test]
fn a_new_invitation_under_a_new_secret_keeps_the_key_of_a_guest() {
    let new_owner = OwnerKey::of_founder([5; 32], NETWORK);
    let guest = joined(20, &for_ada());
    let entry = Enrolment::Invited(
        new_owner
            .invite_guest([6; 32], WallTime(1000), ada(), entrances())
            .unwrap(),
    );
    let renewed = guest.node.renewed(&guest.key, Some(&entry));
    assert!(renewed.is_admitted() && renewed.network.key == new_owner.secret().network_key());
    let key_of_owner =
        |node: &NodeCredentials| node.admission.charter.as_ref().map(|charter| charter.key);
    assert_eq!(
        (renewed.first, key_of_owner(&renewed)),
        (guest.node.first, key_of_owner(&guest.node))
    );
    assert_ne!(
        renewed.owner_fingerprint(),
        guest.node.owner_fingerprint(),
        "her access keys end"
    );
    assert!(
        !guest.node.fit(&configured(&new_owner, None)),
        "a node keeps its owner"
    );
}
