//! Closed networks, whose members are invited.
//!
//! A closed network has a key. Whoever has its secret half can invite nodes and expel them.
//!
//! 1. The secret half of an invitation is in the text that a person copies, and the network's key has signed the public
//!    half. The invited node signs its own key with the invitation. Both signatures together are its [`Admission`].
//! 2. Every claim about a member carries its admission. So all nodes learn who is a member as they learn everything else
//!    about members, also those that are away when it joins.
//! 3. An invitation ends, a membership does not. Only the node that a newcomer speaks to first checks the end of the
//!    invitation and how many nodes it is for. If it is used at two of them at once, both newcomers get in.
//! 4. An expulsion overrides all claims about a node, whenever they were made. It also ends the invitation with which the
//!    node came, so that whoever has the lost machine cannot use the rest of it.
//!
//! All signatures are made with Ed25519, over a text that says what is signed, the network's key and fixed binary fields.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use crate::ids::{PublicKey, text_serde};
use crate::member::{Member, is_base_url};
use crate::signing::SecretKey;
pub use crate::signing::Signature;
use crate::time::WallTime;

/// Most addresses in an invitation.
pub const MAX_ADDRESSES: usize = 5;
/// What the text of an invitation begins with: its format.
pub const FORMAT: &str = "gcdn1";
const INVITED: &[u8] = b"gossip-cdn: this key invites to the network";
const ADMITTED: &[u8] = b"gossip-cdn: this node was invited to the network";
const EXPELLED: &[u8] = b"gossip-cdn: this node is expelled from the network";

/// What the network's key has signed of an invitation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Terms {
    key: PublicKey,
    until: WallTime,
    nodes: u32,
    by_network: Signature,
}

/// Shows that a node was invited to a closed network.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Admission {
    terms: Terms,
    by_invitation: Signature,
}

/// Shows that a node was expelled from a closed network.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Expulsion {
    /// How it had come.
    admission: Admission,
    by_network: Signature,
}

/// What a claim shows of a member's place in a closed network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Proof {
    /// Nothing. That is enough in an open network.
    #[default]
    None,
    /// It was invited.
    Admitted(Box<Admission>),
    /// The network's key has signed that it is expelled.
    Expelled(Box<Expulsion>),
}

/// The secret key of a closed network.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkSecret(pub [u8; 32]);

/// An invitation to a closed network. Its text is what a person copies to the new node.
#[derive(Clone, PartialEq, Eq)]
pub struct Invitation {
    /// The key of the network.
    pub network: PublicKey,
    /// Base URLs of members; at most [`MAX_ADDRESSES`].
    pub addresses: Vec<String>,
    secret: [u8; 32],
    terms: Terms,
}

/// What a member of a closed network keeps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Papers {
    /// The key of the network.
    pub network: PublicKey,
    /// This node's own admission.
    pub admission: Admission,
    /// The secret key of the network, at the node that founded it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<NetworkSecret>,
}

/// How a node comes into a closed network.
#[derive(Debug, Clone)]
pub enum Entry {
    /// It founds the network with this key.
    Found(NetworkSecret),
    /// It was invited.
    Invited(Invitation),
}

/// Why a closed network does not listen to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotAdmitted {
    /// It shows no admission, or one of another network.
    #[error("this network is closed, and the node has no invitation to it: `gossip-cdn invite` makes one")]
    Uninvited,
    /// It comes too late.
    #[error("the invitation has ended: `gossip-cdn invite` makes another one")]
    Ended,
    /// Others came before.
    #[error("the invitation was used already: `gossip-cdn invite` makes another one")]
    Used,
    /// The network's key has signed that it is out.
    #[error("the node was expelled from this network")]
    Expelled,
    /// The network's key has signed that the called node itself is out.
    #[error("the called node was expelled from its network, and answers nobody")]
    Outside,
}

/// A text that is no invitation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is no invitation, or not all of it: copy the whole text that `gossip-cdn invite` prints after --join")]
pub struct BadInvitation;

impl NetworkSecret {
    /// The key by which the network is known.
    pub fn network(&self) -> PublicKey {
        public(&self.0)
    }

    /// Invites that many nodes, which must join before `until`. `secret` comes from a secure random source.
    pub fn invite(&self, secret: [u8; 32], until: WallTime, nodes: u32, addresses: Vec<String>) -> Invitation {
        let (network, key) = (self.network(), public(&secret));
        let by_network = sign(&self.0, &invited(network, key, until, nodes));
        Invitation { network, addresses, secret, terms: Terms { key, until, nodes, by_network } }
    }

