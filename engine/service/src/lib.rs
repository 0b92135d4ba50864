//! The scraping service: turns the configurations in the shared store into jobs and endpoints.

#![forbid(unsafe_code)]

pub mod apply;
pub mod claims;
pub mod instance;
pub mod reader;
pub mod status;

pub use ringscrape_config::scraping_service as settings;
pub use ringscrape_store as store;
