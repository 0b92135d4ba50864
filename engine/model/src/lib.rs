//! What the rooms of the engine tell each other in: labels, relabelling rules, the settings of
//! scraping and sending.

pub mod cloud;
pub mod http_client;
pub mod labels;
pub mod names;
pub mod networks;
pub mod relabel;
pub mod settings;