    /// Admits a node without an invitation: the first one, or one that has this secret.
    pub fn admit(&self, node: PublicKey) -> Admission {
        let secret = blake3::derive_key("gossip-cdn 2026 invitation for nodes with the secret of their network", &self.0);
        self.invite(secret, WallTime(0), 0, Vec::new()).accept(node)
    }

    /// Expels a node.
    pub fn expel(&self, node: PublicKey) -> Signature {
        sign(&self.0, &[EXPELLED, &self.network().0, &node.0].concat())
    }
}

impl Entry {
    /// The papers of the node with that key.
    pub fn papers(&self, node: PublicKey) -> Papers {
        match self {
            Self::Found(secret) => Papers { network: secret.network(), admission: secret.admit(node), secret: Some(secret.clone()) },
            Self::Invited(invitation) => Papers { network: invitation.network, admission: invitation.accept(node), secret: None },
        }
    }
}

impl Papers {
    /// The papers for the key of this node. Without the network's secret, a new key needs another invitation; until then
    /// the node keeps its old admission, and no other node listens to it.
    pub fn renewed(&self, node: PublicKey, entry: Option<&Entry>) -> Self {
        let is_current = self.admission.admits(self.network, node);
        match (&self.secret, entry) {
            (Some(secret), _) if !is_current => Entry::Found(secret.clone()).papers(node),
            // The old invitation may have ended before the node could use it.
            (None, Some(entry @ Entry::Invited(invitation)))
                if invitation.network == self.network && !(is_current && invitation.terms == self.admission.terms) =>
            {
                entry.papers(node)
            }
            _ => self.clone(),
        }
    }
}

impl fmt::Debug for NetworkSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NetworkSecret")
    }
}

impl Invitation {
    /// Signs the key of the node that was invited.
    pub fn accept(&self, node: PublicKey) -> Admission {
        Admission { terms: self.terms, by_invitation: sign(&self.secret, &admitted(self.network, node)) }
    }

    /// When it ends.
    pub fn until(&self) -> WallTime {
        self.terms.until
    }
}

impl fmt::Debug for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Invitation").field("network", &self.network).finish_non_exhaustive()
    }
}

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The public key of the invitation follows from the secret one.
        let fixed = [&self.network.0[..], &self.secret, &self.terms.to_bytes()[32..]].concat();
        write!(f, "{FORMAT}{}", URL_SAFE_NO_PAD.encode([fixed, self.addresses.join("\n").into_bytes()].concat()))
    }
}

impl FromStr for Invitation {
    type Err = BadInvitation;

    fn from_str(text: &str) -> Result<Self, BadInvitation> {
        let bytes = text.trim().strip_prefix(FORMAT).and_then(|text| URL_SAFE_NO_PAD.decode(text).ok()).ok_or(BadInvitation)?;
        let (network, rest) = bytes.split_first_chunk().ok_or(BadInvitation)?;
        let (secret, rest) = rest.split_first_chunk().ok_or(BadInvitation)?;
        let (terms, addresses) = rest.split_first_chunk::<{ Terms::BYTES - 32 }>().ok_or(BadInvitation)?;
        let (network, key) = (PublicKey(*network), public(secret));
        let terms = Terms::from_bytes(&part(&[&key.0[..], terms].concat(), 0));
        let addresses: Vec<String> = std::str::from_utf8(addresses).map_err(|_| BadInvitation)?.lines().map(str::to_owned).collect();
        let is_whole = terms.are_of(network) && addresses.iter().all(|address| is_base_url(address));
        let is_whole = is_whole && (1..=MAX_ADDRESSES).contains(&addresses.len());
        if is_whole { Ok(Self { network, addresses, secret: *secret, terms }) } else { Err(BadInvitation) }
    }
}

impl Terms {
    const BYTES: usize = 108;

    fn are_of(&self, network: PublicKey) -> bool {
        network.has_signed(&invited(network, self.key, self.until, self.nodes), self.by_network)
    }

    fn to_bytes(self) -> [u8; Self::BYTES] {
        let fields = [&self.key.0[..], &self.until.0.to_be_bytes(), &self.nodes.to_be_bytes(), &self.by_network.0].concat();
        std::array::from_fn(|n| fields[n])
    }

