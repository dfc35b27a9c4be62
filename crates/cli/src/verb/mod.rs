//! One verb, one file.

pub mod app;
pub mod certs;
pub mod change;
pub mod cloudwatch;
pub mod demo;
pub mod doctor;
pub mod drill;
pub mod export;
pub mod faults;
pub mod history;
pub mod host;
pub mod import;
pub mod look;
pub mod moment;
pub mod paper;
pub mod playground;
pub mod proxy;
pub mod rds;
pub mod release;
pub mod run;
pub mod settings;
mod settings_text;
pub mod settled;
pub mod site;
pub mod steer;
pub mod tags;
pub mod upkeep;
