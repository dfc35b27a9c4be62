//! Recovery and promotion that take long, or cannot use SQL.
