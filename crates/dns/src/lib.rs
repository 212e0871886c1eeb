//! The name server that an agent runs for its tasks.