    fn from_bytes(bytes: &[u8; Self::BYTES]) -> Self {
        let (key, until, nodes) = (part(bytes, 0), u64::from_be_bytes(part(bytes, 32)), u32::from_be_bytes(part(bytes, 40)));
        Self { key: PublicKey(key), until: WallTime(until), nodes, by_network: Signature(part(bytes, 44)) }
    }
}

impl Admission {
    const BYTES: usize = Terms::BYTES + 64;

    fn to_bytes(self) -> [u8; Self::BYTES] {
        let fields = [&self.terms.to_bytes()[..], &self.by_invitation.0].concat();
        std::array::from_fn(|n| fields[n])
    }

    fn from_bytes(bytes: &[u8; Self::BYTES]) -> Self {
        Self { terms: Terms::from_bytes(&part(bytes, 0)), by_invitation: Signature(part(bytes, Terms::BYTES)) }
    }

    /// Whether it admits the node with that key to that network.
    pub fn admits(&self, network: PublicKey, node: PublicKey) -> bool {
        self.terms.are_of(network) && self.terms.key.has_signed(&admitted(network, node), self.by_invitation)
    }

    /// Whether a newcomer may join now. `others` are the members that the receiver knows.
    pub fn joins<'a>(&self, now: WallTime, others: impl Iterator<Item = &'a Member>) -> Result<(), NotAdmitted> {
        let Terms { key, until, nodes, .. } = self.terms;
        // A node with the network's secret.
        if nodes == 0 {
            return Ok(());
        }
        let (mut used, mut is_over) = (0, now > until);
        for other in others {
            match &other.proof {
                Proof::Admitted(admission) => used += usize::from(admission.terms.key == key),
                Proof::Expelled(expulsion) => is_over |= expulsion.admission.terms.key == key,
                Proof::None => {}
            }
        }
        if is_over {
            Err(NotAdmitted::Ended)
        } else if used >= nodes as usize {
            Err(NotAdmitted::Used)
        } else {
            Ok(())
        }
    }

    /// The expulsion of the node that this admits, with the signature of [`NetworkSecret::expel`].
    pub fn expelled(self, by_network: Signature) -> Expulsion {
        Expulsion { admission: self, by_network }
    }
}

impl fmt::Display for Admission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&URL_SAFE_NO_PAD.encode(self.to_bytes()))
    }
}

impl FromStr for Admission {
    type Err = BadInvitation;

    fn from_str(text: &str) -> Result<Self, BadInvitation> {
        decoded(text).map(|bytes| Self::from_bytes(&bytes))
    }
}

impl Expulsion {
    const BYTES: usize = Admission::BYTES + 64;
}

impl fmt::Display for Expulsion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&URL_SAFE_NO_PAD.encode([&self.admission.to_bytes()[..], &self.by_network.0].concat()))
    }
}

impl FromStr for Expulsion {
    type Err = BadInvitation;

    fn from_str(text: &str) -> Result<Self, BadInvitation> {
        let bytes: [u8; Self::BYTES] = decoded(text)?;
        Ok(Self { admission: Admission::from_bytes(&part(&bytes, 0)), by_network: Signature(part(&bytes, Admission::BYTES)) })
    }
}

text_serde!(Admission);
text_serde!(Expulsion);

impl Proof {
    /// Whether it shows that the node was expelled.
    pub fn expels(&self) -> bool {
        matches!(self, Self::Expelled(_))
    }

    /// Whether it shows the place of the node with that key in that network.
    pub fn holds(&self, network: PublicKey, node: PublicKey) -> bool {
        match self {
            Self::None => false,
            Self::Admitted(admission) => admission.admits(network, node),
            Self::Expelled(expulsion) => {
                expulsion.admission.admits(network, node)
                    && network.has_signed(&[EXPELLED, &network.0, &node.0].concat(), expulsion.by_network)
            }
        }
    }
}

fn invited(network: PublicKey, key: PublicKey, until: WallTime, nodes: u32) -> Vec<u8> {
    [INVITED, &network.0, &key.0, &until.0.to_be_bytes(), &nodes.to_be_bytes()].concat()
}

fn admitted(network: PublicKey, node: PublicKey) -> Vec<u8> {
    [ADMITTED, &network.0, &node.0].concat()
}

