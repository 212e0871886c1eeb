//! Decides what to start and stop so that services reach their targets. No I/O.
