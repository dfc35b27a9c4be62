//! What status and history report on every agent.