fn public(secret: &[u8; 32]) -> PublicKey {
    SecretKey::from(*secret).public()
}

fn sign(secret: &[u8; 32], said: &[u8]) -> Signature {
    SecretKey::from(*secret).sign(said)
}

fn decoded<const N: usize>(text: &str) -> Result<[u8; N], BadInvitation> {
    URL_SAFE_NO_PAD.decode(text).ok().and_then(|bytes| bytes.try_into().ok()).ok_or(BadInvitation)
}

/// The `N` bytes from `at` on.
fn part<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    std::array::from_fn(|n| bytes[at + n])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;
    use crate::member::MemberState;

    fn network() -> NetworkSecret {
        NetworkSecret([1; 32])
    }

    fn invitation(nodes: u32) -> Invitation {
        network().invite([2; 32], WallTime(1000), nodes, vec!["http://10.0.0.1:7701".into(), "http://[::1]:1".into()])
    }

    fn member(n: u8, admission: Admission) -> Member {
        let key = PublicKey([n; 32]);
        let (id, address, proof) = (NodeId::from_public_key(&key.0), "http://a:1".into(), Proof::Admitted(Box::new(admission)));
        Member { id, address, incarnation: 1, state: MemberState::Alive, key, proof }
    }

    #[test]
    fn an_invitation_is_read_back_from_its_text_and_admits_the_node_that_accepts_it() {
        let read: Invitation = format!(" {}\n", invitation(1)).parse().unwrap();
        assert!(read == invitation(1) && read.to_string().len() < 250, "{read}");
        let (node, network) = (PublicKey([7; 32]), network().network());
        let admission: Admission = read.accept(node).to_string().parse().unwrap();
        assert!(admission.admits(network, node));
        assert!(!admission.admits(network, PublicKey([8; 32])), "another node");
        assert!(!admission.admits(NetworkSecret([9; 32]).network(), node), "another network");
        assert!(!Proof::None.holds(network, node) && Proof::Admitted(Box::new(admission)).holds(network, node));
    }

    #[test]
    fn a_text_that_was_cut_or_changed_is_no_invitation() {
        let text = invitation(1).to_string();
        let changed = |at: usize| text.char_indices().map(|(n, letter)| if n == at { 'A' } else { letter }).collect::<String>();
        for broken in
            [String::new(), "gcdn1".into(), text.chars().take(150).collect(), changed(30), changed(60), changed(100), changed(180)]
        {
            assert_eq!(broken.parse::<Invitation>(), Err(BadInvitation), "{broken}");
        }
    }

    #[test]
    fn an_invitation_is_for_so_many_nodes_and_ends() {
        let (accept, joined) = (|n| invitation(2).accept(PublicKey([n; 32])), |n| member(n, invitation(2).accept(PublicKey([n; 32]))));
        let others = [joined(1), member(9, network().admit(PublicKey([9; 32])))];
        assert_eq!(accept(3).joins(WallTime(1000), others.iter()), Ok(()));
        assert_eq!(accept(3).joins(WallTime(1001), others.iter()), Err(NotAdmitted::Ended));
        assert_eq!(accept(3).joins(WallTime(0), [joined(1), joined(2)].iter()), Err(NotAdmitted::Used));
        assert_eq!(network().admit(PublicKey([3; 32])).joins(WallTime(u64::MAX), others.iter()), Ok(()));
    }

    #[test]
    fn only_the_key_of_the_network_expels_and_that_ends_the_invitation() {
        let (node, network, admission) = (PublicKey([7; 32]), network(), invitation(9).accept(PublicKey([7; 32])));
        let expelled = |signature| Proof::Expelled(Box::new(admission.expelled(signature)));
        let holds = |signature| expelled(signature).holds(network.network(), node);
        assert!(holds(network.expel(node)));
        assert!(!holds(network.expel(PublicKey([8; 32]))) && !holds(NetworkSecret([9; 32]).expel(node)));
        let gone = Member { proof: expelled(network.expel(node)), ..member(7, admission) };
        let json = serde_json::to_string(&gone).unwrap();
        assert_eq!(serde_json::from_str::<Member>(&json).unwrap(), gone);
        assert_eq!(invitation(9).accept(PublicKey([8; 32])).joins(WallTime(0), [gone].iter()), Err(NotAdmitted::Ended));
    }
}
