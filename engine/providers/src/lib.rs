//! Service discovery for registries, orchestrators and clouds.
//!
//! Each kind of discovery has one file and one entry in [`KINDS`]; `nomad.rs` is a short example.
//! Configuration keys, defaults and labels match Prometheus.

// Tests may use `unsafe`, because one of them sets environment variables.
#![cfg_attr(not(test), forbid(unsafe_code))]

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

// Cloud providers and their shared helpers.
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

/// All kinds of discovery in this crate.
pub static KINDS: &[&Kind] = &[
    &aws::KIND,
    &azure::KIND,
    &consul::KIND,
    &digitalocean::KIND,
    &dns::KIND,
    &docker::KIND,
    &dockerswarm::KIND,
    &ec2::KIND,
    &ecs::KIND,
    &elasticache::KIND,
    &eureka::KIND,
    &gce::KIND,
    &hetzner::KIND,
    &ionos::KIND,
    &kuma::KIND,
    &lightsail::KIND,
    &linode::KIND,
    &marathon::KIND,
    &msk::KIND,
    &nerve::KIND,
    &nomad::KIND,
    &oci::KIND,
    &openstack::KIND,
    &outscale::KIND,
    &ovhcloud::KIND,
    &puppetdb::KIND,
    &rds::KIND,
    &scaleway::KIND,
    &serverset::KIND,
    &stackit::KIND,
    &triton::KIND,
    &uyuni::KIND,
    &vultr::KIND,
];
