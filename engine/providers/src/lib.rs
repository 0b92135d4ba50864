//! Takes the entries of `*_sd_configs`, asks the services that they name, and gives their targets.
//!
//! Each kind is one file, named below; `nomad.rs` is a short example. Keys, defaults and
//! labels are those of Prometheus.

#[cfg(test)]
mod common_tests;
#[cfg(test)]
mod real_servers;
#[cfg(test)]
pub mod testing;

// Registries and orchestrators.
mod consul;
mod dns;
mod docker;
mod dockerswarm;
mod eureka;
mod index;
mod kuma;
mod marathon;
mod nerve;
mod nomad;
mod puppetdb;
mod serverset;
mod triton;
mod uyuni;
mod zookeeper;

// Clouds, and what they share.
mod aws;
mod aws_api;
mod azure;
mod cloud;
#[cfg(test)]
mod cloud_tests;
mod digitalocean;
mod ec2;
mod ecs;
mod elasticache;
mod gce;
mod hetzner;
mod ionos;
mod lightsail;
mod linode;
mod msk;
mod oci;
mod openstack;
mod outscale;
mod ovhcloud;
mod rds;
mod scaleway;
mod stackit;
mod vultr;

use ringscrape_discovery::prelude::Kind;

/// The `KIND` of each module above that has one. `build.rs` writes the list.
pub static KINDS: &[&Kind] = include!(concat!(env!("OUT_DIR"), "/kinds.rs"));
