//! Logins through a directory server or with a company's client certificates.

mod certificates;
mod company;
mod directory;
mod generated;
mod issuer;
