//! The edge proxy: configures and controls HAProxy.
