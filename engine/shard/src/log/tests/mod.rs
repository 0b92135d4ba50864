//! Tests writing and recovering the WAL, on real files and on a simulated disk that fails and loses
//! power.

mod damage;
mod disk;
mod faults;
mod files;
mod image;
mod power;
mod run;
mod syncs;
