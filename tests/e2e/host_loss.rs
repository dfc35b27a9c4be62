//! Applications keep writing when a host loses power, including the host of their proxy.
