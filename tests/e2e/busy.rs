//! A busy or starved primary keeps its role.
