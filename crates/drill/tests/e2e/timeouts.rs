//! Slow clients and subscribers are not cut off.
