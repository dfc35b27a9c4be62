//! Sockets, buffers, addresses, certificates and cancel keys. Nothing here knows about pools or clients.

pub(crate) mod buffered;
pub(crate) mod cancel_key;
pub(crate) mod certificate;
pub(crate) mod cidr;
pub(crate) mod liveness;
pub(crate) mod origin;
pub(crate) mod stream;
pub(crate) mod tls_policy;
