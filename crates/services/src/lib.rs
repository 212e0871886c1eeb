//! The service framework: keeps Marathon apps and pods running.
