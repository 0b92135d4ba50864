//! A node's identity in the SWIM protocol: its name, address and incarnation.

use crate::name::is_name;
use core::net::SocketAddr;
use serde::{Deserialize, Deserializer, Serialize};
use std::sync::Arc;

/// A node's identity. If two identities share an address, the higher incarnation wins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The node's name. Empty if only the address is known, which is enough to send the node a SWIM
    /// announcement.
    #[serde(deserialize_with = "name_or_nothing")]
    pub name: Arc<str>,
    /// The node's gossip address.
    pub address: SocketAddr,
    /// The incarnation in the node's membership table entry.
    pub incarnation: u64,
    /// Increases when SWIM declared the node down but the membership table does not record it as
    /// dead. SWIM never revives an identity that is down, so the node needs a new one.
    pub renewal: u32,
}

impl Identity {
    /// A placeholder for whichever node listens at `address`.
    pub fn unknown(address: SocketAddr) -> Self {
        Self {
            name: Arc::from(""),
            address,
            incarnation: 0,
            renewal: 0,
        }
    }
}

impl foca::Identity for Identity {
    type Addr = SocketAddr;

    fn renew(&self) -> Option<Self> {
        Some(Self {
            renewal: self.renewal.checked_add(1)?,
            ..self.clone()
        })
    }

    fn addr(&self) -> SocketAddr {
        self.address
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        (self.incarnation, self.renewal, &self.name)
            > (adversary.incarnation, adversary.renewal, &adversary.name)
    }
}

fn name_or_nothing<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<str>, D::Error> {
    let name = <&str>::deserialize(from)?;
    if name.is_empty() || is_name(name) {
        Ok(Arc::from(name))
    } else {
        Err(serde::de::Error::custom("not a node name"))
    }
}
